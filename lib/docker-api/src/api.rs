//! The state that all requests share.

use std::sync::OnceLock;

use futures::future::BoxFuture;
use roster_client::{Client, Containers, Networks, Transport, Volumes};
use roster_compose::build_spec::BuildSpec;
use roster_model::id::{NodeId, TaskId};
use roster_proto::wire::{files_client::FilesClient, library_client::LibraryClient};
use tokio::sync::mpsc;

use crate::{image::Images, inventory::Inventory, sessions::Sessions};

/// Builds an image on a node (or any, if empty), sends the output to the channel, and returns the image's ID or the
/// error message.
pub type Builder =
    fn(Transport, BuildSpec, String, mpsc::UnboundedSender<String>) -> BoxFuture<'static, Result<String, String>>;

#[derive(Clone, Debug)]
pub struct Options {
    /// Where new containers are created. `None`: the caller's node, else this host, else the same one for all.
    pub node: Option<NodeId>,
    /// The container that the socket belongs to.
    pub task: Option<TaskId>,
    pub builder: Builder,
}

pub(crate) struct Api {
    pub(crate) transport: Transport,
    pub(crate) options: Options,
    pub(crate) inventory: Inventory,
    pub(crate) images: Images,
    pub(crate) sessions: Sessions,
    /// The node for new containers, once it is chosen.
    pub(crate) node: OnceLock<NodeId>,
}

impl Api {
    pub(crate) fn new(transport: Transport, options: Options) -> Self {
        Self {
            inventory: Inventory::new(transport.clone()),
            images: Images::new(transport.clone()),
            sessions: Sessions::default(),
            node: OnceLock::new(),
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
