//! Decides which nodes have the data that a service keeps in the sources of its bind mounts, from what the nodes report
//! at those paths and from where the service's tasks have run.
//!
//! A *source* is the host path of a bind mount. Its *holder* is the node on which the service last ran with it. Each
//! node reports its [`Presence`] at that path, and a [`Directory`] records which nodes appear to have the holder's data.
//!
//! For example, `db` runs on h1 with `/srv/db`. h1 and h2 report `Files` there, and h3 `Nothing`. The record then has the
//! holder h1 and the nodes h1 and h2. If `db` is a single replica, h2 stays in it only if it has h1's very directory, as
//! on NFS. If h1 later reports `Nothing`, because its disk is not mounted, the record still says `Files`. So `db` waits
//! for the disk, instead of starting with an empty directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use roster_model::{
    collect::CollectBTree,
    id::{NodeId, Slot, TaskId},
    task::Task,
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Service};
use crate::protocol::{PROTOCOL, RELEASE_0_8};

const ANONYMOUS_VOLUMES: &str = "its anonymous volumes";

/// What the nodes reported about a source that a service is pinned to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// The node on which the service last ran with this source; `None` if it has not run yet, or only reads it.
    pub holder: Option<NodeId>,
    /// What the holder has at the path; without a holder, what `nodes` have.
    pub presence: Presence,
    /// The nodes that appear to have the same data.
    pub nodes: BTreeSet<NodeId>,
}

/// The record that a service has continued without the files that a lost node has in a source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relocation {
    /// The nodes on which the service may run, whatever they have at the path.
    pub nodes: BTreeSet<NodeId>,
    /// The tasks whose nodes no longer show where the service's data is.
    pub supersedes: BTreeSet<TaskId>,
}

/// What one node has at a path, ordered by how likely it is to be the service's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Presence {
    /// Nothing, or an empty directory that Roster created.
    #[default]
    Nothing,
    /// An empty directory that a user created.
    Empty,
    /// Files that a user put there, or a network file system.
    Files,
    /// Files in a directory that Roster created: no other node has these.
    Created,
}

impl Directory {
    /// The record after these nodes have responded. Information about the other nodes is kept.
    pub fn updated(&self, holder: Option<&NodeId>, responses: &BTreeMap<NodeId, Presence>) -> Self {
        let presence = match holder {
            Some(holder) => {
                let reported = responses.get(holder).copied().unwrap_or_default();
                let recorded = if self.nodes.contains(holder) { self.presence } else { Presence::Nothing };
                // If the holder reports less than was recorded, its disk may only be unmounted, so the record stays.
                reported.max(recorded)
            }
            None => responses.values().copied().max().unwrap_or_default(),
        };
        let has_same_data = |other: Presence| is_same_data(presence, other, holder.is_some());
        let responding = responses.iter().filter(|(_, other)| has_same_data(**other)).map(|(node, _)| node);
        // A node that has not responded stays in the record, unless the data that it was compared with has changed.
        let silent = self.nodes.iter().filter(|node| presence == self.presence && !responses.contains_key(*node));
        Self { holder: holder.cloned(), presence, nodes: responding.chain(silent).chain(holder).cloned().collect_set() }
    }

    /// Like [`Self::updated`], for the data of a single replica. Other files at the same path may be a stale copy, so
    /// only the nodes in `sharing` count, which have the holder's own directory. It is `None` if the holder has not
    /// identified that, and the earlier comparison then holds, as it does for the nodes that have not responded.
    pub fn updated_for_single_writer(
        &self,
        holder: &NodeId,
        responses: &BTreeMap<NodeId, Presence>,
        sharing: Option<&BTreeSet<NodeId>>,
    ) -> Self {
        let was_compared = self.holder.is_some() && self.nodes.contains(holder);
        let shares = |node: &NodeId| match sharing.filter(|_| responses.contains_key(node)) {
            Some(sharing) => sharing.contains(node),
            None => was_compared && self.nodes.contains(node),
        };
        let mut next = self.updated(Some(holder), responses);
        next.nodes.retain(|node| node == holder || shares(node));
        next
    }

    /// Like [`Self::updated`], for project files that a service only reads. Those that no node has any more are still
    /// expected where they were, or the service would start without them.
    pub fn updated_for_reader(&self, responses: &BTreeMap<NodeId, Presence>) -> Self {
        let responses = responses.iter().map(|(node, presence)| (node.clone(), Presence::Files.min(*presence)));
        let next = self.updated(None, &responses.collect_map());
        if next.presence < Presence::Files && self.presence >= Presence::Files { self.clone() } else { next }
    }

    /// Whether the node should have the data. A missing source is then not created, or the service would start without
    /// it.
    pub fn is_expected_on(&self, node: &NodeId) -> bool {
        self.holder.is_some() && self.presence >= Presence::Files && self.nodes.contains(node)
    }

    /// Whether several nodes have the files.
    pub fn is_shared(&self) -> bool {
        self.presence == Presence::Files && self.nodes.len() > 1
    }
}

/// Whether a node that has `other` at the path appears to have the service's data, whose presence is `expected`.
fn is_same_data(expected: Presence, other: Presence, has_holder: bool) -> bool {
    match expected {
        Presence::Nothing => false,
        // Roster created the holder's directory, so another node's is a separate one.
        Presence::Created => !has_holder && other == Presence::Created,
        // The service has written nothing yet, so any directory that a user has provided will do.
        Presence::Empty if has_holder => matches!(other, Presence::Empty | Presence::Files),
        Presence::Empty | Presence::Files => other == expected,
    }
}

impl ClusterState {
    /// The node on which the slot last used the source, or is about to. Without a slot, that of the first slot that has
    /// one.
    pub fn holder_of<'a>(&'a self, service: &'a Service, slot: Option<&Slot>, source: &Path) -> Option<&'a NodeId> {
        self.last_node_with_source(service, slot, source, |task| {
            task.status.started.is_some() || !task.status.state.is_terminal()
        })
    }

    /// The node on which a service last used a source that it owns, ignoring tasks that have not started yet.
    pub fn last_user_of<'a>(&'a self, service: &'a Service, source: &Path) -> Option<&'a NodeId> {
        self.last_node_with_source(service, None, source, |task| task.status.started.is_some())
    }

    /// The node of the slot's last task that mounts the source and satisfies `counts`.
    fn last_node_with_source<'a>(
        &'a self,
        service: &'a Service,
        slot: Option<&Slot>,
        source: &Path,
        counts: fn(&Task) -> bool,
    ) -> Option<&'a NodeId> {
        let mounts =
            |task: &Task| self.task_spec(task).is_some_and(|spec| spec.sources().any(|mounted| mounted == source));
        let relocation = service.relocations.get(source);
        let is_superseded = |task: &Task| relocation.is_some_and(|relocation| relocation.supersedes.contains(&task.id));
        let has_used = |task: &&Arc<Task>| task.node.is_some() && counts(task) && mounts(task) && !is_superseded(task);
        let node_of_slot = |slot: &Slot| self.tasks_in(&service.id, slot).rfind(has_used)?.node.as_ref();
        let from_tasks = match slot {
            Some(slot) => node_of_slot(slot),
            None => self.slots_of(&service.id).find_map(node_of_slot),
        };
        // Fall back to the record, because the tasks of a service scaled to zero are removed.
        let is_owned = || service.spec.owned_sources().any(|owned| owned == source);
        from_tasks.or_else(|| service.directories.get(source).filter(|_| is_owned())?.holder.as_ref())
    }

    /// Describes the data that a replica leaves behind when it moves. Used in events, so the wording must not change.
    pub(super) fn local_data(&self, service: &Service, protocol: u32) -> Vec<String> {
        let anonymous_volumes = service.has_anonymous_volumes().then(|| ANONYMOUS_VOLUMES.to_owned());
        anonymous_volumes.into_iter().chain(describe_sources_left_behind(service, protocol)).collect()
    }

    /// [`Self::local_data`] for messages that are not events, and so may change between releases.
    pub fn local_data_warnings(&self, service: &Service) -> Vec<String> {
        let spec = service.task_spec();
        // Anonymous volumes that are tracked move with their replicas if they have data.
        let anonymous_volumes = if !service.has_anonymous_volumes() || service.tracks_anonymous_volumes() {
            None
        } else if service.has_image_volumes && !spec.has_anonymous_volumes() && spec.volumes().next().is_some() {
            // Nothing records that a named volume has taken the place of an image's `VOLUME`.
            Some(format!("{ANONYMOUS_VOLUMES} (unless named volumes cover each VOLUME of its image)"))
        } else {
            Some(ANONYMOUS_VOLUMES.to_owned())
        };
        anonymous_volumes.into_iter().chain(describe_sources_left_behind(service, PROTOCOL)).collect()
    }
}

fn describe_sources_left_behind(service: &Service, protocol: u32) -> Vec<String> {
    // A single replica moves only to a node that shares its data.
    let is_never_left =
        |source: &Path| protocol >= RELEASE_0_8 && service.spec.is_single() && service.spec.keeps_data_in(source);
    let sources = service.spec.task.writable_sources();
    let sources = sources.filter(|source| may_be_left_behind(service, source) && !is_never_left(source));
    let sources: BTreeSet<&Path> = sources.collect_set();
    sources.into_iter().map(|source| format!("{} (unless it is shared storage)", source.display())).collect()
}

/// Whether a replica can move away from the source: it is not pinned to it, or is pinned automatically and other nodes
/// seem to have the same files. Those may be a network share, but also a stale copy.
fn may_be_left_behind(service: &Service, source: &Path) -> bool {
    let is_pinned = service.spec.pinned_sources().any(|pinned| pinned == source);
    let is_on_several_nodes = service.directories.get(source).is_some_and(|record| record.nodes.len() > 1);
    !is_pinned || is_on_several_nodes && !service.spec.pins.contains_key(source)
}

#[cfg(test)]
mod tests {
    use Presence::*;

    use super::*;

    fn updated(before: &Directory, holder: Option<&str>, responses: &[(&str, Presence)]) -> Directory {
        let node = |name: &str| NodeId::new(name).expect("a name");
        before.updated(
            holder.map(node).as_ref(),
            &responses.iter().map(|(name, presence)| (node(name), *presence)).collect(),
        )
    }

    fn nodes(directory: &Directory) -> String {
        directory.nodes.iter().map(NodeId::as_str).collect()
    }

    #[test]
    fn other_nodes_have_the_data_only_if_a_user_created_their_directory() {
        let nodes_with_data = |on_holder| {
            let responses = [("a", on_holder), ("b", Nothing), ("c", Empty), ("d", Files), ("e", Created)];
            nodes(&updated(&Directory::default(), Some("a"), &responses))
        };
        assert_eq!([Nothing, Empty, Files, Created].map(nodes_with_data), ["a", "acd", "ad", "a"]);
    }

    #[test]
    fn without_a_holder_the_nodes_with_the_highest_presence_have_the_data() {
        let nodes_with_data = |responses| nodes(&updated(&Directory::default(), None, responses));
        assert_eq!(nodes_with_data(&[("a", Files), ("b", Created), ("c", Empty)]), "b");
        assert_eq!(nodes_with_data(&[("a", Files), ("b", Files), ("c", Empty)]), "ab");
        assert_eq!(nodes_with_data(&[("a", Nothing), ("b", Nothing)]), "");
    }

    #[test]
    fn a_single_writer_has_its_data_only_on_the_nodes_that_share_its_directory() {
        let node = |name: &str| NodeId::new(name).expect("a name");
        let written = |before: &Directory, responding: &str, sharing: Option<&str>| {
            let responses = responding.split(' ').map(|name| (node(name), Files)).collect();
            let sharing = sharing.map(|names| names.split(' ').map(node).collect());
            before.updated_for_single_writer(&node("a"), &responses, sharing.as_ref())
        };
        let unused = updated(&Directory::default(), None, &[("a", Files), ("b", Files), ("c", Files)]);
        assert_eq!(nodes(&written(&unused, "b c", None)), "a", "nothing was compared before the holder failed");
        let compared = written(&unused, "a b c", Some("a b"));
        assert_eq!(nodes(&compared), "ab");
        assert_eq!(written(&compared, "b c", None), compared);
        assert_eq!(written(&compared, "a c", Some("a")), compared);
        assert_eq!(nodes(&written(&compared, "a b c", Some("a"))), "a", "b has unmounted the share");
    }

    #[test]
    fn data_that_has_vanished_is_still_expected() {
        let before = updated(&Directory::default(), Some("a"), &[("a", Files), ("b", Empty)]);
        let after = updated(&before, Some("a"), &[("a", Nothing), ("b", Empty)]);
        assert_eq!((nodes(&after).as_str(), after.presence), ("a", Files));
    }

    #[test]
    fn a_reader_expects_files_where_they_were_last_seen() {
        let read = |before: &Directory, responses: &[(&str, Presence)]| {
            before.updated_for_reader(
                &responses.iter().map(|(name, presence)| (name.parse().unwrap(), *presence)).collect(),
            )
        };
        let first = read(&Directory::default(), &[("a", Files), ("b", Empty)]);
        assert_eq!(nodes(&first), "a");
        assert_eq!(read(&first, &[("b", Empty)]), first);
        assert_eq!(read(&first, &[("a", Nothing), ("b", Empty)]), first);
        assert_eq!(nodes(&read(&first, &[("b", Created)])), "ab");
        assert_eq!(nodes(&read(&first, &[("a", Nothing), ("b", Files)])), "b");
    }

    #[test]
    fn a_holder_that_does_not_respond_keeps_its_recorded_presence() {
        let before = updated(&Directory::default(), Some("a"), &[("a", Files), ("b", Empty)]);
        assert_eq!(nodes(&updated(&before, Some("a"), &[("b", Empty)])), "a");
        assert_eq!(nodes(&updated(&before, Some("a"), &[("b", Files)])), "ab");
        assert_eq!(nodes(&updated(&Directory::default(), Some("a"), &[("b", Files)])), "a");
    }
}
