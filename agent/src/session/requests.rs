//! Dispatches users' requests, relayed by the controller: logs, images and container operations.
//!
//! Each response has its own Answer stream, so that a slow reader does not slow down the others. At most [`REQUESTS`]
//! are handled concurrently. A request is cancelled when its session ends, because its caller is then gone.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    sync::Arc,
};

use futures::StreamExt;
use roster_agent_image::{Archive, ImageError, is_same_reference};
use roster_model::{
    assignment::Assignment, collect::CollectBTree, id::TaskId, probe, report::ImageInfo, task::Desired,
};
use roster_proto::{
    call,
    wire::{self, answer_part, dispatch_client::DispatchClient, request, volume_request},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::{AbortHandle, JoinSet},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tracing::{Instrument, debug, info_span, warn};

use super::{
    answer::{ANSWER_PARTS, Answer, part},
    handlers::{Failure, Handlers},
    live,
};
use crate::reconcile::DesiredState;

/// Maximum number of concurrent requests other than for logs, such as exec sessions and image transfers.
const REQUESTS: usize = 256;
/// Logs have a limit of their own, because a log collector follows every container and must not block other requests.
const LOG_REQUESTS: usize = 1_024;

pub(super) struct Requests<S> {
    client: DispatchClient<Channel>,
    services: Arc<S>,
    wanted: watch::Receiver<DesiredState>,
    /// By request ID, each with whether it is for a log.
    running: HashMap<String, (bool, AbortHandle)>,
    tasks: JoinSet<String>,
}

impl<S: Handlers> Requests<S> {
    pub(super) fn new(
        client: DispatchClient<Channel>,
        services: Arc<S>,
        wanted: watch::Receiver<DesiredState>,
    ) -> Self {
        Self { client, services, wanted, running: HashMap::new(), tasks: JoinSet::new() }
    }

    pub(super) fn begin(&mut self, request: wire::Request) {
        let wire::Request { id, request } = request;
        let is_log = matches!(request, Some(request::Request::Logs(_)));
        let (limit, kind) = if is_log { (LOG_REQUESTS, "log requests") } else { (REQUESTS, "requests") };
        let full = self.running.values().filter(|(other, _)| *other == is_log).count() >= limit;
        if full && self.tasks.len() >= 2 * (REQUESTS + LOG_REQUESTS) {
            warn!("too many requests even to reject; dropping this one without a response");
            return;
        }
        let (client, services, key) = (self.client.clone(), self.services.clone(), id.clone());
        let wanted = self.wanted.borrow().clone();
        let span = info_span!("request", id = %call::short_id(&id));
        let respond = async move {
            let (answer, parts) = mpsc::channel(ANSWER_PARTS);
            let output = async {
                let uploads = client.clone();
                let result = match request {
                    _ if full => Err(Failure::Precondition(format!("{limit} {kind} are already in progress"))),
                    Some(request) => produce(&*services, uploads, &wanted, &id, request, &answer).await,
                    None => Err(unknown_request()),
                };
                debug!(failure = result.as_ref().err().map(tracing::field::debug), "responded");
                if let Err(failure) = result {
                    // A failed send means that the caller has disconnected.
                    _ = answer.send(part(answer_part::Part::Failure(failure.into()))).await;
                }
                drop(answer);
                std::future::pending::<()>().await;
            };
            let head = futures::stream::iter([part(answer_part::Part::RequestId(id.clone()))]);
            let mut sender = client.clone();
            // The stream ends when the response is complete, or earlier if the caller disconnects.
            let sent = tokio::select! {
                sent = sender.answer(head.chain(ReceiverStream::new(parts))) => sent.map(|_| ()),
                () = output => Ok(()),
            };
            if let Err(status) = sent {
                debug!("the response was not accepted: {}", status.message());
            }
            id
        };
        let handle = self.tasks.spawn(respond.instrument(span));
        self.running.insert(key, (is_log, handle));
    }

    pub(super) fn cancel(&mut self, id: &str) {
        self.running.remove(id).inspect(|(_, handle)| handle.abort());
    }

    /// Cleans up a completed request. For use in `select!`: never resolves while there is none.
    pub(super) async fn reap(&mut self) {
        match self.tasks.join_next().await {
            Some(Ok(id)) => _ = self.running.remove(&id),
            Some(Err(error)) if error.is_cancelled() => {}
            Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            None => std::future::pending().await,
        }
    }
}

async fn produce<S: Handlers>(
    services: &S,
    uploads: DispatchClient<Channel>,
    wanted: &DesiredState,
    id: &str,
    request: request::Request,
    answer: &Answer,
) -> Result<(), Failure> {
    let images = match request {
        request::Request::Logs(logs) => return produce_logs(services, logs, answer).await,
        request::Request::Container(asked) => return produce_containers(services, asked, answer).await,
        request::Request::Volume(asked) => return produce_volumes(services, uploads, id, asked, answer).await,
        request::Request::Live(live) => return live::produce(services, uploads, id, live, answer).await,
        request::Request::Build(order) => return produce_build(services, uploads, id, order, answer).await,
        request::Request::Fault(order) => {
            let reported = services.faults(order.order.ok_or_else(unknown_request)?).await?;
            _ = answer.send(part(answer_part::Part::Faults(reported))).await;
            return Ok(());
        }
        request::Request::Examine(_) => {
            _ = answer.send(part(answer_part::Part::Host(services.examine().await?))).await;
            return Ok(());
        }
        request::Request::Prepare(assignment) => {
            let assignment = Assignment::try_from(*assignment).map_err(|error| Failure::Invalid(error.to_string()))?;
            let error = services.prepare(&assignment).await.err();
            let response = error
                .map(|error| wire::Preparation { failure: Some(error.cause.into()), is_transient: error.transient });
            _ = answer.send(part(answer_part::Part::Preparation(response.unwrap_or_default()))).await;
            return Ok(());
        }
        request::Request::ProbeImage(name) => services.make_program_image(probe::PROGRAM, name).await?,
        request::Request::GeneratorImage(name) => services.make_program_image(probe::GENERATOR, name).await?,
        request::Request::ImageSave(save) => return produce_archive(services, save, answer).await,
        request::Request::ImageOffer(offer) => return produce_offer(services, offer, answer).await,
        request::Request::ImageTag(tag) => services.tag(&tag.reference, &tag.name).await?,
        request::Request::ImageName(asked) => services.settle_names(&asked.image, &asked.names).await?,
        request::Request::ImageLook(asked) => {
            let seen = wire::ImagesSeen { images: services.look(&asked.references).await };
            _ = answer.send(part(answer_part::Part::ImagesSeen(seen))).await;
            return Ok(());
        }
        request::Request::ImageResolve(asked) => {
            let images = vec![services.resolve(asked).await?];
            _ = answer.send(part(answer_part::Part::ImagesSeen(wire::ImagesSeen { images }))).await;
            return Ok(());
        }
        request::Request::ImageInspect(asked) => {
            let details = services.inspect(&asked.reference).await?;
            _ = answer.send(part(answer_part::Part::ImageDetails(details))).await;
            return Ok(());
        }
        request::Request::ImagePrune(prune) => {
            let in_use = images_in_use(wanted).into_iter().chain(prune.in_use).collect_set();
            let pruned = services.prune(prune.all, in_use, prune.only.map(|only| only.ids)).await?;
            _ = answer.send(part(answer_part::Part::Pruned(pruned))).await;
            return Ok(());
        }
        request::Request::ImageCare(care) => {
            let in_use = images_in_use(wanted).into_iter().chain(care.in_use).collect_set();
            let kept = wire::ImagesKept { images: services.care(in_use, care.surplus).await? };
            _ = answer.send(part(answer_part::Part::ImagesKept(kept))).await;
            return Ok(());
        }
        request::Request::ImageLoad(load) => {
            let lacks = lacks_base(services, &load.base).await?;
            let archive = archive(uploads, id).await?;
            let loaded = match load.import {
                Some(import) => services.import(import, archive).await,
                None => services.load(archive, load.node_architectures).await,
            };
            match lacks {
                // The base may still be present under another name, so report it only if the load fails.
                Some(lacks) => loaded.map_err(|_| lacks)?,
                None => loaded?,
            }
        }
        request::Request::ImagePull(pull) => services.pull(pull).await?,
        request::Request::Verify(asked) => {
            services.verify(&asked.registry, asked.credentials.unwrap_or_default()).await?;
            Vec::new()
        }
        request::Request::ImageSearch(search) => {
            let found = services.search(search).await?;
            _ = answer.send(part(answer_part::Part::Found(found))).await;
            return Ok(());
        }
        request::Request::ImagePush(push) => return produce_push(services, push, answer).await,
        request::Request::ImageList(_) => services.images().await?,
        request::Request::LayerQuery(query) => {
            let stored = services.stored_layers();
            let found = query.layers.into_iter().filter(|layer| stored.contains(layer));
            let images = found.map(|reference| wire::ImageSeen { reference, ..Default::default() }).collect();
            _ = answer.send(part(answer_part::Part::ImagesSeen(wire::ImagesSeen { images }))).await;
            return Ok(());
        }
        request::Request::ImageRemoveCheck(check) => {
            let seen = check_removal(services, wanted, check)?;
            _ = answer.send(part(answer_part::Part::ImagesSeen(seen))).await;
            return Ok(());
        }
        request::Request::ImageRemove(remove) => services.remove(&remove.reference, images_in_use(wanted)).await?,
    };
    let images = wire::Images { images: images.into_iter().map(Into::into).collect() };
    _ = answer.send(part(answer_part::Part::Images(images))).await;
    Ok(())
}

/// Pulls the base image that the archive omits, if it is missing. Returns the error to report if that fails.
async fn lacks_base<S: Handlers>(services: &S, base: &str) -> Result<Option<Failure>, Failure> {
    let is_base = |image: &ImageInfo| image.id == base || image.names.iter().any(|name| is_same_reference(name, base));
    if base.is_empty() || services.images().await?.iter().any(is_base) {
        return Ok(None);
    }
    let pull = wire::ImagePull { reference: base.to_owned(), ..Default::default() };
    let Err(failure) = services.pull(pull).await else { return Ok(None) };
    let why = wire::Failure::from(failure).message;
    let text = format!("it lacks the base image {base} ({why}): load it there first with `rctl image load`");
    Ok(Some(Failure::Precondition(text)))
}

fn check_removal<S: Handlers>(
    services: &S,
    wanted: &DesiredState,
    wire::ImageRemoveCheck { reference, needed }: wire::ImageRemoveCheck,
) -> Result<wire::ImagesSeen, Failure> {
    let in_use = images_in_use(wanted);
    let lost = services.lost_by_removal(&reference, in_use.iter().cloned().chain(needed).collect_set())?;
    let loses_pinned_tag = |image: &String| image.split_once('@').is_some_and(|(tag, _)| lost.contains(tag));
    if !lost.is_disjoint(&in_use) || in_use.iter().any(loses_pinned_tag) {
        return Err(ImageError::InUse { reference }.into());
    }
    let images = lost.into_iter().map(|reference| wire::ImageSeen { reference, ..Default::default() });
    Ok(wire::ImagesSeen { images: images.collect() })
}

fn images_in_use(wanted: &DesiredState) -> BTreeSet<String> {
    let tasks = wanted.set.iter().flat_map(|set| set.tasks.values());
    tasks
        .filter(|assignment| assignment.desired == Desired::Run)
        .flat_map(|assignment| assignment.spec.images())
        .map(str::to_owned)
        .collect_set()
}

async fn produce_logs<S: Handlers>(services: &S, logs: wire::TaskLogs, answer: &Answer) -> Result<(), Failure> {
    let task = TaskId::new(logs.task).map_err(|error| Failure::Invalid(error.to_string()))?;
    let (lines, mut produced) = mpsc::channel(ANSWER_PARTS);
    let forward = async {
        while let Some(lines) = produced.recv().await {
            if answer.send(part(answer_part::Part::Lines(lines))).await.is_err() {
                return;
            }
        }
    };
    let (result, ()) = tokio::join!(services.logs(&task, logs.query.unwrap_or_default(), lines), forward);
    result
}

async fn produce_containers<S: Handlers>(
    services: &S,
    asked: wire::ContainerRequest,
    answer: &Answer,
) -> Result<(), Failure> {
    let request = asked.request.ok_or_else(unknown_request)?;
    let (answers, mut produced) = mpsc::channel(ANSWER_PARTS);
    let forward = async {
        while let Some(output) = produced.recv().await {
            if answer.send(part(answer_part::Part::Container(output))).await.is_err() {
                return;
            }
        }
    };
    let (result, ()) = tokio::join!(services.containers(request, answers), forward);
    result
}

async fn produce_volumes<S: Handlers>(
    services: &S,
    uploads: DispatchClient<Channel>,
    id: &str,
    asked: wire::VolumeRequest,
    answer: &Answer,
) -> Result<(), Failure> {
    let request = asked.request.ok_or_else(unknown_request)?;
    let archive = match &request {
        volume_request::Request::Import(_)
        | volume_request::Request::ImportOrder(_)
        | volume_request::Request::HoldCopies(_)
        | volume_request::Request::Send(_) => archive(uploads, id).await?,
        volume_request::Request::Restore(order) if order.step() == wire::restore_order::Step::Stage => {
            archive(uploads, id).await?
        }
        _ => futures::stream::empty().boxed(),
    };
    let (answers, mut produced) = mpsc::channel(ANSWER_PARTS);
    let forward = async {
        while let Some(output) = produced.recv().await {
            if answer.send(part(answer_part::Part::Volume(output))).await.is_err() {
                return;
            }
        }
    };
    let (result, ()) = tokio::join!(services.volumes(request, archive, answers), forward);
    result
}

async fn produce_build<S: Handlers>(
    services: &S,
    mut uploads: DispatchClient<Channel>,
    id: &str,
    order: wire::BuildOrder,
    answer: &Answer,
) -> Result<(), Failure> {
    let sent = uploads.upload(wire::UploadRequest { request_id: id.to_owned() }).await;
    let sent = sent
        .map_err(|status| Failure::Unavailable(format!("cannot receive the caller's input: {}", status.message())))?;
    let input = sent.into_inner().map(|chunk| match chunk {
        Ok(wire::Chunk { build: Some(wire::BuildRequest { part: Some(part) }), .. }) => Ok(part),
        Ok(_) => Err(io::Error::other("the caller sent a message that is not part of the build")),
        Err(status) => Err(io::Error::other(status.message())),
    });
    let (events, mut produced) = mpsc::channel(ANSWER_PARTS);
    let forward = async {
        while let Some(event) = produced.recv().await {
            if answer.send(part(answer_part::Part::Build(event))).await.is_err() {
                return;
            }
        }
    };
    let (result, ()) = tokio::join!(services.build(order, input.boxed(), events), forward);
    result
}

async fn produce_push<S: Handlers>(services: &S, push: wire::PushImageRequest, answer: &Answer) -> Result<(), Failure> {
    let (reported, mut produced) = mpsc::channel(ANSWER_PARTS);
    let forward = async {
        while let Some(pushed) = produced.recv().await {
            if answer.send(part(answer_part::Part::Pushed(pushed))).await.is_err() {
                return;
            }
        }
    };
    let (result, ()) = tokio::join!(services.push(push, reported), forward);
    result
}

async fn produce_archive<S: Handlers>(services: &S, save: wire::ImageSave, answer: &Answer) -> Result<(), Failure> {
    let (pieces, mut produced) = mpsc::channel(ANSWER_PARTS);
    let forward = async {
        while let Some(piece) = produced.recv().await {
            if answer.send(part(answer_part::Part::Archive(piece))).await.is_err() {
                return;
            }
        }
    };
    let (result, ()) = tokio::join!(services.save(save, pieces), forward);
    result
}

async fn produce_offer<S: Handlers>(services: &S, offer: wire::ImageOffer, answer: &Answer) -> Result<(), Failure> {
    let (reported, offered) = oneshot::channel();
    let forward = async {
        if let Ok(offered) = offered.await {
            _ = answer.send(part(answer_part::Part::ImageOffered(offered))).await;
        }
    };
    let (result, ()) = tokio::join!(services.offer(offer, reported), forward);
    result
}

fn unknown_request() -> Failure {
    Failure::Invalid("this agent does not support this request: update it".to_owned())
}

/// The bytes that the user uploads. An interrupted stream ends with an error, never as if it were complete.
async fn archive(mut uploads: DispatchClient<Channel>, id: &str) -> Result<Archive, Failure> {
    let request = wire::UploadRequest { request_id: id.to_owned() };
    let chunks = uploads
        .upload(request)
        .await
        .map_err(|status| Failure::Unavailable(format!("cannot fetch the archive: {}", status.message())))?
        .into_inner();
    Ok(chunks.map(|chunk| chunk.map(|chunk| chunk.data).map_err(io::Error::other)).boxed())
}
