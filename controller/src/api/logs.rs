//! Merges the logs of several tasks into one stream.
//!
//! Without follow: sends the lines of every matching task still in the state, merged by time, then ends. With follow:
//! sends each task's lines as they arrive, adds tasks that start later, and resumes after the last line when an agent
//! reconnects. Deliberately absent: buffering. A slow caller only slows down the agents' reading.

mod last;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::state::ClusterState;
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, TaskId},
    task::{Task, TaskState},
    time::Timestamp,
};
use roster_proto::wire;
use tokio::{sync::mpsc, task::JoinSet};
use tonic::Status;

use super::filter::Selection;
use crate::{
    cluster::Cluster,
    dispatch::broker::{Answer, AskError, AskErrors, Broker, Part},
    status::{invalid_id, retry_safe},
};

/// Maximum number of tasks whose logs one caller reads at a time.
const MAX_TASKS: usize = 2_000;

/// Delay before retrying a request to an agent.
const RETRY_DELAY: Duration = Duration::from_millis(50);

type Lines = mpsc::Sender<Result<wire::LogLine, Status>>;

/// The last line of a task that a caller has received. Many lines can share one timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    nanos: u64,
    /// Number of lines received with this timestamp.
    lines: u32,
}

impl Position {
    fn pass(position: Option<Self>, nanos: u64) -> Self {
        let lines = position.filter(|position| position.nanos == nanos).map_or(0, |position| position.lines);
        Self { nanos, lines: lines.saturating_add(1) }
    }
}

/// Parses the position in each task's log from a caller that resumes after an interruption.
pub(super) fn seen(seen: BTreeMap<String, wire::LogPosition>) -> Result<BTreeMap<TaskId, Position>, Status> {
    if seen.len() > MAX_TASKS {
        return Err(Status::invalid_argument(format!("field seen: names more than {MAX_TASKS} tasks")));
    }
    let position = |(task, wire::LogPosition { nanos, lines })| {
        let task: String = task;
        Ok((task.parse().map_err(invalid_id)?, Position { nanos, lines }))
    };
    seen.into_iter().map(position).try_collect_map()
}

#[derive(Clone)]
pub(super) struct Logs {
    cluster: Cluster,
    broker: Arc<Broker>,
    selection: Selection,
    query: wire::LogQuery,
    seen: Arc<BTreeMap<TaskId, Position>>,
}

impl Logs {
    pub(super) fn new(
        cluster: Cluster,
        broker: Arc<Broker>,
        selection: Selection,
        mut query: wire::LogQuery,
        seen: BTreeMap<TaskId, Position>,
    ) -> Self {
        // A resuming caller already has the tail; all further lines are new.
        if !seen.is_empty() {
            query.tail = None;
        }
        Self { cluster, broker, selection, query, seen: Arc::new(seen) }
    }

    pub(super) async fn send(self, lines: Lines) -> Result<(), Status> {
        if self.query.follow { self.follow(lines).await } else { self.merge(lines).await }
    }

    /// Sends the lines merged by time. Nodes that could not be queried are reported at the end, after the available
    /// lines.
    async fn merge(self, lines: Lines) -> Result<(), Status> {
        let tasks = self.started(&self.cluster.read())?;
        let mut errors = Vec::new();
        let mut sources = Vec::with_capacity(tasks.len());
        let shares = self.shares(&tasks).await;
        let wanted = tasks.iter().filter_map(|task| Some((task, *shares.get(&task.id)?)));
        let opened = wanted.map(|(task, tail)| {
            let query = wire::LogQuery { tail, ..self.query };
            self.source(task, query, self.seen_of(task))
        });
        for opened in join_all(opened).await {
            match opened {
                Ok(source) => sources.push(source),
                Err(error) => errors.push(error),
            }
        }
        let mut heads = BinaryHeap::with_capacity(sources.len());
        let firsts = join_all(sources.iter_mut().map(Source::next)).await;
        for (index, first) in firsts.into_iter().enumerate() {
            push_head(&mut heads, &mut errors, index, first);
        }
        while let Some(Reverse(Head { line, index, .. })) = heads.pop() {
            let mut next = Some(Ok(line));
            // Do not interleave other lines with the parts of a partial line.
            while let Some(Ok(line)) = next.take() {
                let goes_on = line.partial;
                if lines.send(Ok(line)).await.is_err() {
                    return Ok(());
                }
                next = sources[index].next().await;
                if !goes_on {
                    break;
                }
            }
            push_head(&mut heads, &mut errors, index, next);
        }
        let absent = |error: &AskError| matches!(error, AskError::Failed { kind: wire::failure::Kind::NotFound, .. });
        // The log of an old task may have been removed with its container, and a plain container may have none yet.
        if tasks.len() > 1 || tasks.iter().any(|task| task.container.is_some()) {
            errors.retain(|error| !absent(error));
        }
        if errors.is_empty() { Ok(()) } else { Err(AskErrors(errors).into()) }
    }

    async fn follow(self, lines: Lines) -> Result<(), Status> {
        let mut states = self.cluster.watch();
        let mut joined: BTreeSet<TaskId> = BTreeSet::new();
        let mut route_acks = JoinSet::new();
        let there = self.started(&self.cluster.read())?;
        let shares = self.shares(&there).await;
        let there: BTreeSet<TaskId> = there.into_iter().map(|task| task.id.clone()).collect_set();
        loop {
            let over = self.is_over();
            let state = states.borrow_and_update().clone();
            for task in self.started(&state)? {
                if joined.insert(log_of(&task)) {
                    let tail = match shares.get(&task.id) {
                        Some(tail) => *tail,
                        None if there.contains(&task.id) => continue,
                        // For a task that started later, every line is new.
                        None => None,
                    };
                    let query = wire::LogQuery { tail, ..self.query };
                    let position = self.seen_of(&task);
                    route_acks
                        .spawn(Follower { logs: self.clone(), task, query, position, lines: lines.clone() }.run());
                }
            }
            joined.retain(|id| {
                state.tasks.contains_key(id) || state.containers().any(|(_, it)| it.id.short() == id.as_str())
            });
            if route_acks.is_empty() && (over || self.nothing_will_come(&state)) {
                return Ok(());
            }
            drop(state);
            tokio::select! {
                changed = states.changed() => changed.map_err(|_| store_stopped())?,
                () = self.until(), if !over => {}
                Some(ended) = route_acks.join_next() => match ended {
                    Ok(ended) => ended?,
                    Err(error) => return Err(Status::internal(format!("a log reader failed: {error}"))),
                },
            }
        }
    }

    /// Whether the query's `until` time has passed.
    fn is_over(&self) -> bool {
        self.query.until.is_some_and(|until| Timestamp(until) < self.cluster.now())
    }

    async fn until(&self) {
        match self.query.until {
            // Sleep slightly longer, so that the time has passed on waking.
            Some(until) => tokio::time::sleep(Timestamp(until).since(self.cluster.now()) + RETRY_DELAY).await,
            None => std::future::pending().await,
        }
    }

    fn seen_of(&self, task: &Task) -> Option<Position> {
        self.seen.get(&task.id).copied()
    }

    async fn source(
        &self,
        task: &Arc<Task>,
        mut query: wire::LogQuery,
        position: Option<Position>,
    ) -> Result<Source, AskError> {
        if let Some(position) = position {
            // The agent starts at the microsecond of the last line; lines already received are skipped.
            query.since = Some(position.nanos / 1_000);
            query.tail = None;
        }
        Source::open(&self.broker, task, query, position).await
    }

    /// The selected tasks that have or had a container, oldest first in each slot.
    fn started(&self, state: &ClusterState) -> Result<Vec<Arc<Task>>, Status> {
        let has_log = |task: &Task| {
            task.node.is_some() && (task.status.started.is_some() || task.status.state == TaskState::Running)
        };
        let services = state.services.keys().filter(|id| self.selection.has_service(id));
        // All runs of a plain container write one log, which its last task stands for.
        let of_service = |id: &ServiceId| {
            let last = state.tasks_of(id).filter(|task| task.container.is_some() && task.node.is_some()).last();
            state.tasks_of(id).filter(move |task| last.map_or_else(|| has_log(task), |last| last.id == task.id))
        };
        let tasks = services.flat_map(of_service);
        let tasks: Vec<_> = tasks.filter(|task| self.selection.has_task(task)).take(MAX_TASKS + 1).cloned().collect();
        if tasks.len() > MAX_TASKS {
            return Err(Status::resource_exhausted(format!(
                "more than {MAX_TASKS} tasks match: name a service or a task"
            )));
        }
        Ok(tasks)
    }

    fn nothing_will_come(&self, state: &ClusterState) -> bool {
        match self.selection.single_task() {
            // As in Docker, following a plain container ends with its current run.
            _ if self.selection.container(state).is_some() => true,
            Some(id) => state.tasks.get(id).is_none_or(|task| task.status.state.is_terminal()),
            None => self.selection.names_services() && !state.services.keys().any(|id| self.selection.has_service(id)),
        }
    }
}

/// The ID under which the task's node has its log.
fn log_of(task: &Task) -> TaskId {
    if task.container.is_some() { TaskId::of_container(&task.service) } else { task.id.clone() }
}

/// One task's log lines, read in batches.
struct Source {
    task: Arc<Task>,
    answer: Answer,
    lines: VecDeque<wire::LogLine>,
    /// Lines up to this position are skipped.
    skip: Option<Position>,
}

impl Source {
    async fn open(
        broker: &Arc<Broker>,
        task: &Arc<Task>,
        query: wire::LogQuery,
        skip: Option<Position>,
    ) -> Result<Self, AskError> {
        let node = task.node.as_ref().expect("a task that has started is bound to a node");
        let logs = wire::TaskLogs { task: log_of(task).to_string(), query: Some(query) };
        let answer = broker.ask(node, wire::request::Request::Logs(logs)).await?;
        Ok(Self { task: task.clone(), answer, lines: VecDeque::new(), skip })
    }

    async fn next(&mut self) -> Option<Result<wire::LogLine, AskError>> {
        loop {
            if let Some(mut line) = self.lines.pop_front() {
                if self.was_seen(line.nanos) {
                    continue;
                }
                // Attribute the line to the requested task, whatever the agent claims.
                line.task = self.task.id.to_string();
                line.name = self.task.name();
                return Some(Ok(line));
            }
            match self.answer.next().await? {
                Ok(Part::Lines(lines)) => self.lines = lines.into(),
                Ok(
                    Part::Images(_)
                    | Part::Container(_)
                    | Part::Live(_)
                    | Part::Volume(_)
                    | Part::Faults(_)
                    | Part::Host(_)
                    | Part::Build(_)
                    | Part::Archive(_)
                    | Part::ImagesSeen(_)
                    | Part::ImageDetails(_)
                    | Part::Pruned(_)
                    | Part::Pushed(_)
                    | Part::ImageOffered(_)
                    | Part::ImagesKept(_)
                    | Part::Found(_),
                ) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }

    fn was_seen(&mut self, nanos: u64) -> bool {
        let Some(skip) = &mut self.skip else { return false };
        if nanos == skip.nanos && skip.lines > 0 {
            skip.lines -= 1;
            return true;
        }
        nanos < skip.nanos
    }
}

/// Follows one task's log until its container exits.
struct Follower {
    logs: Logs,
    task: Arc<Task>,
    query: wire::LogQuery,
    /// Position of the last line that was sent.
    position: Option<Position>,
    lines: Lines,
}

impl Follower {
    async fn run(mut self) -> Result<(), Status> {
        // Subscribe before the request, so that a session that opens in between is not missed.
        let mut opened = self.logs.broker.sessions().opened();
        loop {
            opened.mark_unchanged();
            match self.read().await {
                Ok(()) => return Ok(()),
                Err(AskError::Failed { kind: wire::failure::Kind::NotFound, .. }) if self.position.is_some() => {
                    return Ok(());
                }
                Err(AskError::Failed { kind: wire::failure::Kind::NotFound, .. })
                    if self.logs.selection.single_task().is_none() =>
                {
                    return Ok(());
                }
                Err(AskError::NoSession(_) | AskError::Lost(_) | AskError::Stalled(_)) => {
                    if !self.agent_back(&mut opened).await? {
                        return Ok(());
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn read(&mut self) -> Result<(), AskError> {
        let mut source = self.logs.source(&self.task, self.query, self.position).await?;
        while let Some(line) = source.next().await {
            let line = line?;
            self.position = Some(Position::pass(self.position, line.nanos));
            if self.lines.send(Ok(line)).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Waits for the node's next session. Returns false if the task exits or the `until` time passes first.
    async fn agent_back(&self, opened: &mut tokio::sync::watch::Receiver<u64>) -> Result<bool, Status> {
        let node = self.task.node.as_ref().expect("a task that has started is bound to a node");
        let mut states = self.logs.cluster.watch();
        let gone = |state: &Arc<ClusterState>| {
            state.tasks.get(&self.task.id).is_none_or(|task| task.status.state.is_terminal())
        };
        loop {
            if self.logs.broker.sessions().get(node).is_some() {
                // Either only the response broke off, or the agent has reconnected. Wait briefly to avoid a busy loop.
                tokio::time::sleep(RETRY_DELAY).await;
                return Ok(true);
            }
            tokio::select! {
                changed = opened.changed() => changed.map_err(|_| store_stopped())?,
                () = self.logs.until() => return Ok(false),
                ended = states.wait_for(gone) => {
                    ended.map_err(|_| store_stopped())?;
                    return Ok(false);
                }
            }
        }
    }
}

/// The next line of one source, ordered by timestamp, then by source.
struct Head {
    nanos: u64,
    index: usize,
    line: wire::LogLine,
}

impl PartialEq for Head {
    fn eq(&self, other: &Self) -> bool {
        (self.nanos, self.index) == (other.nanos, other.index)
    }
}

impl Eq for Head {}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Head {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.nanos, self.index).cmp(&(other.nanos, other.index))
    }
}

fn push_head(
    heads: &mut BinaryHeap<Reverse<Head>>,
    errors: &mut Vec<AskError>,
    index: usize,
    next: Option<Result<wire::LogLine, AskError>>,
) {
    match next {
        Some(Ok(line)) => heads.push(Reverse(Head { nanos: line.nanos, index, line })),
        Some(Err(error)) => errors.push(error),
        None => {}
    }
}

fn store_stopped() -> Status {
    retry_safe("the controller's store stopped: try again")
}
