//! The state that all requests share.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use roster_client::{Client, Containers, Networks, Transport, Volumes};
use roster_compose::build_spec::BuildSpec;
use roster_model::{
    id::{NodeId, TaskId},
    node::{Availability, Node, NodeState},
};
use roster_proto::wire::{
    RegistryLogin, files_client::FilesClient, inventory_client::InventoryClient, library_client::LibraryClient,
};
use tokio::sync::{Mutex, mpsc};

use crate::{image::Images, inventory::Inventory, sessions::Sessions};

/// Builds an image, and returns its ID or the error message.
pub type Builder = fn(Transport, Build) -> BoxFuture<'static, std::result::Result<String, String>>;

#[derive(Debug)]
pub struct Build {
    pub recipe: BuildSpec,
    pub node: NodeId,
    /// The client's credentials, by the keys of its configuration file.
    pub logins: BTreeMap<String, RegistryLogin>,
    pub output: mpsc::UnboundedSender<String>,
}

#[derive(Clone, Debug)]
pub struct Options {
    /// Where new containers are created. `None`: the caller's node, else [`default_node`].
    pub node: Option<NodeId>,
    /// The container that the socket belongs to.
    pub task: Option<TaskId>,
    pub builder: Builder,
}

/// The node for new containers. It is this host in any state, because the client's paths and `localhost` mean this
/// host. Otherwise it is the oldest node that accepts containers: load is ignored, so that a later session finds the
/// data of an earlier one.
pub fn default_node<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Option<NodeId> {
    let hostname = nix::unistd::gethostname().unwrap_or_default();
    let rank = |node: &&'a Node| {
        (
            hostname != *node.description.hostname,
            unavailability(node).is_some(),
            node.availability == Availability::Drain,
            node.joined,
            &node.id,
        )
    };
    nodes.into_iter().min_by_key(rank).map(|node| node.id.clone())
}

/// The state that keeps a node from accepting new containers, if any.
pub fn unavailability(node: &Node) -> Option<&'static str> {
    match (node.state, node.current_availability()) {
        (NodeState::Down, _) => Some("Down"),
        (NodeState::Ready, Availability::Pause) => Some("paused"),
        (NodeState::Ready, Availability::Drain) => Some("drained"),
        (NodeState::Ready, Availability::Active) => None,
    }
}

pub(crate) struct Api {
    pub(crate) transport: Transport,
    pub(crate) options: Options,
    pub(crate) inventory: Inventory,
    pub(crate) images: Images,
    pub(crate) sessions: Sessions,
    /// Held from the choice of a port out of a range until the container exists. Compose creates replicas in parallel.
    pub(crate) port_choice: Mutex<()>,
}

impl Api {
    pub(crate) fn new(transport: Transport, options: Options) -> Self {
        Self {
            inventory: Inventory::new(transport.clone()),
            images: Images::new(transport.clone()),
            sessions: Sessions::default(),
            port_choice: Mutex::default(),
            transport,
            options,
        }
    }

    pub(crate) fn control(&self) -> Client {
        roster_client::control_over(self.transport.clone())
    }

    pub(crate) fn containers(&self) -> Containers {
        Containers::new(self.transport.clone())
    }

    pub(crate) fn library(&self) -> LibraryClient<Transport> {
        LibraryClient::new(self.transport.clone())
    }

    pub(crate) fn inventory_client(&self) -> InventoryClient<Transport> {
        InventoryClient::new(self.transport.clone())
    }

    pub(crate) fn networks(&self) -> Networks {
        roster_client::networks_over(self.transport.clone())
    }

    pub(crate) fn volumes(&self) -> Volumes {
        roster_client::volumes_over(self.transport.clone())
    }

    pub(crate) fn files(&self) -> FilesClient<Transport> {
        roster_client::files_over(self.transport.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn the_default_node_accepts_containers_unless_it_is_this_host() {
        let node = |name| Node::clone(&fixtures::node(name, "another host"));
        let chosen = |first: &Node| default_node([first, &node("b")]).unwrap().to_string();
        assert_eq!(chosen(&node("a")), "a");
        for mut unavailable in [
            Node { state: NodeState::Down, ..node("a") },
            Node { availability: Availability::Pause, ..node("a") },
            Node { availability: Availability::Drain, ..node("a") },
        ] {
            assert_eq!(chosen(&unavailable), "b");
            unavailable.description.hostname = nix::unistd::gethostname().unwrap().into_string().unwrap();
            assert_eq!(chosen(&unavailable), "a");
        }
    }
}
