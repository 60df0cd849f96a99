//! Which replica goes where to make the spread of a service more even.
//!
//! Only two nodes, or two values of a preference, that differ by two replicas or more are uneven: a smaller difference
//! would only change sides. The first preference counts most, then the next within each of its values, and the nodes
//! last. Each move goes from where most are to where fewest are, so no more replicas move than must.

use std::{collections::BTreeMap, sync::Arc};

use roster_model::{
    id::{NodeId, Slot},
    node::Node,
};

use crate::state::{ClusterState, Service};

/// Where the replicas of one service are. `R` says which of two nodes is better if they have as many.
pub(in crate::plan) struct Spread<'a, R> {
    /// Those with the same values of the preferences are together.
    places: Vec<Place<'a, R>>,
    preferences: usize,
}

struct Place<'a, R> {
    node: &'a Arc<Node>,
    /// Its value of each preference.
    path: Vec<&'a str>,
    /// Those that run there, the highest number at the end.
    slots: Vec<&'a Slot>,
    /// Those that are on their way to it.
    coming: usize,
    /// `None` when it can take no more.
    rank: Option<R>,
}

/// From one place to another.
pub(in crate::plan) type Way = (usize, usize);

impl<R> Place<'_, R> {
    fn count(&self) -> usize {
        self.slots.len() + self.coming
    }
}

impl<'a, R: Ord + Copy> Spread<'a, R> {
    pub(in crate::plan) fn of(
        state: &'a ClusterState,
        service: &'a Service,
        rank: impl Fn(&'a Arc<Node>) -> Option<R>,
    ) -> Self {
        let mut on: BTreeMap<&NodeId, Vec<&Slot>> = BTreeMap::new();
        for task in state.tasks_of(&service.id).filter(|task| !task.status.state.is_terminal()) {
            task.node.iter().for_each(|node| on.entry(node).or_default().push(&task.slot));
        }
        let preferences = &service.spec.placement.spread;
        let place = |node: &'a Arc<Node>| {
            let has_controller = !preferences.is_empty() && state.has_controller(node);
            let value = |name: &roster_model::spec::Attribute| name.of(node, has_controller).unwrap_or_default();
            let (path, slots) = (preferences.iter().map(value).collect(), on.remove(&node.id).unwrap_or_default());
            Place { node, path, slots, coming: 0, rank: rank(node) }
        };
        let mut places: Vec<Place<'a, R>> = state.nodes.values().map(place).collect();
        places.sort_by(|one, other| one.path.cmp(&other.path));
        Self { places, preferences: preferences.len() }
    }

    /// The next move that makes it more even.
    pub(in crate::plan) fn next(&self) -> Option<Way> {
        let all: Vec<usize> = (0..self.places.len()).collect();
        self.within(&all, 0)
    }

    /// The replica that goes, and its goal.
    pub(in crate::plan) fn ends(&self, (from, to): Way) -> Option<(&'a Slot, &'a Arc<Node>)> {
        Some((*self.places.get(from)?.slots.last()?, self.places.get(to)?.node))
    }

    /// It is on its way. `rank` is its goal's now.
    pub(in crate::plan) fn shift(&mut self, (from, to): Way, rank: Option<R>) {
        if let Some(from) = self.places.get_mut(from) {
            from.slots.pop();
        }
        if let Some(to) = self.places.get_mut(to) {
            (to.coming, to.rank) = (to.coming + 1, rank);
        }
    }

    /// Among places that have the first `depth` preferences in common.
    fn within(&self, places: &[usize], depth: usize) -> Option<Way> {
        let parts = self.parts(places, depth);
        let (from, to) = (self.fullest(&parts)?, self.emptiest(&parts)?);
        if self.count(from) >= self.count(to) + 2 {
            return Some((self.source(from, depth + 1)?, self.goal(to, depth + 1)?));
        }
        if depth >= self.preferences {
            return None;
        }
        parts.into_iter().find_map(|part| self.within(part, depth + 1))
    }

    /// By the next preference; after the last, each by itself.
    fn parts<'p>(&self, places: &'p [usize], depth: usize) -> Vec<&'p [usize]> {
        let value = |place: &usize| self.places.get(*place).and_then(|place| place.path.get(depth));
        places.chunk_by(|one, other| depth < self.preferences && value(one) == value(other)).collect()
    }

    fn source(&self, places: &[usize], depth: usize) -> Option<usize> {
        match places {
            [place] => Some(*place),
            _ => self.source(self.fullest(&self.parts(places, depth))?, depth + 1),
        }
    }

    fn goal(&self, places: &[usize], depth: usize) -> Option<usize> {
        match places {
            [place] => Some(*place),
            _ => self.goal(self.emptiest(&self.parts(places, depth))?, depth + 1),
        }
    }

    /// Of those that a replica can leave.
    fn fullest<'p>(&self, parts: &[&'p [usize]]) -> Option<&'p [usize]> {
        let gives = |part: &&&[usize]| self.at(part).any(|place| !place.slots.is_empty());
        parts.iter().filter(gives).max_by_key(|part| self.count(part)).copied()
    }

    /// Of those that can take one.
    fn emptiest<'p>(&self, parts: &[&'p [usize]]) -> Option<&'p [usize]> {
        let best = |part: &[usize]| self.at(part).filter_map(|place| Some((place.count(), place.rank?))).min();
        let able = parts.iter().filter_map(|part| Some((self.count(part), best(part)?, *part)));
        able.min_by_key(|(count, best, _)| (*count, *best)).map(|(_, _, part)| part)
    }

    fn at<'s>(&'s self, part: &[usize]) -> impl Iterator<Item = &'s Place<'a, R>> {
        part.iter().filter_map(|place| self.places.get(*place))
    }

    fn count(&self, part: &[usize]) -> usize {
        self.at(part).map(Place::count).sum()
    }
}
