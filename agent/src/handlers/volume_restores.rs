//! Carries out the leader's orders for the steps of a restore.

use std::{io::Read, time::Duration};

use futures::StreamExt;
use roster_agent_containers::linux::{Replacement, RestoreTarget, Restores};
use roster_agent_image::Archive;
use roster_model::id::Version;
use roster_proto::wire::{self, restore_order::Step, volume_answer::Answer};
use roster_util::{chunks, task::blocking};
use tokio::runtime::Handle;

use super::volume_messages::{Answers, import_layout, output, volume_name};
use crate::session::Failure;

/// How often, and at what interval, a target is checked for mounts. A container's mounts outlast its exit briefly.
const WRITER_CHECKS: u32 = 250;
const WRITER_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn execute(
    restores: Restores,
    order: wire::RestoreOrder,
    archive: Archive,
    answers: Answers,
) -> Result<(), Failure> {
    let part = replacement(&order)?;
    if order.step() == Step::CheckUnused {
        await_no_writer(&restores, &part).await?;
    }
    let incoming = reader(archive);
    if let Some(answer) = blocking(move || execute_step(&restores, &order, &part, incoming)).await? {
        // The leader may have gone.
        _ = answers.send(output(answer)).await;
    }
    Ok(())
}

fn execute_step(
    restores: &Restores,
    order: &wire::RestoreOrder,
    part: &Replacement,
    incoming: impl Read,
) -> Result<Option<Answer>, Failure> {
    match (order.step(), &part.target) {
        (Step::Inspect, RestoreTarget::Volume(name)) => {
            return Ok(Some(Answer::RestoreTarget(restores.inspect_volume(name)?)));
        }
        (Step::Inspect, RestoreTarget::HostPath { path, is_file, .. }) => {
            return Ok(Some(Answer::RestoreTarget(restores.inspect_path(path, *is_file, order.lists_files)?)));
        }
        (Step::Stage, _) => {
            restores.stage(part, import_layout(order.layout()), incoming)?;
            if let (Some(copy), Some(epoch)) = (&order.copy, order.epoch) {
                restores.convert_to_copy(part, &volume_name(copy.clone())?, Version(epoch))?;
            }
        }
        (Step::Check | Step::CheckUnused, _) => restores.check_new_data(part)?,
        (Step::Switch, _) => return Ok(restores.switch(part, order.epoch.map(Version))?.map(Answer::OldContent)),
        (Step::Discard, _) => restores.discard(part)?,
    }
    Ok(None)
}

fn reader(mut archive: Archive) -> impl Read + Send {
    let handle = Handle::current();
    chunks::reader(move || handle.block_on(archive.next()).transpose())
}

fn replacement(order: &wire::RestoreOrder) -> Result<Replacement, Failure> {
    if !order.label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(Failure::Invalid("the label of a restore may have only letters, digits and `-`".to_owned()));
    }
    let target = match order.volume.as_str() {
        "" => RestoreTarget::HostPath {
            path: order.host_path.as_str().into(),
            resolved: order.resolved_path.as_str().into(),
            is_file: order.is_file,
        },
        name => RestoreTarget::Volume(volume_name(name.to_owned())?),
    };
    Ok(Replacement { target, label: order.label.clone(), number: order.number, source: order.source.clone() })
}

async fn await_no_writer(restores: &Restores, part: &Replacement) -> Result<(), Failure> {
    let mut writer = 0;
    for _ in 0..WRITER_CHECKS {
        let (restores, part) = (restores.clone(), part.clone());
        match blocking(move || restores.writer(&part)).await? {
            Some(pid) => writer = pid,
            None => return Ok(()),
        }
        tokio::time::sleep(WRITER_INTERVAL).await;
    }
    Err(Failure::Precondition(format!("the container of process {writer} can still write there; stop that first")))
}
