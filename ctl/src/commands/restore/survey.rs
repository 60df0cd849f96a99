//! Asks the cluster and the Compose file what [`plan`](mod@super::plan) needs to know.

use std::collections::{BTreeMap, BTreeSet};

use roster_backup::{Item, Location, Manifest};
use roster_client::{Client, ConnectOptions, Volumes, all};
use roster_compose::Loaded;
use roster_model::{
    id::{NodeId, StackName},
    node::{Availability, Node, NodeState},
    report::{ServiceView, VolumeView},
};
use roster_proto::wire;

use super::plan::{Destination, Mounts, Nodes, Step};
use crate::{
    cli::RestoreStack,
    commands::{
        backup::items,
        plain, project,
        project_files::{Policy, ProjectFiles},
        volume,
    },
    error::Error,
    render::notice,
};

pub(super) struct Survey {
    /// The stack's services.
    pub(super) deployed: Vec<ServiceView>,
    /// One-off commands, plain containers and the services of other stacks.
    others: Vec<ServiceView>,
    /// The stack's present data, as listed and as parsed.
    pub(super) present: Vec<(wire::DataItem, Item)>,
    volumes: Vec<VolumeView>,
    nodes: Vec<Node>,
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
        let stack = &manifest.stack;
        let mut present = Vec::new();
        for listed in items::list(volumes, stack).await? {
            let item = items::parse(&listed)?;
            present.push((listed, item));
        }
        let is_deployed = |view: &ServiceView| view.id.stack == *stack && view.one_off.is_none() && !view.removing;
        let (deployed, others) = plain::listed(client, true).await?.into_iter().partition(is_deployed);
        let mut this = Self {
            deployed,
            others,
            present,
            volumes: volume::listed(volumes, Vec::new(), false).await?,
            nodes: all(roster_client::nodes(client).await?.nodes)?,
            mounts: Mounts::default(),
            with_checkout: BTreeSet::new(),
        };
        this.mounts.specs.extend(this.deployed.iter().map(|view| (view.id.name.clone(), view.spec.clone())));
        for VolumeView { name, spec, .. } in this.volumes.iter().filter(|view| view.created.0 != 0) {
            this.mounts.existing.insert(name.clone());
            this.mounts.stored.extend(spec.project_source().map(|source| (name.clone(), source.to_owned())));
        }
        let mut users = manifest.items.iter().flat_map(|item| &item.mounts);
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

    pub(super) async fn nodes(
        &self,
        manifest: &Manifest,
        steps: &[Step],
        volumes: &mut Volumes,
    ) -> Result<Nodes, Error> {
        let mut nodes = Nodes::default();
        for node in self.nodes.iter().filter(|node| node.state == NodeState::Ready) {
            nodes.ready.insert(node.id.clone());
            nodes.active.extend((node.current_availability() == Availability::Active).then(|| node.id.clone()));
        }
        for (_, item) in self.present.iter().filter(|(_, item)| nodes.ready.contains(&item.node)) {
            nodes.holders.entry(item.location.clone()).or_default().insert(item.node.clone());
        }
        for view in &self.volumes {
            let location = Location::Volume(view.name.clone());
            let ready = BTreeSet::from_iter(view.nodes.iter().filter(|node| nodes.ready.contains(*node)).cloned());
            // Other nodes than its replica's may have an earlier anonymous volume of the same name.
            if !view.name.is_of_replica() || !nodes.holders.contains_key(&location) {
                nodes.holders.insert(location, ready);
            }
        }
        let mut placements = manifest.placements.clone();
        placements.extend(self.mounts.specs.iter().map(|(name, spec)| (name.clone(), spec.placement.clone())));
        let paths = Vec::from_iter(steps.iter().filter_map(|step| match &step.destination {
            Destination::HostPath(path) => Some(path),
            Destination::Volume { .. } => None,
        }));
        let request = wire::LocateFilesRequest {
            stack: manifest.stack.to_string(),
            paths: paths.iter().map(|path| path.display().to_string()).collect(),
            placements: BTreeMap::from_iter(placements.iter().map(|(name, it)| (name.to_string(), it.clone().into()))),
        };
        let found = volumes.locate(request).await?.into_inner();
        for name in placements.into_keys() {
            nodes.eligible.extend(found.eligible.get(name.as_str()).map(|list| (name, parse_nodes(&list.nodes))));
        }
        for path in paths {
            let with_files = found.with_files.get(&path.display().to_string());
            let is_in_checkout = !self.with_checkout.is_empty() && self.mounts.checkout.values().any(|it| it == path);
            let preferred = match is_in_checkout {
                true => self.with_checkout.clone(),
                false => parse_nodes(with_files.into_iter().flat_map(|list| &list.nodes)),
            };
            nodes.preferred.insert(Location::HostPath(path.clone()), preferred);
        }
        Ok(nodes)
    }

    /// Why the step would fail after the stack has stopped, as far as that is known.
    pub(super) fn obstacle(&self, item: &Item, step: &Step) -> Option<String> {
        let location = step.destination.location();
        let is_replaced = |node: &NodeId| !item.is_per_node || *node == step.node;
        let present =
            Vec::from_iter(self.present.iter().filter(|(_, it)| it.location == location && is_replaced(&it.node)));
        let view = self.volumes.iter().find(|view| Location::Volume(view.name.clone()) == location);
        let mut holders = Vec::from_iter(present.iter().map(|(_, it)| &it.node));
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
