//! What a node does for users beside running tasks.

use std::{collections::BTreeSet, io};

use bytes::Bytes;
use futures::stream::BoxStream;
use roster_model::{
    id::TaskId,
    report::{ImageInfo, LogLine},
};
use roster_proto::wire::{
    self, container_request, dispatch_client::DispatchClient, failure, fault_order, live_work::Work, volume_request,
};
use tokio::sync::{mpsc, oneshot};
use tonic::transport::Channel;

use crate::{
    build::BuildInput,
    runtime::linux::live::{LiveInput, LiveOutput},
};

/// What is sent with an image load: a docker-archive or OCI layout, as it comes.
pub type Archive = BoxStream<'static, io::Result<Bytes>>;

/// Why a request cannot be answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    NotFound(String),
    /// The archive, the reference or the name is wrong.
    Invalid(String),
    /// In use, or otherwise not now.
    Precondition(String),
    /// A registry or disk failed: may pass.
    Unavailable(String),
    /// A registry wants to be asked again, after this time at the earliest.
    Busy(String, std::time::Duration),
}

/// What a node can do for a user beside running tasks. Dropping a future gives the request up.
pub trait Services: Send + Sync + 'static {
    /// There is a session with the controller that leads; `None`: no longer.
    fn connected(&self, controller: Option<DispatchClient<Channel>>);

    /// Sends the lines the query asks for, in pieces, then, if it follows, what comes until the container ends. The
    /// lines bear `name`.
    fn logs(
        &self,
        task: &TaskId,
        name: String,
        query: wire::LogQuery,
        lines: mpsc::Sender<Vec<LogLine>>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Sends what there is to say of each container that is asked about; one that cannot does not hold up the others.
    fn containers(
        &self,
        request: container_request::Request,
        answers: mpsc::Sender<wire::ContainerAnswer>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// What was used until now, on the whole host and by those tasks that run.
    fn figures(&self, measure: &wire::Measure) -> impl Future<Output = wire::Figures> + Send;

    /// Does what a user wants in the task's container, up to its end, or until he detaches, which is the last that is
    /// said. Dropping the future before that ends it there too.
    fn live(
        &self,
        task: &TaskId,
        work: Work,
        input: LiveInput,
        output: LiveOutput,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Says what there is to say of volumes. `archive` is what is sent along, and empty where nothing is.
    fn volumes(
        &self,
        request: volume_request::Request,
        archive: Archive,
        answers: mpsc::Sender<wire::VolumeAnswer>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Builds an image, and tells how it goes; what is wrong with the Dockerfile or one of its steps is told too, and no
    /// failure. `input`: what the caller sends when he is asked.
    fn build(
        &self,
        order: wire::BuildOrder,
        input: BuildInput,
        events: mpsc::Sender<wire::BuildEvent>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Sends an image as an archive that `load` takes.
    fn save(
        &self,
        save: wire::ImageSave,
        pieces: mpsc::Sender<Bytes>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Has an image ready for another node, and tells where that can come for it. Holds until the future is dropped.
    fn offer(
        &self,
        offer: wire::ImageOffer,
        told: oneshot::Sender<wire::ImageOffered>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Begins a fault or ends one, and says which are on after that. Neither needs this agent from then on.
    fn faults(&self, order: fault_order::Order) -> impl Future<Output = Result<wire::FaultAnswer, Failure>> + Send;

    /// Whether a registry takes the credentials.
    fn verify(
        &self,
        registry: &str,
        credentials: wire::RegistryLogin,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    fn search(
        &self,
        search: wire::SearchImagesRequest,
    ) -> impl Future<Output = Result<wire::SearchImagesResponse, Failure>> + Send;

    /// Sends an image to its registry, and tells what has arrived.
    fn push(
        &self,
        push: wire::PushImageRequest,
        told: mpsc::Sender<wire::ImagePushed>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Gives an image one more name.
    fn tag(&self, reference: &str, name: &str) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    /// The names mean this image from now on, or none where it is not. Returns it, if it is here.
    fn settle_names(
        &self,
        image: &str,
        names: &[String],
    ) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    /// Where the images are from, of those that are here.
    fn look(&self, references: &[String]) -> Vec<wire::ImageSeen>;

    /// The digest to which a name leads at its registry now.
    fn resolve(&self, asked: wire::ImageResolve) -> impl Future<Output = Result<String, Failure>> + Send;

    fn inspect(&self, reference: &str) -> impl Future<Output = Result<wire::ImageDetails, Failure>> + Send;

    /// Removes the images without a tag, or `all`, but not those that tasks of this node may need: `in_use`, as for
    /// `remove`.
    fn prune(
        &self,
        all: bool,
        in_use: BTreeSet<String>,
    ) -> impl Future<Output = Result<wire::PrunedImages, Failure>> + Send;

    /// Removes old images where the disk fills up, but neither those that are `in_use`, as for `remove`, nor the last copies.
    /// Returns those that need not be in any registry.
    fn care(
        &self,
        in_use: BTreeSet<String>,
        surplus: Vec<String>,
    ) -> impl Future<Output = Result<Vec<wire::ImageKept>, Failure>> + Send;

    /// Stores every image of the archive and returns them.
    fn load(&self, archive: Archive) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    /// Makes an image of an archive of files.
    fn import(
        &self,
        import: wire::ImportImage,
        archive: Archive,
    ) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    fn pull(&self, pull: wire::ImagePull) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    fn images(&self) -> impl Future<Output = Result<Vec<ImageInfo>, Failure>> + Send;

    /// Those of `needed` that this node has now, and would not have after [`Self::remove`].
    fn lost_by_removal(&self, reference: &str, needed: BTreeSet<String>) -> Result<BTreeSet<String>, Failure>;

    /// Returns what was removed. `in_use`: the images, as written in their specs, that tasks of this node may need.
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
            Failure::Unavailable(message) | Failure::Busy(message, _) => (failure::Kind::Unavailable, message),
        };
        wire::Failure { kind: kind.into(), message, busy_seconds }
    }
}
