//! `fetch`: brings what containers wrote to stored directories into the checkout.
//!
//! A *stored directory* is a volume that holds a copy of a path of the project. The *checkout* is the project's
//! directory on this machine. All stored directories are planned first, and a conflict in any plan stops the fetch
//! before it changes the checkout's files.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use roster_client::ConnectOptions;
use roster_compose::Loaded;
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
    project,
    text::{clean, counted},
};
use roster_ctl_project_files::{
    cache::FetchHistory,
    cluster::Cluster,
    fetch::{Selection, select},
    mounts::names,
    node_files::NodeFiles,
};
use roster_project_files::{
    fetch::{Fetch, OnConflict, REPLACED_DIRECTORY, abandoned},
    merge::Action,
};
use roster_util::task::blocking;

use crate::{cli, console::interrupt::Interrupt};

pub(crate) async fn run(args: cli::Fetch, options: &ConnectOptions) -> Result<Outcome, Error> {
    let loaded = project::load(&args.files, args.reading.options(), &args.targets)?;
    // A cancelled fetch removes its temporary files.
    Interrupt::listen()?.or(fetch(args, loaded, options)).await.unwrap_or(Ok(Outcome::Detached))
}

async fn fetch(args: cli::Fetch, loaded: Loaded, options: &ConnectOptions) -> Result<Outcome, Error> {
    let cluster = Cluster::read(&loaded, &roster_client::control(options).await?, options).await?;
    let nodes = NodeFiles::connect(options).await?;
    let on_conflict = match (args.overwrite, args.keep_local) {
        (true, _) => OnConflict::Overwrite,
        (_, true) => OnConflict::KeepLocal,
        _ => OnConflict::Stop,
    };
    let (mut plans, mut conflicts, mut replaced) = (Vec::new(), BTreeSet::new(), 0);
    for selection in select(&loaded, &cluster, &args.targets)? {
        let (root, holders) = (&selection.root, &cluster.volumes[&selection.root.volume]);
        let node = match (&holders[..], &args.node) {
            ([], _) => continue,
            ([node], _) | (_, Some(node)) => node.clone(),
            (_, None) => {
                let (source, holders) = (root.shown(""), holders.join(", "));
                return Err(Error::Usage(format!("{holders} each have their own {source}: choose one with --node")));
            }
        };
        if !args.dry_run {
            let target = if args.replaced { &loaded.directory.join(REPLACED_DIRECTORY) } else { root.source() };
            remove_abandoned_files(target).await;
        }
        if args.replaced {
            replaced += selection.fetch_replaced(&loaded.directory, &nodes.stored(root, &node), args.dry_run).await?;
            continue;
        }
        match selection.plan(&nodes, &node, on_conflict).await {
            Ok(plan) => {
                selection.require_named_paths(&nodes, &node).await?;
                conflicts.extend(plan.conflicts().map(|path| root.shown(path)));
                plans.push((selection, node, plan));
            }
            Err(Error::NotFound(reason)) => notice::warn(&format!("{} is not fetched: {reason}", root.shown(""))),
            Err(error) => return Err(Error::Refused(format!("cannot fetch {}: {error}", root.shown("")))),
        }
    }
    if !conflicts.is_empty() {
        return Err(conflict(conflicts, on_conflict));
    }
    plans.retain(|(_, _, plan)| !plan.actions.is_empty() || !plan.rejected.is_empty());
    if args.replaced && replaced == 0 {
        write_out("Nothing to fetch. The node keeps no replaced version of these files.\n")?;
    } else if !args.replaced && plans.is_empty() {
        write_out("Nothing to fetch. `.env` and files that Git ignores are fetched only if you name their path.\n")?;
    }
    let is_named = plans.iter().any(|(selection, ..)| selection.is_named);
    let mut skipped = BTreeSet::new();
    for (selection, node, mut plan) in plans {
        if args.dry_run {
            print(&selection, &plan)?;
            continue;
        }
        // A project generator writes a `.gitignore` together with what it excludes, such as `node_modules`. So the
        // outermost `.gitignore` files are fetched first, and the rest is planned again with their rules. Deeper ones
        // wait, because they may belong to the excluded dependencies.
        let rules = plan.actions.keys().filter(|path| path.ends_with(".gitignore"));
        if let Some(depth) = rules.map(|path| path.iter().count()).min() {
            plan.actions.retain(|path, _| path.ends_with(".gitignore") && path.iter().count() == depth);
            carry_out(&selection, &mut plan, &nodes, &node).await?;
            plan = selection.plan(&nodes, &node, on_conflict).await?;
            if plan.conflicts().next().is_some() {
                return Err(conflict(plan.conflicts().map(|path| selection.root.shown(path)).collect(), on_conflict));
            }
        }
        skipped.extend(
            carry_out(&selection, &mut plan, &nodes, &node).await?.iter().map(|path| selection.root.shown(path)),
        );
    }
    if !skipped.is_empty() {
        let message = format!(
            "skipped {}, which a container changed during the fetch. Fetch again, or first `rctl stop` the service",
            names(skipped)
        );
        if is_named {
            return Err(Error::Refused(clean(&message)));
        }
        notice::warn(&message);
    }
    Ok(Outcome::Done)
}

/// A failure is only a warning, because the fetch does not depend on it.
async fn remove_abandoned_files(target: &Path) {
    let owned = target.to_owned();
    if let Err(error) = blocking(move || abandoned::remove(&owned)).await {
        notice::warn(&format!(
            "cannot remove an earlier fetch's `.rctl-fetch-*` files in {}: {error}",
            target.display()
        ));
    }
}

fn print(selection: &Selection, plan: &Fetch) -> Result<(), Error> {
    let line = |verb: &str, path: &Path| write_out(&format!("{verb} {}\n", clean(&selection.root.shown(path))));
    for (path, action) in &plan.actions {
        let verb = match action {
            Action::Add => "add",
            Action::Delete => "delete",
            _ => "change",
        };
        line(verb, path)?;
    }
    plan.rejected.keys().try_for_each(|path| line("keep", path))
}

/// Fetches the files of the plan, and remembers their versions. Returns those that a container changed meanwhile, which
/// were skipped.
async fn carry_out(
    selection: &Selection,
    plan: &mut Fetch,
    nodes: &NodeFiles,
    node: &str,
) -> Result<Vec<PathBuf>, Error> {
    let mut fetched = FetchHistory::read(&selection.root, nodes).await?;
    let identity = nodes.identity(&selection.root).await?;
    let result = plan.carry_out(&selection.checkout()?, &nodes.stored(&selection.root, node), &mut fetched).await;
    if let Err(error) = FetchHistory::write(&selection.root, identity, fetched) {
        notice::warn(&format!(
            "cannot remember the fetched versions, so the next apply may report conflicts: {error}. Set XDG_CACHE_HOME \
             to a writable directory"
        ));
    }
    let skipped = result?;
    print(selection, plan).map(|()| skipped)
}

fn conflict(files: BTreeSet<String>, on_conflict: OnConflict) -> Error {
    let remedy = match on_conflict {
        OnConflict::Stop => {
            "--overwrite takes the container's versions, and --keep-local keeps yours for the next apply. Name paths to \
             decide for each"
        }
        OnConflict::Overwrite | OnConflict::KeepLocal => {
            "A directory, a symbolic link, a file in place of a directory above it, or a local database's `-wal`, `-shm` \
             or `-journal` file is in the way: move that first"
        }
    };
    Error::Refused(clean(&format!(
        "{} of this checkout would be overwritten by what a container wrote, so nothing was fetched: {}. {remedy}",
        counted(files.len(), "file"),
        names(files)
    )))
}
