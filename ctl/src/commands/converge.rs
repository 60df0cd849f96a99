//! Waits until the cluster converges, shows progress, and explains why if it does not.

mod blocked;
mod held;
mod settling;

use std::{
    collections::BTreeSet,
    fmt::Write,
    io,
    time::{Duration, Instant},
};

use roster_model::{
    cause::{Cause, HumanDuration},
    id::{ServiceId, Version},
    report::{LogLine, RolledBack, ServiceView, Undone},
    spec::{Condition, RestartCondition},
    task::Task,
};
use roster_proto::{paging::Versions, wire};

use self::{blocked::is_blocked, settling::Settling};
use super::{all, follow::Reconnect, now, target, write_out};
use crate::{
    cli::Waiting,
    client::{self, Client},
    error::{Error, Outcome},
    render::{list, progress::Progress, rollout, style::GOOD, table::clean},
};

/// Log lines shown for each task that is not up when the wait fails.
const LAST_LINES: u64 = 10;
/// Maximum number of tasks whose problems are explained in full.
const MAX_TASKS_SHOWN: usize = 3;

/// The state to wait for.
#[derive(Debug)]
pub(super) struct Goal {
    /// The version of the change. Older views are ignored.
    pub version: Version,
    pub services: BTreeSet<ServiceId>,
    pub gone: BTreeSet<ServiceId>,
}

#[derive(Debug, Default)]
struct Seen {
    services: Vec<ServiceView>,
    tasks: Vec<Task>,
}

impl Seen {
    /// Whether a job, or a service that others wait on to complete, is still running, so that its result is not known
    /// yet.
    fn is_still_running(&self, view: &ServiceView) -> bool {
        let awaits_it = |other: &ServiceView| {
            let dependency = other.spec.depends_on.get(&view.id.name).filter(|_| other.id.stack == view.id.stack);
            dependency.is_some_and(|dependency| dependency.condition == Condition::Completed)
        };
        view.up > 0 && (view.spec.is_job() || self.services.iter().any(awaits_it))
    }
}

enum Verdict {
    Reached,
    /// The goal cannot be reached without intervention.
    Stuck,
    /// An update failed and was rolled back automatically.
    RolledBack,
    /// A user undid the update.
    Undone,
    /// A user paused the update.
    Paused,
    NotYet,
}

impl Goal {
    fn judge(&self, version: Version, seen: &Seen) -> Verdict {
        if version < self.version {
            return Verdict::NotYet;
        }
        let present = |id: &ServiceId| seen.services.iter().find(|view| view.id == *id);
        // The result of a job's earlier run is irrelevant to this change.
        let ran_before = |view: &ServiceView| view.runs.is_some() && view.spec_version < self.version;
        let rests = |view: &ServiceView| {
            let is_done = view.converged && !seen.is_still_running(view);
            !view.removing && (is_done || ran_before(view) || held::rests(view, &seen.tasks))
        };
        let reached = self.services.iter().all(|id| present(id).is_some_and(rests))
            && self.gone.iter().all(|id| present(id).is_none());
        if reached && self.rolled_back(seen).next().is_some() {
            Verdict::RolledBack
        } else if reached && self.undone(seen).next().is_some() {
            Verdict::Undone
        } else if reached && seen.services.iter().any(held::is_paused) {
            Verdict::Paused
        } else if reached {
            Verdict::Reached
        } else if seen
            .services
            .iter()
            .any(|view| self.services.contains(&view.id) && !ran_before(view) && list::has_failed_permanently(view))
        {
            // An earlier failure does not matter in a service that is being removed.
            Verdict::Stuck
        } else if seen
            .tasks
            .iter()
            .filter(|task| self.services.contains(&task.service) && !present(&task.service).is_some_and(ran_before))
            .any(|task| is_blocked(&seen.services, task))
        {
            Verdict::Stuck
        } else {
            Verdict::NotYet
        }
    }

    /// The services that were rolled back since the change.
    fn rolled_back<'s>(&'s self, seen: &'s Seen) -> impl Iterator<Item = (&'s ServiceView, &'s RolledBack)> {
        let back = |view: &'s ServiceView| Some((view, view.rolled_back.as_ref()?));
        let ours = |(view, back): &(&ServiceView, &RolledBack)| {
            self.services.contains(&view.id) && back.version > self.version
        };
        seen.services.iter().filter_map(back).filter(ours)
    }

    /// The services whose update was undone after the change. The change itself may be an undo, which does not count.
    fn undone<'s>(&'s self, seen: &'s Seen) -> impl Iterator<Item = (&'s ServiceView, &'s Undone)> {
        let back = |view: &'s ServiceView| Some((view, view.undone.as_ref()?));
        let ours =
            |(view, back): &(&ServiceView, &Undone)| self.services.contains(&view.id) && back.version > self.version;
        seen.services.iter().filter_map(back).filter(ours)
    }

    fn concerns(&self, id: &ServiceId) -> bool {
        self.services.contains(id) || self.gone.contains(id)
    }

    /// The narrowest filter that covers all of the goal's services.
    fn filter(&self) -> wire::Filter {
        let stacks: BTreeSet<_> = self.services.iter().chain(&self.gone).map(|id| &id.stack).collect();
        match stacks.into_iter().collect::<Vec<_>>()[..] {
            [stack] => target::by_stack(Some(stack.to_string())),
            _ => wire::Filter::default(),
        }
    }
}

pub(super) fn print_detached(version: Version) {
    anstream::println!("Accepted as version {version}; `rctl ps` shows its progress.");
}

pub(super) async fn wait(
    client: &mut Client,
    goal: Goal,
    Waiting { timeout, settle, .. }: Waiting,
    quiet: bool,
) -> Result<Outcome, Error> {
    let began = Instant::now();
    let mut progress = (!quiet).then(Progress::on_stderr);
    let mut seen = Seen::default();
    let outcome = {
        let deadline = (!timeout.is_zero()).then(|| began + timeout);
        let watching = watch(client.clone(), &goal, settle, deadline, &mut seen, progress.as_mut());
        tokio::select! {
            result = watching => Some(result?),
            interrupt = tokio::signal::ctrl_c() => {
                interrupt.map_err(|error| Error::io("cannot listen for Ctrl-C", error))?;
                None
            }
        }
    };
    if let Some(progress) = &mut progress {
        progress.erase().map_err(|error| Error::io("cannot write to the terminal", error))?;
    }
    match outcome {
        None => {
            anstream::eprintln!("Stopped waiting. The change continues; `rctl ps` shows its progress.");
            Ok(Outcome::Detached)
        }
        Some(Verdict::Reached) => {
            if !quiet {
                let held = seen.services.iter().filter_map(|view| rollout::next(view, now()));
                let said = std::iter::once(reached(&goal, &seen, began.elapsed())).chain(held);
                write_out(&said.map(|line| line + "\n").collect::<String>())?;
            }
            Ok(Outcome::Done)
        }
        Some(Verdict::Undone) => {
            let who = |(view, undone): (&ServiceView, &Undone)| {
                format!("\n  {} runs its earlier spec again, as requested by {}", view.id, clean(&undone.by))
            };
            let who: String = goal.undone(&seen).map(who).collect();
            Err(Error::RolledBack(format!("the update was undone (`rctl rollout undo`):{who}")))
        }
        Some(Verdict::Paused) => {
            let paused = seen.services.iter().filter(|view| held::is_paused(view));
            let told: String =
                paused.filter_map(|view| rollout::next(view, now())).map(|it| format!("\n  {it}")).collect();
            Err(Error::NotConverged(format!("applied, but the update is paused:{told}")))
        }
        Some(Verdict::RolledBack) => Err(Error::RolledBack(explain_rollback(client, &goal, &seen).await)),
        Some(verdict) => Err(Error::NotConverged(explain(client, &goal, &seen, &verdict, timeout).await)),
    }
}

/// All replicas must be up by the deadline. The settle time that follows may extend past it.
async fn watch(
    mut client: Client,
    goal: &Goal,
    settle: Option<Duration>,
    deadline: Option<Instant>,
    seen: &mut Seen,
    mut progress: Option<&mut Progress>,
) -> Result<Verdict, Error> {
    let mut stream = tokio::select! {
        stream = begin(&mut client, goal, 0) => match stream? {
            Some(stream) => stream,
            None => return Ok(Verdict::Reached),
        },
        () = until(deadline) => return Ok(Verdict::NotYet),
    };
    let mut patience = Reconnect::default();
    let mut last = 0;
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    let mut current = false;
    let (mut settling, mut settled) = (Settling::default(), None);
    loop {
        tokio::select! {
            () = until(settled) => return Ok(Verdict::Reached),
            () = until(deadline), if settled.is_none() => return Ok(Verdict::NotYet),
            message = stream.next() => {
                let message = match message {
                    Ok(Some(message)) => message,
                    Ok(None) => {
                        return Err(Error::Refused(
                            "the controller closed the connection; the change is applied, and `rctl ps` shows its progress".into(),
                        ));
                    }
                    // Resume the watch at the same version, possibly on another controller.
                    Err(status) => {
                        let again = async {
                            patience.broke(status).await?;
                            begin(&mut client, goal, last).await
                        };
                        stream = tokio::select! {
                            again = again => match again? {
                                Some(again) => again,
                                None => return Ok(Verdict::Reached),
                            },
                            () = until(deadline.max(settled)), if deadline.is_some() => return Ok(Verdict::NotYet),
                        };
                        continue;
                    }
                };
                patience.renew();
                last = message.version;
                let services: Vec<ServiceView> = all(message.services)?;
                let tasks: Vec<Task> = all(message.tasks)?;
                seen.services = services.into_iter().filter(|view| goal.concerns(&view.id)).collect();
                seen.tasks = tasks.into_iter().filter(|task| goal.concerns(&task.service)).collect();
                let version = Version(message.version);
                current = version >= goal.version;
                let over = settling.over(&seen.services, &seen.tasks, goal.version, settle, (Instant::now(), now()));
                settled = match goal.judge(version, seen) {
                    Verdict::NotYet => None,
                    Verdict::Stuck => return Ok(Verdict::Stuck),
                    end @ (Verdict::RolledBack | Verdict::Undone | Verdict::Paused) => return Ok(end),
                    Verdict::Reached => Some(over),
                };
            }
            // Keep the durations on the screen counting while nothing else happens.
            _ = tick.tick() => {}
        }
        let left =
            settled.map(|moment| moment.saturating_duration_since(Instant::now())).filter(|left| !left.is_zero());
        if let Some(progress) = progress.as_deref_mut().filter(|_| current) {
            progress
                .draw(&seen.services, &seen.tasks, left, now())
                .map_err(|error: io::Error| Error::io("cannot write to the terminal", error))?;
        }
    }
}

/// Starts the watch. `None`: the services to be removed were already gone.
async fn begin(client: &mut Client, goal: &Goal, after: u64) -> Result<Option<Versions>, Error> {
    let request = wire::WatchRequest { filter: Some(goal.filter()), after };
    match client.watch(request).await {
        Ok(stream) => Ok(Some(Versions::new(stream.into_inner()))),
        Err(status) if status.code() == tonic::Code::NotFound && goal.services.is_empty() => Ok(None),
        Err(status) => Err(status.into()),
    }
}

async fn until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment.into()).await,
        None => std::future::pending().await,
    }
}

fn reached(goal: &Goal, seen: &Seen, took: Duration) -> String {
    let up: u32 = seen.services.iter().map(|view| view.up).sum();
    let finished: u32 = seen.services.iter().map(|view| view.finished).sum();
    let mut parts = Vec::new();
    if !goal.services.is_empty() && (up > 0 || finished == 0) {
        parts.push(format!("{up} up"));
    }
    if finished > 0 {
        parts.push(format!("{finished} finished"));
    }
    if !goal.gone.is_empty() {
        parts.push(format!("{} removed", goal.gone.len()));
    }
    format!("{GOOD}Done{GOOD:#} in {}: {}.", HumanDuration(took), parts.join(", "))
}

/// Fails if the last update was rolled back, however long ago.
pub(super) async fn refuse_rolled_back(
    client: &mut Client,
    services: BTreeSet<ServiceId>,
    views: Vec<ServiceView>,
) -> Result<(), Error> {
    let goal = Goal { version: Version(0), services, gone: BTreeSet::new() };
    let seen = Seen { services: views, tasks: Vec::new() };
    match goal.rolled_back(&seen).next() {
        None => Ok(()),
        Some(_) => Err(Error::RolledBack(explain_rollback(client, &goal, &seen).await)),
    }
}

/// Lists the services that were rolled back, the task that caused it, and its last log lines.
async fn explain_rollback(client: &mut Client, goal: &Goal, seen: &Seen) -> String {
    let mut out = "the update failed and was rolled back:\n".to_owned();
    for (view, back) in goal.rolled_back(seen) {
        let why = clean(&list::cause(&back.cause, now()));
        let _ = writeln!(
            out,
            "  {} runs its earlier spec again, because {} ({}) failed: {why}",
            view.id, back.name, back.task
        );
        for line in last_lines(client, back.task.as_str()).await {
            let _ = writeln!(out, "    | {}", clean(&String::from_utf8_lossy(&line.line)));
        }
    }
    out.truncate(out.trim_end().len());
    out
}

/// Lists the tasks that are not up, with their causes and last log lines.
async fn explain(client: &mut Client, goal: &Goal, seen: &Seen, verdict: &Verdict, timeout: Duration) -> String {
    let mut out = match verdict {
        Verdict::Stuck if !seen.services.iter().any(list::has_failed_permanently) => {
            "applied, but a replica is waiting for a condition that cannot be met without intervention:\n".to_owned()
        }
        Verdict::Stuck => "applied, but a replica failed and its restart policy allows no more retries:\n".to_owned(),
        _ => format!(
            "applied, but some replicas are not up after {}. Roster keeps trying; use --timeout to wait longer:\n",
            HumanDuration(timeout)
        ),
    };
    for view in seen.services.iter().filter(|view| !view.converged) {
        let _ = writeln!(out, "  {}", list::service_line(view, &seen.tasks));
    }
    for view in seen.services.iter().filter(|view| view.converged && seen.is_still_running(view)) {
        let _ = writeln!(out, "  {}: the job is still running; `rctl logs -f {0}` follows it", view.id);
    }
    let waiting = in_the_way(seen);
    for task in waiting.iter().take(MAX_TASKS_SHOWN) {
        let why = task.status.cause.as_ref().map(|cause| format!(": {}", list::cause(cause, now())));
        let why = clean(&why.unwrap_or_default());
        let _ = writeln!(out, "  {} ({}) is {}{why}", task.name(), task.id, list::state(task));
        if let Some(cause) = previous_failure(client, task).await {
            let _ = writeln!(out, "    the previous attempt failed: {}", clean(&list::cause(&cause, now())));
        }
        // A waiting task has no output, but its predecessor in the slot may have.
        let spoke = task.status.started.map(|_| &task.id).or(task.replaces.as_ref()).unwrap_or(&task.id);
        for line in last_lines(client, spoke.as_str()).await {
            let _ = writeln!(out, "    | {}", clean(&String::from_utf8_lossy(&line.line)));
        }
    }
    for view in seen.services.iter().filter(|view| keeps_completing(view, &waiting)) {
        let _ = writeln!(
            out,
            "  {} exits with code 0 and is restarted; if it is meant to run once, set `restart: \"no\"`",
            view.id
        );
    }
    match waiting.len().saturating_sub(MAX_TASKS_SHOWN) {
        0 => {}
        1 => out.push_str("  and one more task: `rctl ps` lists it\n"),
        more => {
            let _ = writeln!(out, "  and {more} more tasks: `rctl ps` lists them");
        }
    }
    if seen.services.is_empty() && goal.gone.is_empty() {
        out.push_str("  the controller has not reported anything about it yet\n");
    }
    out.truncate(out.trim_end().len());
    out
}

/// Docker Compose does not restart a service without `restart`, so Compose files often omit it for one-shot services.
fn keeps_completing(view: &ServiceView, waiting: &[&Task]) -> bool {
    let completed = |cause: &Cause| match cause {
        Cause::Backoff { last, .. } => **last == Cause::Exited { code: 0 },
        cause => *cause == Cause::Exited { code: 0 },
    };
    let mut tasks = waiting.iter().filter(|task| task.service == view.id);
    view.spec.restart.condition == RestartCondition::Always
        && tasks.any(|task| task.status.cause.as_ref().is_some_and(completed))
}

/// The tasks that keep their services from converging: first those that exited, then those that are waiting with a
/// known cause.
fn in_the_way(seen: &Seen) -> Vec<&Task> {
    let unfinished: BTreeSet<_> = seen.services.iter().filter(|view| !view.converged).map(|view| &view.id).collect();
    let mut tasks: Vec<_> =
        seen.tasks.iter().filter(|task| !task.is_up() && unfinished.contains(&task.service)).collect();
    tasks.sort_by_key(|task| (!task.status.state.is_terminal(), task.status.cause.is_none()));
    tasks
}

/// Why this task's predecessor failed, unless the task's own cause includes that. This only adds detail, so a failed
/// request is ignored.
async fn previous_failure(client: &Client, task: &Task) -> Option<Cause> {
    let is_told = matches!(task.status.cause, Some(Cause::Backoff { .. } | Cause::GaveUp { .. }));
    let previous = task.replaces.as_ref().filter(|_| task.attempt > 0 && !is_told)?;
    let request = wire::ListTasksRequest { filter: Some(target::by_task(previous.as_str())), all: true };
    let tasks: Vec<Task> = all(client::tasks(client, request).await.ok()?.tasks).ok()?;
    tasks.into_iter().find(|task| task.id == *previous)?.status.cause
}

/// The tail of a task's log. This only adds detail, so read errors are ignored.
async fn last_lines(client: &mut Client, task: &str) -> Vec<LogLine> {
    let request = wire::LogsRequest {
        filter: Some(target::by_task(task)),
        query: Some(wire::LogQuery { tail: Some(LAST_LINES), ..Default::default() }),
        ..Default::default()
    };
    let mut lines = Vec::new();
    if let Ok(answer) = client.logs(request).await {
        let mut stream = answer.into_inner();
        while let Ok(Some(line)) = stream.message().await {
            lines.extend(LogLine::try_from(line));
        }
    }
    lines
}

#[cfg(test)]
mod tests;
