//! Places a new plain container with the data that has no records: bind mounts, and inherited anonymous volumes.
//!
//! The *local* node is the one with the client's hostname. Users of Docker expect a path to mean the one on their own
//! host, so a container with a bind mount runs there unless its data is only on other nodes.
//!
//! For example, `/srv/db` has files on a and c, and the container mounts it writable. From a, it runs on a. From a
//! laptop that is no node, the request is refused until `--node` chooses between a and c.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use roster_controller_core::state::{ClusterState, Presence};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, VolumeName},
    spec::TaskSpec,
};

use crate::{
    nodes::broker::Broker,
    volumes::{api::on_nodes, survey},
};

type Nodes<'a> = BTreeSet<&'a NodeId>;

/// Where the data of a container's mounts is.
#[derive(Debug, Default)]
pub(super) struct Locations {
    /// One entry for each node that responded. A path that is not listed has files.
    paths: Vec<(BTreeMap<PathBuf, Presence>, NodeId)>,
    anonymous: BTreeMap<VolumeName, BTreeSet<NodeId>>,
}

impl Locations {
    pub(super) async fn find(broker: &Arc<Broker>, state: &ClusterState, spec: &TaskSpec) -> Self {
        let paths = spec.data_sources().map(|source| source.display().to_string()).collect();
        let mut found = Self { paths: survey::inspect_paths(broker, state, paths).await, ..Self::default() };
        for name in spec.volumes().filter(|name| name.is_of_replica()) {
            // A container that uses the volume shows where it is even while that node is Down.
            let users = state.volume_users().get(name);
            let mut nodes = users.iter().filter_map(|(it, _)| Some(it.container.as_ref()?.node.clone())).collect_set();
            if nodes.is_empty() {
                nodes = on_nodes(broker, state, std::slice::from_ref(name), false)
                    .await
                    .into_iter()
                    .map(|it| it.node)
                    .collect_set();
            }
            found.anonymous.extend((!nodes.is_empty()).then(|| (name.clone(), nodes)));
        }
        found
    }

    /// The nodes on which the container would not find its data. If the user has `chosen` a node, the bind mounts mean
    /// the paths on that node, and only an anonymous volume on another node is an error.
    pub(super) fn excluded_nodes(
        &self,
        state: &ClusterState,
        spec: &TaskSpec,
        chosen: Option<&NodeId>,
        client_hostname: &str,
    ) -> Result<Vec<NodeId>, String> {
        let mut allowed: Nodes<'_> = state.nodes.keys().collect_set();
        for (name, nodes) in &self.anonymous {
            if let Some(chosen) = chosen.filter(|chosen| !nodes.contains(chosen)) {
                return Err(format!(
                    "its volume {name} is on {}, not on {chosen}; choose that node with --node",
                    names(nodes)
                ));
            }
            allowed.retain(|node| nodes.contains(node));
        }
        if chosen.is_some() {
            return Ok(Vec::new());
        }
        let local = state.nodes.values().find(|it| it.description.hostname == client_hostname).map(|it| &it.id);
        for source in spec.data_sources() {
            let nodes = self.nodes_for(state, source, spec.writable_sources().any(|it| it == source), local)?;
            allowed.retain(|node| nodes.is_empty() || nodes.contains(node));
        }
        if let Some(local) = local.filter(|local| allowed.contains(local) && spec.data_sources().next().is_some()) {
            allowed = [local].into_iter().collect_set();
        }
        Ok(state.nodes.keys().filter(|node| !allowed.contains(node)).cloned().collect())
    }

    /// The nodes whose directory `source` may mean; empty for any node.
    fn nodes_for<'a>(
        &'a self,
        state: &'a ClusterState,
        source: &Path,
        is_writable: bool,
        local: Option<&'a NodeId>,
    ) -> Result<Nodes<'a>, String> {
        let path = source.display();
        // The nodes that have the path, in three sets. The set that is most likely to have the data comes first.
        let mut existing =
            [Presence::Created, Presence::Files, Presence::Empty].map(|it| self.nodes_with(source, it)).into_iter();
        let local_with_path = local.filter(|local| existing.clone().any(|nodes| nodes.contains(local)));
        if let Some(mut nodes) = existing.find(|nodes| !nodes.is_empty()) {
            if is_writable && nodes.len() > 1 && local_with_path.is_none() {
                return Err(format!("{path} exists on {}; choose one with --node", names(nodes)));
            }
            nodes.extend(local_with_path);
            return Ok(nodes);
        }
        // No responding node has anything at the path. Use the nodes of other containers that mount it: they may not
        // have written to it yet, or their node may be Down.
        let users = state.containers().filter(|(it, _)| !it.removing && it.spec.task.sources().any(|it| it == source));
        let nodes: Nodes<'_> = users.map(|(_, container)| &container.node).collect_set();
        match state.nodes.keys().find(|node| self.paths.iter().all(|(_, other)| other != *node)) {
            Some(silent) if nodes.is_empty() && local.is_none() => {
                Err(format!("{path} may be on {silent}, which does not respond; choose a node with --node"))
            }
            _ => Ok(nodes),
        }
    }

    fn nodes_with(&self, source: &Path, presence: Presence) -> Nodes<'_> {
        let nodes = self.paths.iter().filter(|(paths, _)| *paths.get(source).unwrap_or(&Presence::Files) == presence);
        nodes.map(|(_, node)| node).collect_set()
    }

    /// Warns of each directory that has no files on the container's node, but does on another.
    pub(super) fn warnings(&self, spec: &TaskSpec, node: &NodeId) -> Vec<String> {
        let warning = |source: &Path| {
            let filled = &self.nodes_with(source, Presence::Created) | &self.nodes_with(source, Presence::Files);
            (!filled.is_empty() && !filled.contains(node)).then(|| {
                format!("{} has files on {}, but not on the container's node {node}", source.display(), names(filled))
            })
        };
        spec.data_sources().filter_map(warning).collect()
    }
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use roster_controller_core::state::Presence::{Created, Empty, Files, Nothing};
    use roster_controller_planner::world::{World, node_id};
    use roster_model::{
        node::NodeDescription,
        spec::{Mount, Propagation, ServiceSpec},
    };

    use super::*;

    const NODES: [&str; 3] = ["a", "b", "c"];

    fn spec() -> TaskSpec {
        let (source, target, propagation) = ("/srv/db".into(), "/data".into(), Propagation::default());
        let mounts = vec![Mount::Bind { source, target, read_only: false, create_source: true, propagation }];
        TaskSpec { mounts, ..ServiceSpec::of_image("db", 1).task }
    }

    fn locations(presences: &[Presence]) -> Locations {
        let paths = presences.iter().zip(NODES).map(|(it, node)| ([("/srv/db".into(), *it)].into(), node_id(node)));
        Locations { paths: paths.collect(), ..Locations::default() }
    }

    /// The allowed nodes, or the error.
    fn placement(data: &Locations, chosen: Option<&str>, host: &str) -> String {
        let mut world = World::default();
        for node in NODES {
            world.describe(node, NodeDescription::default());
        }
        match data.excluded_nodes(&world.state, &spec(), chosen.map(node_id).as_ref(), host) {
            Ok(excluded) => names(world.state.nodes.keys().filter(|node| !excluded.contains(node))),
            Err(error) => error,
        }
    }

    #[test]
    fn a_bind_mount_selects_the_node_with_its_data() {
        let cases: [(&[Presence], _, _); 7] = [
            (&[Nothing; 3], "b", "b"),
            (&[Nothing; 3], "laptop", "a, b, c"),
            (&[Empty, Nothing, Created], "laptop", "c"),
            (&[Empty, Nothing, Created], "b", "c"),
            (&[Files, Nothing, Created], "a", "a"),
            (&[Files, Nothing, Files], "laptop", "/srv/db exists on a, c; choose one with --node"),
            (&[Nothing; 2], "laptop", "/srv/db may be on c, which does not respond; choose a node with --node"),
        ];
        for (presences, host, expected) in cases {
            assert_eq!(placement(&locations(presences), None, host), expected, "{presences:?} from {host}");
        }
    }

    #[test]
    fn a_chosen_node_without_the_data_is_reported() {
        let mut data = locations(&[Created, Nothing, Nothing]);
        assert_eq!(placement(&data, Some("b"), "a"), "a, b, c");
        assert_eq!(
            data.warnings(&spec(), &node_id("b")),
            ["/srv/db has files on a, but not on the container's node b"]
        );
        assert!(data.warnings(&spec(), &node_id("a")).is_empty());
        data.anonymous.insert("_s_db.1_0".parse().unwrap(), [node_id("a")].into());
        assert!(placement(&data, Some("b"), "a").contains("is on a, not on b"));
    }
}
