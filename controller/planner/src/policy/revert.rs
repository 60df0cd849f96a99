//! Which copies a revert uses, and on which node the volumes continue.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_controller_core::{
    protocol::SNAPSHOTS,
    state::{
        ClusterState, CopyReason, MoveOptions, VolumeCopy,
        command::{Command, Refusal},
    },
};
use roster_model::{
    collect::CollectBTree,
    feature::Feature,
    id::{NodeId, VolumeName},
};

use super::volume_group::VolumeGroup;

#[derive(Debug)]
pub struct Revert<'a> {
    state: &'a ClusterState,
    pub group: VolumeGroup<'a>,
    /// The copy for each volume that is reverted.
    pub copies: BTreeMap<&'a VolumeName, &'a VolumeName>,
    pub to: NodeId,
}

impl<'a> Revert<'a> {
    /// The named copy, or the named volume's newest complete one that was not lost with its node.
    pub fn select(state: &'a ClusterState, name: &VolumeName) -> Option<&'a VolumeCopy> {
        if let Some(copy) = state.volume_copies.get(name) {
            return copy.is_restorable().then_some(copy);
        }
        let owner = state.owner_of(name).ok().map(|(node, _)| node);
        let is_lost =
            |node: &NodeId| !state.node_is_ready(node) && (Some(node) == owner || state.is_accounted_for(node));
        let complete = state.copies_of(name).filter(|copy| copy.is_restorable());
        complete.max_by_key(|copy| (!is_lost(&copy.node), copy.order())).map(Arc::as_ref)
    }

    pub fn new(state: &'a ClusterState, copy: &'a VolumeCopy) -> Result<Self, Refusal> {
        let refusal = |why: String| Refusal::CannotMove { volume: copy.of.clone(), why };
        let group = VolumeGroup::in_place(state, &copy.of)?;
        let is_here = |volume| state.owner_of(volume).is_ok_and(|(node, _)| node == group.node);
        let siblings = state.volume_copies.values().filter(|other| other.is_sibling(copy) && other.is_restorable());
        let siblings = siblings
            .filter(|other| group.volumes.contains(&other.of) || copy.group.contains(&other.of) && is_here(&other.of));
        let mut copies = siblings.map(|other| (&other.of, &other.name)).collect_map();
        copies.insert(&copy.of, &copy.name);
        let mut revert = Self { state, to: group.node.clone(), group, copies };
        let is_needed = |name: &&VolumeName| copy.reason == CopyReason::Move || copy.group.contains(*name);
        if let Some(name) = revert.other_volumes().find(is_needed) {
            return Err(refusal(format!("it is used together with {name}, which has no copy from that time")));
        }
        if !state.node_is_ready(&copy.node) {
            return Err(refusal(format!(
                "{} is on {}, which is unreachable; start that host, or name another copy",
                copy.name, copy.node
            )));
        }
        revert.to = revert.target(copy)?;
        if revert.to == *revert.group.node
            && !(state.controllers_support(SNAPSHOTS) && state.node_knows(&revert.to, Feature::Snapshots))
        {
            return Err(refusal(format!(
                "a revert on its own node {} needs release 0.5.0; upgrade the cluster",
                revert.to
            )));
        }
        Ok(revert)
    }

    /// A snapshot is copied to the volume's node. Any other copy is used where it is, if the replicas can run there.
    fn target(&self, copy: &VolumeCopy) -> Result<NodeId, Refusal> {
        let (state, owner) = (self.state, self.group.node);
        let can_stay = state.node_is_ready(owner);
        if can_stay && (copy.reason.is_snapshot() || copy.node == *owner) {
            return Ok(owner.clone());
        }
        let volumes = self.copies.keys().copied().cloned().collect_set();
        match Self::check_target(state, &copy.of, &volumes, Some(&copy.node)) {
            Err(refusal) if !state.controllers_support(SNAPSHOTS) => Err(refusal),
            Err(_) if can_stay => Ok(owner.clone()),
            Err(_) => Self::check_target(state, &copy.of, &volumes, None),
            Ok(node) => Ok(node),
        }
    }

    /// Checks that the users of `volume` can run on another node with only `volumes`, or picks such a node.
    pub fn check_target(
        state: &ClusterState,
        volume: &VolumeName,
        volumes: &BTreeSet<VolumeName>,
        node: Option<&NodeId>,
    ) -> Result<NodeId, Refusal> {
        let group = VolumeGroup::of(state, volume)?;
        // An anonymous volume on a lost node does not hold its replica back.
        let pins_replica = |name: &&VolumeName| !name.is_of_replica() || state.node_is_ready(group.node);
        if let Some(name) = group.volumes.difference(volumes).find(pins_replica) {
            let why = format!(
                "it is used together with {name}, which has no copy from that time; if that data is lost, abandon it with \
                 `rctl volume rm --force {name}`"
            );
            return Err(Refusal::CannotMove { volume: volume.clone(), why });
        }
        group.target(node)
    }

    /// The volumes of the group that are not reverted.
    pub fn other_volumes(&self) -> impl Iterator<Item = &VolumeName> {
        self.group.volumes.union(&self.group.uncopied).filter(|name| !self.copies.contains_key(name))
    }

    pub fn command(&self, options: MoveOptions) -> Command {
        let to = self.state.controllers_support(SNAPSHOTS).then(|| self.to.clone());
        Command::BeginRevert { copies: self.copies.values().copied().cloned().collect_set(), options, to }
    }
}
