//! Asks the cluster and the Compose file what [`plan`](mod@super::plan) needs to know.
//!
//! An *item* is one volume or bind mount of the archive, and a *step* is an item with the place to which it is
//! restored. An *obstacle* is a reason why a step cannot be done. Any obstacle refuses the whole restore before
//! anything has changed, unless the user excludes its item.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use roster_backup::{Item, Location, Manifest};
use roster_client::{Client, ConnectOptions, Volumes, all};
use roster_compose::Loaded;
use roster_ctl_common::{error::Error, notice, project, service_list, volume_list};
use roster_ctl_project_files::{Policy, ProjectFiles};
use roster_model::{
    id::{NodeId, StackName},
    node::{Node, NodeState},
    report::{ServiceView, VolumeView},
    spec::Mode,
};
use roster_proto::wire;

use super::plan::{Mounts, Renaming, Step};
use crate::{cli::RestoreStack, volumes::backup_items};

pub(super) struct Survey {
    /// The stack that gets the data.
    pub(super) stack: StackName,
    /// The stack's services.
    pub(super) deployed: Vec<ServiceView>,
    /// One-off commands, plain containers and the services of other stacks.
    others: Vec<ServiceView>,
    /// The stack's present data, as listed and as parsed.
    pub(super) present: Vec<(wire::DataItem, Item)>,
    pub(super) volumes: Vec<VolumeView>,
    pub(super) nodes: Vec<Node>,
    pub(super) mounts: Mounts,
    /// The nodes that see the user's checkout.
    with_checkout: BTreeSet<NodeId>,
}

impl Survey {
    pub(super) async fn take(
        manifest: &Manifest,
        args: &RestoreStack,
        (client, volumes): (&Client, &mut Volumes),
        options: &ConnectOptions,
    ) -> Result<Self, Error> {
        let stack = &target_stack(manifest, args)?;
        let data = volumes
            .stack_data(wire::StackDataRequest { stack: stack.to_string(), merge_shared_paths: true })
            .await?
            .into_inner();
        let mut present = Vec::new();
        for listed in data.items {
            let item = backup_items::parse(&listed)?;
            present.push((listed, item));
        }
        let is_deployed = |view: &ServiceView| view.id.stack == *stack && view.one_off.is_none() && !view.removing;
        let (deployed, others) = service_list::listed(client, true).await?.into_iter().partition(is_deployed);
        let renaming = (*stack != manifest.stack).then(|| Renaming { from: manifest.stack.clone(), to: stack.clone() });
        let mut this = Self {
            stack: stack.clone(),
            deployed,
            others,
            present,
            volumes: volume_list::listed(volumes, Vec::new(), false).await?,
            nodes: all(roster_client::nodes(client).await?.nodes)?,
            mounts: Mounts { renaming, ..Mounts::default() },
            with_checkout: BTreeSet::new(),
        };
        this.mounts.specs.extend(this.deployed.iter().map(|view| (view.id.name.clone(), view.spec.clone())));
        for VolumeView { name, spec, .. } in this.volumes.iter().filter(|view| view.is_recorded()) {
            this.mounts.existing.insert(name.clone());
            this.mounts.stored.extend(spec.project_source().map(|source| (name.clone(), source.to_owned())));
        }
        let mut users = manifest.items.iter().flat_map(|item| &item.mounts);
        // The Compose file is needed only if a service that mounted an item is not deployed, as on a new cluster.
        if users.any(|mount| !this.mounts.specs.contains_key(&mount.service))
            && let Some(loaded) = load_project(stack, args)?
        {
            this.add_project(loaded, client, options).await?;
        }
        Ok(this)
    }

    /// Adds the services that are not deployed, with the mounts that an apply would give them.
    async fn add_project(
        &mut self,
        mut loaded: Loaded,
        client: &Client,
        options: &ConnectOptions,
    ) -> Result<(), Error> {
        let files = ProjectFiles::decide(&mut loaded, Policy::default(), client, options).await?;
        self.with_checkout = parse_nodes(files.nodes_with_checkout());
        let mounts = &mut self.mounts;
        for mount in loaded.project_mounts.into_iter().map(|project| project.mount) {
            if !mounts.specs.contains_key(&mount.service) {
                mounts.checkout.insert((mount.service, mount.target), mount.source);
            }
        }
        for (name, spec) in &loaded.stack.volumes {
            mounts.stored.extend(spec.project_source().map(|source| (name.clone(), source.to_owned())));
        }
        for (name, spec) in loaded.stack.services {
            mounts.specs.entry(name).or_insert(spec);
        }
        Ok(())
    }

    /// The placement constraints of each service. Those of its deployed spec or the Compose file replace those in the
    /// archive.
    pub(super) fn placements(&self, manifest: &Manifest) -> BTreeMap<String, wire::Placement> {
        let mut placements = manifest.placements.clone();
        placements.extend(self.mounts.specs.iter().map(|(name, spec)| (name.clone(), spec.placement.clone())));
        placements.into_iter().map(|(name, placement)| (name.to_string(), placement.into())).collect()
    }

    /// What the services that are not deployed will reserve on the node that gets their data.
    pub(super) fn reservations(&self) -> BTreeMap<String, wire::Resources> {
        let mut reservations = BTreeMap::new();
        for (name, spec) in &self.mounts.specs {
            if self.deployed.iter().any(|view| view.id.name == *name) {
                continue;
            }
            // Replicas that share a volume all run on its node.
            let shares_volume = spec.task.volumes().any(|volume| !volume.is_template());
            let replicas = match spec.mode {
                Mode::Replicated { replicas } if shares_volume => u64::from(replicas),
                Mode::Replicated { .. } | Mode::Global => 1,
            };
            let reserved = &spec.task.resources.reservations;
            let resources = wire::Resources {
                reserved_nano_cpus: reserved.nano_cpus.map(|each| each.saturating_mul(replicas)),
                reserved_memory: reserved.memory.map(|each| each.saturating_mul(replicas)),
                ..Default::default()
            };
            reservations.insert(name.to_string(), resources);
        }
        reservations
    }

    /// The nodes that see the path, if it is in the user's checkout.
    pub(super) fn checkout_nodes(&self, path: &Path) -> BTreeSet<NodeId> {
        let is_in_checkout = self.mounts.checkout.values().any(|source| source == path);
        if is_in_checkout { self.with_checkout.clone() } else { BTreeSet::new() }
    }

    /// For a restore under another stack name: the obstacle if the step would replace data that is not the new stack's
    /// own. For example, `shop` is restored as `test`, but both mount `/srv/uploads`, which `shop` still uses.
    fn other_user(&self, archived: &Item, step: &Step) -> Option<String> {
        let Renaming { from, to } = self.mounts.renaming.as_ref()?;
        if let Some(path) = step.host_path() {
            let mounts = |view: &&ServiceView| view.spec.task.sources().any(|source| source.starts_with(path));
            let user = self.others.iter().filter(|view| view.id.stack != *to).find(mounts)?;
            return Some(format!(
                "it would replace {}, which {} uses; for data of its own, {to} needs a copy of the project that mounts \
                 another directory",
                path.display(),
                user.name()
            ));
        }
        let view = self.volumes.iter().find(|view| Some(&view.name) == step.volume())?;
        let mut stacks = view.services.iter().map(|id| &id.stack).chain(&view.stack);
        // A volume that keeps its archived name and has no users is taken to belong to the original stack.
        let is_original = step.item.location == archived.location && view.services.is_empty();
        let stack = stacks.find(|stack| *stack != to).or(is_original.then_some(from))?;
        Some(format!("it would replace volume {}, which stack {stack} uses", view.name))
    }

    /// Why the step would fail after the stack has stopped, as far as that is known.
    pub(super) fn obstacle(&self, archived: &Item, step: &Step) -> Option<String> {
        if let Some(obstacle) = self.other_user(archived, step) {
            return Some(obstacle);
        }
        let location = step.item.location.clone();
        // An item that exists on each node replaces only the data on its own node. Any other replaces it on all nodes.
        let is_replaced = |node: &NodeId| !step.item.is_per_node || *node == step.item.node;
        let present = Vec::from_iter(
            self.present.iter().filter(|(_, item)| item.location == location && is_replaced(&item.node)),
        );
        let view = self.volumes.iter().find(|view| Location::Volume(view.name.clone()) == location);
        let mut holders = Vec::from_iter(present.iter().map(|(_, item)| &item.node));
        holders.extend(view.into_iter().flat_map(|view| &view.nodes).filter(|node| is_replaced(node)));
        let is_unreachable = |node: &&Node| node.state != NodeState::Ready && !node.off && holders.contains(&&node.id);
        if let Some(Node { id, .. }) = self.nodes.iter().find(is_unreachable) {
            return Some(format!(
                "its node {id} is unreachable; start that host, or confirm with `rctl node fence {id}` that it is lost"
            ));
        }
        if let Some(view) = view {
            if view.spec.file_system.is_some() {
                return Some("it now has `driver_opts`, so its present files could not be kept".to_owned());
            }
            let is_running = |user: &&ServiceView| !user.stopped && user.wanted > user.finished;
            if let Some(user) = self.others.iter().filter(is_running).find(|user| view.services.contains(&user.id)) {
                return Some(format!("{0} has it mounted; run `rctl stop {0}` first", user.name()));
            }
        }
        present.into_iter().filter(|(listed, _)| !listed.is_lost).find_map(|(listed, _)| listed.obstacle.clone())
    }
}

/// The stack that gets the data: the one that `-p` names, or else the archive's. Fails in a project that has another
/// name but one of the archive's services. That is probably a copy, in which the user may mean either stack.
fn target_stack(manifest: &Manifest, args: &RestoreStack) -> Result<StackName, Error> {
    if let Some(name) = args.reading.options().project_name {
        return StackName::new(name.as_str()).map_err(|error| Error::Usage(error.to_string()));
    }
    let original = &manifest.stack;
    let project = roster_compose::outline::outline(&args.files, &args.reading.options()).ok().flatten();
    let Some(project) = project.filter(|project| project.name != *original) else { return Ok(original.clone()) };
    let mut users = manifest.items.iter().flat_map(|item| &item.mounts);
    if !users.any(|mount| project.services.contains_key(mount.service.as_str())) {
        return Ok(original.clone());
    }
    Err(Error::Usage(format!(
        "nothing was changed, because the archive is of stack {original}, but this project is named {0}. Add `-p {0}` \
         to give the data to this project, or `-p {original}` to replace the data of {original}",
        project.name
    )))
}

/// `None` if there is no Compose file, or if it is that of another stack.
fn load_project(stack: &StackName, args: &RestoreStack) -> Result<Option<Loaded>, Error> {
    if args.files.is_empty() && roster_compose::outline::outline(&[], &args.reading.options())?.is_none() {
        return Ok(None);
    }
    let loaded = project::load(&args.files, args.reading.options(), &[])?;
    if loaded.stack.name == *stack {
        return Ok(Some(loaded));
    }
    notice::warn(&format!(
        "the archive is of stack {stack}, but this project is named {}; to use its data here, restore and apply with \
         `-p {stack}`",
        loaded.stack.name
    ));
    Ok(None)
}

fn parse_nodes<'a>(names: impl IntoIterator<Item = &'a String>) -> BTreeSet<NodeId> {
    names.into_iter().filter_map(|name| name.parse().ok()).collect()
}
