//! The stored events. The most recent are kept uncompressed; older ones are compressed in batches (packs), to a tenth
//! of the size. All are part of every snapshot, so each controller reports the same events.

use std::{io, sync::Arc};

use bytes::Bytes;
use imbl::Vector;
use roster_model::{id::Version, report::Event, time::Timestamp};
use serde::{Deserialize, Serialize};

use super::{ClusterState, EVENT_PACKS_KEPT, EVENTS_KEPT};
use crate::message_pack;

/// The zstd level. Events are very repetitive.
const ZSTD_LEVEL: i32 = 3;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Timeline {
    pub(super) packs: Vector<Arc<Pack>>,
    /// Oldest first. Contains either all events of a version or none.
    pub(super) recent: Vector<Arc<Event>>,
    pub(super) forgotten: Forgotten,
}

/// About [`EVENTS_KEPT`] compressed events. A version's events are never split across packs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pack {
    /// The version of the last event.
    pub version: Version,
    /// The latest timestamp of any event in the pack.
    pub until: Timestamp,
    bytes: Bytes,
}

/// The last event that was discarded; zero if none was.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forgotten {
    pub version: Version,
    pub at: Timestamp,
}

impl Pack {
    fn new(events: &Vector<Arc<Event>>) -> Self {
        let plain: Vec<&Event> = events.iter().map(Arc::as_ref).collect();
        let mut bytes = Vec::new();
        message_pack::write(&mut bytes, &plain).expect("writing to memory cannot fail");
        Self {
            version: events.last().map_or(Version(0), |event| event.version),
            until: events.iter().map(|event| event.at).max().unwrap_or_default(),
            bytes: zstd::encode_all(&*bytes, ZSTD_LEVEL).expect("writing to memory cannot fail").into(),
        }
    }

    pub fn events(&self) -> io::Result<Vec<Event>> {
        let bytes = zstd::decode_all(&*self.bytes)?;
        message_pack::read(&mut bytes.as_slice()).map_err(io::Error::other)
    }
}

impl Timeline {
    /// Restores the timeline from a snapshot. Earlier releases kept only the recent events, and did not record what
    /// they discarded.
    pub(super) fn restored(packs: Vec<Arc<Pack>>, recent: Vec<Arc<Event>>, forgotten: Option<Forgotten>) -> Self {
        let was_truncated = packs.is_empty() && recent.len() >= EVENTS_KEPT;
        let estimate =
            recent.first().filter(|_| was_truncated).map(|oldest| Forgotten { version: oldest.version, at: oldest.at });
        let forgotten = forgotten.or(estimate).unwrap_or_default();
        Self { packs: packs.into_iter().collect(), recent: recent.into_iter().collect(), forgotten }
    }

    pub(super) fn push(&mut self, events: &[Event]) {
        self.recent.extend(events.iter().cloned().map(Arc::new));
        while let Some(end) = self.end_of_pack() {
            let rest = self.recent.split_off(end);
            let full = std::mem::replace(&mut self.recent, rest);
            self.packs.push_back(Arc::new(Pack::new(&full)));
        }
        while self.packs.len() > EVENT_PACKS_KEPT {
            if let Some(oldest) = self.packs.pop_front() {
                self.forgotten = Forgotten { version: oldest.version, at: oldest.until };
            }
        }
    }

    /// The index at which the next pack ends, if enough uncompressed events remain after it.
    fn end_of_pack(&self) -> Option<usize> {
        if self.recent.len() < 2 * EVENTS_KEPT {
            return None;
        }
        let last = self.recent.get(EVENTS_KEPT - 1)?.version;
        let end = self.recent.iter().skip(EVENTS_KEPT).position(|event| event.version != last)? + EVENTS_KEPT;
        (self.recent.len() - end >= EVENTS_KEPT).then_some(end)
    }
}

impl ClusterState {
    /// The last [`EVENTS_KEPT`] events, oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> + ExactSizeIterator {
        let recent = &self.timeline.recent;
        recent.iter().skip(recent.len().saturating_sub(EVENTS_KEPT))
    }

    /// All uncompressed events, starting with the first event of a version.
    pub fn recent_events(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> + ExactSizeIterator {
        self.timeline.recent.iter()
    }

    /// The compressed events before [`Self::recent_events`], oldest first.
    pub fn packed_events(&self) -> impl DoubleEndedIterator<Item = &Arc<Pack>> {
        self.timeline.packs.iter()
    }

    pub fn forgotten_events(&self) -> Forgotten {
        self.timeline.forgotten
    }
}

#[cfg(any(test, feature = "test-support"))]
impl ClusterState {
    /// Records the events as if one command had produced them.
    pub fn tell(&mut self, events: &[Event]) {
        self.timeline.push(events);
        self.version = events.last().map_or(self.version, |event| event.version);
    }
}

#[cfg(test)]
mod tests {
    use roster_model::{event::Action, id::Slot, report::Subject};

    use super::*;

    /// A typical task event, three per version.
    fn event(number: u64) -> Event {
        let id = format!("{:010}", number * 7_919_731 % 9_999_999_967);
        Event {
            version: Version(number / 3 + 1),
            at: Timestamp(1_000_000 + number * 1_000),
            subject: Subject::Task {
                task: id.parse().expect("an id"),
                service: "shop/web".parse().expect("a service"),
                slot: Slot::Replica(u32::try_from(number % 100).expect("small")),
            },
            message: format!("web.{} is Running on vm{}", number % 100, number % 5),
            cause: None,
            user: None,
            action: Some(Action::Start),
            node: format!("vm{}", number % 5).parse().ok(),
        }
    }

    fn all_events(state: &ClusterState) -> Vec<Event> {
        let packed = state.packed_events().flat_map(|pack| pack.events().expect("it is whole"));
        packed.chain(state.recent_events().map(|event| Event::clone(event))).collect()
    }

    #[test]
    fn old_events_are_compressed_and_the_oldest_discarded() {
        let mut state = ClusterState::default();
        let all: Vec<Event> = (0..(EVENT_PACKS_KEPT as u64 + 4) * 1_000).map(event).collect();
        for reported in all.chunks(3) {
            state.tell(reported);
        }
        let kept = all_events(&state);
        assert!(kept.len() >= EVENT_PACKS_KEPT * EVENTS_KEPT + EVENTS_KEPT, "{}", kept.len());
        assert!(all.ends_with(&kept), "without a gap");
        let last_discarded = &all[all.len() - kept.len() - 1];
        assert_eq!(state.forgotten_events(), Forgotten { version: last_discarded.version, at: last_discarded.at });
        assert!(state.recent_events().len() < 2 * EVENTS_KEPT + 3);
        // The average size of a compressed event, in a snapshot and in memory.
        let each = state.packed_events().map(|pack| pack.bytes.len()).sum::<usize>() / (EVENT_PACKS_KEPT * EVENTS_KEPT);
        assert!(each < 40, "{each} bytes");

        let restored = ClusterState::decode(&state.encode()).expect("a good snapshot");
        assert_eq!(restored, state);
    }

    #[test]
    fn the_events_of_one_version_are_never_split_across_packs() {
        let mut state = ClusterState::default();
        let events_of = |version, count: usize| vec![Event { version: Version(version), ..event(1) }; count];
        state.tell(&events_of(1, 10));
        state.tell(&events_of(2, 5 * EVENTS_KEPT));
        assert_eq!(state.packed_events().count(), 0, "nothing would be left behind it");
        state.tell(&events_of(3, EVENTS_KEPT));
        assert_eq!((state.packed_events().count(), state.recent_events().len()), (1, EVENTS_KEPT));
        assert_eq!(state.events().len(), EVENTS_KEPT);
    }

    #[test]
    fn a_full_timeline_of_an_earlier_release_counts_as_truncated() {
        let recent: Vec<Arc<Event>> = (600..1_600).map(event).map(Arc::new).collect();
        let forgotten = Timeline::restored(Vec::new(), recent.clone(), None).forgotten;
        assert_eq!(forgotten, Forgotten { version: recent[0].version, at: recent[0].at });
        assert_eq!(Timeline::restored(Vec::new(), recent[..900].to_vec(), None).forgotten, Forgotten::default());
    }
}
