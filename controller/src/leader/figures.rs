//! What agents tell of the use of their hosts and of some tasks: the last of it, in memory alone.
//!
//! A controller that begins to lead knows nothing yet, and what is old is nothing: whoever asks gets a figure only where
//! there are fresh ones of a whole while.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use roster_model::{
    id::{NodeId, TaskId},
    spec::MILLI,
};
use roster_proto::wire::{self, task_figure};
use tokio::time::Instant;

/// A figure of a task is one of so long.
pub(super) const TASK_WINDOW: Duration = Duration::from_secs(2);
pub(super) const HOST_WINDOW: Duration = Duration::from_secs(30);
/// Agents tell them every second, and not to the millisecond.
const SLACK: Duration = Duration::from_millis(600);
/// Without a word for so long, what was heard before is old.
const STALE: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct Figures(Mutex<BTreeMap<NodeId, Told>>);

/// By one node.
#[derive(Debug)]
struct Told {
    heard: Instant,
    cpu: Course,
    memory: Course,
    tasks: BTreeMap<TaskId, Result<Course, String>>,
}

/// Of one figure: moments since the host's boot, with what was used up to then.
#[derive(Clone, Debug, Default)]
struct Course(VecDeque<(Duration, u64)>);

/// What is known of one task's use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Figure {
    Known(Use),
    /// Not yet, or no longer.
    Unknown,
    /// It cannot be had, and this is why.
    Missing(String),
}

/// Over a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Use {
    /// By how much it grew each second, in thousandths.
    pub(super) rate: u64,
    /// What it was in the end.
    pub(super) last: u64,
}

impl Figures {
    pub fn heard(&self, node: &NodeId, figures: wire::Figures) {
        self.heard_at(node, figures, Instant::now());
    }

    fn heard_at(&self, node: &NodeId, figures: wire::Figures, now: Instant) {
        let mut all = self.lock();
        all.retain(|_, told| told.heard + HOST_WINDOW > now);
        let at = Duration::from_micros(figures.at);
        let known = all.entry(node.clone()).or_insert_with(|| Told {
            heard: now,
            cpu: Course::default(),
            memory: Course::default(),
            tasks: BTreeMap::new(),
        });
        known.heard = now;
        for (course, figure) in [(&mut known.cpu, figures.cpu), (&mut known.memory, figures.memory)] {
            match figure {
                Some(figure) => course.note(at, figure, HOST_WINDOW),
                None => *course = Course::default(),
            }
        }
        let mut before = std::mem::take(&mut known.tasks);
        let next = figures.tasks.into_iter().filter_map(|told| {
            let task = TaskId::new(told.task).ok()?;
            let course = match told.figure? {
                task_figure::Figure::Missing(why) => Err(why),
                task_figure::Figure::Value(value) => {
                    let mut course = before.remove(&task).and_then(Result::ok).unwrap_or_default();
                    course.note(at, value, TASK_WINDOW);
                    Ok(course)
                }
            };
            Some((task, course))
        });
        known.tasks = next.collect();
    }

    pub(super) fn of_task(&self, node: &NodeId, task: &TaskId, now: Instant) -> Figure {
        let all = self.lock();
        match all.get(node).filter(|told| told.heard + STALE > now).and_then(|told| told.tasks.get(task)) {
            Some(Ok(course)) => course.over(TASK_WINDOW).map_or(Figure::Unknown, Figure::Known),
            Some(Err(why)) => Figure::Missing(why.clone()),
            None => Figure::Unknown,
        }
    }

    /// Of a host's processors, in nanoseconds, and of its memory.
    pub(super) fn of_host(&self, node: &NodeId, now: Instant) -> Option<(Use, Use)> {
        let all = self.lock();
        let told = all.get(node).filter(|told| told.heard + STALE > now)?;
        Some((told.cpu.over(HOST_WINDOW)?, told.memory.over(HOST_WINDOW)?))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Told>> {
        // No code that holds the lock can panic half-way through a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Course {
    fn note(&mut self, at: Duration, value: u64, window: Duration) {
        // The host has booted, or somebody else speaks for the node.
        if self.0.back().is_some_and(|(last, _)| *last >= at) {
            self.0.clear();
        }
        self.0.push_back((at, value));
        while self.0.get(1).is_some_and(|(second, _)| *second + window <= at) {
            self.0.pop_front();
        }
    }

    /// `None`: it is not known for so long.
    fn over(&self, window: Duration) -> Option<Use> {
        let (end, last) = *self.0.back()?;
        let (begin, before) = self.0.iter().rev().find(|(at, _)| *at + window <= end + SLACK).copied()?;
        let micros = Some((end - begin).as_micros()).filter(|micros| *micros > 0)?;
        // A count that fell began anew: what came before is not known.
        let grown = u128::from(last.saturating_sub(before));
        Some(Use { rate: u64::try_from(grown * 1_000_000 * u128::from(MILLI) / micros).unwrap_or(u64::MAX), last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(seconds: u64, value: u64) -> wire::Figures {
        let figure = Some(task_figure::Figure::Value(value));
        let tasks = vec![wire::TaskFigure { task: "t".to_owned(), figure }];
        wire::Figures { at: seconds * 1_000_000, cpu: Some(seconds * 500_000_000), memory: Some(7), tasks }
    }

    #[test]
    fn a_rate_is_one_of_the_last_while_and_of_nothing_old() {
        let (figures, begun) = (Figures::default(), Instant::now());
        let (node, task) = ("vm1".parse().expect("a name"), "t".parse().expect("an id"));
        let look = |seconds| figures.of_task(&node, &task, begun + Duration::from_secs(seconds));
        for (second, value) in [(0, 0), (1, 10), (2, 20), (3, 120), (4, 220)] {
            figures.heard_at(&node, told(100 + second, value), begun + Duration::from_secs(second));
            let rate = match second {
                0 | 1 => Figure::Unknown,
                2 => Figure::Known(Use { rate: 10_000, last: 20 }),
                3 => Figure::Known(Use { rate: 55_000, last: 120 }),
                _ => Figure::Known(Use { rate: 100_000, last: 220 }),
            };
            assert_eq!(look(second), rate, "after {second} s");
        }
        assert_eq!(look(7), Figure::Unknown, "the node is silent");
        assert_eq!(figures.of_host(&node, begun + Duration::from_secs(4)), None, "not for long enough");
        // It has booted.
        figures.heard_at(&node, told(3, 5), begun + Duration::from_secs(8));
        assert_eq!(look(8), Figure::Unknown);
        for second in 4..40 {
            figures.heard_at(&node, told(second, 5), begun + Duration::from_secs(5 + second));
        }
        let (cpu, memory) = figures.of_host(&node, begun + Duration::from_secs(44)).expect("for long enough");
        assert_eq!((cpu.rate, memory.last), (500_000_000 * MILLI, 7));
        figures.heard_at(&node, wire::Figures { cpu: None, ..told(41, 5) }, begun + Duration::from_secs(45));
        assert_eq!(figures.of_host(&node, begun + Duration::from_secs(45)), None, "it cannot say");

        let figure = Some(task_figure::Figure::Missing("no PSI".to_owned()));
        let missing = wire::TaskFigure { task: "t".to_owned(), figure };
        let missing = wire::Figures { at: 50_000_000, tasks: vec![missing], ..wire::Figures::default() };
        figures.heard_at(&node, missing, begun + Duration::from_secs(45));
        assert_eq!(look(45), Figure::Missing("no PSI".to_owned()));
    }
}
