//! Waits until the cluster converges, shows progress, and explains why if it does not.

use std::{
    collections::BTreeSet,
    fmt::Write,
    time::{Duration, Instant},
};

use roster_client::{
    Client, all,
    converge::{self, Goal, Seen, Verdict, in_the_way, watch},
    lookup,
};
use roster_model::{
    cause::Cause,
    id::{ServiceId, Version},
    report::{LogLine, ServiceView, Undone},
    spec::RestartCondition,
    task::Task,
    units::HumanDuration,
};
use roster_proto::wire;

use super::{now, write_out};
use crate::{
    cli::Waiting,
    error::{Error, Outcome},
    render::{
        list,
        progress::Progress,
        rollout,
        style::{BUSY, GOOD},
        table::clean,
    },
};

/// Log lines shown for each task that is not up when the wait fails.
const LAST_LINES: u64 = 10;
/// Maximum number of tasks whose problems are explained in full.
const MAX_TASKS_SHOWN: usize = 3;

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
        let draw = |seen: &Seen, settling| {
            let Some(progress) = &mut progress else { return Ok(()) };
            let drawn = progress.draw(&seen.services, &seen.tasks, settling, now());
            drawn.map_err(|error| roster_client::Error::io("cannot write to the terminal", error))
        };
        let watching = watch(client.clone(), &goal, settle, deadline, &mut seen, draw);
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
            warn_of_closed_ports(&seen);
            if !quiet {
                let held = seen.services.iter().filter_map(|view| rollout::next(view, now()));
                let output = std::iter::once(reached(&goal, &seen, began.elapsed())).chain(held);
                write_out(&output.map(|line| line + "\n").collect::<String>())?;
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
            let paused = seen.services.iter().filter(|view| converge::is_paused(view));
            let reported: String =
                paused.filter_map(|view| rollout::next(view, now())).map(|it| format!("\n  {it}")).collect();
            Err(Error::NotConverged { summary: "accepted, but the update is paused:".to_owned(), details: reported })
        }
        Some(Verdict::RolledBack) => Err(Error::RolledBack(explain_rollback(client, &goal, &seen).await)),
        Some(verdict) => Err(explain(client, &goal, &seen, &verdict, timeout).await),
    }
}

/// Warns, once for each service, of a replica that counts as up although it has never listened.
fn warn_of_closed_ports(seen: &Seen) {
    let mut warned = BTreeSet::new();
    for task in seen.tasks.iter().filter(|task| task.is_up()) {
        if let Some(Cause::NotReady { reason }) = &task.status.cause
            && warned.insert(&task.service)
        {
            anstream::eprintln!("{BUSY}warning:{BUSY:#} {}: {}", task.name(), clean(reason));
        }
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
        // No container has run, and the task may be the one that was to be replaced.
        if matches!(back.cause, Cause::ImageUnavailable { .. } | Cause::Impossible { .. } | Cause::NotRun { .. }) {
            let _ = writeln!(
                out,
                "  {} runs its earlier spec again, because the new {} could not start: {why}",
                view.id, back.name
            );
            continue;
        }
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
async fn explain(client: &mut Client, goal: &Goal, seen: &Seen, verdict: &Verdict, timeout: Duration) -> Error {
    let summary = match verdict {
        Verdict::Stuck if !seen.services.iter().any(ServiceView::has_failed_permanently) => {
            "accepted, but a replica is waiting for a condition that cannot be met without intervention:".to_owned()
        }
        Verdict::Stuck => "accepted, but a replica failed and its restart policy allows no more retries:".to_owned(),
        _ if seen.services.iter().all(|view| view.up + view.finished >= view.wanted)
            && seen.services.iter().any(|view| view.updated < view.wanted) =>
        {
            format!(
                "accepted, but the update is not complete after {}, and the earlier version keeps running. Roster keeps trying:",
                HumanDuration(timeout)
            )
        }
        _ => format!(
            "accepted, but some replicas are not up after {}. Roster keeps trying; use --timeout to wait longer:",
            HumanDuration(timeout)
        ),
    };
    let mut out = "\n".to_owned();
    for view in seen.services.iter().filter(|view| !view.converged) {
        let _ = writeln!(out, "  {}", list::service_line(view, &seen.tasks));
        if view.assessment.blocked_update.is_some() {
            let _ =
                writeln!(out, "    `rctl rollout resume --force {}` continues anyway, and may interrupt it", view.id);
        }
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
    Error::NotConverged { summary, details: out }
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

/// Why this task's predecessor failed, unless the task's own cause includes that. This only adds detail, so a failed
/// request is ignored.
async fn previous_failure(client: &Client, task: &Task) -> Option<Cause> {
    let is_told = matches!(task.status.cause, Some(Cause::Backoff { .. } | Cause::GaveUp { .. }));
    let previous = task.replaces.as_ref().filter(|_| task.attempt > 0 && !is_told)?;
    let request = wire::ListTasksRequest { filter: Some(lookup::by_task(previous.as_str())), all: true };
    let tasks: Vec<Task> = all(roster_client::tasks(client, request).await.ok()?.tasks).ok()?;
    tasks.into_iter().find(|task| task.id == *previous)?.status.cause
}

/// The tail of a task's log. This only adds detail, so read errors are ignored.
async fn last_lines(client: &mut Client, task: &str) -> Vec<LogLine> {
    let request = wire::LogsRequest {
        filter: Some(lookup::by_task(task)),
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
