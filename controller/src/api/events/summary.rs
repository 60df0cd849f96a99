//! Groups events that repeat, and keeps the last of them. Pure.
//!
//! A group is placed at its last event, so that the final state of a subject is still the last thing said about it.

use std::collections::{BTreeMap, HashMap};

use roster_model::{
    cause::Cause,
    event::{Action, REPEAT_WINDOW},
    id::{NodeId, Version},
    report::{Event, Subject},
    time::Timestamp,
};
use roster_proto::wire;

/// An event's version, and its number within that.
type Position = (Version, u32);

/// What repetitions have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    subject: String,
    action: Option<Action>,
    node: Option<NodeId>,
    text: String,
}

impl Key {
    /// `None`: the event is never grouped, because each of a user's changes matters.
    fn new(event: &Event) -> Option<Self> {
        let text = match (event.action, &event.subject, &event.cause) {
            _ if event.user.is_some() => return None,
            // These name a time, which differs for each.
            (Some(Action::Run | Action::Skip), ..) => String::new(),
            (_, _, Some(Cause::Backoff { .. })) => event.message.clone(),
            // This one has a count.
            (Some(Action::Oom), Subject::Task { .. }, None) => String::new(),
            _ => event.text(Cause::to_string),
        };
        Some(Self { subject: event.subject.to_string(), action: event.action, node: event.node.clone(), text })
    }
}

#[derive(Debug)]
struct Group {
    last: Event,
    repeats: u32,
    first_at: Timestamp,
}

#[derive(Debug)]
pub(super) struct Summary {
    groups: BTreeMap<Position, Group>,
    /// The latest group of each key. `None`: events are not grouped.
    open: Option<HashMap<Key, Position>>,
    limit: usize,
}

impl Summary {
    /// A `limit` of 0 keeps all groups.
    pub(super) fn new(group: bool, limit: u32) -> Self {
        let limit = if limit == 0 { usize::MAX } else { limit as usize };
        Self { groups: BTreeMap::new(), open: group.then(HashMap::new), limit }
    }

    /// Events must be added oldest first.
    pub(super) fn add(&mut self, event: Event, number: u32) {
        let position = (event.version, number);
        let earlier = self.open.as_mut().and_then(|open| open.insert(Key::new(&event)?, position));
        let is_repeated = |earlier: &Position| {
            self.groups.get(earlier).is_some_and(|group| event.at.since(group.last.at) <= REPEAT_WINDOW)
        };
        let earlier = earlier.filter(is_repeated).and_then(|earlier| self.groups.remove(&earlier));
        let (repeats, first_at) = earlier.map_or((0, event.at), |group| (group.repeats + 1, group.first_at));
        self.groups.insert(position, Group { last: event, repeats, first_at });
        if self.groups.len() > self.limit
            && let Some((position, oldest)) = self.groups.pop_first()
            && let Some((open, key)) = self.open.as_mut().zip(Key::new(&oldest.last))
            && open.get(&key) == Some(&position)
        {
            open.remove(&key);
        }
    }

    pub(super) fn into_events(self) -> impl Iterator<Item = wire::Event> {
        let event = |((_, number), Group { last, repeats, first_at })| wire::Event {
            number,
            repeats,
            first_at: if repeats > 0 { first_at.0 } else { 0 },
            ..last.into()
        };
        self.groups.into_iter().map(event)
    }
}

#[cfg(test)]
mod tests {
    use roster_model::id::Slot;

    use super::*;

    fn event(second: u64, action: Action, message: &str) -> Event {
        let subject = match action {
            Action::Down => Subject::Node { node: "h2".parse().unwrap() },
            _ => {
                let task = format!("t{second}").parse().unwrap();
                Subject::Task { task, service: "shop/app".parse().unwrap(), slot: Slot::Replica(1) }
            }
        };
        let event = Event::new(Version(second), Timestamp(second * 1_000_000), subject, message.to_owned());
        Event { action: Some(action), ..event }
    }

    fn summary(events: impl IntoIterator<Item = Event>, limit: u32) -> Vec<(String, u32, u64)> {
        let mut summary = Summary::new(true, limit);
        events.into_iter().for_each(|event| summary.add(event, 1));
        summary.into_events().map(|event| (event.message, event.repeats, event.first_at / 1_000_000)).collect()
    }

    #[test]
    fn a_crash_loop_does_not_bury_a_dead_host() {
        let crash = |second| [event(second, Action::Start, "runs"), event(second + 1, Action::Fail, "fails")];
        let mut events: Vec<Event> = (1..=5_000).flat_map(|attempt| crash(attempt * 10)).collect();
        events.insert(10, event(55, Action::Down, "down"));
        let expected = [("down", 0, 0), ("runs", 4_999, 10), ("fails", 4_999, 11)];
        assert_eq!(summary(events, 3), expected.map(|(message, repeats, first)| (message.to_owned(), repeats, first)));
    }

    #[test]
    fn other_causes_later_events_and_users_changes_stay_apart() {
        let exited =
            |second, code| Event { cause: Some(Cause::Exited { code }), ..event(second, Action::Fail, "fails") };
        let by_user =
            |second| Event { user: Some("admin/ann".to_owned()), ..event(second, Action::Restart, "restarts") };
        let events = [exited(1, 2), exited(2, 1), exited(3, 1), exited(700, 1), by_user(701), by_user(702)];
        let repeats =
            |limit| summary(events.clone(), limit).into_iter().map(|(_, repeats, _)| repeats).collect::<Vec<_>>();
        assert_eq!(repeats(0), [0, 1, 0, 0, 0]);
        assert_eq!(repeats(4), [1, 0, 0, 0]);
    }
}
