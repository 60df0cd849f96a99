//! What a user should know before confirming a restore.

use roster_backup::{Location, Manifest, MountPoint};
use roster_ctl_common::{notice, text::clean};
use roster_proto::wire;

use super::{archive::Archive, plan::Step, survey::Survey};
use crate::volumes::backup_items;

const MAX_NAMED_FILES: usize = 10;

/// Names the stack's data that the restore leaves as it is.
pub(super) fn data_not_restored(survey: &Survey, steps: &[Step]) {
    for (_, present) in survey.present.iter().filter(|(listed, _)| !listed.is_unwritten) {
        let replaces = |Step { item, .. }: &Step| {
            let is_same_node = !present.is_per_node || item.node == present.node;
            match (&item.location, &present.location) {
                (Location::HostPath(outer), Location::HostPath(path)) => is_same_node && path.starts_with(outer),
                (destination, location) => is_same_node && destination == location,
            }
        };
        if !steps.iter().any(replaces) {
            notice::warn(&format!("{} is not restored, and keeps its present data", backup_items::title(present)));
        }
    }
}

/// Names the restored volumes that the stack would not see.
pub(super) fn unmounted_volumes(survey: &Survey, steps: &[Step]) {
    let specs = &survey.mounts.specs;
    if specs.is_empty() {
        return;
    }
    // The target is unknown for a `VOLUME` of the image.
    let may_be_mounted = |mount: &MountPoint| match (specs.get(&mount.service), &mount.target) {
        (Some(spec), Some(target)) => spec.task.mounts.iter().any(|present| present.target() == target),
        (spec, _) => spec.is_some(),
    };
    for step in steps {
        let Some(name) = step.volume() else { continue };
        // An apply finds a stored directory by its name.
        let is_found_later = step.item.project_source.is_some() && survey.deployed.is_empty();
        let is_mounted = match name.is_of_replica() {
            true => step.item.mounts.iter().any(may_be_mounted),
            false => is_found_later || specs.values().flat_map(|spec| spec.task.volumes()).any(|own| own.matches(name)),
        };
        if !is_mounted {
            notice::warn(&format!("no service of the stack mounts volume {name} now"));
        }
    }
}

/// Each start merges the deployed files into a stored directory.
pub(super) fn sent_files(survey: &Survey, steps: &[Step]) {
    let sources = Vec::from_iter(steps.iter().filter_map(|step| step.item.project_source.as_deref()));
    if !sources.is_empty() && !survey.deployed.is_empty() {
        notice::note(&clean(&format!(
            "in {}, only what containers wrote returns; the files that the last apply has sent stay as they are",
            sources.join(", ")
        )));
    }
}

/// With `.:/app`, the user's sources and Compose file are data of the stack.
pub(super) fn replaced_checkout(manifest: &Manifest, steps: &[Step]) {
    let Ok(current) = std::env::current_dir() else { return };
    for step in steps {
        if let Some(path) = step.host_path().filter(|path| current.starts_with(path)) {
            notice::warn(&format!(
                "{} is your project's directory, so its sources and its Compose file return to that time too; \
                 `--exclude {}` leaves it as it is",
                path.display(),
                manifest.items[step.index]
            ));
        }
    }
}

/// A directory outside the project may have the work of other people. Describes those of its files that the archive
/// lacks.
pub(super) fn newer_files(archive: &Archive, step: &Step, recent: &[wire::RecentFile]) -> Option<String> {
    let newer = Vec::from_iter(recent.iter().filter(|file| !archive.has_file(step.index, file)));
    let names = newer.iter().take(MAX_NAMED_FILES).map(|file| clean(&String::from_utf8_lossy(&file.path)));
    let more = if newer.len() > MAX_NAMED_FILES { ", and more" } else { "" };
    (!newer.is_empty()).then(|| {
        format!(
            "{0} is outside the project, and has changed since the backup. These files would move to {0}.replaced-TIME: \
             {1}{more}. `--exclude {2}` leaves them where they are",
            step.item.location,
            Vec::from_iter(names).join(", "),
            archive.manifest.items[step.index]
        )
    })
}
