//! Moves volumes off drained nodes, one group at a time: anonymous volumes that keep a replica there, project
//! directories with only the sent files, and with `--volumes` all others too.

use std::collections::BTreeSet;

use roster_client::{ConnectOptions, Volumes, drain};
use roster_ctl_common::{
    error::{Error, Outcome},
    volume_list::listed,
};
use roster_model::{
    report::{CopyRole, ServiceView, VolumeView},
    spec::Mode,
};

use crate::{cli::Drain, render::volume_moves, volumes::volume_move};

/// Moves the volumes off the nodes. A volume that cannot move does not stop the others, and the error lists them all.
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
            let mut request = volume_move::request(volume.name.to_string(), &args.limits);
            request.force = args.force;
            if (volume.name.is_of_replica() || !args.volumes)
                && drain::needed_move(client, &volume, &request, nodes, args.volumes).await?.is_none()
            {
                return Ok(Outcome::Done);
            }
            let moved = volume_move::begin(client, request).await?;
            // A move covers a group of volumes, whose other members must not be moved again.
            tried.extend(moved.volumes.iter().cloned());
            // Without `--volumes`, the drain's own timeout applies to the move.
            if args.volumes {
                volume_move::follow(client, moved, args.timeout).await
            } else {
                anstream::eprintln!("{}", volume_moves::beginning(&moved));
                Ok(Outcome::Done)
            }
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

/// Whether an anonymous volume or a project directory is on its way from one of the nodes.
pub(super) async fn is_moving(options: &ConnectOptions, nodes: &BTreeSet<String>) -> Result<bool, Error> {
    let volumes = on_nodes(&mut roster_client::volumes(options).await?, nodes, &[]).await?;
    Ok(volumes.iter().any(|volume| {
        (volume.name.is_of_replica() || volume.spec.project_source().is_some()) && volume.moving_to.is_some()
    }))
}

/// Names the volumes that are still there, such as those of stopped services, and the copies that only a user deletes.
pub(super) async fn warn_of_remaining(options: &ConnectOptions, nodes: &BTreeSet<String>, services: &[ServiceView]) {
    let all = async { listed(&mut roster_client::volumes(options).await?, Vec::new(), false).await };
    let all = match all.await {
        Ok(all) => all,
        Err(error) => return anstream::eprintln!("Cannot check which volumes stay: {error}"),
    };
    let mut volumes = all
        .iter()
        .filter(|volume| must_leave(volume, nodes, services) && !volume.name.is_of_replica() && !volume.is_as_sent);
    if let Some(first) = volumes.next() {
        let more = match volumes.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        anstream::eprintln!(
            "The data of volume {}{more} stays, and so do its replicas; --volumes moves both.",
            first.name
        );
    }
    for view in all.iter().filter(|view| is_on(view, nodes)) {
        if let Some(copy) = view.copy.as_ref().filter(|copy| copy.role == CopyRole::Kept) {
            anstream::eprintln!("{} ({}) stays; `rctl volume export` saves it.", view.name, copy.description());
        }
    }
}

async fn on_nodes(
    client: &mut Volumes,
    nodes: &BTreeSet<String>,
    services: &[ServiceView],
) -> Result<Vec<VolumeView>, Error> {
    Ok(listed(client, Vec::new(), false)
        .await?
        .into_iter()
        .filter(|volume| must_leave(volume, nodes, services))
        .collect())
}

/// Whether the volume has data on one of the nodes that a move could take elsewhere. That excludes a volume with
/// `driver_opts`, and an anonymous volume that no service uses.
fn must_leave(volume: &VolumeView, nodes: &BTreeSet<String>, services: &[ServiceView]) -> bool {
    let is_global = |id: &_| services.iter().any(|view| view.id == *id && view.spec.mode == Mode::Global);
    // The data of a global service belongs to its node.
    let is_per_node = !volume.services.is_empty() && volume.services.iter().all(is_global);
    let is_stored = volume.is_recorded() && volume.spec.file_system.is_none()
        || volume.name.is_of_replica() && !volume.services.is_empty();
    is_stored && !is_per_node && is_on(volume, nodes)
}

fn is_on(volume: &VolumeView, nodes: &BTreeSet<String>) -> bool {
    volume.nodes.iter().any(|node| nodes.contains(node.as_str()))
}
