//! The nodes in the order in which they take one kind of task.
//!
//! They are ranked once for each kind; then only those that get or lose a replica change their rank. Placing many tasks
//! of a service on many nodes costs little more than placing one.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use roster_model::id::{ServiceId, Version};

use super::{
    Ask, Host, filter,
    score::{self, Rank},
};

/// The nodes that can take one kind of task, the best on top; right as long as only tasks of this kind are placed.
#[derive(Clone, Debug)]
pub(super) struct Ranking {
    service: ServiceId,
    version: Version,
    /// How many of the service's replicas each host is the home of.
    replicas: Vec<u32>,
    /// Of which group each host is.
    group_of: Vec<usize>,
    groups: Vec<Group>,
    /// How many replicas are in each branch.
    branches: Vec<u32>,
}

/// Hosts that are alike in all that the service's replicas are to be spread over; without preferences, all.
#[derive(Clone, Debug)]
struct Group {
    /// The branches that it lies in, the widest first.
    branches: Vec<usize>,
    /// Also holds ranks that hosts have no longer.
    heap: BinaryHeap<Reverse<Ranked>>,
}

/// A host by its place, which decides between equals.
type Ranked = (Rank, usize);

/// Replicas in each branch that a host is in, and on the host itself: the less, the better for an even spread.
pub(super) type Crowd = (Vec<u32>, u32);

impl Ranking {
    /// Each host is home to so many `replicas`.
    pub(super) fn new(hosts: &[Host], replicas: Vec<u32>, ask: &Ask<'_>) -> Self {
        let mut ranking = Self {
            service: ask.service.clone(),
            version: ask.version,
            replicas: vec![0; hosts.len()],
            group_of: Vec::with_capacity(hosts.len()),
            groups: Vec::new(),
            branches: Vec::new(),
        };
        ranking.group(hosts, ask);
        for (place, count) in replicas.into_iter().enumerate() {
            ranking.add(place, count);
        }
        (0..hosts.len()).for_each(|place| ranking.put(hosts, place, ask));
        ranking
    }

    fn group(&mut self, hosts: &[Host], ask: &Ask<'_>) {
        let mut branches: BTreeMap<Vec<&str>, usize> = BTreeMap::new();
        let mut groups: BTreeMap<Vec<&str>, usize> = BTreeMap::new();
        for host in hosts {
            // Nodes without the label are together, as if theirs were empty.
            let value = |attribute: &roster_model::spec::Attribute| {
                attribute.of(&host.node, host.has_controller).unwrap_or_default()
            };
            let path: Vec<&str> = ask.placement.spread.iter().map(value).collect();
            let group = *groups.entry(path).or_insert_with_key(|path| {
                let branch = |depth| {
                    let next = branches.len();
                    *branches.entry(path[..depth].to_vec()).or_insert(next)
                };
                self.groups.push(Group { branches: (1..=path.len()).map(branch).collect(), heap: BinaryHeap::new() });
                self.groups.len() - 1
            });
            self.group_of.push(group);
        }
        self.branches = vec![0; branches.len()];
    }

    pub(super) fn is_of(&self, ask: &Ask<'_>) -> bool {
        self.version == ask.version && self.service == *ask.service
    }

    /// The host becomes home to so many more.
    pub(super) fn add(&mut self, place: usize, count: u32) {
        self.change(place, |replicas| replicas.saturating_add(count));
    }

    pub(super) fn remove(&mut self, place: usize) {
        self.change(place, |replicas| replicas.saturating_sub(1));
    }

    fn change(&mut self, place: usize, change: impl Fn(u32) -> u32) {
        if let Some(replicas) = self.replicas.get_mut(place) {
            *replicas = change(*replicas);
        }
        let group = self.group_of.get(place).and_then(|group| self.groups.get(*group));
        for branch in group.into_iter().flat_map(|group| &group.branches) {
            if let Some(replicas) = self.branches.get_mut(*branch) {
                *replicas = change(*replicas);
            }
        }
    }

    /// The host's present rank, if it can take another task.
    pub(super) fn put(&mut self, hosts: &[Host], place: usize, ask: &Ask<'_>) {
        let (Some(host), Some(replicas)) = (hosts.get(place), self.replicas.get(place)) else { return };
        if filter::rejection(host, ask).is_none()
            && !filter::is_full(host, ask)
            && let Some(group) = self.group_of.get(place).and_then(|group| self.groups.get_mut(*group))
        {
            group.heap.push(Reverse((score::rank(host, *replicas), place)));
        }
    }

    pub(super) fn crowd(&self, place: usize) -> Crowd {
        let group = self.group_of.get(place).and_then(|group| self.groups.get(*group));
        (group.map(|group| self.in_branches(group)).unwrap_or_default(), self.replicas.get(place).copied().unwrap_or(0))
    }

    fn in_branches(&self, group: &Group) -> Vec<u32> {
        group.branches.iter().filter_map(|branch| self.branches.get(*branch).copied()).collect()
    }

    /// The host that comes first, which keeps its place.
    pub(super) fn best(&mut self, hosts: &[Host]) -> Option<usize> {
        for group in &mut self.groups {
            group.forget_old(hosts, &self.replicas);
        }
        let first = |group: &Group| Some((self.in_branches(group), group.heap.peek()?.0));
        self.groups.iter().filter_map(first).min().map(|(_, (_, place))| place)
    }
}

impl Group {
    /// Until the first rank is a present one. A host whose rank has changed was put in again, if it is able.
    fn forget_old(&mut self, hosts: &[Host], replicas: &[u32]) {
        while let Some(Reverse((rank, place))) = self.heap.peek().copied() {
            let now = hosts.get(place).zip(replicas.get(place)).map(|(host, count)| score::rank(host, *count));
            if now == Some(rank) {
                return;
            }
            self.heap.pop();
        }
    }
}
