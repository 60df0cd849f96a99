//! The interface for users' requests to a node, apart from running tasks.

use std::{collections::BTreeSet, convert::Infallible};

use bytes::Bytes;
use roster_agent_builder::BuildInput;
use roster_agent_containers::{
    RuntimeError,
    linux::live::{LiveInput, LiveOutput},
};
use roster_agent_image::Archive;
use roster_agent_network::NetworkError;
use roster_model::{assignment::Assignment, id::TaskId, report::ImageInfo};
use roster_proto::wire::{
    self, container_request, dispatch_client::DispatchClient, failure, fault_order, live_work::Work, volume_request,
};
use roster_proxy::{Certificates, Statistics};
use tokio::sync::{mpsc, oneshot, watch};
use tonic::transport::Channel;

use crate::reconcile::DesiredState;

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    NotFound(String),
    /// The archive, reference or name is invalid.
    Invalid(String),
    /// The object is in use, or the request is otherwise not possible now.
    Precondition(String),
    /// The last pass of a snapshot has taken longer than its writers may be frozen.
    PauseTooLong(String),
    /// A registry or disk failed; the failure may be temporary.
    Unavailable(String),
    /// A registry asks for a retry, after this time at the earliest.
    Busy(String, std::time::Duration),
}

/// The operations that a node offers users, apart from running tasks. Dropping a future cancels the request.
pub trait Handlers: Send + Sync + 'static {
    /// Called when a session with the leader starts, and with `None` when it ends.
    fn connected(&self, controller: Option<DispatchClient<Channel>>);

    /// Samples resource usage, deletes old logs, and monitors memory reservations.
    fn run_background_work(&self, wanted: watch::Receiver<DesiredState>) -> impl Future<Output = Infallible> + Send;

    /// Sends the log lines that match the query and, with `follow`, new lines until the container exits.
    fn logs(
        &self,
        task: &TaskId,
        query: wire::LogQuery,
        batches: mpsc::Sender<wire::LogLines>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Sends a response for each requested container. A failure for one does not block the others.
    fn containers(
        &self,
        request: container_request::Request,
        answers: mpsc::Sender<wire::ContainerAnswer>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Cumulative resource usage of the whole host and of the requested tasks that are running.
    fn figures(&self, measure: &wire::Measure) -> impl Future<Output = wire::Figures> + Send;

    /// What the node's HTTP proxy has counted. `None`: no proxy runs.
    fn proxy_statistics(&self) -> impl Future<Output = Result<Option<Statistics>, Failure>> + Send;

    /// The certificates that the node's HTTP proxy serves, including those that an earlier agent has set.
    fn certificates(&self) -> impl Future<Output = Certificates> + Send;

    fn set_certificates(&self, certificates: Certificates) -> impl Future<Output = Result<(), NetworkError>> + Send;

    /// Runs a user's operation in the task's container until it finishes or the user detaches, which the last output
    /// message reports. Dropping the future earlier also stops the operation in the container.
    fn live(
        &self,
        task: &TaskId,
        work: Work,
        input: LiveInput,
        output: LiveOutput,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Handles a volume request. `archive` is the uploaded data, and is empty if there is none.
    fn volumes(
        &self,
        request: volume_request::Request,
        archive: Archive,
        answers: mpsc::Sender<wire::VolumeAnswer>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Builds an image and reports progress. Errors in the Dockerfile or its steps are reported as events, not as a
    /// failure. `input`: the data that the caller sends on request.
    fn build(
        &self,
        order: wire::BuildOrder,
        input: BuildInput,
        events: mpsc::Sender<wire::BuildEvent>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Sends an image as an archive that `load` accepts.
    fn save(
        &self,
        save: wire::ImageSave,
        pieces: mpsc::Sender<Bytes>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Offers an image to another node and reports where to fetch it. The offer lasts until the future is dropped.
    fn offer(
        &self,
        offer: wire::ImageOffer,
        reported: oneshot::Sender<wire::ImageOffered>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Measures the host for `rctl cluster check`.
    fn examine(&self) -> impl Future<Output = Result<wire::HostState, Failure>> + Send;

    /// Gets the images of a task that is not assigned yet, and checks that it could start.
    fn prepare(&self, assignment: &Assignment) -> impl Future<Output = Result<(), RuntimeError>> + Send;

    /// Makes an image whose only file, `path`, is the program of that name next to the agent.
    fn make_program_image(
        &self,
        path: &str,
        name: String,
    ) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    /// Starts or stops a fault and returns the active faults. Neither depends on this agent afterwards.
    fn faults(&self, order: fault_order::Order) -> impl Future<Output = Result<wire::FaultAnswer, Failure>> + Send;

    /// Checks whether a registry accepts the credentials.
    fn verify(
        &self,
        registry: &str,
        credentials: wire::RegistryLogin,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    fn search(
        &self,
        search: wire::SearchImagesRequest,
    ) -> impl Future<Output = Result<wire::SearchImagesResponse, Failure>> + Send;

    /// Pushes an image to its registry and reports progress.
    fn push(
        &self,
        push: wire::PushImageRequest,
        reported: mpsc::Sender<wire::ImagePushed>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Adds a tag to an image.
    fn tag(&self, reference: &str, name: &str) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    /// Points the tags at this image, or removes them if the image is not on this node. Returns the image if it is.
    fn settle_names(
        &self,
        image: &str,
        names: &[String],
    ) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    /// The origins and architectures of those images that are on this node.
    fn look(&self, references: &[String]) -> impl Future<Output = Vec<wire::ImageSeen>> + Send;

    /// The digest that a reference currently resolves to at its registry and, if asked for, its architectures.
    fn resolve(&self, asked: wire::ImageResolve) -> impl Future<Output = Result<wire::ImageSeen, Failure>> + Send;

    fn inspect(&self, reference: &str) -> impl Future<Output = Result<wire::ImageDetails, Failure>> + Send;

    /// Removes untagged images, or `all` images, except those that this node's tasks may need (`in_use`, as for
    /// `remove`). `only` limits it to the images with those IDs.
    fn prune(
        &self,
        all: bool,
        in_use: BTreeSet<String>,
        only: Option<Vec<String>>,
    ) -> impl Future<Output = Result<wire::PrunedImages, Failure>> + Send;

    /// Garbage-collects old images when the disk fills up, except those that are `in_use` (as for `remove`) and last
    /// copies. Returns the images that may not exist in any registry.
    fn care(
        &self,
        in_use: BTreeSet<String>,
        surplus: Vec<String>,
    ) -> impl Future<Output = Result<Vec<wire::ImageKept>, Failure>> + Send;

    /// Stores every image of the archive and returns them.
    fn load(
        &self,
        archive: Archive,
        node_architectures: Vec<String>,
    ) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    /// Creates an image from a file system archive.
    fn import(
        &self,
        import: wire::ImportImage,
        archive: Archive,
    ) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    fn pull(&self, pull: wire::ImagePull) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    fn images(&self) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    /// The ChainIDs of all images' layers.
    fn stored_layers(&self) -> BTreeSet<String>;

    /// The references in `needed` that this node has now but would lose through [`Self::remove`].
    fn lost_by_removal(&self, reference: &str, needed: BTreeSet<String>) -> Result<BTreeSet<String>, Failure>;

    /// Removes an image reference and returns what was removed. `in_use`: the images that this node's tasks may need,
    /// as written in their specs.
    fn remove(
        &self,
        reference: &str,
        in_use: BTreeSet<String>,
    ) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;
}

impl From<Failure> for wire::Failure {
    fn from(failure: Failure) -> Self {
        let busy_seconds =
            if let Failure::Busy(_, rest) = &failure { Some(rest.as_secs_f64().ceil() as u64) } else { None };
        let (kind, message) = match failure {
            Failure::NotFound(message) => (failure::Kind::NotFound, message),
            Failure::Invalid(message) => (failure::Kind::Invalid, message),
            Failure::Precondition(message) => (failure::Kind::Precondition, message),
            Failure::PauseTooLong(message) => (failure::Kind::PauseTooLong, message),
            Failure::Unavailable(message) | Failure::Busy(message, _) => (failure::Kind::Unavailable, message),
        };
        wire::Failure { kind: kind.into(), message, busy_seconds }
    }
}
