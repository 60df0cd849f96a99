//! `node drain`: moves all tasks off nodes, and reports which moved where and which are stuck, until the nodes are
//! empty or the timeout expires.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    time::Duration,
};

use roster_client::{Client, ConnectOptions, all};
use roster_model::{
    cause::{Cause, RejectReason},
    id::{ServiceId, Slot, TaskId},
    node::Availability as Wanted,
    report::ServiceView,
    spec::RestartCondition,
    task::{Desired, Task, TaskState},
    units::HumanDuration,
};
use roster_proto::wire::{self, node::Availability};
use tokio::time::{Instant, sleep};

use super::{drain_volumes, set};
use crate::{
    cli::Drain,
    commands::{
        node_list::{listed, no_such},
        now, write_out,
    },
    error::{Error, Outcome},
    render::{list as lists, table::clean},
};

/// Poll interval for the remaining tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of stuck tasks that are listed.
const MAX_TASKS_SHOWN: usize = 5;

pub(super) async fn drain(args: Drain, options: &ConnectOptions) -> Result<Outcome, Error> {
    let client = &mut roster_client::control(options).await?;
    let names: BTreeSet<String> = args.nodes.nodes.into_iter().collect();
    begin(client, &names).await?;
    let spoken = names.iter().cloned().collect::<Vec<_>>().join(", ");
    if args.detach {
        write_out(&format!("{spoken}: being drained; `rctl ps --node NODE` shows what is left\n"))?;
        return Ok(Outcome::Done);
    }
    let began = Instant::now();
    let services: Vec<ServiceView> =
        all(roster_client::services(client, wire::ListServicesRequest::default()).await?.services)?;
    if args.volumes
        && drain_volumes::move_all(options, &names, &services, &args.limits, args.timeout).await? == Outcome::Detached
    {
        return Ok(Outcome::Detached);
    }
    let mut departure = DrainTracker { services, ..DrainTracker::default() };
    let left = tokio::select! {
        left = departure.watch(client, &names, args.timeout) => left?,
        interrupt = tokio::signal::ctrl_c() => {
            interrupt.map_err(|error| Error::io("cannot listen for Ctrl-C", error))?;
            anstream::eprintln!("Stopped waiting. Draining continues; `rctl ps --node NODE` shows what is left.");
            return Ok(Outcome::Detached);
        }
    };
    if left.is_empty() {
        write_out(&format!("{spoken}: drained, in {}\n", HumanDuration(began.elapsed())))?;
        return Ok(Outcome::Done);
    }
    let waited = if args.timeout.is_zero() { began.elapsed() } else { began.elapsed().min(args.timeout) };
    Err(Error::NotConverged { summary: stays(&left, &departure.services, waited, &names), details: String::new() })
}

/// With several nodes, pauses all of them first, so that none receives the tasks that leave another.
async fn begin(client: &mut Client, names: &BTreeSet<String>) -> Result<(), Error> {
    let known = listed(client).await?.nodes;
    let node = |name: &String| known.iter().find(|node| node.id.as_str() == *name).ok_or_else(|| no_such(name));
    let nodes = names.iter().map(node).collect::<Result<Vec<_>, _>>()?;
    for node in nodes.iter().filter(|node| names.len() > 1 && node.availability == Wanted::Active) {
        set(client, node.id.as_str(), Availability::Pause).await?;
    }
    for name in names {
        set(client, name, Availability::Drain).await?;
    }
    Ok(())
}

/// Tracks the tasks that leave the nodes, and what was already reported.
#[derive(Debug, Default)]
struct DrainTracker {
    here: BTreeMap<TaskId, Task>,
    /// Tasks that have left, but whose new node is not known yet.
    away: BTreeMap<(ServiceId, Slot), Task>,
    stuck: BTreeSet<TaskId>,
    services: Vec<ServiceView>,
}

impl DrainTracker {
    /// Returns the remaining tasks at the timeout, or as soon as all of them are pinned by their volumes.
    async fn watch(
        &mut self,
        client: &mut Client,
        nodes: &BTreeSet<String>,
        timeout: Duration,
    ) -> Result<Vec<Task>, Error> {
        let began = Instant::now();
        loop {
            let left = left_on(client, nodes).await?;
            if self.here.is_empty() && self.away.is_empty() && !left.is_empty() {
                anstream::eprintln!("{} to leave", counted(left.len()));
            }
            for task in left.iter().filter(|task| matches!(task.status.cause, Some(Cause::NoNode { .. }))) {
                if let Some(cause) = task.status.cause.as_ref().filter(|_| self.stuck.insert(task.id.clone())) {
                    let why = if is_pinned(task) { why(task, &self.services) } else { lists::cause(cause, now()) };
                    anstream::eprintln!("{} stays: {}", full_name(task), clean(&why));
                }
            }
            let now_here = left.iter().map(|task| (task.id.clone(), task.clone())).collect();
            let before = std::mem::replace(&mut self.here, now_here);
            let gone = before.into_values().filter(|task| !self.here.contains_key(&task.id));
            self.away.extend(gone.map(|task| ((task.service.clone(), task.slot.clone()), task)));
            self.follow(client).await?;
            let over = timeout > Duration::ZERO && began.elapsed() >= timeout;
            if over || self.away.is_empty() && left.iter().all(is_pinned) {
                return Ok(left);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reports the new nodes of the tasks that left.
    async fn follow(&mut self, client: &Client) -> Result<(), Error> {
        let services: BTreeSet<ServiceId> = self.away.keys().map(|(service, _)| service.clone()).collect();
        for service in services {
            let filter = wire::Filter { service: Some(service.to_string()), ..Default::default() };
            let request = wire::ListTasksRequest { filter: Some(filter), all: false };
            let current: Vec<Task> = match roster_client::tasks(client, request).await {
                Ok(answer) => all(answer.tasks)?,
                // It was removed meanwhile.
                Err(status) if status.code() == tonic::Code::NotFound => Vec::new(),
                Err(status) => return Err(status.into()),
            };
            let left = |gone: &Task| match current.iter().find(|task| task.slot == gone.slot) {
                Some(next) if next.id != gone.id => match (&next.node, &next.status.cause) {
                    (Some(node), _) => Some(format!("moved to {node}{}", left_behind(&self.services, gone))),
                    (None, Some(cause)) => Some(format!("left, and is waiting: {}", lists::cause(cause, now()))),
                    (None, None) => None,
                },
                // The replica's replacement is about to be created.
                Some(same) if matches!(same.slot, Slot::Replica(_)) && same.desired != Desired::Run => None,
                _ => Some("has stopped".to_owned()),
            };
            self.away.retain(|(of, _), gone| {
                let news = if *of == service { left(gone) } else { None };
                if let Some(news) = &news {
                    anstream::eprintln!("{} {}", full_name(gone), clean(news));
                }
                news.is_none()
            });
        }
        Ok(())
    }
}

async fn left_on(client: &Client, nodes: &BTreeSet<String>) -> Result<Vec<Task>, Error> {
    let mut left = Vec::new();
    for node in nodes {
        let filter = wire::Filter { node: Some(node.clone()), ..Default::default() };
        // A task that already has a replacement no longer holds its slot, but may still run here.
        let request = wire::ListTasksRequest { filter: Some(filter), all: true };
        let tasks: Vec<Task> = all(roster_client::tasks(client, request).await?.tasks)?;
        // A plain container that was never started is listed as New.
        left.extend(
            tasks.into_iter().filter(|task| !task.status.state.is_terminal() && task.status.state != TaskState::New),
        );
    }
    Ok(left)
}

/// Includes the stack, because several stacks may have a `db.1`.
fn full_name(task: &Task) -> String {
    task.container.as_ref().map_or_else(|| format!("{}/{}", task.service.stack, task.name()), ToString::to_string)
}

fn left_behind(services: &[ServiceView], gone: &Task) -> String {
    let view = services.iter().find(|view| view.id == gone.service).filter(|view| !view.local_data.is_empty());
    let output = |(view, node): (&ServiceView, _)| format!(", and left on {node}: {}", view.local_data.join(", "));
    view.zip(gone.node.as_ref()).map(output).unwrap_or_default()
}

fn is_pinned(task: &Task) -> bool {
    matches!(kept_by(task), Some(RejectReason::VolumeElsewhere { .. }))
        || task.container.is_some() && task.desired == Desired::Run
}

/// The reason, if every other node rejects the task because it lacks the task's data.
fn kept_by(task: &Task) -> Option<&RejectReason> {
    let Some(Cause::NoNode { rejections }) = &task.status.cause else { return None };
    let others = || rejections.iter().filter(|it| Some(&it.node) != task.node.as_ref()).map(|it| &it.reason);
    others().next().filter(|_| others().all(RejectReason::is_data))
}

fn counted(count: usize) -> String {
    if count == 1 { "one task".to_owned() } else { format!("{count} tasks") }
}

fn stays(left: &[Task], services: &[ServiceView], waited: Duration, nodes: &BTreeSet<String>) -> String {
    let is = if left.len() == 1 { "is" } else { "are" };
    let mut out = format!("{} {is} still there after {}:\n", counted(left.len()), HumanDuration(waited));
    for task in left.iter().take(MAX_TASKS_SHOWN) {
        let node = task.node.as_ref().map(ToString::to_string).unwrap_or_default();
        let why = why(task, services);
        let _ = writeln!(out, "  {} ({}) on {node}: {}", full_name(task), task.id, clean(&why));
    }
    if left.len() > MAX_TASKS_SHOWN {
        let _ = writeln!(out, "  and {} more: `rctl ps --node NODE` lists them", left.len() - MAX_TASKS_SHOWN);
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

fn why(task: &Task, services: &[ServiceView]) -> String {
    let once = services.iter().any(|view| view.id == task.service && view.one_off.is_some());
    let job = |view: &&ServiceView| view.id == task.service && view.runs.is_some();
    let changed = services.iter().find(job).is_some_and(|view| view.spec_version != task.spec_version);
    let never = |view: &ServiceView| view.id == task.service && view.spec.restart.condition == RestartCondition::Never;
    if let Some(name) = task.container.as_ref().filter(|_| task.desired == Desired::Run) {
        return format!("a plain container is never moved, because its files are there; `rctl stop {name}` stops it");
    }
    match kept_by(task) {
        Some(RejectReason::VolumeElsewhere { volume, .. }) => {
            let node = task.node.as_ref().map(ToString::to_string).unwrap_or_default();
            return format!(
                "its volume {volume} keeps it there. To move both: `rctl volume move {volume}`, or `rctl node drain {node} \
                 --volumes` for all volumes"
            );
        }
        Some(RejectReason::DirectoryElsewhere { source, .. }) => {
            return format!(
                "its data in {} keeps it there. To move it: stop it, copy that directory to another node, and apply with \
                 `x-pin: false` on the mount and a placement constraint for that node",
                source.display()
            );
        }
        _ => {}
    }
    match (&task.status.cause, &task.desired) {
        (Some(cause), _) => lists::cause(cause, now()),
        (None, Desired::Run) if changed => {
            "it is a run of a job that has changed since, so it runs to completion here".to_owned()
        }
        (None, Desired::Run) if once => {
            format!("`rctl run` started it, so it runs to completion here; `rctl rm {}` stops it", task.service)
        }
        (None, Desired::Run) if services.iter().any(never) => {
            format!("it has `restart: \"no\"`, so it runs until it exits; `rctl rm {}` stops it", task.service)
        }
        (None, Desired::Run) => "waiting for its turn: its service limits how many replicas move at a time".to_owned(),
        (None, Desired::Stop(reason)) => format!("it is being stopped ({reason})"),
    }
}
