//! Streams stored events, then new ones as they occur. They are read from the state by version, so a reader that is too
//! slow or reconnects too late gets an error and never misses an event silently.

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, EVENTS_KEPT};
use roster_model::{
    id::Version,
    report::{Event, Subject},
    time::Timestamp,
};
use roster_proto::{call, wire};
use tokio::sync::{mpsc, watch};
use tonic::{Request, Status};

use super::{Api, Reply, ReplyStream, filter::Selection, is_stale, read};
use crate::status::retry_safe;

/// Maps the stored wording of events to the current one. The state keeps the original wording, because it must be
/// identical on all controllers.
const REWORDINGS: [(&str, &str); 12] = [
    (" is to stop: ", " is being stopped: "),
    (" is to be restarted", " is being restarted"),
    (" is to stand still", " is being paused"),
    (" stands still on ", " is paused on "),
    (" is to go on", " is being resumed"),
    (" goes on on ", " is resumed on "),
    (" is to run once, for ", " runs once, for "),
    (" is to be a ", " becomes a "),
    (" is to leave", " is being removed"),
    (" has run out", " has expired"),
    ("a newer spec takes its place", "replaced by a newer version"),
    ("it was to be restarted", "restarted on request"),
];

pub(super) async fn asked(api: &Api, request: Request<wire::EventsRequest>) -> Reply<ReplyStream<wire::Event>> {
    let stale = is_stale(&request)?;
    let state = read(&api.cluster, &request).await?;
    let wire::EventsRequest { follow, filter, after, since } = request.into_inner();
    let selection = Selection::resolve_past(&state, &filter.unwrap_or_default())?;
    let after = after.map(Version);
    if let Some(after) = after.filter(|after| !stale && *after > state.version) {
        return Err(Status::out_of_range(format!(
            "there is no version {after} yet, the cluster is at {}: was it restored from a backup? Read from the beginning",
            state.version
        )));
    }
    let (from, forgotten) = (From { after, since: since.map(Timestamp) }, state.forgotten_events().at);
    let mut events = api.stream(|replies| send(api.cluster.watch(), selection, from, follow, replies));
    if forgotten > Timestamp(0) {
        events.metadata_mut().insert(call::FORGOTTEN, forgotten.0.into());
    }
    Ok(events)
}

/// Where a reader's events start, independent of the filter on their subject.
#[derive(Clone, Copy, Debug)]
pub(super) struct From {
    /// Only events after this version, without a gap.
    pub(super) after: Option<Version>,
    /// Only events from this time on.
    pub(super) since: Option<Timestamp>,
}

pub(super) async fn send(
    mut states: watch::Receiver<Arc<ClusterState>>,
    selection: Selection,
    from: From,
    follow: bool,
    replies: mpsc::Sender<Result<wire::Event, Status>>,
) -> Result<(), Status> {
    let (mut seen, since) = (from.after, from.since.unwrap_or_default());
    loop {
        let state = states.borrow_and_update().clone();
        let forgotten = state.forgotten_events().version;
        if let Some(seen) = seen.filter(|seen| forgotten > *seen) {
            return Err(Status::out_of_range(format!(
                "events after version {seen} are no longer all kept, only those after {forgotten}: `rctl events --since 0` \
                 shows those"
            )));
        }
        let is_new = |version: Version| seen.is_none_or(|seen| version > seen);
        let is_wanted =
            |event: &Event| is_new(event.version) && event.at >= since && selected(&state, &selection, event);
        let last_only = seen.is_none() && from.since.is_none();
        let packs = state.packed_events().filter(|pack| !last_only && is_new(pack.version) && pack.until >= since);
        for pack in packs {
            let events = pack.events().map_err(|error| Status::internal(format!("old events are damaged: {error}")))?;
            let mut numbers = Numbers::default();
            for event in events {
                let number = numbers.next(event.version);
                if is_wanted(&event) && !send_event(&replies, &event, number).await {
                    return Ok(());
                }
            }
        }
        let unseen = state.recent_events().rev().take_while(|event| is_new(event.version)).count();
        let mut numbers = Numbers::default();
        for (place, event) in state.recent_events().rev().take(unseen).rev().enumerate() {
            let number = numbers.next(event.version);
            let is_late = !last_only || unseen - place <= EVENTS_KEPT;
            if is_late && is_wanted(event) && !send_event(&replies, event, number).await {
                return Ok(());
            }
        }
        if !follow {
            return Ok(());
        }
        // This controller may lag behind the version that the caller saw on another one.
        seen = seen.max(Some(state.version));
        drop(state);
        states.changed().await.map_err(|_| retry_safe("the controller's store stopped: try again"))?;
    }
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

/// Sends one event. Returns false if the caller has disconnected.
async fn send_event(replies: &mpsc::Sender<Result<wire::Event, Status>>, event: &Event, number: u32) -> bool {
    replies.send(Ok(wire::Event { number, ..reworded(event).into() })).await.is_ok()
}

fn reworded(event: &Event) -> Event {
    let message =
        REWORDINGS.iter().fold(event.message.clone(), |message, (logged, plain)| message.replace(logged, plain));
    Event { message, ..event.clone() }
}

fn selected(state: &ClusterState, selection: &Selection, event: &Event) -> bool {
    match &event.subject {
        Subject::Stack { stack } => selection.has_stack(stack),
        Subject::Service { service } => !selection.narrows_tasks() && selection.has_service(service),
        Subject::Controller { .. } | Subject::Cluster => !selection.names_services() && !selection.narrows_tasks(),
        Subject::Node { node } => selection.has_node(node) && !selection.names_services(),
        Subject::Task { task, service, slot } => match state.tasks.get(task) {
            Some(task) => selection.has_task(task),
            None => selection.has_forgotten_task(task, service, slot),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reader_that_resumes_too_late_gets_an_error() {
        let mut state = ClusterState::default();
        let event = |version| Event {
            version: Version(version),
            at: Timestamp(version),
            subject: Subject::Cluster,
            message: String::new(),
            cause: None,
        };
        let all: Vec<Event> = (1..=103_000).map(event).collect();
        state.tell(&all);
        let forgotten = state.forgotten_events().version;
        assert!(forgotten > Version(0));
        let (_states, states) = watch::channel(Arc::new(state));
        let asked = async |after| {
            let (replies, mut answer) = mpsc::channel(200_000);
            let from = From { after: Some(after), since: None };
            let end = send(states.clone(), Selection::default(), from, false, replies).await;
            let first = answer.recv().await.and_then(|first| first.ok()).map(|first| (first.version, first.number));
            (end.map_err(|status| status.code()), first)
        };
        assert_eq!(asked(forgotten).await, (Ok(()), Some((forgotten.0 + 1, 1))));
        assert_eq!(asked(Version(forgotten.0 - 1)).await, (Err(tonic::Code::OutOfRange), None));
    }
}
