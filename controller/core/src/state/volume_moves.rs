//! Moves of volumes to other nodes, and reverts, which are moves whose data comes from a copy.
//!
//! A volume has one owner at any time, and only the owner's directory has the volume's name. Every other directory is
//! a copy, which is never mounted. [`MoveStep::Switch`] changes the owner; the nodes rename their directories later.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use roster_model::{
    cause::Cause,
    id::{NodeId, ServiceId, Slot, Version, VolumeName},
    spec::TaskSpec,
    task::Task,
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, CopyReason, Service, command::CommandError};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    /// The version of the command that began it.
    pub id: Version,
    pub volumes: BTreeMap<VolumeName, MovedVolume>,
    pub from: NodeId,
    pub to: NodeId,
    /// The volumes' epoch on the new node.
    pub epoch: Version,
    /// The move returns to earlier data. `from` and `to` may then be the same node.
    pub is_revert: bool,
    pub options: MoveOptions,
    pub phase: MovePhase,
    /// How often its replicas were stopped. A last pass is valid only for the stop during which it ran.
    pub stops: u32,
    /// The replicas that the move has stopped.
    pub stopped: BTreeSet<(ServiceId, Slot)>,
    /// The move ignores the disruption budgets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_forced: bool,
    /// Why the present data becomes a copy.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub reason: CopyReason,
    #[serde(default, skip_serializing_if = "LostData::is_empty")]
    pub lost: LostData,
    /// The move is a revert of volumes that have no data, or do not exist. `from` is then the same as `to`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub creates_volumes: bool,
}

/// What a revert leaves on a lost node without a copy to replace it. The replicas continue without it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostData {
    pub volumes: BTreeSet<VolumeName>,
    /// The sources of bind mounts, each with a service that mounts it.
    pub directories: BTreeSet<(ServiceId, PathBuf)>,
}

impl LostData {
    pub fn is_empty(&self) -> bool {
        self.volumes.is_empty() && self.directories.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedVolume {
    /// The copy that becomes the volume, and the epoch of its mark.
    pub incoming: VolumeName,
    pub incoming_epoch: Version,
    /// The copy that the volume's present data becomes, and the epoch of its mark.
    pub old: VolumeName,
    pub old_epoch: Version,
    /// For a revert that leaves its copy as it is: that copy, from which `incoming` is filled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<VolumeName>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveOptions {
    pub max_stop: Duration,
    pub keep_old: Duration,
    pub bits_per_second: Option<u64>,
    pub verify: bool,
    /// The volumes' size when the move began.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MovePhase {
    /// The data is copied while it is in use.
    Copying,
    /// The replicas stop and none may start, so that the last pass copies the final data.
    Stopping,
    /// The new node owns the volumes. No replica may start until it has renamed its copies.
    Switching,
    Done,
    Aborted {
        reason: String,
    },
}

/// A change of a move's phase. It is refused in any phase but the one that it follows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStep {
    /// Lets the move ignore the disruption budgets, in any phase.
    Force,
    /// Used until all controllers know `StopIfUnchanged`.
    Stop,
    /// Refused unless `base` is the state's `plan_base`, so that nothing else has spent the budgets since their check.
    StopIfUnchanged {
        base: Version,
    },
    /// Back to copying, with the replicas running on the old node.
    Resume {
        reason: String,
    },
    /// Changes the owner. Refused if the replicas may have run since this stop, or specs or nodes changed since `base`.
    Switch {
        stop: u32,
        base: Version,
    },
    Finish,
    Abort {
        reason: String,
    },
}

impl VolumeMove {
    pub fn is_active(&self) -> bool {
        matches!(self.phase, MovePhase::Copying | MovePhase::Stopping | MovePhase::Switching)
    }

    /// How messages name its volumes.
    pub fn title(&self) -> String {
        let names: Vec<&str> = self.volumes.keys().map(VolumeName::as_str).collect();
        format!("volume{} {}", if names.len() == 1 { "" } else { "s" }, names.join(", "))
    }
}

impl ClusterState {
    /// The one node that has the volume's data, and the volume's epoch. Fails for a volume that cannot be moved.
    pub fn owner_of(&self, name: &VolumeName) -> Result<(&NodeId, Version), CommandError> {
        if name.is_of_replica() {
            let owner = self.anonymous_volume(name).and_then(|volume| Some((volume.node?, volume.record.epoch)));
            let reason = "an anonymous volume moves only with a replica of a replicated service; use \
                          `rctl volume export` and `rctl volume import` with another name";
            return owner.ok_or_else(|| CommandError::CannotMove { volume: name.clone(), why: reason.to_owned() });
        }
        let volume = self.volumes.get(name).ok_or_else(|| CommandError::NoSuchVolume(name.clone()))?;
        let reason = match (volume.nodes.keys().next(), volume.epoch) {
            _ if volume.removing => return Err(CommandError::VolumeBeingRemoved(name.clone())),
            _ if volume.spec.file_system.is_some() => {
                "it has `driver_opts`, so Roster does not store its files; copy them at their source, and change the \
                 options in the Compose file"
            }
            _ if !volume.per_node.is_empty() || volume.nodes.len() > 1 => {
                "several nodes may have separate data under its name, as for a global service; use \
                 `rctl volume export --node` and `rctl volume import` with another name"
            }
            (Some(node), Some(epoch)) => return Ok((node, epoch)),
            _ => "it has no data yet; it is created where its first replica starts",
        };
        Err(CommandError::CannotMove { volume: name.clone(), why: reason.to_owned() })
    }

    /// Refuses a revert that would now replace or give up data that was not available when the user confirmed it.
    pub fn check_revert(&self, volume_move: &VolumeMove) -> Result<(), CommandError> {
        for name in volume_move.volumes.keys() {
            let reason = if volume_move.creates_volumes && !self.is_unplaced(name) {
                "it has got data meanwhile; repeat the revert to replace that".to_owned()
            } else if !volume_move.lost.is_empty() && self.node_is_ready(&volume_move.from) {
                format!("its node {} has returned", volume_move.from)
            } else {
                continue;
            };
            return Err(CommandError::CannotMove { volume: name.clone(), why: reason });
        }
        Ok(())
    }

    /// The volume's move in progress.
    pub fn move_of(&self, volume: &VolumeName) -> Option<&Arc<VolumeMove>> {
        self.volume_moves
            .values()
            .find(|volume_move| volume_move.is_active() && volume_move.volumes.contains_key(volume))
    }

    /// The live tasks on the move's old node that mount one of its volumes.
    pub fn tasks_holding<'a>(&'a self, volume_move: &'a VolumeMove) -> impl Iterator<Item = &'a Arc<Task>> {
        self.tasks_on(&volume_move.from).filter(|task| volume_move.volumes.keys().any(|name| self.mounts(task, name)))
    }

    /// Why no task of the slot may be assigned now, if one of its volumes must not be mounted.
    pub fn busy_volume(&self, service: &Service, spec: &TaskSpec, slot: &Slot) -> Option<Cause> {
        let anonymous = self.anonymous_volumes(service, slot).into_iter().map(|volume| volume.name);
        spec.volumes().chain(anonymous).find_map(|name| {
            let volume = name.for_slot(slot);
            let activity = match self.move_of(&volume) {
                Some(volume_move) if volume_move.creates_volumes => format!("being restored on {}", volume_move.to),
                Some(volume_move) if volume_move.phase != MovePhase::Copying => {
                    format!("being moved to {}", volume_move.to)
                }
                // Scaling up may ask for a replica's volume at any time.
                _ if name.is_template() && self.volumes.get(&volume)?.removing => "being removed".to_owned(),
                _ => return None,
            };
            Some(Cause::VolumeBusy { volume, activity })
        })
    }

    /// Whether every container on the node is known to the cluster: it is Ready, confirmed to be off, or removed.
    pub fn is_accounted_for(&self, node: &NodeId) -> bool {
        self.node_is_ready(node) || self.nodes.get(node).is_none_or(|node| node.off)
    }
}
