//! Groups events that repeat, and keeps the last of them. Pure.
//!
//! A group is placed at its last event, so that the final state of a subject is still the last thing said about it.

use std::{
    collections::{BTreeMap, HashMap},
    mem::{Discriminant, discriminant},
};

use roster_model::{
    cause::Cause,
    event::{Action, REPEAT_WINDOW},
    id::Version,
    report::{Event, Subject},
    time::Timestamp,
};

use crate::wire;

/// An event's version, and its number within that.
type Position = (Version, u32);

/// Fewer events than this stay apart, so that a single restart shows each step.
const MIN_GROUP: u32 = 3;

/// What repetitions have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    subject: String,
    action: Option<Action>,
    text: String,
    /// The kind of a replica's cause, and its exit code.
    cause: Option<(Discriminant<Cause>, i32)>,
}

impl Key {
    /// `None`: the event is never grouped, because each of a user's changes matters.
    fn new(event: &Event) -> Option<Self> {
        let text = match (event.action, &event.subject, &event.cause) {
            _ if event.user.is_some() => return None,
            // These name a time, which differs for each.
            (Some(Action::Run | Action::Skip), ..) => String::new(),

            // This one has a count.
            (Some(Action::Oom), Subject::Task { .. }, None) => String::new(),
            // A failing replica changes its node, and its probe's output may differ each time.
            (_, Subject::Task { .. }, _) => {
                let words = event.message.split(':').next().unwrap_or_default().split(' ');
                words.filter(|word| event.node.as_ref().is_none_or(|node| node.as_str() != *word)).collect()
            }
            _ => event.text(Cause::to_string),
        };
        let cause = event.cause.as_ref().map(|cause| (discriminant(cause), cause.exit_code()));
        Some(Self { subject: event.subject.to_string(), action: event.action, text, cause })
    }
}

#[derive(Debug)]
struct Group {
    last: Event,
    repeats: u32,
    first_at: Timestamp,
}

#[derive(Debug)]
pub struct Summary {
    groups: BTreeMap<Position, Group>,
    /// The groups of each key's latest series, oldest first. `None`: events are not grouped.
    open: Option<HashMap<Key, Vec<Position>>>,
    limit: usize,
}

impl Summary {
    /// A `limit` of 0 keeps all groups.
    pub fn new(group: bool, limit: u32) -> Self {
        let limit = if limit == 0 { usize::MAX } else { limit as usize };
        Self { groups: BTreeMap::new(), open: group.then(HashMap::new), limit }
    }

    /// Events must be added oldest first.
    pub fn add(&mut self, event: Event, number: u32) {
        let position = (event.version, number);
        let mut group = Group { repeats: 0, first_at: event.at, last: event };
        if let Some((open, key)) = self.open.as_mut().zip(Key::new(&group.last)) {
            let series = open.entry(key).or_default();
            if series.last().is_some_and(|last| group.last.at.since(self.groups[last].last.at) > REPEAT_WINDOW) {
                series.clear();
            }
            let earlier: u32 = series.iter().map(|position| self.groups[position].repeats + 1).sum();
            if earlier + 1 >= MIN_GROUP {
                (group.repeats, group.first_at) = (earlier, self.groups[&series[0]].first_at);
                series.drain(..).for_each(|position| _ = self.groups.remove(&position));
            }
            series.push(position);
        }
        self.groups.insert(position, group);
        // The margin lets a series reach the size of a group before it displaces other events.
        if self.groups.len() > self.limit.saturating_mul(MIN_GROUP as usize) {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        if let Some((position, oldest)) = self.groups.pop_first()
            && let Some((open, key)) = self.open.as_mut().zip(Key::new(&oldest.last))
            && let Some(series) = open.get_mut(&key)
        {
            series.retain(|other| *other != position);
            if series.is_empty() {
                open.remove(&key);
            }
        }
    }

    pub fn into_events(self) -> impl Iterator<Item = wire::Event> {
        let event = |((_, number), Group { last, repeats, first_at })| wire::Event {
            number,
            repeats,
            first_at: if repeats > 0 { first_at.0 } else { 0 },
            ..last.into()
        };
        let excess = self.groups.len().saturating_sub(self.limit);
        self.groups.into_iter().skip(excess).map(event)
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
        let events =
            [exited(1, 2), exited(2, 1), exited(3, 1), exited(4, 1), exited(700, 1), by_user(701), by_user(702)];
        let repeats =
            |limit| summary(events.clone(), limit).into_iter().map(|(_, repeats, _)| repeats).collect::<Vec<_>>();
        assert_eq!(repeats(0), [0, 2, 0, 0, 0]);
        assert_eq!(repeats(4), [2, 0, 0, 0]);
    }

    #[test]
    fn the_third_failure_of_a_kind_forms_a_group_whatever_its_node_and_output() {
        let failure = |second: u64| Event {
            cause: Some(Cause::Unhealthy { failures: 3, output: format!("at second {second}") }),
            node: Some(format!("h{second}").parse().unwrap()),
            ..event(second, Action::Fail, &format!("app.1 is Failed on h{second}"))
        };
        assert_eq!(summary((1..=2).map(failure), 0).len(), 2);
        assert_eq!(summary((1..=3).map(failure), 0), [("app.1 is Failed on h3".to_owned(), 2, 1)]);
    }
}
