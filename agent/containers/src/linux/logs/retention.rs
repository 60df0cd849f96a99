//! Chooses which logs of removed containers to delete. Pure.

use std::{collections::BTreeMap, time::Duration};

use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, Slot},
    time::Timestamp,
};

/// A log counts as at least this many bytes, which bounds the number of logs.
const MIN_BYTES: u64 = 64 << 10;

/// The limits for the logs of removed containers on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    pub bytes: u64,
    /// `None`: no limit.
    pub age: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    /// `None` for a log of an earlier release. All of those count as one service.
    pub(super) replica: Option<(&'a ServiceId, &'a Slot)>,
    pub(super) ended: Timestamp,
    pub(super) bytes: u64,
    pub(super) is_first_failure: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Age,
    Size,
}

impl Retention {
    /// The indexes of the logs to delete.
    ///
    /// Space is taken from the service that uses the most, so no service can push another below an equal share. That
    /// service loses its oldest logs first, and each replica's latest first failure last.
    pub(super) fn excess(self, logs: &[Candidate<'_>], now: Timestamp) -> Vec<(usize, Limit)> {
        let is_expired = |index: &usize| self.age.is_some_and(|age| now.since(logs[*index].ended) > age);
        let (expired, mut left): (Vec<usize>, Vec<usize>) = (0..logs.len()).partition(is_expired);
        let mut excess: Vec<_> = expired.into_iter().map(|index| (index, Limit::Age)).collect();

        left.sort_by_key(|index| logs[*index].ended);
        let first_failures = left.iter().filter(|index| logs[**index].is_first_failure);
        let protected = first_failures.map(|index| (logs[*index].replica, *index)).collect_map();
        // A stable sort, so that the order by age remains.
        left.sort_by_key(|index| protected.get(&logs[*index].replica) == Some(index));

        let size = |index: usize| logs[index].bytes.max(MIN_BYTES);
        let mut services: BTreeMap<_, (u64, Vec<usize>)> = BTreeMap::new();
        for index in left.into_iter().rev() {
            let (bytes, indexes) = services.entry(logs[index].replica.map(|(service, _)| service)).or_default();
            *bytes += size(index);
            indexes.push(index);
        }
        let mut total: u64 = services.values().map(|(bytes, _)| bytes).sum();
        while total > self.bytes
            && let Some((bytes, indexes)) = services.values_mut().max_by_key(|(bytes, _)| *bytes)
            && let Some(index) = indexes.pop()
        {
            *bytes -= size(index);
            total -= size(index);
            excess.push((index, Limit::Size));
        }
        excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each log is its service, its size in units of [`MIN_BYTES`], and whether it is a first failure. They ended
    /// a second apart.
    fn deleted(logs: &[(&str, u64, bool)], units: u64, age: Option<u64>) -> Vec<(usize, Limit)> {
        let services: Vec<ServiceId> = logs.iter().map(|(name, ..)| format!("a/{name}").parse().unwrap()).collect();
        let candidate = |(index, (_, units, is_first_failure)): (usize, &(&str, u64, bool))| Candidate {
            replica: Some((&services[index], &Slot::Replica(1))),
            ended: Timestamp(index as u64 * 1_000_000),
            bytes: units * MIN_BYTES,
            is_first_failure: *is_first_failure,
        };
        let retention = Retention { bytes: units * MIN_BYTES, age: age.map(Duration::from_secs) };
        let now = Timestamp(logs.len() as u64 * 1_000_000);
        retention.excess(&logs.iter().enumerate().map(candidate).collect::<Vec<_>>(), now)
    }

    #[test]
    fn a_crash_loop_deletes_neither_other_logs_nor_its_first_failure() {
        let mut logs = vec![("web", 1, false), ("db", 2, false), ("app", 0, true)];
        logs.extend([("app", 0, false); 1_000]);
        let expected: Vec<_> = (3..997).map(|index| (index, Limit::Size)).collect();
        assert_eq!(deleted(&logs, 10, None), expected);
    }

    #[test]
    fn a_flood_deletes_its_own_logs() {
        let logs = [("web", 1, false), ("web", 1, false), ("flood", 7, false), ("flood", 7, false)];
        assert_eq!(deleted(&logs, 10, None), [(2, Limit::Size)]);
        assert_eq!(deleted(&logs, 16, None), []);
    }

    #[test]
    fn only_the_latest_first_failure_is_protected_and_only_within_the_limits() {
        let logs = [("app", 1, true), ("app", 1, true), ("app", 1, false), ("app", 1, false)];
        assert_eq!(deleted(&logs, 0, None), [0, 2, 3, 1].map(|index| (index, Limit::Size)));
        assert_eq!(deleted(&logs, 1, Some(2)), [(0, Limit::Age), (1, Limit::Age), (2, Limit::Size)]);
    }
}
