//! Returns a volume to a snapshot, for `volume revert` and `rollback --data`.

use std::time::Duration;

use roster_client::{ConnectOptions, Volumes, all, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    volume_list::listed,
};
use roster_model::{collect::CollectBTree, report::ServiceView, time::Timestamp};
use roster_proto::wire;
use roster_views::time::ago;

use crate::volumes::volume_move;

/// How long a revert waits for the replicas.
const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) async fn plan(client: &mut Volumes, name: String) -> Result<wire::VolumeMove, Error> {
    volume_move::begin(client, wire::MoveVolumeRequest { name, dry_run: true, revert: true, ..Default::default() })
        .await
}

pub(crate) fn effect(planned: &wire::VolumeMove) -> String {
    let wire::VolumeMove { volumes, from, restored_copy, restored_since, restored_reason, .. } = planned;
    let (volumes, age) = (volumes.join(", "), ago(now(), Timestamp(*restored_since)));
    let reason = if restored_reason.is_empty() { String::new() } else { format!(" ({restored_reason})") };
    if planned.creates_volumes {
        return format!("This creates {volumes} on {} from {restored_copy}{reason}, which is {age} old.", planned.to);
    }
    let time = if planned.volumes.len() > 1 { "the time of " } else { "" };
    format!(
        "This returns {volumes} to {time}{restored_copy}{reason}, which is {age} old. The present data stays on {from}, as a snapshot."
    )
}

pub(crate) async fn execute(client: &mut Volumes, planned: &wire::VolumeMove) -> Result<Outcome, Error> {
    // Naming the copy keeps a repeated request from undoing the first.
    let request = wire::MoveVolumeRequest { name: planned.restored_copy.clone(), revert: true, ..Default::default() };
    let moved = client.r#move(request).await?.into_inner();
    volume_move::follow(client, moved, TIMEOUT).await
}

/// Names the completed jobs of the volumes' stacks, because the volumes' new data may lack their migrations.
pub(crate) async fn note_completed_jobs(
    client: &mut Volumes,
    options: &ConnectOptions,
    volumes: Vec<String>,
) -> Result<(), Error> {
    if volumes.is_empty() {
        return Ok(());
    }
    let users = listed(client, volumes, false).await?.into_iter().flat_map(|volume| volume.services);
    let stacks = users.map(|service| service.stack).collect_set();
    let control = roster_client::control(options).await?;
    let services: Vec<ServiceView> =
        all(roster_client::services(&control, wire::ListServicesRequest::default()).await?.services)?;
    for ServiceView { id, finished, one_off, runs, .. } in services {
        if stacks.contains(&id.stack) && finished > 0 && one_off.is_none() && runs.is_none() {
            notice::note(&format!("{id} has finished, and does not run on this data until `rctl restart {id}`"));
        }
    }
    Ok(())
}
