//! The restore in one step: the cluster chooses the nodes, and stages the data while the stack runs.

use futures::{StreamExt, stream};
use roster_backup::Error as ArchiveError;
use roster_client::Volumes;
use roster_ctl_common::{error::Error, upload::CHUNK};
use roster_proto::wire::{self, restore_data_request::Part, volume_move::Phase};
use roster_util::{chunks, task::blocking};
use tokio::sync::mpsc;

use super::{QUEUE, archive::Archive, plan::Step, survey::Survey};
use crate::volumes::restore_progress;

/// Returns the cluster's plan for each step.
pub(super) async fn plan(
    archive: &Archive,
    survey: &Survey,
    steps: &[Step],
    volumes: &mut Volumes,
) -> Result<Vec<wire::RestoreItem>, Error> {
    let mut items = Vec::new();
    for step in steps {
        let mut item = wire::RestoreItem { data: Some((&step.item).into()), ..Default::default() };
        if let Some(path) = step.host_path() {
            item.checkout_nodes = survey.checkout_nodes(path).iter().map(ToString::to_string).collect();
            item.lists_files = !survey.mounts.is_in_project(path);
        }
        items.push(item);
    }
    let (placements, reservations) = (survey.placements(&archive.manifest), survey.reservations());
    let request = wire::RestorePlan { stack: survey.stack.to_string(), items, placements, reservations };
    let planned = volumes.plan_restore(request).await?;
    match planned.into_inner().items {
        items if items.len() == steps.len() => Ok(items),
        _ => Err(Error::Refused("the controller's plan lacks some of the data".to_owned())),
    }
}

/// Returns once the stack has the archive's data.
pub(super) async fn restore(
    archive: Archive,
    stack: &str,
    steps: Vec<Step>,
    volumes: &mut Volumes,
) -> Result<wire::RestoreStatus, Error> {
    let token = rand::random();
    let items = steps.iter().map(|step| (&step.item).into()).collect();
    let header = Part::Header(wire::RestoreHeader { stack: stack.to_owned(), items, token });
    let (sender, mut receiver) = mpsc::channel(QUEUE);
    let parts = stream::iter([header]).chain(stream::poll_fn(move |context| receiver.poll_recv(context)));
    let name = archive.name.clone();
    let send = blocking(move || {
        archive.send_items(&steps, |write| {
            write(&mut chunks::writer(sender.clone(), CHUNK, Part::Data))?;
            chunks::send(&sender, Part::EndOfItem(true)).map_err(ArchiveError::Write)
        })
    });
    let request = volumes.restore_data(parts.map(|part| wire::RestoreDataRequest { part: Some(part) }));
    let error = match tokio::join!(send, request) {
        (_, Ok(response)) => return restore_progress::follow(volumes, stack, response.into_inner().id).await,
        // If the cluster stops reading, its response gives the reason.
        (Ok(()) | Err(ArchiveError::Write(_)), Err(status)) => Error::from(status),
        (Err(error), Err(_)) => Error::Refused(format!("cannot read {name} again: {error}")),
    };
    // The request may have failed only after the leader had all data.
    match restore_progress::find(volumes, |status| status.token == token).await {
        Ok(Some(status)) if status.phase() != Phase::Aborted => {
            restore_progress::follow(volumes, stack, status.id).await
        }
        Ok(_) => Err(restore_progress::abandoned(stack, &error)),
        Err(_) => Err(restore_progress::unknown_outcome(stack, &error)),
    }
}
