//! Decides how each mount of the project's files is provided. Pure.
//!
//! The first rule that applies wins:
//!
//! 1. A deployed mount stays what it is, and a writable one keeps its source even if this checkout has another path.
//! 2. A mount of an existing copy, or of a path inside it, uses that copy.
//! 3. A writable source with files that no node has gets a copy, which also serves the mounts inside it.
//! 4. A read-only source is sent if an eligible node lacks it, unless it is read next to its writer.
//! 5. Any other stays a bind mount, and the controllers keep its replicas on the nodes that have files there.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use roster_compose::{ProjectMount, SentMount};
use roster_model::spec::{Mode, Mount, StackSpec};

use super::{cluster::Cluster, copies};

#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) project: ProjectMount,
    pub(super) local: Local,
    /// `x-send` or `--send-files` selects it, and it does not look like data.
    pub(super) is_selected: bool,
}

/// What the source is where rctl runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Local {
    Missing,
    Empty,
    Content,
    NeverSent,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Bind {
        source: PathBuf,
        /// It becomes one of the spec's `project_sources`.
        is_tracked: bool,
        /// It has files here, but the container will not find them.
        lacks_files: bool,
    },
    Send,
    /// Some node has the files, so a source that cannot be sent stays a bind mount.
    SendUnlessUnfit,
    KeepSent(Mount),
    /// `root` is the source that the copy was made of.
    Copy {
        root: PathBuf,
    },
    /// The files are needed, but are never sent.
    Refuse,
}

/// Returns a treatment for each candidate. `is_sent_by_option`: `--send-files` was given.
pub(super) fn decide(
    stack: &StackSpec,
    candidates: &[Candidate],
    cluster: &Cluster,
    is_sent_by_option: bool,
) -> Vec<Treatment> {
    let mut rules =
        Rules { stack, candidates, cluster, is_sent_by_option, moved: BTreeMap::new(), new_copies: BTreeSet::new() };
    rules.moved = candidates.iter().filter_map(|candidate| rules.earlier_source(candidate)).collect();
    let copied = candidates.iter().filter(|candidate| rules.needs_copy(candidate));
    rules.new_copies = copied.map(|candidate| candidate.project.mount.source.as_path()).collect();
    candidates.iter().map(|candidate| rules.treatment(candidate)).collect()
}

struct Rules<'a> {
    stack: &'a StackSpec,
    candidates: &'a [Candidate],
    cluster: &'a Cluster,
    is_sent_by_option: bool,
    /// The sources of this checkout whose data is in another one.
    moved: BTreeMap<&'a Path, &'a Path>,
    new_copies: BTreeSet<&'a Path>,
}

impl<'a> Rules<'a> {
    fn treatment(&self, candidate: &Candidate) -> Treatment {
        let Candidate { project: project @ ProjectMount { mount, .. }, local, is_selected } = candidate;
        let deployed = self.cluster.deployed_mount(mount);
        if let Some(sent @ Mount::Sent { read_only, .. }) = deployed {
            match local {
                _ if *is_selected => return Treatment::Send,
                Local::Content | Local::Empty if mount.read_only => return Treatment::Send,
                Local::Missing if mount.read_only && *read_only => return Treatment::KeepSent(sent.clone()),
                _ => {}
            }
        }
        if self.stays_bound(candidate) {
            return if *is_selected { Treatment::Send } else { self.bind(candidate) };
        }
        if let Some(source) = self.moved_source(mount).filter(|_| !self.uses_copy(mount)) {
            return Treatment::Bind { source, is_tracked: self.is_tracked(mount), lacks_files: false };
        }
        let any_has = self.cluster.nodes.as_ref().is_some_and(|nodes| nodes.any_has(&mount.source));
        let existing = mount.source.ancestors().find(|root| self.has_copy(&project.relative(root)));
        let new = mount.source.ancestors().filter(|root| self.new_copies.contains(root)).last();
        // A directory inside a copy is separate if a node has data there.
        let is_separate = |root: &&Path| *root != mount.source && any_has && !mount.read_only && !self.uses_copy(mount);
        if let Some(root) = existing.or(new).filter(|root| !is_separate(root)) {
            return match local {
                Local::NeverSent => Treatment::Refuse,
                _ => Treatment::Copy { root: root.to_owned() },
            };
        }
        match local {
            _ if *is_selected => Treatment::Send,
            Local::Content | Local::NeverSent if mount.read_only && self.is_lacking(mount) => match (local, any_has) {
                (Local::Content, false) => Treatment::Send,
                (Local::Content, true) => Treatment::SendUnlessUnfit,
                (_, false) => Treatment::Refuse,
                (_, true) => self.bind(candidate),
            },
            _ => self.bind(candidate),
        }
    }

    fn bind(&self, Candidate { project: ProjectMount { mount, .. }, local, .. }: &Candidate) -> Treatment {
        let is_on_no_node = |nodes: &super::cluster::Nodes| !nodes.is_any_silent && !nodes.any_has(&mount.source);
        let lacks_files = *local == Local::Content && self.cluster.nodes.as_ref().is_some_and(is_on_no_node);
        Treatment::Bind { source: mount.source.clone(), is_tracked: self.is_tracked(mount), lacks_files }
    }

    /// The replicas that an earlier release spread over the nodes each have their own data.
    fn is_tracked(&self, mount: &SentMount) -> bool {
        let Some((deployed, source)) =
            self.cluster.deployed.get(&mount.service).zip(self.cluster.deployed_source(mount))
        else {
            return true;
        };
        !deployed.task.writes_to(source) || deployed.is_single() || deployed.project_sources.contains_key(source)
    }

    /// Whether the service has this bind mount now, or shares it with a service that writes to it.
    fn stays_bound(&self, Candidate { project: ProjectMount { mount, .. }, local, .. }: &Candidate) -> bool {
        let is_bound = self.cluster.deployed_source(mount) == Some(&mount.source)
            || self.cluster.deployed.values().any(|spec| spec.task.writes_to(&mount.source));
        // On request, the files replace a directory that is certainly empty.
        let is_empty = self.cluster.nodes.as_ref().is_some_and(|it| !it.is_any_silent && !it.any_has(&mount.source));
        is_bound && !self.uses_copy(mount) && !(self.is_sent_by_option && is_empty && *local == Local::Content)
    }

    /// The source with the data, if the mount was deployed from another checkout.
    fn earlier_source(&self, candidate: &'a Candidate) -> Option<(&'a Path, &'a Path)> {
        let mount = &candidate.project.mount;
        let relative = candidate.project.relative(&mount.source);
        let relative: PathBuf = relative.iter().filter(|name| *name != "..").collect();
        let (deployed, earlier) = (self.cluster.deployed.get(&mount.service)?, self.cluster.deployed_source(mount)?);
        let is_same_mount = match relative.file_name() {
            Some(_) => earlier.ends_with(&relative),
            None => deployed.project_sources.contains_key(earlier),
        };
        // Within one checkout, the file names another directory on purpose.
        let directory = mount.source.ancestors().nth(relative.iter().count())?;
        let is_other_checkout = !earlier.starts_with(directory);
        // After the directory was moved or copied on a node, the new one has the data.
        let is_data_there = self.cluster.nodes.as_ref().is_none_or(|nodes| {
            !nodes.any_has(&mount.source)
                && (nodes.any_has(earlier) || nodes.is_any_silent || candidate.local != Local::Content)
        });
        (deployed.task.writes_to(earlier) && is_same_mount && is_other_checkout && is_data_there)
            .then_some((&mount.source, earlier))
    }

    fn moved_source(&self, mount: &SentMount) -> Option<PathBuf> {
        let (root, earlier) = mount.source.ancestors().find_map(|root| self.moved.get_key_value(root))?;
        Some(earlier.iter().chain(mount.source.strip_prefix(root).ok()?).collect())
    }

    fn has_copy(&self, root: &Path) -> bool {
        self.cluster.volumes.contains(&copies::volume_name(&self.stack.name, root))
    }

    fn uses_copy(&self, mount: &SentMount) -> bool {
        self.cluster.deployed_image(mount).is_some()
    }

    fn needs_copy(&self, candidate: &Candidate) -> bool {
        let Candidate { project: ProjectMount { mount, has_key, .. }, local, is_selected } = candidate;
        let Some(nodes) = &self.cluster.nodes else { return false };
        let is_sent = matches!(self.cluster.deployed_mount(mount), Some(Mount::Sent { .. }));
        if mount.read_only
            || !matches!(local, Local::Content | Local::NeverSent)
            || *is_selected && (*has_key || is_sent)
            || self.stays_bound(candidate)
            || self.moved_source(mount).is_some()
        {
            return false;
        }
        let is_out_of_reach = match self.is_global(mount) {
            true => nodes.eligible_have(mount).any(|has| !has),
            false => nodes.eligible_have(mount).next().is_some() && nodes.eligible_have(mount).all(|has| !has),
        };
        !nodes.any_has(&mount.source) || is_out_of_reach && !nodes.written.contains(&mount.source)
    }

    /// Whether a node that the reader might run on lacks its files.
    fn is_lacking(&self, mount: &SentMount) -> bool {
        let Some(nodes) = &self.cluster.nodes else { return false };
        let writers = self.candidates.iter().filter(|other| !other.project.mount.read_only && !other.is_selected);
        let mut written = writers.map(|writer| &writer.project.mount.source);
        let is_written = written.any(|source| mount.source.starts_with(source) || source.starts_with(&mount.source));
        let follows_writer = is_written && !self.is_global(mount) && nodes.eligible_have(mount).any(|has| has);
        !nodes.any_has(&mount.source) || !follows_writer && nodes.eligible_have(mount).any(|has| !has)
    }

    fn is_global(&self, mount: &SentMount) -> bool {
        self.stack.services.get(&mount.service).is_some_and(|spec| spec.mode == Mode::Global)
    }
}
