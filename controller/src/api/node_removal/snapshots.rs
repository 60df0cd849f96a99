//! Saves the snapshots from before a stack's last change, which no later one replaces, from a node that is removed.

use roster_controller_core::state::{ClusterState, VolumeCopy};
use roster_model::id::NodeId;
use tonic::Status;

use crate::api::Api;

/// Returns a note for each copy. A copy on a node that was already Down, or on the last node, is given up.
pub(super) async fn relocate(api: &Api, node: &NodeId) -> Result<Vec<String>, Status> {
    let (was_ready, mut notes) = (api.cluster.read().node_is_ready(node), Vec::new());
    for name in api.cluster.read().volume_copies.keys() {
        // An earlier iteration may have relocated this copy with its group.
        let state = api.cluster.read();
        let Some(copy) = state.volume_copies.get(name) else { continue };
        if copy.node != *node || !is_before_last_change(&state, copy) {
            continue;
        }
        let refusal = |cause: &str| {
            Status::failed_precondition(format!(
                "cannot copy {name}, which `rctl rollback --data` needs, from {node} to another node: {cause}; --force \
                 removes the node anyway"
            ))
        };
        let mut relocated = Vec::new();
        if was_ready {
            relocated = api.volumes.snapshots.relocate(copy).await.map_err(|failure| refusal(&failure.to_string()))?;
        }
        if relocated.is_empty() {
            notes.push(format!(
                "the snapshot {name} stays on the disk of {node}, so `rctl rollback --data` cannot undo its stack's last \
                 change"
            ));
        }
        for new in relocated {
            notes.push(format!(
                "the snapshot of {} from before its last change is now {} on {}",
                new.of, new.name, new.node
            ));
        }
    }
    Ok(notes)
}

fn is_before_last_change(state: &ClusterState, copy: &VolumeCopy) -> bool {
    let before_changes = state.copies_of(&copy.of).filter(|other| other.is_restorable() && !other.revisions.is_empty());
    before_changes.max_by_key(|other| other.order()).is_some_and(|newest| newest.name == copy.name)
}
