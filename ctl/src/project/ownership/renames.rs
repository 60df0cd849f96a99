//! Keeps a renamed project directory from starting a second stack with empty data.
//!
//! Without `name:`, a stack is named after its directory, and its volumes after the stack. After `mv shop store`, an
//! apply would therefore create the stack `store` with an empty `store_db`, while the data stays in `shop_db`. That
//! apply is refused, and the user chooses between `name: shop` and `-p store`.
//!
//! The earlier name comes from the user's cache, which knows the stacks that were applied from a directory. For a
//! deployed stack, the cluster also knows the Git remote.

use std::{collections::BTreeSet, path::Path};

use roster_client::{Client, ConnectOptions, owners};
use roster_compose::Loaded;
use roster_ctl_common::{error::Error, notice, service_list, volume_list};
use roster_ctl_project_files::{cache::AppliedStacks, mounts::StoredMount};
use roster_model::{
    collect::CollectBTree,
    id::{StackName, VolumeName},
    report::VolumeView,
};

use super::identify_project;

/// Refuses a new stack that has its name only because the directory has another one now. If the user has chosen the name,
/// this only warns of the data that a removed stack of this directory has left.
pub(crate) async fn check(loaded: &Loaded, client: &Client, options: &ConnectOptions) -> Result<(), Error> {
    let (name, applied) = (&loaded.stack.name, AppliedStacks::read(&loaded.directory));
    // The stack was applied from here under this name before, so the user has already made the choice.
    if applied.all.contains(name) {
        return Ok(());
    }
    let services = service_list::listed(client, false).await?;
    let deployed = services.iter().map(|view| &view.id.stack).collect_set();
    if deployed.contains(name) {
        return Ok(());
    }
    // Only a stack that has one of the services of the file can be this project under its earlier name.
    let similar = services.iter().filter(|view| loaded.stack.services.contains_key(&view.id.name));
    let similar = similar.map(|view| &view.id.stack).collect_set();
    if loaded.is_named_after_directory
        && let Some(earlier) = find_earlier_name(loaded, &applied, &similar, client).await?
    {
        return Err(refusal(name, &earlier, "is deployed"));
    }
    let removed = Vec::from_iter(applied.all.iter().filter(|stack| !deployed.contains(stack)));
    if removed.is_empty() {
        return Ok(());
    }
    let mut volumes = volume_list::listed(&mut roster_client::volumes(options).await?, Vec::new(), false).await?;
    volumes.retain(|volume| volume.copy.is_none() && !volume.nodes.is_empty() && !volume.is_as_sent);
    // The new stack already has data of its own, for example from a restore.
    if volumes.iter().any(|volume| volume.stack.as_ref() == Some(name)) {
        return Ok(());
    }
    for earlier in removed {
        let Some(volume) = find_left_volume(loaded, earlier, &volumes) else { continue };
        if loaded.is_named_after_directory && applied.named_after_directory.contains(earlier) {
            return Err(refusal(name, earlier, &format!("has left data in {volume}")));
        }
        notice::warn(&format!(
            "stack {name} starts without data, and this project's removed stack {earlier} has left data in {volume}: \
             write `name: {earlier}` in the file to use it"
        ));
    }
    Ok(())
}

/// The one of the `deployed` stacks that this project had under another directory name.
async fn find_earlier_name(
    loaded: &Loaded,
    applied: &AppliedStacks,
    deployed: &BTreeSet<&StackName>,
    client: &Client,
) -> Result<Option<StackName>, Error> {
    if let Some(earlier) = applied.named_after_directory.iter().find(|stack| deployed.contains(stack)) {
        return Ok(Some(earlier.clone()));
    }
    // The user has chosen the names of the other stacks that were applied from here.
    let others = Vec::from_iter(deployed.iter().copied().filter(|stack| !applied.all.contains(*stack)));
    if others.is_empty() {
        return Ok(None);
    }
    let (project, _) = identify_project(&loaded.directory).await;
    // Without a remote, the ID is the directory's present path, which says nothing about a rename.
    if Path::new(&project).is_dir() && Path::new(&project).is_absolute() {
        return Ok(None);
    }
    let of_project = owners::stacks_of_project(client, &project).await?;
    Ok(others.into_iter().find(|stack| of_project.iter().any(|own| own == stack.as_str())).cloned())
}

/// One of the volumes that the file would use under the name `earlier`.
fn find_left_volume<'a>(loaded: &Loaded, earlier: &StackName, volumes: &'a [VolumeView]) -> Option<&'a VolumeName> {
    let is_used = |volume: &&VolumeName| {
        let key = volume.as_str().strip_prefix(earlier.as_str());
        let renamed = key.and_then(|key| VolumeName::new(format!("{}{key}", loaded.stack.name)).ok());
        renamed.is_some_and(|renamed| loaded.stack.volumes.keys().any(|declared| declared.matches(&renamed)))
            || loaded.project_mounts.iter().any(|mount| StoredMount::find(earlier, mount, |it| it == *volume).is_some())
    };
    volumes.iter().filter(|volume| volume.stack.as_ref() == Some(earlier)).map(|volume| &volume.name).find(is_used)
}

fn refusal(name: &StackName, earlier: &StackName, state: &str) -> Error {
    Error::Refused(format!(
        "this project's stack {earlier} {state}, but the directory's name would start a second stack, {name}, without \
         its volumes. Nothing was changed. To keep using {earlier}, write `name: {earlier}` in the file. For a second \
         stack, pass `-p {name}` once"
    ))
}
