//! `node drain`: moves all tasks off nodes, and reports which moved where and which are stuck, until the nodes are
//! empty and the moved replicas are up, or the timeout expires.
//!
//! The controller moves the tasks. This command polls, and follows each replica by its service and slot, because a
//! replica that moves gets a new task. A task is *pinned* if it cannot run elsewhere: its volume is only on this
//! node, or it is a plain container that is meant to run.
//!
//! For example, a node runs `web.1`, and `db.1` with a named volume. `web.1` is reported as moved once its new task has
//! been up for its `monitor` period. Without `--volumes`, only the pinned `db.1` is then left, so the command fails at
//! once instead of waiting for the timeout. The controller keeps draining the node.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    time::Duration,
};

use roster_client::{Client, ConnectOptions, all, force, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    node_list::{listed, no_such},
    output::write_out,
    text::clean,
};
use roster_model::{
    cause::{Cause, RejectReason},
    collect::CollectBTree,
    id::{ServiceId, Slot, TaskId, Version},
    node::Availability as Wanted,
    report::ServiceView,
    service_state::Problem,
    task::{Desired, Task, TaskCondition, TaskState},
    units::HumanDuration,
};
use roster_proto::wire::{self, node::Availability};
use roster_views::drain::{explain_wait, kept_by, runs_once};
use tokio::time::{Instant, sleep};

use super::{drain_volumes, set};
use crate::{cli::Drain, converge::kills, render::list as lists};

/// Poll interval for the remaining tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of stuck tasks that are listed.
const MAX_TASKS_SHOWN: usize = 5;

pub(super) async fn drain(args: Drain, options: &ConnectOptions) -> Result<Outcome, Error> {
    let client = &mut roster_client::control(options).await?;
    let names: BTreeSet<String> = args.nodes.nodes.iter().cloned().collect_set();
    let services = list_services(client).await?;
    let (version, tasks) = start_drain(client, &names).await?;
    let node_list = names.iter().cloned().collect::<Vec<_>>().join(", ");
    let began = Instant::now();
    if args.detach {
        warn_of_tasks_and_data_that_stay(&tasks, &services);
        drain_volumes::move_all(options, &names, &services, &args).await?;
        drain_volumes::warn_of_remaining(options, &names, &services).await;
        write_out(&format!("{node_list}: being drained; `rctl ps --node NODE` shows what is left\n"))?;
        return Ok(Outcome::Done);
    }
    if !tasks.is_empty() {
        anstream::eprintln!("{} to leave", task_count(tasks.len()));
    }
    if drain_volumes::move_all(options, &names, &services, &args).await? == Outcome::Detached {
        return Ok(Outcome::Detached);
    }
    let affected_services = tasks.iter().map(|task| task.service.clone()).collect_set();
    let mut tracker = DrainTracker::new(tasks, services, args.force);
    let remaining = tokio::select! {
        remaining = tracker.watch(client, options, &names, args.timeout) => remaining?,
        interrupt = tokio::signal::ctrl_c() => {
            interrupt.map_err(|error| Error::io("cannot listen for Ctrl-C", error))?;
            anstream::eprintln!("Stopped waiting. Draining continues; `rctl ps --node NODE` shows what is left.");
            return Ok(Outcome::Detached);
        }
    };
    kills::warn(client, version, |service| affected_services.contains(service)).await;
    if remaining.is_empty() && tracker.not_up.is_empty() {
        write_out(&format!("{node_list}: drained, in {}\n", HumanDuration(began.elapsed())))?;
        drain_volumes::warn_of_remaining(options, &names, &tracker.services).await;
        return Ok(Outcome::Done);
    }
    let waited = if args.timeout.is_zero() { began.elapsed() } else { began.elapsed().min(args.timeout) };
    let summary = if remaining.is_empty() {
        format!("{node_list}: drained, but not all replicas are up after {}:", HumanDuration(waited))
    } else {
        describe_remaining(&remaining, &tracker.services, waited, &names)
    };
    let details = tracker.not_up.iter().take(MAX_TASKS_SHOWN).map(describe_not_up).collect();
    Err(Error::NotConverged { summary, details })
}

fn warn_of_tasks_and_data_that_stay(tasks: &[Task], services: &[ServiceView]) {
    for task in tasks {
        if task.container.is_some() || services.iter().any(|view| view.id == task.service && runs_once(view)) {
            anstream::eprintln!("{} stays: {}", full_name(task), clean(&explain_remaining(task, services)));
        } else if let Some(data) = local_data(services, task) {
            anstream::eprintln!("{} leaves behind {}", full_name(task), clean(&data));
        }
    }
}

fn describe_not_up(task: &Task) -> String {
    let reason = task.status.cause.as_ref().map_or_else(|| lists::state(task), |cause| lists::cause(cause, now()));
    format!("\n{} has left, but is not up: {}", full_name(task), clean(&reason))
}

async fn list_services(client: &Client) -> Result<Vec<ServiceView>, Error> {
    Ok(all(roster_client::services(client, wire::ListServicesRequest::default()).await?.services)?)
}

/// Returns the version of the first drain, and the tasks that were on the nodes.
///
/// With several nodes, pauses all of them first, so that none receives the tasks that leave another.
async fn start_drain(client: &mut Client, names: &BTreeSet<String>) -> Result<(Version, Vec<Task>), Error> {
    let known = listed(client).await?.nodes;
    let node = |name: &String| known.iter().find(|node| node.id.as_str() == *name).ok_or_else(|| no_such(name));
    let nodes = names.iter().map(node).collect::<Result<Vec<_>, _>>()?;
    for node in nodes.iter().filter(|node| names.len() > 1 && node.availability == Wanted::Active) {
        set(client, node.id.as_str(), Availability::Pause).await?;
    }
    let tasks = list_remaining_tasks(client, names).await?;
    let mut first_version = None;
    for name in names {
        first_version.get_or_insert(Version(set(client, name, Availability::Drain).await?));
    }
    Ok((first_version.unwrap_or_default(), tasks))
}

/// Tracks the tasks that leave the nodes, and what was already reported.
#[derive(Debug, Default)]
struct DrainTracker {
    /// The task that each replica had on the nodes, until its replacement is up.
    leaving: BTreeMap<(ServiceId, Slot), Task>,
    /// The replacements that were not up at the last poll.
    not_up: Vec<Task>,
    /// The tasks that `--force` may stop. Their replacements are not among them, because these may restart in place.
    forced: BTreeSet<TaskId>,
    /// The services that were crash-looping when the drain began.
    crash_looping: BTreeSet<ServiceId>,
    /// The lines that `report_waits` has printed, so that a later poll does not repeat them.
    printed: BTreeSet<String>,
    services: Vec<ServiceView>,
}

impl DrainTracker {
    fn new(tasks: Vec<Task>, services: Vec<ServiceView>, force: bool) -> Self {
        let forced = if force { tasks.iter().map(|task| task.id.clone()).collect_set() } else { BTreeSet::new() };
        let leaving = tasks.into_iter().map(|task| ((task.service.clone(), task.slot.clone()), task)).collect_map();
        let crash_looping = services
            .iter()
            .filter(|view| view.assessment.problem == Some(Problem::CrashLooping))
            .map(|view| view.id.clone())
            .collect_set();
        Self { leaving, forced, crash_looping, services, ..Self::default() }
    }

    /// Polls until the timeout, or until the moved replicas are up and only pinned tasks remain. Returns the tasks that
    /// are still on the nodes.
    async fn watch(
        &mut self,
        client: &mut Client,
        options: &ConnectOptions,
        nodes: &BTreeSet<String>,
        timeout: Duration,
    ) -> Result<Vec<Task>, Error> {
        let began = Instant::now();
        loop {
            let remaining = list_remaining_tasks(client, nodes).await?;
            self.services = list_services(client).await?;
            force::moves(&self.services, &self.forced, options).await?;
            let is_moving = self.report_moves(client, &remaining).await?;
            // If the nodes are empty and all replacements are up, only their `monitor` periods remain. As in an apply,
            // the timeout does not cut these short.
            let is_settling = remaining.is_empty() && self.not_up.is_empty();
            let has_timed_out = timeout > Duration::ZERO && began.elapsed() >= timeout && !is_settling;
            if has_timed_out || (!is_moving && is_nothing_movable(client, options, nodes, &remaining).await?) {
                return Ok(remaining);
            }
            self.report_waits(&remaining);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints which tasks fit on no other node, and what the services with blocked moves wait for.
    fn report_waits(&mut self, remaining: &[Task]) {
        let stuck =
            remaining.iter().filter(|task| matches!(task.status.cause, Some(Cause::NoNode { .. })) && !is_pinned(task));
        let stuck = stuck.map(|task| format!("{} stays: {}", full_name(task), explain_remaining(task, &self.services)));
        let blocked = self
            .services
            .iter()
            .filter(|view| self.forced.is_empty() && remaining.iter().any(|task| task.service == view.id));
        let blocked = blocked.filter_map(|view| {
            Some(format!("{} waits for {}", view.id, view.assessment.blocked_moves.as_ref()?.waits_for))
        });
        for line in stuck.chain(blocked).filter(|line| self.printed.insert(line.clone())) {
            anstream::eprintln!("{}", clean(&line));
        }
    }

    /// Reports the new nodes of the replicas that are not among `remaining`. Returns whether any has yet to come up.
    async fn report_moves(&mut self, client: &Client, remaining: &[Task]) -> Result<bool, Error> {
        let remaining_slots = remaining.iter().map(|task| (&task.service, &task.slot)).collect_set();
        let has_left = |task: &&Task| !remaining_slots.contains(&(&task.service, &task.slot));
        let departed: Vec<Task> = self.leaving.values().filter(has_left).cloned().collect();
        self.not_up.clear();
        for replicas in departed.chunk_by(|one, other| one.service == other.service) {
            let service = &replicas[0].service;
            let current = list_current_tasks(client, service).await?;
            let current: BTreeMap<&Slot, &Task> = current.iter().map(|task| (&task.slot, task)).collect_map();
            for old_task in replicas {
                if let Some(message) = self.outcome(old_task, current.get(&old_task.slot).copied()) {
                    anstream::eprintln!("{} {}", full_name(old_task), clean(&message));
                    self.leaving.remove(&(service.clone(), old_task.slot.clone()));
                }
            }
        }
        Ok(self.leaving.values().any(|task| has_left(&task)))
    }

    /// Says what has become of a replica, or returns `None` until that is clear. `old_task` is its task on the
    /// drained node, and `next` its current one. Adds `next` to `not_up` if the drain must wait for it to come up.
    fn outcome(&mut self, old_task: &Task, next: Option<&Task>) -> Option<String> {
        let view = self.services.iter().find(|view| view.id == old_task.service && !view.stopped);
        // A replica whose task was told to stop will get a new one, unless its service is global or never restarts.
        let is_replaced = |next: &&Task| {
            let will_be_replaced =
                !view.is_some_and(runs_once) && next.desired != Desired::Run && matches!(next.slot, Slot::Replica(_));
            next.id != old_task.id || will_be_replaced
        };
        let Some((view, next)) = view.zip(next.filter(is_replaced)) else { return Some("has stopped".to_owned()) };
        let is_new_task = next.id != old_task.id;
        let moved = next.node.as_ref().filter(|_| is_new_task).map(|node| {
            match local_data(&self.services, old_task).zip(old_task.node.as_ref()) {
                Some((data, old_node)) => format!("moved to {node}, and left on {old_node}: {data}"),
                None => format!("moved to {node}"),
            }
        });
        // The drain is not to blame for a replica that was failing already.
        let was_failing = match old_task.status.condition {
            Some(TaskCondition::Failing) => !next.is_up() || self.crash_looping.contains(&view.id),
            Some(TaskCondition::Recovering) => self.crash_looping.contains(&view.id),
            _ => false,
        };
        if is_new_task && was_failing {
            return Some(format!("{}, but was failing already", moved.as_deref().unwrap_or("has left")));
        }
        match next.status.condition {
            Some(TaskCondition::Stable) => moved,
            Some(TaskCondition::Completed) if moved.is_some() && view.finished > 0 => moved,
            Some(TaskCondition::Monitored) => None,
            Some(TaskCondition::Stopping) if next.is_up() => None,
            _ => {
                self.not_up.push(next.clone());
                None
            }
        }
    }
}

/// Whether all tasks in `remaining` are pinned, and no move of a volume can change that.
async fn is_nothing_movable(
    client: &Client,
    options: &ConnectOptions,
    nodes: &BTreeSet<String>,
    remaining: &[Task],
) -> Result<bool, Error> {
    if !remaining.iter().all(is_pinned) || (!remaining.is_empty() && drain_volumes::is_moving(options, nodes).await?) {
        return Ok(false);
    }
    // A volume's move may have ended since the tasks were listed.
    Ok(list_remaining_tasks(client, nodes).await?.len() == remaining.len())
}

async fn list_current_tasks(client: &Client, service: &ServiceId) -> Result<Vec<Task>, Error> {
    let filter = wire::Filter { service: Some(service.to_string()), ..Default::default() };
    let request = wire::ListTasksRequest { filter: Some(filter), all: false };
    match roster_client::tasks(client, request).await {
        Ok(response) => Ok(all(response.tasks)?),
        // The service was removed meanwhile.
        Err(status) if status.code() == tonic::Code::NotFound => Ok(Vec::new()),
        Err(status) => Err(status.into()),
    }
}

async fn list_remaining_tasks(client: &Client, nodes: &BTreeSet<String>) -> Result<Vec<Task>, Error> {
    let mut remaining = Vec::new();
    for node in nodes {
        let filter = wire::Filter { node: Some(node.clone()), ..Default::default() };
        // A task that already has a replacement no longer holds its slot, but may still run here.
        let request = wire::ListTasksRequest { filter: Some(filter), all: true };
        let tasks: Vec<Task> = all(roster_client::tasks(client, request).await?.tasks)?;
        // A plain container that was never started is listed as New.
        remaining.extend(
            tasks.into_iter().filter(|task| !task.status.state.is_terminal() && task.status.state != TaskState::New),
        );
    }
    Ok(remaining)
}

/// Includes the stack, because several stacks may have a `db.1`.
fn full_name(task: &Task) -> String {
    task.container.as_ref().map_or_else(|| format!("{}/{}", task.service.stack, task.name()), ToString::to_string)
}

fn local_data(services: &[ServiceView], task: &Task) -> Option<String> {
    let view = services.iter().find(|view| view.id == task.service && !view.local_data.is_empty())?;
    Some(view.local_data.join(", "))
}

fn is_pinned(task: &Task) -> bool {
    matches!(kept_by(task), Some(RejectReason::VolumeElsewhere { .. }))
        || task.container.is_some() && task.desired == Desired::Run
}

fn task_count(count: usize) -> String {
    if count == 1 { "one task".to_owned() } else { format!("{count} tasks") }
}

/// The error message for the tasks that are still on the nodes when the command stops waiting.
fn describe_remaining(
    remaining: &[Task],
    services: &[ServiceView],
    waited: Duration,
    nodes: &BTreeSet<String>,
) -> String {
    let is = if remaining.len() == 1 { "is" } else { "are" };
    let mut out = format!("{} {is} still there after {}:\n", task_count(remaining.len()), HumanDuration(waited));
    for task in remaining.iter().take(MAX_TASKS_SHOWN) {
        let node = task.node.as_ref().map(ToString::to_string).unwrap_or_default();
        let why = explain_remaining(task, services);
        let _ = writeln!(out, "  {} ({}) on {node}: {}", full_name(task), task.id, clean(&why));
    }
    if remaining.len() > MAX_TASKS_SHOWN {
        let _ = writeln!(out, "  and {} more: `rctl ps --node NODE` lists them", remaining.len() - MAX_TASKS_SHOWN);
    }
    let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
    let nodes = nodes.join(" ");
    let _ = write!(
        out,
        "Draining continues: each task moves as soon as it can. `rctl node drain {nodes}` waits again, and `rctl node activate \
         {nodes}` cancels the drain."
    );
    out
}

fn explain_remaining(task: &Task, services: &[ServiceView]) -> String {
    explain_wait(task, services, |cause| lists::cause(cause, now()))
}
