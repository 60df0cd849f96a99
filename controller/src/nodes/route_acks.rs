//! Tracks which routing updates each node has applied: a replica gets its stop signal only once no node routes to it
//! any more.
//!
//! Only nodes with a session count: an unreachable node cannot be waited for, and one that reconnects starts from
//! scratch.

use std::collections::{BTreeMap, HashMap, HashSet};

use parking_lot::Mutex;
use roster_model::id::{NodeId, Version};
use tokio::sync::watch;

/// Tracks the state version that every node's routing has reached.
#[derive(Debug)]
pub(crate) struct RouteAcks {
    all: Mutex<All>,
    everywhere: watch::Sender<Version>,
}

#[derive(Debug, Default)]
struct All {
    /// Keyed by session number.
    progress: HashMap<u64, Progress>,
    /// Number of sessions at each version.
    count: BTreeMap<Version, usize>,
}

#[derive(Clone, Debug)]
struct Progress {
    node: NodeId,
    /// The latest version examined for this node, whether or not it produced an update.
    seen: Version,
    /// The version of the last update sent to the node.
    sent: Version,
    reached: Version,
}

impl Default for RouteAcks {
    fn default() -> Self {
        Self { all: Mutex::default(), everywhere: watch::Sender::new(NO_NODES) }
    }
}

/// The version used when there are no nodes, so that nothing is waited for.
const NO_NODES: Version = Version(u64::MAX);

/// One session's registration, removed on drop.
#[derive(Debug)]
pub(crate) struct RouteSubscriber<'a> {
    route_acks: &'a RouteAcks,
    session: u64,
}

impl RouteAcks {
    pub(crate) fn join(&self, session: u64, node: &NodeId) -> RouteSubscriber<'_> {
        let nothing = Version(0);
        let progress = Progress { node: node.clone(), seen: nothing, sent: nothing, reached: nothing };
        self.change(|all| all.set(session, Some(progress)));
        RouteSubscriber { route_acks: self, session }
    }

    /// The nodes that have not yet applied the updates they were sent.
    pub(crate) fn behind(&self) -> Vec<NodeId> {
        let all = self.all.lock();
        let mut behind: Vec<NodeId> =
            all.progress.values().filter(|it| it.reached < it.sent).map(|it| it.node.clone()).collect();
        behind.sort_unstable();
        behind
    }

    /// The nodes whose routing has reached this version.
    pub(crate) fn nodes_at(&self, version: Version) -> HashSet<NodeId> {
        let all = self.all.lock();
        all.progress
            .values()
            .filter(|progress| progress.reached >= version)
            .map(|progress| progress.node.clone())
            .collect()
    }

    pub(crate) fn everywhere(&self) -> watch::Receiver<Version> {
        self.everywhere.subscribe()
    }

    /// Records that the node has applied the updates up to this version.
    pub(crate) fn confirm(&self, session: u64, version: Version) {
        self.change(|all| {
            let Some(mut progress) = all.progress.get(&session).cloned() else { return };
            let reached = if version >= progress.sent { progress.seen } else { version };
            progress.reached = progress.reached.max(reached);
            all.set(session, Some(progress));
        });
    }

    fn change(&self, change: impl FnOnce(&mut All)) {
        let mut all = self.all.lock();
        change(&mut all);
        let slowest = all.count.first_key_value().map_or(NO_NODES, |(version, _)| *version);
        self.everywhere.send_if_modified(|everywhere| std::mem::replace(everywhere, slowest) != slowest);
    }
}

impl RouteSubscriber<'_> {
    /// Records that this state version was examined, and whether an update was sent to the node for it.
    pub(crate) fn saw(&self, version: Version, sends: bool) {
        self.route_acks.change(|all| {
            let Some(mut progress) = all.progress.get(&self.session).cloned() else { return };
            let is_idle = progress.reached >= progress.sent;
            progress.seen = version;
            match sends {
                true => progress.sent = version,
                false if is_idle => progress.reached = version,
                false => {}
            }
            all.set(self.session, Some(progress));
        });
    }
}

impl Drop for RouteSubscriber<'_> {
    fn drop(&mut self) {
        self.route_acks.change(|all| all.set(self.session, None));
    }
}

impl All {
    fn set(&mut self, session: u64, progress: Option<Progress>) {
        let before = match progress {
            Some(progress) => {
                *self.count.entry(progress.reached).or_default() += 1;
                self.progress.insert(session, progress)
            }
            None => self.progress.remove(&session),
        };
        let Some(left) = before.map(|before| before.reached) else { return };
        if let Some(count) = self.count.get_mut(&left) {
            *count -= 1;
            if *count == 0 {
                self.count.remove(&left);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_version_is_that_of_the_slowest_node() {
        let route_acks = RouteAcks::default();
        let everywhere = || *route_acks.everywhere().borrow();
        assert_eq!(everywhere(), NO_NODES);
        let name = |name: &str| name.parse::<NodeId>().unwrap();
        let (a, b) = (route_acks.join(1, &name("a")), route_acks.join(2, &name("b")));
        assert_eq!(everywhere(), Version(0), "whoever has just come may lead anywhere");
        a.saw(Version(5), true);
        b.saw(Version(5), false);
        assert_eq!((everywhere(), route_acks.behind()), (Version(0), vec![name("a")]));
        // Versions that do not affect a node count as reached once it has applied the earlier ones.
        a.saw(Version(6), false);
        route_acks.confirm(1, Version(5));
        assert_eq!(everywhere(), Version(5), "the other has not looked further");
        b.saw(Version(6), false);
        assert_eq!(everywhere(), Version(6));
        a.saw(Version(7), true);
        a.saw(Version(8), true);
        b.saw(Version(8), false);
        route_acks.confirm(1, Version(7));
        assert_eq!(everywhere(), Version(7));
        drop(a);
        assert_eq!(everywhere(), Version(8), "who is gone is not waited for");
        route_acks.confirm(1, Version(9));
        drop(b);
        assert_eq!(everywhere(), NO_NODES);
    }
}
