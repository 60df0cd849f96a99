//! Handlers for users' requests about this host's logs, images and containers, including exec. The requests arrive
//! through the session.

mod commit;
pub mod examine;
pub mod faults;
mod files;
pub mod history;
mod host;
pub mod in_flight;
mod kept;
mod listeners;
mod logs;
mod processes;
mod project_files;
mod proxy;
mod push;
mod reservations;
mod save;
mod signal;
mod stats;
mod top;
mod usage;
mod volume_backups;
mod volume_messages;
mod volume_moves;
mod volume_restores;
mod volume_snapshots;
mod volumes;

use std::{
    collections::{BTreeSet, HashSet},
    convert::Infallible,
    io,
    sync::Arc,
};

use bytes::Bytes;
use roster_agent_builder::{BuildInput, Builder, BuilderError};
use roster_agent_containers::{
    RuntimeError,
    linux::{
        LinuxRuntime, RunningContainer,
        live::{LiveError, LiveInput, LiveOutput},
    },
};
use roster_agent_image::{
    Archive, ErrorKind, Found, Image, ImageError, ImageStore, PeerReachability, PeerSource, Wanted, is_same_reference,
};
use roster_agent_network::{Network, NetworkError};
use roster_archive::TreeError;
use roster_model::{
    assignment::Assignment,
    id::{NodeId, ServiceId, TaskId},
    report::ImageInfo,
};
use roster_proto::wire::{
    self, container_answer::Answer, container_request, dispatch_client::DispatchClient, fault_order, live_work::Work,
    volume_request,
};
use roster_proxy::{Certificates, Statistics};
use roster_runtime::error::StartError;
use roster_util::{error::Chain, task::blocking};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::io::StreamReader;
use tonic::transport::Channel;

use self::{examine::Examiner, faults::Faults, history::History, in_flight::InFlightCounter};
use crate::{
    health::metric::MetricProbes,
    membership::Membership,
    reconcile,
    session::{Failure, Handlers},
};

#[derive(Debug)]
pub struct HostHandlers {
    pub node: NodeId,
    pub runtime: Arc<LinuxRuntime>,
    pub network: Arc<Network>,
    pub images: Arc<ImageStore>,
    pub builder: Arc<Builder>,
    pub faults: Faults,
    pub examiner: Examiner,
    pub history: History,
    pub in_flight: InFlightCounter,
    pub metric_probes: MetricProbes,
    pub membership: Arc<Membership>,
    /// Whether this node can get images directly from other nodes.
    pub reach: Arc<PeerReachability>,
}

impl Handlers for HostHandlers {
    fn connected(&self, controller: Option<DispatchClient<Channel>>) {
        let elsewhere = controller.map(|controller| PeerSource {
            node: self.node.clone(),
            controller,
            identity: self.membership.clone(),
            reach: self.reach.clone(),
        });
        self.images.set_peer_source(elsewhere);
    }

    async fn run_background_work(&self, wanted: watch::Receiver<reconcile::DesiredState>) -> Infallible {
        tokio::select! {
            never = self.history.keep(&self.runtime, wanted.clone()) => never,
            never = reservations::monitor(self.runtime.reservation_monitor(), wanted) => never,
        }
    }

    async fn logs(
        &self,
        task: &TaskId,
        query: wire::LogQuery,
        batches: mpsc::Sender<wire::LogLines>,
    ) -> Result<(), Failure> {
        logs::send(&self.runtime, task, query, batches).await
    }

    async fn containers(
        &self,
        request: container_request::Request,
        answers: mpsc::Sender<wire::ContainerAnswer>,
    ) -> Result<(), Failure> {
        match request {
            container_request::Request::Signal(signal) => signal::send(&self.runtime, signal, answers).await,
            container_request::Request::Processes(asked) => top::list(&self.runtime, asked.tasks, answers).await,
            container_request::Request::Diff(task) => files::diff(&self.runtime, task, answers).await,
            container_request::Request::Export(task) => files::export(&self.runtime, task, answers).await,
            container_request::Request::Commit(asked) => {
                commit::commit(&self.runtime, &self.images, asked, answers).await
            }
            container_request::Request::Prepare(assignment) => {
                let assignment =
                    Assignment::try_from(*assignment).map_err(|error| Failure::Invalid(error.to_string()))?;
                self.runtime
                    .prepare_stopped(&assignment)
                    .await
                    .map_err(|error| Failure::Precondition(error.to_string()))
            }
            container_request::Request::Delete(wire::DeleteContainer { service, volumes }) => {
                let service = service.parse::<ServiceId>().map_err(|error| Failure::Invalid(error.to_string()))?;
                self.runtime.delete_plain(&service, volumes).await.map_err(|error| {
                    tracing::warn!(%service, "cannot delete a removed container: {error}");
                    Failure::Unavailable(error.to_string())
                })
            }
            container_request::Request::Listeners(asked) => listeners::list(&self.runtime, asked.tasks, answers).await,
            container_request::Request::Downloads(_) => {
                send_all(self.images.downloads().into_iter().map(Answer::Download).collect(), answers).await
            }
            container_request::Request::FailedRequests(query) => {
                send_all(proxy::failed_requests(&self.network, query).await?, answers).await
            }
            container_request::Request::Kept(task) => kept::tell(&self.runtime, task, answers).await,
            container_request::Request::Measure(asked) => stats::measure(&self.runtime, asked.tasks, answers).await,
            container_request::Request::FindLogs(query) => {
                send_all(logs::find(&self.runtime, query).await?, answers).await
            }
            container_request::Request::ReadUsage(query) => {
                send_all(self.history.read_usage(query).await?, answers).await
            }
            container_request::Request::MeasureHost(_) => {
                let data_dir = self.history.data_dir.clone();
                let measure = move || host::counters(&data_dir).ok_or_else(|| io::Error::other("/proc is unreadable"));
                send_all(vec![Answer::Usage(blocking_io("measure the host", measure).await?.into())], answers).await
            }
        }
    }

    async fn figures(&self, measure: &wire::Measure) -> wire::Figures {
        usage::measure_usage(&self.runtime, &self.metric_probes, &self.in_flight, measure).await
    }

    async fn proxy_statistics(&self) -> Result<Option<Statistics>, Failure> {
        proxy::statistics(&self.runtime).await
    }

    async fn certificates(&self) -> Certificates {
        self.network.certificates().await
    }

    async fn set_certificates(&self, certificates: Certificates) -> Result<(), NetworkError> {
        self.network.set_certificates(certificates).await
    }

    async fn live(&self, task: &TaskId, work: Work, input: LiveInput, output: LiveOutput) -> Result<(), Failure> {
        Ok(self.runtime.live(task, work, input, output).await?)
    }

    async fn volumes(
        &self,
        request: volume_request::Request,
        archive: Archive,
        answers: mpsc::Sender<wire::VolumeAnswer>,
    ) -> Result<(), Failure> {
        volumes::answer(self, request, archive, answers).await
    }

    async fn build(
        &self,
        order: wire::BuildOrder,
        input: BuildInput,
        events: mpsc::Sender<wire::BuildEvent>,
    ) -> Result<(), Failure> {
        Ok(self.builder.build(order, input, events).await?)
    }

    async fn examine(&self) -> Result<wire::HostState, Failure> {
        self.examiner.examine().await
    }

    async fn prepare(&self, assignment: &Assignment) -> Result<(), RuntimeError> {
        self.runtime.check(assignment).await
    }

    async fn make_program_image(&self, path: &str, name: String) -> Result<Vec<ImageInfo>, Failure> {
        Ok(self.reported(&[examine::make_program_image(&self.images, path, name).await?]))
    }

    async fn faults(&self, order: fault_order::Order) -> Result<wire::FaultAnswer, Failure> {
        self.faults.carry_out(order).await
    }

    async fn verify(&self, registry: &str, credentials: wire::RegistryLogin) -> Result<(), Failure> {
        Ok(self.images.verify(registry, credentials.into()).await?)
    }

    async fn search(&self, search: wire::SearchImagesRequest) -> Result<wire::SearchImagesResponse, Failure> {
        let wire::SearchImagesRequest { term, limit, credentials } = search;
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let found = self.images.search(&term, limit, credentials.map(Into::into)).await?;
        let reported = |image: Found| wire::FoundImage {
            name: image.name,
            description: image.description,
            stars: image.stars,
            official: image.official,
        };
        Ok(wire::SearchImagesResponse { images: found.into_iter().map(reported).collect() })
    }

    async fn push(
        &self,
        push: wire::PushImageRequest,
        reported: mpsc::Sender<wire::ImagePushed>,
    ) -> Result<(), Failure> {
        push::send(&self.images, push, reported).await
    }

    async fn tag(&self, reference: &str, name: &str) -> Result<Vec<ImageInfo>, Failure> {
        let image = self.images.tag(reference, name).await?;
        Ok(self.reported(&[image]))
    }

    async fn settle_names(&self, image: &str, names: &[String]) -> Result<Vec<ImageInfo>, Failure> {
        let image = self.images.settle_names(image, names).await?;
        Ok(self.reported(image.as_slice()))
    }

    async fn look(&self, references: &[String]) -> Vec<wire::ImageSeen> {
        let mut seen = Vec::new();
        for reference in references {
            seen.extend(self.images.describe(reference).await.unwrap_or_else(|error| {
                // One damaged image must not hide the others.
                tracing::warn!(reference, "cannot read the image's architecture: {}", error.describe());
                self.images.origin(reference)
            }));
        }
        seen
    }

    async fn resolve(&self, asked: wire::ImageResolve) -> Result<wire::ImageSeen, Failure> {
        let (reference, credentials) = (asked.reference, asked.credentials.map(Into::into));
        if asked.config {
            let config = self.images.remote_config(&reference).await?.into();
            return Ok(wire::ImageSeen { reference, config, ..Default::default() });
        }
        let (digest, architectures) = match asked.architectures {
            true => self.images.remote_architectures(&reference, credentials).await?,
            false if !asked.variant.is_empty() => {
                (self.images.remote_variant(&reference, credentials, &asked.variant).await?, Vec::new())
            }
            false => (self.images.remote_digest(&reference, credentials, asked.download).await?, Vec::new()),
        };
        Ok(wire::ImageSeen { reference, digest, architectures, ..Default::default() })
    }

    async fn inspect(&self, reference: &str) -> Result<wire::ImageDetails, Failure> {
        let (image, config, layers) = self.images.details(reference).await?;
        let layers = layers.into_iter().map(|(digest, size)| wire::ImageLayer { digest, size }).collect();
        let repo_digests = self.images.repo_digests(&image.id);
        Ok(wire::ImageDetails {
            image: Some(image.info(&self.node).into()),
            config: config.into(),
            layers,
            repo_digests,
        })
    }

    async fn prune(
        &self,
        all: bool,
        in_use: BTreeSet<String>,
        only: Option<Vec<String>>,
    ) -> Result<wire::PrunedImages, Failure> {
        let ids = self.ids(in_use).await;
        // Filters select images, and say nothing about the build cache.
        let clears_cache = all && only.is_none();
        if clears_cache {
            let forgotten = self.builder.forget().await;
            forgotten.map_err(|error| Failure::Unavailable(format!("cannot remove the build cache: {error}")))?;
        }
        let may_remove = |id: &String| !ids.contains(id) && only.as_ref().is_none_or(|only| only.contains(id));
        let (images, bytes) = self.images.prune(all, clears_cache, may_remove).await?;
        let images = self.reported(&images).into_iter().map(Into::into).collect();
        Ok(wire::PrunedImages { node: self.node.to_string(), images, bytes })
    }

    async fn save(&self, save: wire::ImageSave, pieces: mpsc::Sender<Bytes>) -> Result<(), Failure> {
        save::send(&self.images, save, pieces).await
    }

    async fn care(&self, in_use: BTreeSet<String>, surplus: Vec<String>) -> Result<Vec<wire::ImageKept>, Failure> {
        Ok(self.images.care(self.ids(in_use).await, surplus.into_iter().collect()).await?)
    }

    async fn offer(
        &self,
        offer: wire::ImageOffer,
        reported: oneshot::Sender<wire::ImageOffered>,
    ) -> Result<(), Failure> {
        let node = NodeId::new(offer.node).map_err(|error| Failure::Invalid(error.to_string()))?;
        let offered = self.images.offer(&offer.reference, node, offer.ticket)?;
        let Some(offered) = offered else {
            return Err(Failure::NotFound(format!("{} is not available directly from this node", offer.reference)));
        };
        if reported.send(wire::ImageOffered { port: offered.port.into() }).is_ok() {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    async fn load(&self, archive: Archive, node_architectures: Vec<String>) -> Result<Vec<ImageInfo>, Failure> {
        let images = self.images.load_own_variants(StreamReader::new(archive), node_architectures).await?;
        Ok(self.reported(&images))
    }

    async fn import(&self, import: wire::ImportImage, archive: Archive) -> Result<Vec<ImageInfo>, Failure> {
        let wire::ImportImage { name, message, changes, created } = import;
        let wanted = Wanted { name, message, author: String::new(), created, changes };
        let image = self.images.import(wanted, StreamReader::new(archive)).await?;
        Ok(self.reported(&[image]))
    }

    async fn pull(&self, pull: wire::ImagePull) -> Result<Vec<ImageInfo>, Failure> {
        let reference = &pull.reference;
        if !pull.image.is_empty() {
            match self.images.ensure(&pull.image).await {
                Ok(image) if !pull.digest.is_empty() => {
                    return Ok(self.reported(&[self.images.record_pull(reference, &image, &pull.digest).await?]));
                }
                Ok(_) => {}
                Err(error @ ImageError::NoSpace { .. }) => return Err(error.into()),
                Err(error) => tracing::info!(reference, "its layers come from the registry: {}", error.describe()),
            }
        }
        let image = match pull.credentials {
            Some(credentials) => self.images.pull_as(reference, credentials.into()).await?,
            None => self.images.pull(reference).await?,
        };
        Ok(self.reported(&[image]))
    }

    async fn images(&self) -> Result<Vec<ImageInfo>, Failure> {
        let images = self.images.list().await?;
        Ok(self.reported(&images))
    }

    fn stored_layers(&self) -> BTreeSet<String> {
        self.images.chain_ids()
    }

    fn lost_by_removal(&self, reference: &str, needed: BTreeSet<String>) -> Result<BTreeSet<String>, Failure> {
        Ok(self.images.lost_by_removal(reference, needed)?)
    }

    async fn remove(&self, reference: &str, in_use: BTreeSet<String>) -> Result<Vec<ImageInfo>, Failure> {
        // The image might remain under another tag, but a replacement task would need this reference.
        if in_use.iter().any(|used| is_same_reference(used, reference)) {
            return Err(ImageError::InUse { reference: reference.to_owned() }.into());
        }
        let ids = self.ids(in_use).await;
        let image = self.images.resolve(reference).await?;
        let removed = self.images.remove(reference, &ids).await?;
        let reported = image.map(|image| ImageInfo { names: removed.untagged, ..image.info(&self.node) });
        Ok(reported.into_iter().collect())
    }
}

/// Runs `work` on a blocking thread. `what` completes "cannot ...".
async fn blocking_io<T: Send + 'static>(
    what: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    blocking(work).await.map_err(|error| Failure::Unavailable(format!("cannot {what}: {error}")))
}

/// Sends responses that are not about one task.
async fn send_all(all: Vec<Answer>, answers: mpsc::Sender<wire::ContainerAnswer>) -> Result<(), Failure> {
    for answer in all {
        if answers.send(wire::ContainerAnswer { task: String::new(), answer: Some(answer) }).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Sends one response per task, in order. `look` blocks briefly on the kernel.
async fn of_each(
    runtime: &LinuxRuntime,
    tasks: Vec<String>,
    answers: mpsc::Sender<wire::ContainerAnswer>,
    look: impl Fn(&RunningContainer) -> io::Result<Answer> + Copy + Send + 'static,
) -> Result<(), Failure> {
    for task in tasks {
        let id = TaskId::new(task.as_str()).map_err(|error| Failure::Invalid(error.to_string()))?;
        let seen = runtime.find_running(&id);
        let looked = blocking(move || match seen {
            Ok(Some(seen)) => look(&seen).map_err(|error| error.to_string()),
            Ok(None) => Err("it is no longer running".to_owned()),
            Err(error) => Err(error.to_string()),
        });
        let answer = looked.await.unwrap_or_else(Answer::Refused);
        if answers.send(wire::ContainerAnswer { task, answer: Some(answer) }).await.is_err() {
            break;
        }
    }
    Ok(())
}

impl HostHandlers {
    /// Resolves image references, as users write them, to image IDs.
    async fn ids(&self, references: BTreeSet<String>) -> HashSet<String> {
        let mut ids = HashSet::new();
        for used in references {
            // A reference that does not resolve protects no image.
            ids.extend(self.images.resolve(&used).await.ok().flatten().map(|image| image.id));
        }
        ids
    }

    fn reported(&self, images: &[Image]) -> Vec<ImageInfo> {
        images.iter().map(|image| image.info(&self.node)).collect()
    }
}

impl From<BuilderError> for Failure {
    fn from(error: BuilderError) -> Self {
        match error {
            BuilderError::Prune(_) => Self::Unavailable(error.to_string()),
            BuilderError::Images(error) => error.into(),
        }
    }
}

impl From<ImageError> for Failure {
    fn from(error: ImageError) -> Self {
        let message = error.describe();
        match error.kind() {
            ErrorKind::NotFound => Failure::NotFound(message),
            ErrorKind::Invalid => Failure::Invalid(message),
            ErrorKind::Precondition => Failure::Precondition(message),
            ErrorKind::Unavailable => match error.busy_for() {
                Some(rest) => Failure::Busy(message, rest),
                None => Failure::Unavailable(message),
            },
        }
    }
}

impl From<LiveError> for Failure {
    fn from(error: LiveError) -> Self {
        let message = Chain(&error).to_string();
        match error {
            LiveError::NotRunning(_) | LiveError::NotKept(_) => Failure::NotFound(message),
            LiveError::Tree(TreeError::NotFound(_)) => Failure::NotFound(message),
            LiveError::Tree(TreeError::BrokenOff(_)) => Failure::Unavailable(message),
            LiveError::Start(StartError::Impossible { .. }) | LiveError::Wrong(_) => Failure::Invalid(message),
            LiveError::Tree(_) => Failure::Precondition(message),
            LiveError::CannotAttach | LiveError::TooSlow => Failure::Precondition(message),
            LiveError::OnlyKept(_)
            | LiveError::Inspected
            | LiveError::Paused
            | LiveError::Frozen
            | LiveError::Foreign(_)
            | LiveError::Start(_)
            | LiveError::Runtime(_) => Failure::Precondition(message),
            LiveError::BrokenOff(_) | LiveError::Io { .. } | LiveError::ShimDied => Failure::Unavailable(message),
        }
    }
}
