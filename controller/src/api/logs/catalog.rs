//! Finds the logs that a request selects: those of the tasks in the state, and those that only the nodes still know.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::StreamExt;
use roster_controller_core::state::ClusterState;
use roster_model::{
    cause::{Cause, StopReason},
    collect::CollectBTree,
    event::{Action, REPEAT_WINDOW},
    id::{NodeId, ServiceId, Slot, TaskId},
    report::Subject,
    task::{Desired, Task, TaskState},
    time::Timestamp,
};
use roster_proto::wire::{
    self, container_answer::Answer, container_request::Request, found_logs, logs_request::Attempts,
};
use tonic::Status;

use crate::{
    cluster::Cluster,
    nodes::{broker::Broker, node_history},
    requests::filter::Selection,
};

/// Maximum number of tasks in the state whose logs one caller reads, because all may be open at the same time.
pub(super) const MAX_TASKS: usize = 2_000;
/// Maximum number of logs in all.
const MAX_LOGS: usize = 100_000;

#[derive(Clone, Debug)]
pub(super) struct Log {
    pub(super) task: TaskId,
    /// The ID under which its node has it. All runs of a plain container write one log.
    pub(super) file: TaskId,
    pub(super) service: ServiceId,
    pub(super) slot: Slot,
    /// `web.2`, or the name of a plain container.
    pub(super) name: String,
    pub(super) node: NodeId,
    pub(super) is_plain: bool,
    /// It may still grow.
    pub(super) is_live: bool,
    /// Orders a replica's logs.
    pub(super) started: Timestamp,
    /// No line is earlier than this, by the node's clock.
    pub(super) not_before: Timestamp,
    /// `None` while it is live.
    pub(super) ended: Option<Timestamp>,
    failure: Option<Failure>,
    /// Why its container ended, if the state still knows that.
    pub(super) cause: Option<Cause>,
}

#[derive(Clone, Debug)]
struct Failure {
    at: Timestamp,
    is_first_on_node: bool,
    spec: String,
}

impl Log {
    /// Where and why its container ended.
    pub(super) fn ending(&self) -> String {
        let how = match (&self.cause, &self.failure) {
            (Some(cause), _) => cause.to_string(),
            (None, Some(_)) => "failed".to_owned(),
            (None, None) => "ended".to_owned(),
        };
        format!("{} on {}: {how}", self.name, self.node)
    }

    /// `None`: the task has no node.
    fn from_task(task: &Task) -> Option<Self> {
        let is_plain = task.container.is_some();
        let is_live = is_plain || !task.status.state.is_terminal();
        Some(Self {
            task: task.id.clone(),
            file: if is_plain { TaskId::of_container(&task.service) } else { task.id.clone() },
            service: task.service.clone(),
            slot: task.slot.clone(),
            name: task.name(),
            node: task.node.clone()?,
            is_plain,
            is_live,
            started: task.status.started.unwrap_or(task.created),
            not_before: Timestamp(0),
            ended: (!is_live).then_some(task.status.since),
            failure: None,
            cause: task.status.cause.clone(),
        })
    }

    /// `None`: the node sent invalid names.
    fn from_node(node: &NodeId, found: found_logs::Log) -> Option<Self> {
        let (task, service): (TaskId, ServiceId) = (found.task.parse().ok()?, found.service.parse().ok()?);
        let slot = Slot::try_from(found.slot?).ok()?;
        let failure = |at| Failure { at: Timestamp(at), is_first_on_node: found.first_failure, spec: found.spec };
        // The clock may have been set back while the container ran.
        let started = Timestamp(found.started.min(found.written));
        Some(Self {
            file: task.clone(),
            task,
            name: format!("{}.{slot}", service.name),
            service,
            slot,
            node: node.clone(),
            is_plain: false,
            is_live: false,
            started,
            not_before: started,
            ended: Some(Timestamp(found.written)),
            failure: found.failed.map(failure),
            cause: None,
        })
    }
}

/// Groups logs by replica, each oldest first.
pub(super) fn by_replica(logs: Vec<Log>) -> Vec<Vec<Log>> {
    let mut replicas: BTreeMap<(ServiceId, Slot), Vec<Log>> = BTreeMap::new();
    for log in logs {
        replicas.entry((log.service.clone(), log.slot.clone())).or_default().push(log);
    }
    // A live log is the newest, whatever its node's clock says.
    replicas.values_mut().for_each(|logs| logs.sort_by_key(|log| (log.is_live, log.started)));
    replicas.into_values().collect()
}

pub(super) fn unreadable(reason: &str) -> String {
    format!("past logs may be missing: {reason}")
}

#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) logs: Vec<Log>,
    /// The files of those logs, and of the ones that were left out on purpose.
    pub(super) known: BTreeSet<TaskId>,
    /// Messages about logs that cannot be found now.
    pub(super) gaps: Vec<String>,
    /// Messages about older logs, which a full tail does not need.
    pub(super) deletions: Vec<String>,
}

/// What a request selects.
#[derive(Debug)]
pub(super) struct Scope {
    pub(super) selection: Selection,
    pub(super) query: wire::LogQuery,
    pub(super) attempts: Attempts,
}

impl Scope {
    /// The logs of the selected tasks in the state that have or had a container.
    pub(super) fn started(&self, state: &ClusterState) -> Result<Vec<Log>, Status> {
        let has_log = |task: &Task| task.status.started.is_some() || task.status.state == TaskState::Running;
        let services = state.services.keys().filter(|id| self.selection.has_service(id));
        // A plain container's last task stands for all its runs.
        let of_service = |id: &ServiceId| {
            let last = state.tasks_of(id).filter(|task| task.container.is_some() && task.node.is_some()).last();
            state.tasks_of(id).filter(move |task| last.map_or_else(|| has_log(task), |last| last.id == task.id))
        };
        let tasks = services.flat_map(of_service).filter(|task| self.selection.has_task(task));
        let logs: Vec<Log> = tasks.filter_map(|task| Log::from_task(task)).take(MAX_TASKS + 1).collect();
        if logs.len() > MAX_TASKS {
            return Err(Status::resource_exhausted(format!(
                "more than {MAX_TASKS} tasks match: name a service or a task"
            )));
        }
        Ok(logs)
    }

    pub(super) async fn catalog(&self, cluster: &Cluster, broker: &Arc<Broker>) -> Result<Catalog, Status> {
        let mut catalog = self.on_nodes(&cluster.read(), broker).await?;
        // Read after the nodes have responded, so that a listed task that the state lacks has certainly ended.
        let state = cluster.read();
        let mut listed = std::mem::take(&mut catalog.logs).into_iter().map(|log| (log.task.clone(), log)).collect_map();
        for mut log in self.started(&state)? {
            if let Some(found) = listed.remove(&log.task).filter(|found| found.node == log.node) {
                (log.not_before, log.failure) = (found.not_before, found.failure);
                // The agent does not know when a container of an earlier release started.
                log.started = if found.started == Timestamp(0) { log.started } else { found.started };
            }
            catalog.logs.push(log);
        }
        // The others in the state have not started yet.
        listed.retain(|id, _| state.tasks.get(id).is_none_or(|task| task.status.state.is_terminal()));
        for event in state.recent_events() {
            if let (
                Subject::Task { task, .. },
                Some(Action::Complete | Action::Fail | Action::Oom | Action::Stop | Action::Lost),
            ) = (&event.subject, event.action)
                && let Some(log) = listed.get_mut(task)
            {
                log.cause.clone_from(&event.cause);
            }
        }
        let has_range =
            self.query.since.is_some() || self.query.until.is_some() || self.selection.single_task().is_some();
        let is_of_removed = |log: &Log| {
            !has_range && state.services.get(&log.service).is_some_and(|it| log.ended.is_some_and(|at| at < it.created))
        };
        let (of_removed, others): (Vec<Log>, Vec<Log>) = listed.into_values().partition(is_of_removed);
        catalog.logs.extend(others);
        for service in of_removed.iter().map(|log| &log.service).collect_set() {
            catalog.deletions.push(format!("logs from before {service} was removed and created again need --since"));
        }
        if let Some(task) =
            self.selection.single_task().filter(|id| catalog.logs.is_empty() && !state.tasks.contains_key(*id))
        {
            let reasons: String = catalog.gaps.iter().chain(&catalog.deletions).map(|it| format!("; {it}")).collect();
            return Err(Status::failed_precondition(format!("no node has lines of task {task}{reasons}")));
        }
        catalog.known = catalog.logs.iter().map(|log| log.file.clone()).collect_set();
        if self.attempts != Attempts::All || self.query.tail.is_some() && !has_range && self.query.pattern.is_none() {
            self.choose(&state, &mut catalog)?;
        }
        Ok(catalog)
    }

    /// Keeps only the replicas that exist, if any does, and of each the requested attempts.
    fn choose(&self, state: &ClusterState, catalog: &mut Catalog) -> Result<(), Status> {
        let exists = |logs: &Vec<Log>| {
            let is_wanted = |task: &Arc<Task>| {
                !task.status.state.is_terminal()
                    || !matches!(task.desired, Desired::Stop(StopReason::ScaledDown | StopReason::Removed))
            };
            logs.first().is_some_and(|log| state.current_task(&log.service, &log.slot).is_some_and(is_wanted))
        };
        let mut replicas = by_replica(std::mem::take(&mut catalog.logs));
        if replicas.iter().any(exists) {
            replicas.retain(exists);
        }
        let replicas = replicas.into_iter();
        let missing;
        (catalog.logs, missing) = match self.attempts {
            Attempts::All => {
                catalog.logs = replicas.flatten().collect();
                return Ok(());
            }
            Attempts::Previous => {
                (replicas.filter_map(|logs| logs.into_iter().rfind(|log| !log.is_live)).collect(), "has ended")
            }
            Attempts::FirstFailure => (replicas.filter_map(first_failure).collect(), "has failed"),
        };
        let deletions = std::mem::take(&mut catalog.deletions);
        if catalog.logs.is_empty() {
            let reasons: String = catalog.gaps.iter().chain(&deletions).map(|it| format!("; {it}")).collect();
            return Err(Status::failed_precondition(format!(
                "there is no log of a container that {missing}{reasons}; `rctl why` shows any that could not start"
            )));
        }
        Ok(())
    }

    async fn on_nodes(&self, state: &Arc<ClusterState>, broker: &Arc<Broker>) -> Result<Catalog, Status> {
        let mut catalog = Catalog::default();
        let is_known = self.attempts == Attempts::All
            && self.selection.single_task().is_some_and(|id| state.tasks.contains_key(id));
        if is_known || self.selection.container(state).is_some() {
            return Ok(catalog);
        }
        let (stack, service) = node_history::scope(&self.selection);
        // A time range selects lines, and must not change which attempt is the previous one.
        let (since, until) =
            if self.attempts == Attempts::All { (self.query.since, self.query.until) } else { (None, None) };
        let query = wire::FindLogs { stack, service, since: since.unwrap_or(0), until };
        let nodes = node_history::selected_nodes(state, &self.selection);
        let mut answers = std::pin::pin!(node_history::ask_nodes(state, broker, nodes, Request::FindLogs(query)));
        while let Some((node, answers)) = answers.next().await {
            catalog.gaps.extend(answers.as_ref().err().map(|reason| unreadable(reason)));
            for answer in answers.into_iter().flatten() {
                let Answer::Logs(found) = answer else { continue };
                let logs = found.logs.into_iter().filter_map(|log| Log::from_node(&node, log));
                catalog.logs.extend(
                    logs.filter(|it| self.selection.has_past_task(&it.task, &it.service, &it.slot, Some(&node))),
                );
                catalog.deletions.extend(found.deleted.iter().map(|deleted| deletion(&node, deleted)));
            }
            if catalog.logs.len() > MAX_LOGS {
                let text = format!("more than {MAX_LOGS} logs match: name a service, or a shorter time range");
                return Err(Status::resource_exhausted(text));
            }
        }
        let removed =
            node_history::removed_nodes(state.clone(), self.selection.clone(), Timestamp(since.unwrap_or(0))).await;
        // The attempt that was asked for may have run there, whereas a full tail needs no older lines.
        let notes = if self.attempts == Attempts::All { &mut catalog.deletions } else { &mut catalog.gaps };
        notes.extend(removed.iter().map(|reason| unreadable(reason)));
        if self.selection.single_task().is_some() && !catalog.logs.is_empty() {
            catalog = Catalog { logs: catalog.logs, ..Catalog::default() };
        }
        Ok(catalog)
    }
}

fn deletion(
    node: &NodeId,
    found_logs::Deleted { service, count, from, until, reason }: &found_logs::Deleted,
) -> String {
    let (logs, from, until) = (if *count == 1 { "log" } else { "logs" }, Timestamp(*from), Timestamp(*until));
    format!("node {node} has deleted {count} {logs} of {service} from {from} to {until}: {reason}")
}

/// The log that began a replica's latest series of failures. A node knows only its own part of a series, and the replica
/// may have been restarted on another.
fn first_failure(logs: Vec<Log>) -> Option<Log> {
    let mut first = None;
    let mut previous: Option<(&NodeId, &Failure)> = None;
    for (index, log) in logs.iter().enumerate() {
        if let Some(failure) = log.failure.as_ref().filter(|failure| failure.is_first_on_node) {
            let continues = previous.is_some_and(|(node, it)| {
                *node != log.node && it.spec == failure.spec && failure.at.since(it.at) <= REPEAT_WINDOW
            });
            if !continues || first.is_none() {
                first = Some(index);
            }
        }
        previous = log.failure.as_ref().map(|failure| (&log.node, failure));
    }
    logs.get(first?).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each attempt is its node, the minute at which it failed, and whether its node regards that as a first failure.
    fn first(attempts: &[(&str, Option<u64>, bool)]) -> Option<String> {
        let log = |(index, (node, minute, first_failure)): (usize, &(&str, Option<u64>, bool))| {
            let found = found_logs::Log {
                task: format!("t{index}"),
                service: "shop/app".to_owned(),
                slot: Some(Slot::Replica(1).into()),
                failed: minute.map(|minute| minute * 60_000_000),
                first_failure: *first_failure,
                ..Default::default()
            };
            Log::from_node(&node.parse().unwrap(), found).unwrap()
        };
        first_failure(attempts.iter().enumerate().map(log).collect()).map(|log| log.task.to_string())
    }

    #[test]
    fn a_series_of_failures_continues_on_another_node() {
        let series = [("a", Some(1), true), ("a", Some(2), false), ("b", Some(3), true), ("b", None, false)];
        assert_eq!(first(&series).as_deref(), Some("t0"));
        assert_eq!(first(&[series[0], series[1], ("b", Some(30), true)]).as_deref(), Some("t2"));
        assert_eq!(first(&[series[0], ("a", None, false), series[2]]).as_deref(), Some("t2"));
        assert_eq!(first(&[("a", None, false)]), None);
    }
}
