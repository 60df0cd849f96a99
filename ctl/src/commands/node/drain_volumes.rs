//! `node drain --volumes`: moves the named volumes off nodes, one group at a time.

use std::{collections::BTreeSet, time::Duration};

use roster_client::ConnectOptions;
use roster_model::{
    report::{ServiceView, VolumeView},
    spec::Mode,
};

use crate::{
    cli::MoveLimits,
    commands::volume::{listed, moves},
    error::{Error, Outcome},
};

/// Continues after a volume that cannot move, and then reports all of them.
pub(super) async fn move_all(
    options: &ConnectOptions,
    nodes: &BTreeSet<String>,
    services: &[ServiceView],
    limits: &MoveLimits,
    timeout: Duration,
) -> Result<Outcome, Error> {
    let client = &mut roster_client::volumes(options).await?;
    let is_global = |id: &_| services.iter().any(|view| view.id == *id && view.spec.mode == Mode::Global);
    let must_leave = |volume: &VolumeView| {
        // The data of a global service belongs to its node.
        let is_per_node = !volume.services.is_empty() && volume.services.iter().all(is_global);
        let is_stored = volume.created.0 != 0 && volume.spec.file_system.is_none();
        is_stored && !is_per_node && volume.nodes.iter().any(|node| nodes.contains(node.as_str()))
    };
    let (mut tried, mut failures) = (BTreeSet::new(), Vec::new());
    for volume in listed(client, Vec::new(), false).await?.into_iter().filter(must_leave) {
        if !tried.insert(volume.name.to_string()) {
            continue;
        }
        let moved = async {
            let moved = moves::begin(client, moves::request(volume.name.to_string(), limits)).await?;
            tried.extend(moved.volumes.iter().cloned());
            moves::follow(client, moved, timeout).await
        };
        match moved.await {
            Ok(Outcome::Detached) => return Ok(Outcome::Detached),
            Ok(_) => {}
            Err(error) => failures.push(format!("  {error}\n")),
        }
    }
    if failures.is_empty() {
        return Ok(Outcome::Done);
    }
    let details = failures.concat() + "The nodes stay drained, and the same command tries again.";
    Err(Error::NotConverged { summary: "not all volumes have moved:\n".to_owned(), details })
}
