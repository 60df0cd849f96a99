//! `node drain --volumes`: moves the named volumes off nodes, one group at a time.

use std::collections::BTreeSet;

use roster_client::{ConnectOptions, Volumes};
use roster_model::{
    report::{ServiceView, VolumeView},
    spec::Mode,
};

use crate::{
    cli::Drain,
    commands::volume::{listed, moves},
    error::{Error, Outcome},
};

/// Continues after a volume that cannot move, and then reports all of them.
pub(super) async fn move_all(
    options: &ConnectOptions,
    nodes: &BTreeSet<String>,
    services: &[ServiceView],
    args: &Drain,
) -> Result<Outcome, Error> {
    let client = &mut roster_client::volumes(options).await?;
    let (mut tried, mut failures) = (BTreeSet::new(), Vec::new());
    // A move that was waiting may complete at any time, so the volumes are listed again before each one.
    while let Some(volume) =
        on_nodes(client, nodes, services).await?.into_iter().find(|it| tried.insert(it.name.to_string()))
    {
        let moved = async {
            let mut request = moves::request(volume.name.to_string(), &args.limits);
            request.force = args.force;
            let moved = moves::begin(client, request).await?;
            tried.extend(moved.volumes.iter().cloned());
            moves::follow(client, moved, args.timeout).await
        };
        match moved.await {
            Ok(Outcome::Detached) => return Ok(Outcome::Detached),
            Ok(_) => {}
            Err(error) => failures.push(format!("  {}\n", error.to_string().replace('\n', "\n    "))),
        }
    }
    if failures.is_empty() {
        return Ok(Outcome::Done);
    }
    let details = failures.concat() + "The nodes stay drained, and the same command tries again.";
    Err(Error::NotConverged { summary: "not all volumes have moved:\n".to_owned(), details })
}

/// Names the volumes that are still there, such as those of stopped services.
pub(super) async fn warn_of_remaining(options: &ConnectOptions, nodes: &BTreeSet<String>, services: &[ServiceView]) {
    let volumes = async { on_nodes(&mut roster_client::volumes(options).await?, nodes, services).await };
    match volumes.await.as_deref() {
        Ok([]) => {}
        Ok([first, rest @ ..]) => {
            let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
            anstream::eprintln!(
                "The data of volume {}{more} stays, and so do its replicas; --volumes moves both.",
                first.name
            );
        }
        Err(error) => anstream::eprintln!("Cannot check which volumes stay: {error}"),
    }
}

async fn on_nodes(
    client: &mut Volumes,
    nodes: &BTreeSet<String>,
    services: &[ServiceView],
) -> Result<Vec<VolumeView>, Error> {
    let is_global = |id: &_| services.iter().any(|view| view.id == *id && view.spec.mode == Mode::Global);
    let must_leave = |volume: &VolumeView| {
        // The data of a global service belongs to its node.
        let is_per_node = !volume.services.is_empty() && volume.services.iter().all(is_global);
        let is_stored = volume.created.0 != 0 && volume.spec.file_system.is_none();
        is_stored && !is_per_node && volume.nodes.iter().any(|node| nodes.contains(node.as_str()))
    };
    Ok(listed(client, Vec::new(), false).await?.into_iter().filter(must_leave).collect())
}
