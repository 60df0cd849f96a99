//! Decides which copies a revert uses, and on which node the volumes continue. The inputs are the copy that the user
//! has named, the volumes that are used together with its own, and which nodes are reachable.
//!
//! A *revert* replaces a volume's data with a *copy*, such as a snapshot or the data that a move has left behind. The
//! volumes that are used together with it, its [`VolumeGroup`], are reverted too, each to its *sibling* copy: the one
//! from the same moment.
//!
//! | the volume | it continues on | another volume of the group has no sibling copy |
//! |---|---|---|
//! | is on a Ready node | that node, or the copy's: see `target` | the revert may be refused: see `new` |
//! | is on a node that is not Ready | the copy's node if possible, or another | the replicas continue without it |
//! | has no data, or does not exist | the copy's node if possible, or another | it is not reverted |
//!
//! For example, `db` mounts `data` and `wal` on node `a`, and a snapshot of both is on node `b`. A revert of `data`
//! copies both back to `a`. If `a` is lost, both continue on `b` instead. A third volume of `db` that has no copy is
//! then listed in [`Revert::lost`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_controller_core::state::{
    ClusterState, CopyReason, LostData, MoveOptions, VolumeCopy, VolumeMove,
    command::{Command, CommandError},
};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, Version, VolumeName},
};

use super::volume_group::VolumeGroup;

#[derive(Debug)]
pub struct Revert<'a> {
    state: &'a ClusterState,
    pub group: VolumeGroup<'a>,
    /// The copy for each volume that is reverted.
    pub copies: BTreeMap<&'a VolumeName, &'a VolumeName>,
    pub to: NodeId,
    /// What stays on the group's node, if that is lost.
    pub lost: LostData,
    /// The volumes have no data, or do not exist. The group's node is then that of the copies.
    pub creates_volumes: bool,
}

impl<'a> Revert<'a> {
    /// The copy to revert to. `name` is that of a copy, or of a volume.
    ///
    /// A complete copy that was not lost with its node is preferred. Among such copies, the newest is chosen.
    /// While the volume has its data, its default copy comes last among those: it is updated automatically, and may
    /// already contain the mistake that the user wants to undo.
    pub fn select(state: &'a ClusterState, name: &VolumeName) -> Option<&'a VolumeCopy> {
        if let Some(copy) = state.volume_copies.get(name) {
            return copy.is_restorable().then_some(copy);
        }
        let owner = state.owner_of(name).ok().map(|(node, _)| node);
        let is_lost =
            |node: &NodeId| !state.node_is_ready(node) && (Some(node) == owner || state.is_accounted_for(node));
        let complete = state.copies_of(name).filter(|copy| copy.is_restorable());
        let has_data = owner.is_some_and(|node| state.node_is_ready(node) && !state.is_missing_on(name, node));
        let is_preferred = |copy: &VolumeCopy| !(has_data && copy.is_default());
        complete.max_by_key(|copy| (!is_lost(&copy.node), is_preferred(copy), copy.order())).map(Arc::as_ref)
    }

    pub fn new(state: &'a ClusterState, copy: &'a VolumeCopy) -> Result<Self, CommandError> {
        let refusal = |reason: String| CommandError::CannotMove { volume: copy.of.clone(), why: reason };
        let mut revert = match state.is_unplaced(&copy.of) {
            true => Self::for_new_volumes(state, copy),
            false => Self::for_existing_volumes(state, copy)?,
        };
        let is_node_lost = !state.node_is_ready(revert.group.node);
        // A snapshot lists the volumes that it was taken of, and each of them needs its copy. A copy from a move has no
        // such list, so all volumes of the group need one.
        let is_needed = |name: &&VolumeName| copy.reason == CopyReason::Move || copy.group.contains(*name);
        let allows_missing_copies = is_node_lost || revert.creates_volumes;
        if !allows_missing_copies && let Some(name) = revert.other_volumes().find(is_needed) {
            return Err(refusal(format!("it is used together with {name}, which has no copy from that time")));
        }
        if !state.node_is_ready(&copy.node) {
            return Err(refusal(format!(
                "{} is on {}, which is unreachable; start that host, or name another copy",
                copy.name, copy.node
            )));
        }
        if revert.creates_volumes {
            revert.to = target_preferring(&revert.group, &copy.node)?;
        } else if is_node_lost {
            revert.leave_lost_node(copy)?;
        } else {
            revert.to = revert.target(copy);
        }
        Ok(revert)
    }

    fn for_existing_volumes(state: &'a ClusterState, copy: &'a VolumeCopy) -> Result<Self, CommandError> {
        let group = VolumeGroup::in_place(state, &copy.of)?;
        let is_here = |volume: &VolumeName| state.owner_of(volume).is_ok_and(|(node, _)| node == group.node);
        let is_reverted =
            |volume: &VolumeName| group.volumes.contains(volume) || copy.group.contains(volume) && is_here(volume);
        let copies = sibling_copies(state, copy, is_reverted);
        Ok(Self { state, to: group.node.clone(), group, copies, lost: LostData::default(), creates_volumes: false })
    }

    fn for_new_volumes(state: &'a ClusterState, copy: &'a VolumeCopy) -> Self {
        let copies = sibling_copies(state, copy, |volume| state.is_unplaced(volume));
        let mut group =
            VolumeGroup::unplaced(state, &copy.of, copies.keys().copied().cloned().collect_set(), &copy.node);
        group.uncopied = copy.group.difference(&group.volumes).cloned().collect_set();
        Self { state, to: copy.node.clone(), group, copies, lost: LostData::default(), creates_volumes: true }
    }

    /// Chooses the next node, preferably one that has the files of the bind mounts, and lists what that lacks.
    fn leave_lost_node(&mut self, copy: &VolumeCopy) -> Result<(), CommandError> {
        let mut group = VolumeGroup::on_lost_node(self.state, &copy.of)?;
        let directories = group.directories();
        self.to = match target_preferring(&group, &copy.node) {
            Ok(node) => node,
            Err(_) => {
                // No node that has the files can run the replicas, so they continue without them.
                group.lost_directories = directories.keys().cloned().collect_set();
                target_preferring(&group, &copy.node).map_err(with_placement_advice)?
            }
        };
        let is_empty =
            |name: &VolumeName| self.state.anonymous_volume(name).is_some_and(|volume| !volume.has_data_on(group.node));
        let volumes = self.other_volumes().filter(|name| !is_empty(name)).cloned().collect_set();
        let directories = directories.into_iter().filter(|(_, nodes)| !nodes.contains(&self.to));
        self.lost = LostData { volumes, directories: directories.map(|(directory, _)| directory).collect_set() };
        Ok(())
    }

    /// The node for a revert of volumes whose own node is Ready. A snapshot is copied to that node. Any other copy is
    /// used on the node where it is, unless the replicas cannot move there.
    fn target(&self, copy: &VolumeCopy) -> NodeId {
        let (state, owner) = (self.state, self.group.node);
        if copy.reason.is_snapshot() || copy.node == *owner {
            return owner.clone();
        }
        let volumes = self.copies.keys().copied().cloned().collect_set();
        VolumeGroup::containing(state, &copy.of)
            .and_then(|group| check_target(&group, state, &volumes, &copy.node))
            .unwrap_or_else(|_| owner.clone())
    }

    /// The group of a revert in progress, if that can still be completed. `first` is one of its volumes.
    pub fn check(
        state: &'a ClusterState,
        moved: &VolumeMove,
        first: &VolumeName,
    ) -> Result<VolumeGroup<'a>, CommandError> {
        state.check_revert(moved)?;
        let mut volumes = moved.volumes.keys().cloned().collect_set();
        if moved.creates_volumes {
            let node = state.nodes.get(&moved.to).ok_or_else(|| CommandError::NoSuchNode(moved.to.clone()))?;
            return Ok(VolumeGroup::unplaced(state, first, volumes, &node.id));
        }
        if moved.from != moved.to {
            let mut group = match moved.lost.is_empty() {
                true => VolumeGroup::containing(state, first)?,
                false => VolumeGroup::on_lost_node(state, first)?,
            };
            group.lost_directories.clone_from(&moved.lost.directories);
            volumes.extend(moved.lost.volumes.iter().cloned());
            check_target(&group, state, &volumes, &moved.to)?;
        }
        VolumeGroup::in_place(state, first)
    }

    /// The volumes of the group that are not reverted.
    pub fn other_volumes(&self) -> impl Iterator<Item = &VolumeName> {
        self.group.volumes.union(&self.group.uncopied).filter(|name| !self.copies.contains_key(name))
    }

    pub fn command(&self, options: MoveOptions, restore: Option<Version>) -> Command {
        Command::BeginRevert {
            copies: self.copies.values().copied().cloned().collect_set(),
            options,
            to: Some(self.to.clone()),
            lost: self.lost.clone(),
            creates_volumes: self.creates_volumes,
            restore,
        }
    }
}

/// The copy, and the copies from the same moment whose volumes `selects` accepts. The keys are the volumes.
fn sibling_copies<'a>(
    state: &'a ClusterState,
    copy: &'a VolumeCopy,
    selects: impl Fn(&VolumeName) -> bool,
) -> BTreeMap<&'a VolumeName, &'a VolumeName> {
    let sibling_copies = state.volume_copies.values().filter(|other| other.is_sibling(copy) && other.is_restorable());
    let mut copies =
        sibling_copies.filter(|other| selects(&other.of)).map(|other| (&other.of, &other.name)).collect_map();
    copies.insert(&copy.of, &copy.name);
    copies
}

/// The given node if it can run the group's replicas, or else the best one that can.
fn target_preferring(group: &VolumeGroup<'_>, node: &NodeId) -> Result<NodeId, CommandError> {
    group.target(Some(node)).or_else(|_| group.target(None))
}

/// Checks that the group's replicas can run on another node with only `volumes`, or picks such a node.
fn check_target(
    group: &VolumeGroup<'_>,
    state: &ClusterState,
    volumes: &BTreeSet<VolumeName>,
    node: &NodeId,
) -> Result<NodeId, CommandError> {
    // An anonymous volume on a lost node does not hold its replica back.
    let pins_replica = |name: &&VolumeName| !name.is_of_replica() || state.node_is_ready(group.node);
    if let Some(name) = group.volumes.difference(volumes).find(pins_replica) {
        return Err(group.refusal(format!(
            "it is used together with {name}, which has no copy from that time; if that data is lost, abandon it with \
             `rctl volume rm --force {name}`"
        )));
    }
    group.target(Some(node))
}

fn with_placement_advice(refusal: CommandError) -> CommandError {
    let CommandError::CannotMove { volume, why: reason } = refusal else { return refusal };
    let advice = "make a node available, or change the placement with `rctl apply --no-snapshot --detach`";
    CommandError::CannotMove { volume, why: format!("{reason}: {advice}") }
}
