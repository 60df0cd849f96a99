//! The message for a controller whose history differs, with the commands that choose either history.

use roster_controller_core::state::ClusterState;
use roster_controller_raft::Store;
use roster_model::id::PeerId;

/// `None` unless the history of `peer`, which may be this controller, is known to differ.
pub(crate) fn problem(store: &Store<ClusterState>, peer: PeerId) -> Option<String> {
    if !store.status().borrow().diverged.contains(&peer) {
        return None;
    }
    let state = store.read();
    let name = state.controllers.get(&peer).map_or_else(|| peer.to_string(), |known| known.name.to_string());
    let others = state.controllers.values().filter(|other| other.id != peer);
    let mut lost: Vec<String> = others.map(|other| format!("--lost {}", other.name)).collect();
    lost.sort();
    Some(format!(
        "controller {name} has a different history, probably because controllers were reverted to snapshots. It keeps \
         its data, but does not serve or vote with the others; `rctl --stale cluster backup FILE` on {name} saves its \
         state. To keep the others' history, run `rctl cluster leave` on {name}. To keep {name}'s, run `rctl cluster \
         recover {}` on {name}, then `rctl cluster leave --force` on the others. Then add the emptied controllers \
         again with `rctl cluster join TOKEN --controller`",
        lost.join(" ")
    ))
}
