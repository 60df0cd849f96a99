//! `volume move`: begins a move, which the leader completes, and shows its progress.

use roster_client::{ConnectOptions, Volumes};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_model::id::{ServiceId, Version};
use roster_proto::wire;

use crate::{
    cli::MoveVolume,
    converge::kills,
    render::volume_moves as render,
    volumes::volume_move::{begin, follow, request},
};

pub(super) async fn run(args: MoveVolume, client: &mut Volumes, options: &ConnectOptions) -> Result<Outcome, Error> {
    let MoveVolume { name, to, dry_run, detach, cancel, force, timeout, limits } = args;
    if cancel {
        client.cancel_move(wire::CancelVolumeMoveRequest { name: name.clone() }).await?;
        return write_out(&format!("cancelled the move of {name}\n")).map(|()| Outcome::Done);
    }
    let moved = begin(client, wire::MoveVolumeRequest { to, dry_run, force, ..request(name.clone(), &limits) }).await?;
    if dry_run {
        return write_out(&render::dry_run(&moved)).map(|()| Outcome::Done);
    }
    if detach {
        write_out(&format!("{}; `rctl volume move {name}` shows the progress\n", render::beginning(&moved)))?;
        return Ok(Outcome::Done);
    }
    let (version, replicas) = (Version(moved.id), moved.replicas.clone());
    let outcome = follow(client, moved, timeout).await?;
    let was_stopped = |service: &ServiceId| replicas.iter().any(|replica| replica.starts_with(&format!("{service}.")));
    kills::warn(&roster_client::control(options).await?, version, was_stopped).await;
    Ok(outcome)
}
