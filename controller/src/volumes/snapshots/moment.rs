//! Copies one or more groups as they are at one moment.
//!
//! No node thaws its writers before all nodes have frozen theirs, and each copies its data while they are frozen. So
//! all copies have the data of the moment at which the last node froze. Each node thaws its own writers, whatever
//! fails. If nodes share a directory, none thaws before all have copied, because its writers change the others' data.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::try_join_all;
use roster_controller_core::state::SnapshotStep;
use roster_model::{collect::CollectBTree, report::CopyRole};
use roster_proto::wire::{self, PauseStep};

use super::{
    Snapshots,
    attempt::{Attempt, Destination, while_valid},
    group::{Group, SnapshotRequest},
};
use crate::volumes::volume_transfer::{Failure, Transfer};

/// When a node thaws its writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Thaw {
    AfterOwnCopy,
    AfterAllCopies,
}

/// With `may_reuse`, the last snapshot serves for a group that has not changed. Returns a response for each group.
pub(super) async fn take(
    snapshots: &Snapshots,
    request: &SnapshotRequest,
    groups: &[Group],
    may_reuse: bool,
) -> Result<Vec<wire::SnapshotResponse>, Failure> {
    let inspections: Vec<_> = groups.iter().map(|group| Attempt::inspect(snapshots, request, group)).collect();
    let attempts = try_join_all(inspections).await?;
    let (mut responses, mut all_copies, mut fingerprints) = (Vec::new(), Vec::new(), BTreeMap::new());
    let (mut transfers, mut copied_indexes, mut unchanged) = (Vec::new(), Vec::new(), Vec::new());
    for attempt in &attempts {
        let Destination { node, copies, transfer } = attempt.prepare(may_reuse).await?;
        match transfer {
            Some(transfer) => {
                transfers.push(transfer);
                copied_indexes.push(responses.len());
            }
            None => unchanged.push(attempt),
        }
        responses.push(wire::SnapshotResponse {
            snapshots: copies.iter().map(|copy| (copy.of.to_string(), copy.name.to_string())).collect_map(),
            node: node.to_string(),
            is_local: node == attempt.owner,
            // Only a response for an earlier snapshot has no pause.
            paused_ms: copies.iter().any(|copy| copy.role == CopyRole::Incoming).then_some(0),
            ..Default::default()
        });
        fingerprints.extend(copies.iter().map(|copy| (copy.name.clone(), attempt.fingerprint(&copy.of))));
        all_copies.extend(copies.iter().map(Arc::clone));
    }
    if !transfers.is_empty() {
        let pauses = while_valid(&snapshots.cluster, &all_copies, copy(transfers, Thaw::AfterOwnCopy)).await?;
        for (index, paused_ms) in copied_indexes.into_iter().zip(pauses) {
            responses[index].paused_ms = Some(paused_ms);
        }
        // These groups were not frozen, so they must not have changed until after that moment.
        for attempt in unchanged {
            attempt.check_unchanged().await?;
        }
    }
    snapshots.step(SnapshotStep::Complete { copies: fingerprints, revision: request.revision }).await?;
    Ok(responses)
}

/// Returns the milliseconds for which each transfer's writers were frozen.
pub(super) async fn copy(mut transfers: Vec<Transfer>, thaw: Thaw) -> Result<Vec<u64>, Failure> {
    // All transfers repeat their passes until the slowest is ready. Otherwise a small volume would gather changes.
    loop {
        let passes: Vec<_> = transfers.iter_mut().map(|transfer| transfer.live_pass(drop)).collect();
        if !try_join_all(passes).await?.contains(&false) {
            break;
        }
    }
    if transfers.len() > 1 {
        let copy_step = (thaw == Thaw::AfterAllCopies).then_some(PauseStep::Copy);
        for step in [PauseStep::Prepare, PauseStep::Freeze].into_iter().chain(copy_step) {
            let steps: Vec<_> = transfers.iter_mut().map(|transfer| transfer.pause(step)).collect();
            try_join_all(steps).await?;
        }
    }
    try_join_all(transfers.into_iter().map(final_pass).collect::<Vec<_>>()).await
}

async fn final_pass(transfer: Transfer) -> Result<u64, Failure> {
    let mut paused_ms = 0;
    transfer.final_pass(|progress| paused_ms = progress.paused_ms).await?;
    Ok(paused_ms)
}
