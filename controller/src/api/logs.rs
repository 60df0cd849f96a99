//! Merges the logs of several tasks into one stream.
//!
//! Without follow: sends the lines of every log in the [`catalog`], merged by time, then ends. With follow: does that
//! for the tasks that have ended, then sends the other tasks' lines as they arrive, adds tasks that start later, and
//! resumes after the last line when an agent reconnects. Deliberately absent: buffering. A slow caller only slows down
//! the agents' reading.

mod catalog;
mod follower;
mod merge;
mod output;
mod source;
mod tail;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_controller_core::state::ClusterState;
use roster_model::{collect::CollectBTree, id::TaskId, time::Timestamp};
use roster_proto::{
    pattern,
    wire::{self, logs_request::Attempts},
};
use tokio::task::JoinSet;
use tonic::Status;
use tracing::Instrument;

use self::{
    catalog::{Catalog, Log, MAX_TASKS, Scope},
    follower::{Follower, store_stopped},
    output::{Output, Replies},
    source::{Position, Read},
};
use crate::{
    cluster::Cluster,
    nodes::{
        broker::{AskErrors, Broker, NodeRequestError},
        node_history,
    },
    rpc::status::invalid_id,
};

pub(super) struct Logs {
    cluster: Cluster,
    broker: Arc<Broker>,
    scope: Scope,
    /// The position in each task's log of a caller that resumes after an interruption.
    seen: BTreeMap<TaskId, Position>,
}

impl Logs {
    pub(super) fn new(cluster: Cluster, broker: Arc<Broker>, request: wire::LogsRequest) -> Result<Self, Status> {
        let attempts =
            Attempts::try_from(request.attempts).map_err(|_| Status::invalid_argument("field attempts: is unknown"))?;
        let selection = node_history::selection(&cluster.read(), request.filter, request.removed)?;
        let query = request.query.unwrap_or_default();
        if let Some(Err(error)) = query.pattern.as_deref().map(pattern::compile) {
            return Err(Status::invalid_argument(error.to_string()));
        }
        if attempts != Attempts::All && query.follow {
            return Err(Status::invalid_argument("the log of a container that has ended cannot be followed"));
        }
        if attempts != Attempts::All && selection.container(&cluster.read()).is_some() {
            return Err(Status::failed_precondition(
                "all runs of a plain container share one log: use --since or --tail",
            ));
        }
        if request.seen.len() > MAX_TASKS {
            return Err(Status::invalid_argument(format!("field seen: names more than {MAX_TASKS} tasks")));
        }
        let position = |(task, position): (String, _)| {
            Ok::<_, Status>((task.parse().map_err(invalid_id)?, Position::from(position)))
        };
        let seen = request.seen.into_iter().map(position).try_collect_map()?;
        Ok(Self { cluster, broker, scope: Scope { selection, query, attempts }, seen })
    }

    pub(super) async fn send(self, replies: Replies, batches: bool) -> Result<(), Status> {
        let mut output = Output::new(replies, batches);
        let Catalog { logs, known, mut gaps, deletions } = self.scope.catalog(&self.cluster, &self.broker).await?;
        let has_deletions = !deletions.is_empty();
        let (reads, is_tail_full) = self.reads(logs, has_deletions).await;
        gaps.extend(deletions.into_iter().filter(|_| !is_tail_full));
        gaps.into_iter().for_each(|gap| output.gap(gap));

        let follow = self.scope.query.follow;
        let (live, mut ended): (Vec<Read>, Vec<Read>) = reads.into_iter().partition(|read| follow && read.log.is_live);
        ended.iter_mut().for_each(|read| read.query.follow = false);
        let mut failures = merge::merge(&self.broker, ended, &mut output).await;
        // The notes about deletions have already said why these are missing.
        failures.retain(|(log, error)| !(has_deletions && output.has_gaps() && !log.is_live && is_absent(error)));
        let errors = self.report(failures, known.len() == 1, &mut output);
        output.flush().await;
        match errors.is_empty() {
            false => Err(AskErrors(errors).into()),
            true if follow => self.follow(known, live, output).await,
            true => Ok(()),
        }
    }

    /// How to read each log, and whether each replica has as many lines as the tail asks for.
    async fn reads(&self, mut logs: Vec<Log>, must_count: bool) -> (Vec<Read>, bool) {
        let query = &self.scope.query;
        let Some(last_seen) = self.seen.values().map(Position::time).max().filter(|_| query.follow) else {
            let (mut reads, is_tail_full) = tail::split(&self.broker, logs, query, must_count).await;
            reads.iter_mut().for_each(|read| read.position = self.seen.get(&read.log.task).copied());
            return (reads, is_tail_full);
        };
        // A follower that resumes already has the tail; all further lines are new.
        if query.tail.is_some() {
            logs.retain(|log| self.seen.contains_key(&log.task) || log.ended.is_none_or(|ended| ended > last_seen));
        }
        (logs.into_iter().map(|log| self.whole(log)).collect(), query.tail.is_some())
    }

    /// Reads all of a log that the caller has not seen.
    fn whole(&self, log: Log) -> Read {
        let position = self.seen.get(&log.task).copied();
        Read { log, query: wire::LogQuery { tail: None, ..self.scope.query.clone() }, position }
    }

    /// Reports the failures for past logs as gaps, if the caller understands those. Returns the others.
    fn report(
        &self,
        failures: Vec<(Log, NodeRequestError)>,
        is_only_log: bool,
        output: &mut Output,
    ) -> Vec<NodeRequestError> {
        let (state, mut errors) = (self.cluster.read(), Vec::new());
        let is_named = self.scope.selection.single_task().is_some();
        for (log, error) in failures {
            let is_absent = is_absent(&error);
            // A plain container has no log until its first start.
            if is_absent && log.is_plain {
                continue;
            }
            // A caller without gaps is not told about deleted logs among others, or about past logs while it follows.
            let is_ignored = self.scope.query.follow || is_absent && !is_only_log;
            let is_gap = !is_named && (is_absent || !log.is_live) && (output.has_gaps() || is_ignored);
            match is_gap {
                true => output.gap(catalog::unreadable(&node_history::reason(&state, &error))),
                false => errors.push(error),
            }
        }
        errors
    }

    /// `joined`: the logs that were already read, are among `live`, or have no share of the tail.
    async fn follow(self, mut joined: BTreeSet<TaskId>, mut live: Vec<Read>, output: Output) -> Result<(), Status> {
        let (mut states, mut followers) = (self.cluster.watch(), JoinSet::new());
        loop {
            let is_over = self.scope.query.until.is_some_and(|until| Timestamp(until) < self.cluster.now());
            let state = states.borrow_and_update().clone();
            let started = self.scope.started(&state)?.into_iter().filter(|log| joined.insert(log.file.clone()));
            live.extend(started.map(|log| self.whole(log)));
            for read in live.drain(..) {
                let (cluster, broker, output) = (self.cluster.clone(), self.broker.clone(), output.sibling());
                let is_named = self.scope.selection.single_task().is_some();
                followers.spawn(Follower { cluster, broker, read, is_named, output }.run().in_current_span());
            }
            joined.retain(|id| {
                state.tasks.contains_key(id) || state.containers().any(|(_, it)| it.id.short() == id.as_str())
            });
            if followers.is_empty() && (is_over || self.nothing_will_come(&state)) {
                return Ok(());
            }
            drop(state);
            tokio::select! {
                changed = states.changed() => changed.map_err(|_| store_stopped())?,
                () = follower::until(&self.cluster, &self.scope.query), if !is_over => {}
                Some(ended) = followers.join_next() => match ended {
                    Ok(ended) => ended?,
                    Err(error) => return Err(Status::internal(format!("a log reader failed: {error}"))),
                },
            }
        }
    }

    fn nothing_will_come(&self, state: &ClusterState) -> bool {
        let selection = &self.scope.selection;
        match selection.single_task() {
            // As in Docker, following a plain container ends with its current run.
            _ if selection.container(state).is_some() => true,
            Some(id) => state.tasks.get(id).is_none_or(|task| task.status.state.is_terminal()),
            None => selection.names_services() && !state.services.keys().any(|id| selection.has_service(id)),
        }
    }
}

fn is_absent(error: &NodeRequestError) -> bool {
    matches!(error, NodeRequestError::Failed { kind: wire::failure::Kind::NotFound, .. })
}
