//! What a plan or an apply says about project files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use roster_compose::{Loaded, ProjectMount, quoted_word};
use roster_model::spec::StackSpec;
use roster_project_files::{
    layer::Files,
    listing::{has_content, join},
    merge::{Action, Actions},
};

use super::{
    cluster::Cluster,
    git,
    mounts::{names, shown},
    node_files::{NodeFiles, optional},
    update::Update,
};
use crate::{
    error::Error,
    render::{counted, notice, table::clean},
};

/// Further files of one kind of change are only counted.
const MAX_LISTED: usize = 20;

fn print(line: &str) {
    anstream::eprintln!("{}", clean(line));
}

/// `name` gives the form in which a path is shown.
pub(super) fn print_actions(actions: &Actions, name: impl Fn(&Path) -> String) {
    for (kind, verb) in
        [(Action::Add, "add"), (Action::Replace, "change"), (Action::SetMode, "chmod"), (Action::Delete, "delete")]
    {
        let paths = Vec::from_iter(actions.iter().filter(|(_, action)| **action == kind).map(|(path, _)| path));
        paths.iter().take(MAX_LISTED).for_each(|path| print(&format!("    {verb} {}", name(path))));
        if paths.len() > MAX_LISTED {
            print(&format!("    {verb} {} more", paths.len() - MAX_LISTED));
        }
    }
}

pub(super) fn print_update(update: &Update, stack: &StackSpec, cluster: &Cluster) {
    let (mount, actions) = (update.mount(), update.actions());
    let (start, volume) = (format!("{}: {}", stack.name, mount.shown("")), &mount.volume);
    let services = names(update.mounts.iter().map(|mount| mount.project.mount.service.to_string()));
    if update.is_new {
        print(&format!("{start} is stored in volume {volume} for {services}"));
    } else if update.keeps_earlier_files && !update.is_ignored {
        print(&format!("{start} is empty here, so volume {volume} keeps the files that were sent earlier"));
    } else if !actions.is_empty() {
        print(&format!("{start} changes in volume {volume} for {services}:"));
        print_actions(&actions, |path| mount.shown(path));
        let users = cluster.deployed.iter().filter(|(_, spec)| spec.task.project_volumes().any(|name| name == volume));
        let users = Vec::from_iter(users);
        if users.len() > 1 || users.iter().any(|(_, spec)| !spec.is_single()) {
            print(&format!(
                "    These changes reach all replicas of {} at once, also in a rolling update or with a canary.",
                names(users.iter().map(|(name, _)| name.to_string()))
            ));
        }
    }
}

pub(super) fn warn_of_update(update: &Update, loaded: &Loaded) {
    let stack = &loaded.stack;
    let (mount, name) = (update.mount(), &stack.name);
    let (service, target) = (&mount.project.mount.service, &mount.project.mount.target);
    if !update.is_ignored {
        warn_of_ignored(update, loaded);
        warn_of_env(update, stack);
    }
    let overwritten = update.previews.values().filter(|_| update.is_changed).flat_map(|preview| &preview.overwritten);
    let overwritten = names(overwritten.map(|path| mount.shown(path)));
    if !overwritten.is_empty() {
        notice::warn(&format!(
            "{name}: this checkout replaces what a container wrote to {overwritten}. Its version is in a commit, \
             which `git log --branches FILE` lists"
        ));
    }
    let leftovers = BTreeSet::from_iter(update.previews.values().flat_map(|preview| &preview.leftovers));
    if !leftovers.is_empty() {
        let in_container = |path: &&PathBuf| quoted_word(&join(target, path).to_string_lossy());
        notice::warn(&format!(
            "{name}: this checkout lacks {} that a container wrote or may need, which no apply deletes: {}. If another \
             branch has left them, run `rctl run --rm --entrypoint rm {service} {}`",
            counted(leftovers.len(), "file"),
            names(leftovers.iter().map(|path| mount.shown(path))),
            Vec::from_iter(leftovers.iter().take(MAX_LISTED).map(in_container)).join(" ")
        ));
    }
}

fn warn_of_ignored(update: &Update, loaded: &Loaded) {
    let mount = update.mount();
    let ignored = Vec::from_iter(update.unreported.ignored.iter().filter(|path| {
        let source = mount.source().join(path);
        path.file_name().is_some_and(|name| name != ".env")
            && loaded.project_mounts.iter().all(|project| project.mount.source != source)
    }));
    // A file is more likely to be needed than a directory, which is usually a cache.
    let file = ignored.iter().find(|path| mount.source().join(path).is_file());
    let Some(example) = file.or(ignored.first()) else { return };
    let target = &mount.project.mount.target;
    let mode = if file.is_some() { "" } else { ":ro" };
    let entry = format!("{}:{}{mode}", mount.shown(example), target.join(example).display());
    notice::warn(&format!(
        "{}: {target:?} leaves out what Git ignores: {}. To send one, add a mount such as {entry:?} to each service \
         that needs it",
        loaded.stack.name,
        names(ignored.iter().map(|path| mount.shown(path)))
    ));
}

fn warn_of_env(update: &Update, stack: &StackSpec) {
    if update.unreported.env_modified.is_none() {
        return;
    }
    let mut by_target: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for mount in update.mounts.iter().map(|stored| &stored.project.mount) {
        let target = mount.target.join(".env");
        if stack.services[&mount.service].task.files.iter().all(|file| file.target != target) {
            by_target.entry(target).or_default().push(mount.service.to_string());
        }
    }
    for (target, services) in by_target {
        notice::warn(&format!(
            "{}: `.env` is never sent to {}. To each service that reads that file, add {}",
            stack.name,
            names(services),
            secret_advice(&update.mount().shown(".env"), &target)
        ));
    }
}

pub(super) fn secret_advice(source: &str, target: &Path) -> String {
    format!(
        "`secrets: [{{source: env, target: {}}}]`, and declare `secrets: {{env: {{file: {source}}}}}` at the top level",
        target.display()
    )
}

pub(super) fn refuse_conflicts(updates: &[Update]) -> Result<(), Error> {
    let mut files = BTreeSet::new();
    for update in updates {
        let conflicts = update.actions().into_iter().filter(|(_, action)| *action == Action::Conflict);
        files.extend(conflicts.map(|(path, _)| update.mount().shown(path)));
    }
    if files.is_empty() {
        return Ok(());
    }
    Err(Error::Refused(clean(&format!(
        "{} of this checkout would overwrite or mix with what a container wrote, so nothing was applied: {}. If that is \
         a local database, add its files to `.gitignore` or move them away; to replace the live one, first delete all \
         its files in a container. Otherwise run `rctl fetch --overwrite` to take the \
         container's versions, or `rctl fetch --keep-local` to keep yours, and apply again",
        counted(files.len(), "file"),
        names(files),
    ))))
}

/// Warns if a bind mount may use a node's own files, and those differ from the checkout's.
pub(super) async fn warn_of_other_files(project: &ProjectMount, cluster: &Cluster, nodes: &NodeFiles) {
    let mount = &project.mount;
    let others = Vec::from_iter(cluster.nodes.iter().flat_map(|nodes| nodes.with_other_files(mount)));
    if others.is_empty() || !mount.source.exists() {
        return;
    }
    let start = format!("{}: {} is a path on", mount.service, shown(project, &mount.source));
    let ignored = if mount.read_only { Some(BTreeSet::new()) } else { git::ignored(&mount.source).ok() };
    let listing = ignored.and_then(|ignored| Files::find(&mount.source, &ignored).and_then(|files| files.list()).ok());
    if listing.as_ref().is_some_and(|listing| !has_content(listing)) {
        return;
    }
    let (mut unknown, mut differing, mut files) = (Vec::new(), Vec::new(), BTreeSet::new());
    for node in others {
        let paths = listing.iter().flatten().map(|(path, _)| path.clone()).collect();
        let found = optional(nodes.host_path(&mount.source, node).inspect(&paths)).await;
        let (Some(listing), Ok(found)) = (&listing, found) else {
            unknown.push(node.clone());
            continue;
        };
        for (path, entry) in listing {
            if !found.get(path).is_some_and(|other| other.has_same_content(entry)) {
                differing.push(node.clone());
                files.insert(shown(project, &mount.source.join(path)));
            }
        }
    }
    if !unknown.is_empty() {
        notice::note(&format!("{start} {}, where the files could not be compared with this checkout", names(unknown)));
    }
    if !differing.is_empty() {
        let remedy = match mount.read_only {
            true => "`rctl apply --send-files` sends this checkout's",
            false => "Update them there, or exclude those nodes with a placement constraint",
        };
        let (nodes, files) = (names(differing), names(files));
        notice::warn(&format!("{start} {nodes}, where the files differ from this checkout: {files}. {remedy}"));
    }
}
