//! Commits a container to an image: its node exports the contents, and the image is stored there and on one more node,
//! or on all nodes.

use bytes::Bytes;
use futures::{Stream, StreamExt, future::ready, stream};
use roster_proto::wire::{self, container_answer::Answer as Said, container_request};
use tonic::Status;

use super::targets::{self, ask};
use crate::{
    api::{Api, plain},
    cluster::Requester,
    images::{
        self,
        share::{self, Reach, Shared, Sharing},
    },
    nodes::broker::{Answer, AskErrors},
    requests::validate::image_reference_allowed,
};

/// Maximum size of the message or the author, in bytes.
const MAX_TEXT_BYTES: usize = 4096;
const MAX_CHANGES: usize = 1_000;

pub(super) async fn commit(api: &Api, requester: &Requester, request: wire::CommitRequest) -> Result<Shared, Status> {
    let (state, broker) = (&*api.cluster.read(), &api.broker);
    let mut commit = checked(request.commit.unwrap_or_default())?;
    let stopped = plain::stopped(api, state, &request.target).await?;
    // There are no processes to pause.
    commit.running |= stopped.is_some();
    let task = stopped.map_or_else(|| targets::one(state, &request.target), Ok)?;
    let node = task.node.as_ref().ok_or_else(|| Status::failed_precondition("the task has no node"))?;
    commit.task = task.id.to_string();
    commit.base = state.task_spec(&task).map(|spec| spec.image.clone()).unwrap_or_default();
    let name = commit.image.clone();
    let mut archive = Box::pin(pieces(ask(broker, node, container_request::Request::Commit(commit)).await?));
    // If the container cannot be committed, fail before any node is asked to load the image.
    let first = images::first(node, &mut archive).await?;
    let (reach, kind) = (Reach::of(request.on_demand), share::kind(state, node.as_str()));
    // The other nodes usually have the base image. One that lacks it gets the full image from this node.
    let own = wire::ImageInfo { node: node.to_string(), ..Default::default() };
    let mut nodes = share::lacking(state, &kind, &[own], reach, &name);
    nodes.insert(0, node.clone());
    let load = wire::ImageLoad::default();
    let answers = images::relay(broker, &nodes, &load, stream::once(ready(Ok(first))).chain(archive)).await?;
    let (there, errors) = images::reported(answers);
    let Some(id) = there.first().map(|image| image.id.clone()) else { return Err(AskErrors(errors).into()) };
    let names: Vec<String> = Some(name).filter(|name| !name.is_empty()).into_iter().collect();
    images::creators::record(&api.cluster, requester, images::creators::tags(&names, &id), false).await;
    Ok(Sharing { cluster: &api.cluster, state, broker, reach, base: "", refused: Vec::new() }
        .one(&kind, &id, names, there)
        .await)
}

fn pieces(archive: Answer) -> impl Stream<Item = Result<Bytes, Status>> {
    stream::try_unfold(archive, |mut archive| async move {
        match archive.next_container().await.transpose()?.map(|part| part.answer) {
            None => Ok(None),
            Some(Some(Said::Data(piece))) => Ok(Some((piece, archive))),
            Some(Some(Said::Refused(reason))) => Err(Status::failed_precondition(reason)),
            Some(_) => Err(Status::internal("the node sent an unexpected response")),
        }
    })
}

fn checked(commit: wire::CommitContainer) -> Result<wire::CommitContainer, Status> {
    let wrong = |field: &str, problem: String| Status::invalid_argument(format!("field {field}: {problem}"));
    if !commit.image.is_empty() {
        image_reference_allowed(&commit.image).map_err(|problem| wrong("image", problem))?;
    }
    for (field, words) in [("message", &commit.message), ("author", &commit.author)] {
        if words.len() > MAX_TEXT_BYTES {
            return Err(wrong(field, format!("has {} bytes, {MAX_TEXT_BYTES} are allowed", words.len())));
        }
    }
    if commit.changes.len() > MAX_CHANGES {
        return Err(wrong("changes", format!("{} are too many, {MAX_CHANGES} are allowed", commit.changes.len())));
    }
    Ok(commit)
}
