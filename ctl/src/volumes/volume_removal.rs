//! Selects and removes volumes, for the commands that remove or prune.

use std::collections::BTreeSet;

use roster_client::Volumes;
use roster_ctl_common::{error::Error, notice, output::write_out, text::clean, volume_list::listed};
use roster_model::{
    id::ServiceId,
    report::{CopyRole, CopyView, VolumeView},
};
use roster_proto::wire;

/// Returns those of the volumes that may be removed. A project directory, which stands for a bind mount, is kept and
/// reported unless its node finds only the files that were sent to it. Compose never deletes a bind mount either.
pub(crate) async fn without_project_data(
    client: &mut Volumes,
    volumes: Vec<VolumeView>,
) -> Result<Vec<VolumeView>, Error> {
    let (directories, mut removable): (Vec<_>, Vec<_>) =
        volumes.into_iter().partition(|volume| volume.spec.project_source().is_some());
    if directories.is_empty() {
        return Ok(removable);
    }
    for mut volume in listed(client, directories.into_iter().map(|volume| volume.name.into()).collect(), true).await? {
        if volume.may_have_project_data() {
            let (name, source) = (&volume.name, clean(volume.spec.project_source().unwrap_or_default()));
            write_out(&format!(
                "kept {name}: it may have files that {source} lacks; `rctl volume rm {name}` deletes it\n"
            ))?;
        } else {
            // Without data, it need not outlive the mount that it was created for.
            volume.kept_for.retain(|stack| Some(stack) != volume.stack.as_ref());
            removable.push(volume);
        }
    }
    Ok(removable)
}

/// Returns the volumes to remove with a stack: those that its file declares, and the anonymous volumes of its
/// `services`. Also returns a line for each volume that is kept.
pub(crate) fn of_stack(volumes: Vec<VolumeView>, stack: &str, services: &BTreeSet<ServiceId>) -> (Vec<String>, String) {
    // Include the service's name in the prefix, because another stack's name may begin with this stack's.
    let services = services.iter().filter(|id| id.stack.as_str() == stack);
    let prefixes: Vec<String> = services.map(|id| format!("_{stack}_{}.", id.name)).collect();
    let (mut names, mut kept) = (Vec::new(), String::new());
    for VolumeView { name, stack: owner, kept_for, .. } in volumes {
        let is_declared = owner.is_some_and(|owner| owner.as_str() == stack);
        match kept_for.iter().find(|other| other.as_str() != stack).or(kept_for.first()).filter(|_| is_declared) {
            Some(other) if other.as_str() != stack => kept += &format!("kept {name}: stack {other} declares it too\n"),
            Some(_) => kept += &format!("kept {name}: the file declares it external, or no longer declares it\n"),
            None if is_declared || prefixes.iter().any(|it| name.as_str().starts_with(it)) => names.push(name.into()),
            None => {}
        }
    }
    (names, kept)
}

/// The snapshots that a prune of all volumes deletes: those of the `pruned` volumes, and of those that were removed
/// earlier. `listing` has all volumes and copies.
pub(crate) fn prunable_snapshots(listing: &[VolumeView], pruned: &[VolumeView]) -> Vec<String> {
    let is_pruned = |copy: &CopyView| match is_listed(listing, copy) {
        // Removing a volume deletes its copies, except those with the role `Kept`, so only these need naming.
        true => copy.role == CopyRole::Kept && is_listed(pruned, copy),
        false => true,
    };
    let snapshots = listing.iter().filter(|view| view.copy.as_ref().is_some_and(|it| it.is_prunable && is_pruned(it)));
    snapshots.map(|view| view.name.to_string()).collect()
}

/// Names the snapshots that have outlived their volumes, and that no prune deletes.
pub(crate) fn note_remaining_snapshots(listing: &[VolumeView]) {
    let remains = |copy: &CopyView| copy.role == CopyRole::Kept && !copy.is_prunable && !is_listed(listing, copy);
    let remaining = listing.iter().filter(|view| view.copy.as_ref().is_some_and(remains));
    let names = Vec::from_iter(remaining.map(|view| view.name.as_str())).join(" ");
    if !names.is_empty() {
        notice::note(&format!(
            "manual snapshots, and those that may have the last data of a lost node, stay until `rctl volume rm {names}`"
        ));
    }
}

/// Whether the copy's volume is among these.
fn is_listed(volumes: &[VolumeView], copy: &CopyView) -> bool {
    volumes.iter().any(|volume| volume.name == copy.of)
}

pub(crate) async fn remove(client: &mut Volumes, names: Vec<String>, force: bool) -> Result<(), Error> {
    let request = wire::RemoveVolumesRequest { names: names.clone(), force };
    let abandoned = client.remove(request).await?.into_inner().abandoned;
    let left = listed(client, Vec::new(), false).await?;
    write_out(&names.iter().map(|name| describe_removal(name, &left, force, &abandoned)).collect::<String>())?;
    for VolumeView { name, copy, .. } in left {
        if let Some(copy) = copy.filter(|copy| copy.role == CopyRole::Kept && names.contains(&copy.of.to_string())) {
            notice::note(&format!("{name} ({}) stays until `rctl volume rm {name}`", copy.description()));
        }
    }
    Ok(())
}

/// `left` has the volumes that exist after the removal.
fn describe_removal(name: &String, left: &[VolumeView], force: bool, abandoned: &[String]) -> String {
    if abandoned.contains(name) {
        return format!("abandoned the data of {name}: its replica starts with an empty volume\n");
    }
    match left.iter().find(|volume| volume.name.as_str() == name && volume.copy.is_none()) {
        // A volume that is in use still exists, without its lost data.
        Some(volume) if force && volume.is_recorded() => {
            format!("abandoned the data of {name}: its services start with an empty volume\n")
        }
        Some(volume) if !volume.is_recorded() && !volume.here.is_empty() => format!(
            "removed {name}, but data of that name that the cluster has no record of stays on {}: `rctl volume rm {name}` \
             deletes it\n",
            Vec::from_iter(volume.here.iter().map(|here| here.node.as_str())).join(", ")
        ),
        _ => format!("removed {name}\n"),
    }
}
