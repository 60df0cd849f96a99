//! Streams stored events, then new ones as they occur. They are read from the state by version, so a reader that is too
//! slow or reconnects too late gets an error and never misses an event silently.

mod text;

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, EVENTS_KEPT};
use roster_model::{
    event::Severity,
    id::Version,
    report::{Event, Subject},
    time::Timestamp,
};
use roster_proto::{call, event_summary::Summary, wire};
use roster_util::task::blocking;
use tokio::sync::{mpsc, watch};
use tonic::{Request, Status};

use super::Api;
use crate::{
    requests::filter::Selection,
    rpc::{
        reply::{self, Reply, ReplyStream, is_stale, read},
        status::retry_safe,
    },
};

pub(super) async fn asked(api: &Api, request: Request<wire::EventsRequest>) -> Reply<ReplyStream<wire::Event>> {
    let stale = is_stale(&request)?;
    let state = read(&api.cluster, &request).await?;
    let wire::EventsRequest { follow, filter, after, since, until, search, severity, group, limit } =
        request.into_inner();
    let is_summary = group || limit > 0;
    if is_summary && (follow || after.is_some()) {
        return Err(Status::invalid_argument("`group` and `limit` cannot be combined with `follow` or `after`"));
    }
    let searches_all = is_summary || until.is_some() || !search.is_empty() || !severity.is_empty();
    let severity =
        if severity.is_empty() { Severity::Info } else { severity.parse().map_err(Status::invalid_argument)? };
    let selection = Selection::resolve_past(&state, &filter.unwrap_or_default())?;
    let after = after.map(Version);
    if let Some(after) = after.filter(|after| !stale && *after > state.version) {
        return Err(Status::out_of_range(format!(
            "there is no version {after} yet, the cluster is at {}: was it restored from a backup? Read from the beginning",
            state.version
        )));
    }
    let (since, until) = (since.or(searches_all.then_some(0)).map(Timestamp), until.map(Timestamp));
    let query = Query { selection, after, since, until, search: search.to_lowercase(), severity };
    let forgotten = state.forgotten_events().at;
    let mut events = match is_summary {
        true => reply::stream(&api.shutdown, |replies| summarise(state, query, Summary::new(group, limit), replies)),
        false => reply::stream(&api.shutdown, |replies| send(api.cluster.watch(), query, follow, replies)),
    };
    if forgotten > Timestamp(0) {
        events.metadata_mut().insert(call::FORGOTTEN, forgotten.0.into());
    }
    Ok(events)
}

#[derive(Clone, Debug, Default)]
struct Query {
    selection: Selection,
    /// Only events after this version, without a gap.
    after: Option<Version>,
    /// Without this and `after`, only the last [`EVENTS_KEPT`] events are searched.
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    /// In lower case.
    search: String,
    severity: Severity,
}

type Replies = mpsc::Sender<Result<wire::Event, Status>>;

impl Query {
    /// The matching events, oldest first, a batch at a time. Each has its number among the events of its version.
    fn batches<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = Result<Vec<(Event, u32)>, Status>> + 'a {
        let is_new = |version: Version| self.after.is_none_or(|seen| version > seen);
        let last_only = self.after.is_none() && self.since.is_none();
        let since = self.since.unwrap_or_default();
        let matching = move |events: &mut dyn Iterator<Item = &Event>, skip: usize| {
            let mut numbers = Numbers::default();
            let numbered = events.map(|event| (event, numbers.next(event.version))).skip(skip);
            let candidates = numbered.filter(|(event, _)| {
                is_new(event.version)
                    && (event.at >= since && self.until.is_none_or(|until| event.at <= until))
                    && event.severity() >= self.severity
                    && selected(state, &self.selection, event)
            });
            candidates
                .map(|(event, number)| (Event { message: text::message(event), ..event.clone() }, number))
                .filter(|(it, _)| it.contains(&self.search))
                .collect()
        };
        let packs = state.packed_events().filter(move |pack| !last_only && is_new(pack.version) && pack.until >= since);
        let packed = packs.map(move |pack| {
            let events = pack.events().map_err(|error| Status::internal(format!("old events are damaged: {error}")))?;
            Ok(matching(&mut events.iter(), 0))
        });
        packed.chain(std::iter::once_with(move || {
            let unseen = state.recent_events().rev().take_while(|event| is_new(event.version)).count();
            let skip = if last_only { unseen.saturating_sub(EVENTS_KEPT) } else { 0 };
            Ok(matching(&mut state.recent_events().rev().take(unseen).rev().map(Arc::as_ref), skip))
        }))
    }
}

async fn send(
    mut states: watch::Receiver<Arc<ClusterState>>,
    mut query: Query,
    follow: bool,
    replies: Replies,
) -> Result<(), Status> {
    loop {
        let state = states.borrow_and_update().clone();
        let forgotten = state.forgotten_events().version;
        if let Some(seen) = query.after.filter(|seen| forgotten > *seen) {
            return Err(Status::out_of_range(format!(
                "events after version {seen} are no longer all kept, only those after {forgotten}: `rctl events --since 0` \
                 shows those"
            )));
        }
        for batch in query.batches(&state) {
            for (event, number) in batch? {
                if replies.send(Ok(wire::Event { number, ..event.into() })).await.is_err() {
                    return Ok(());
                }
            }
            // A search may find nothing in many packs.
            tokio::task::consume_budget().await;
        }
        if !follow {
            return Ok(());
        }
        // This controller may lag behind the version that the caller saw on another one.
        query.after = query.after.max(Some(state.version));
        drop(state);
        states.changed().await.map_err(|_| retry_safe("the controller's store stopped: try again"))?;
    }
}

async fn summarise(
    state: Arc<ClusterState>,
    query: Query,
    mut summary: Summary,
    replies: Replies,
) -> Result<(), Status> {
    let events = blocking(move || {
        for batch in query.batches(&state) {
            batch?.into_iter().for_each(|(event, number)| summary.add(event, number));
        }
        Ok::<_, Status>(summary.into_events())
    })
    .await?;
    crate::rpc::pages::send(events, replies).await
}

/// Counts the events of each version.
#[derive(Debug, Default)]
struct Numbers(Version, u32);

impl Numbers {
    fn next(&mut self, version: Version) -> u32 {
        *self = if self.0 == version { Self(version, self.1 + 1) } else { Self(version, 1) };
        self.1
    }
}

fn selected(state: &ClusterState, selection: &Selection, event: &Event) -> bool {
    match &event.subject {
        Subject::Stack { stack } => selection.has_stack(stack),
        Subject::Service { service } => !selection.narrows_tasks() && selection.has_service(service),
        Subject::Controller { .. } | Subject::Cluster => !selection.names_services() && !selection.narrows_tasks(),
        Subject::Node { node } => selection.has_node(node) && !selection.names_services(),
        Subject::Task { task, service, slot } => match state.tasks.get(task) {
            Some(task) => selection.has_task(task),
            None => selection.has_past_task(task, service, slot, event.node.as_ref()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reader_that_resumes_too_late_gets_an_error() {
        let mut state = ClusterState::default();
        let event = |version| Event::new(Version(version), Timestamp(version), Subject::Cluster, String::new());
        let all: Vec<Event> = (1..=103_000).map(event).collect();
        state.tell(&all);
        let forgotten = state.forgotten_events().version;
        assert!(forgotten > Version(0));
        let (_states, states) = watch::channel(Arc::new(state));
        let asked = async |after| {
            let (replies, mut answer) = mpsc::channel(200_000);
            let end = send(states.clone(), Query { after: Some(after), ..Query::default() }, false, replies).await;
            let first = answer.recv().await.and_then(|first| first.ok()).map(|first| (first.version, first.number));
            (end.map_err(|status| status.code()), first)
        };
        assert_eq!(asked(forgotten).await, (Ok(()), Some((forgotten.0 + 1, 1))));
        assert_eq!(asked(Version(forgotten.0 - 1)).await, (Err(tonic::Code::OutOfRange), None));
    }
}
