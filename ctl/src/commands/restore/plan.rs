//! Decides where each item of an archive goes. Pure.
//!
//! A path in the archive is never written to. A bind mount's destination is what the same service now mounts at the same
//! target, in its deployed spec or in the user's Compose file.

#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
};

use roster_backup::{Item, Location, Manifest, MountPoint};
use roster_model::{
    id::{NodeId, ServiceName, VolumeName},
    spec::{Mount, ServiceSpec, sent_files::STORED_ENTRY},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// The item's position in the archive.
    pub(super) index: usize,
    pub(super) destination: Destination,
    /// What containers mount is a regular file.
    pub(super) is_file: bool,
    pub(super) node: NodeId,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    Volume { name: VolumeName, project_source: Option<String> },
    HostPath(PathBuf),
}

/// How the stack mounts its data now, or will after its apply.
#[derive(Debug, Default)]
pub(super) struct Mounts {
    pub(super) specs: BTreeMap<ServiceName, ServiceSpec>,
    /// The sources in the project of the stored directories.
    pub(super) stored: BTreeMap<VolumeName, String>,
    /// The volumes that the cluster has.
    pub(super) existing: BTreeSet<VolumeName>,
    /// For services that are not deployed: the sources of the project's mounts in this checkout, by target.
    pub(super) checkout: BTreeMap<(ServiceName, PathBuf), PathBuf>,
}

#[derive(Debug, Default)]
pub(super) struct Nodes {
    pub(super) ready: BTreeSet<NodeId>,
    /// Those that take new replicas.
    pub(super) active: BTreeSet<NodeId>,
    /// The Ready nodes that have the present data.
    pub(super) holders: BTreeMap<Location, BTreeSet<NodeId>>,
    /// The nodes on which a path that no service uses yet has files, or is in the user's own checkout.
    pub(super) preferred: BTreeMap<Location, BTreeSet<NodeId>>,
    /// The nodes that each service's constraints allow.
    pub(super) eligible: BTreeMap<ServiceName, BTreeSet<NodeId>>,
}

/// Why an item cannot be restored.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(
        "no deployed service shows where this bind mount is now; run this in the project's directory, or name its \
         Compose file with -f"
    )]
    UnknownMount,
    #[error("{0} now has another kind of mount there, which cannot be replaced as a whole")]
    OtherMount(ServiceName),
    #[error("no Ready node is left for it, or none meets the constraints of its services")]
    NoNode,
}

impl Destination {
    pub(super) fn location(&self) -> Location {
        match self {
            Self::Volume { name, .. } => Location::Volume(name.clone()),
            Self::HostPath(path) => Location::HostPath(path.clone()),
        }
    }

    /// The anonymous volumes of a global replica are named after its node.
    fn on(&self, item: &Item, node: &NodeId) -> Self {
        match self {
            Self::Volume { name, .. } if name.is_of_replica() && item.is_per_node => {
                let renamed = name.as_str().replacen(&format!(".{}_", item.node), &format!(".{node}_"), 1);
                Self::Volume { name: VolumeName::new(renamed).unwrap_or_else(|_| name.clone()), project_source: None }
            }
            other => other.clone(),
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location().fmt(f)
    }
}

impl Mounts {
    pub(super) fn destination(&self, item: &Item, is_file: bool) -> Result<Destination, Obstacle> {
        let now = item.mounts.iter().find_map(|MountPoint { service, target }| {
            let mounts = &self.specs.get(service)?.task.mounts;
            Some((service, mounts.iter().find(|mount| Some(mount.target()) == target.as_deref())?))
        });
        if let Location::Volume(name) = &item.location {
            // A checkout on a node has a bind mount where another has a stored directory.
            return Ok(match now {
                Some((service, Mount::Bind { source, target, read_only: false, .. }))
                    if item.project_source.is_some()
                        && !self.checkout.contains_key(&(service.clone(), target.clone())) =>
                {
                    Destination::HostPath(source.clone())
                }
                _ => Destination::Volume { name: name.clone(), project_source: item.project_source.clone() },
            });
        }
        let (service, mount) = now.ok_or(Obstacle::UnknownMount)?;
        let in_checkout = self.checkout.get(&(service.clone(), mount.target().to_owned()));
        match mount {
            Mount::Bind { source, .. } => return Ok(Destination::HostPath(source.clone())),
            Mount::Volume { name: Some(name), subpath, .. } if !name.is_template() => {
                let project_source = self.stored.get(name).cloned();
                let is_whole = match project_source {
                    // The checkout's own version of a single file would conflict with it in a new stored directory.
                    Some(_) if is_file && !self.existing.contains(name) && in_checkout.is_some() => false,
                    Some(_) => subpath.as_deref() == Some(Path::new(STORED_ENTRY)),
                    None => subpath.is_none() && !is_file,
                };
                if is_whole {
                    return Ok(Destination::Volume { name: name.clone(), project_source });
                }
            }
            _ => {}
        }
        // An apply prefers a node's own files at the source's path to a new stored directory.
        in_checkout.cloned().map(Destination::HostPath).ok_or_else(|| Obstacle::OtherMount(service.clone()))
    }
}

impl Nodes {
    /// Gives each step its node, which is that of the backup until then. An error has the position of its item.
    pub(super) fn assign(&self, manifest: &Manifest, steps: Vec<Step>) -> Result<Vec<Step>, (usize, Obstacle)> {
        let mut groups: BTreeMap<u32, Vec<Step>> = BTreeMap::new();
        for step in steps {
            groups.entry(manifest.items[step.index].group).or_default().push(step);
        }
        let mut groups = Vec::from_iter(groups.into_values());
        // Data keeps a node of the same name before other data can take it.
        groups.sort_by_key(|group| !self.ready.contains(&group[0].node));
        let mut assigned: Vec<Step> = Vec::new();
        for group in groups {
            let holders = Vec::from_iter(group.iter().map(|step| self.holder(&manifest.items[step.index], step)));
            let common = match holders.iter().flatten().next() {
                Some(node) => *node,
                None => self.choose(manifest, &group, &assigned).ok_or((group[0].index, Obstacle::NoNode))?,
            };
            for (step, holder) in group.iter().zip(holders) {
                let node = holder.unwrap_or(common);
                let destination = step.destination.on(&manifest.items[step.index], node);
                assigned.push(Step { destination, node: node.clone(), ..*step });
            }
        }
        assigned.sort_by_key(|step| step.index);
        Ok(assigned)
    }

    /// The node whose present data the step replaces.
    fn holder(&self, item: &Item, step: &Step) -> Option<&NodeId> {
        let holders = self.holders.get(&step.destination.location())?;
        holders.get(&item.node).or(holders.first().filter(|_| !item.is_per_node))
    }

    fn choose(&self, manifest: &Manifest, group: &[Step], assigned: &[Step]) -> Option<&NodeId> {
        let item = |step: &Step| &manifest.items[step.index];
        let services = BTreeSet::from_iter(group.iter().flat_map(|step| &item(step).mounts).map(|it| &it.service));
        let origin = &item(&group[0]).node;
        let mut candidates = Vec::new();
        for node in &self.ready {
            let here = Vec::from_iter(assigned.iter().filter(|other| other.node == *node));
            let is_taken =
                |step: &Step| here.iter().any(|other| other.destination == step.destination.on(item(step), node));
            let is_preferred =
                |step: &&Step| self.preferred.get(&step.destination.location()).is_some_and(|it| it.contains(node));
            let is_eligible = services.iter().all(|it| self.eligible.get(*it).is_none_or(|nodes| nodes.contains(node)));
            if !is_eligible || group.iter().any(is_taken) {
                continue;
            }
            // What was on separate nodes, such as the members of a database, stays apart if possible.
            let (neighbours, strangers): (Vec<&Step>, Vec<&Step>) =
                here.into_iter().partition(|other| item(other).node == *origin);
            let own_replicas =
                strangers.iter().filter(|other| item(other).mounts.iter().any(|it| services.contains(&it.service)));
            let rank = (
                !self.active.contains(node),
                Reverse(group.iter().filter(is_preferred).count()),
                node != origin,
                own_replicas.count(),
                neighbours.is_empty(),
                strangers.len(),
            );
            candidates.push((rank, node));
        }
        candidates.into_iter().min().map(|(_, node)| node)
    }
}
