//! Image builds: one node builds, and the result is distributed like any image that a user loads.
//!
//! Guarantees: builds of one project go to the same node while it is Ready, because that node has the build cache. The
//! build is cancelled when the caller disconnects.

use std::{cmp::Reverse, time::Duration};

use bytes::Bytes;
use roster_controller_core::state::ClusterState;
use roster_model::{architecture::runs_any, id::NodeId};
use roster_proto::wire::{
    self, build_event::Event, build_request, build_response::Part as Reply, builds_server::Builds,
    request::Request as AgentRequest,
};
use tokio::sync::mpsc;
use tonic::{Request, Status, Streaming};

use super::{
    self as images,
    gc::collect_garbage,
    share::{self, Reach, Shared, Sharing, weight},
};
use crate::{
    images::ImagesApi,
    nodes::broker::{Answer, AskErrors, NodeRequestError, Part, Upload},
    requests::validate::image_reference_allowed,
    rpc::{
        forward::requester,
        reply::{self, Reply as Answered, ReplyStream},
    },
};

/// Timeout for the caller's first message, which says what to build.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum total size of a build's secrets, in bytes.
const MAX_SECRETS: usize = 1 << 20;

type Replies = mpsc::Sender<Result<wire::BuildResponse, Status>>;

#[tonic::async_trait]
impl Builds for ImagesApi {
    type BuildStream = ReplyStream<wire::BuildResponse>;

    async fn build(&self, request: Request<Streaming<wire::BuildRequest>>) -> Answered<Self::BuildStream> {
        let requester = requester(&request)?;
        let mut input = request.into_inner();
        let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, input.message()).await.map_err(|_| {
            Status::deadline_exceeded("timed out waiting for the first message: it must say what to build")
        })??;
        let Some(build_request::Part::Begin(begin)) = first.and_then(|first| first.part) else {
            return Err(Status::invalid_argument("the first message must say what to build"));
        };
        let order = checked(begin.order.unwrap_or_default())?;
        let state = self.cluster.read();
        let nodes = candidates(&state, &begin.node, &begin.project, &order.platform, &order.names)?;
        let (answer, upload) = self.begin_build(&nodes, &order).await?;
        let node = answer.node().clone();
        tracing::info!(caller = %requester.name(), %node, names = ?order.names, "building an image");
        let (cluster, broker, reach) = (self.cluster.clone(), self.broker.clone(), Reach::of(begin.on_demand));
        let is_for_service = begin.is_for_service;
        Ok(reply::stream(&self.shutdown, |replies| async move {
            if replies.send(Ok(reply(Reply::Node(node.to_string())))).await.is_err() {
                return Ok(());
            }
            let result = tokio::select! {
                built = follow(answer, &replies, nodes.len() > 1) => built,
                broken = feed(input, upload) => match broken? {},
            };
            let state = cluster.read();
            let Ok(Some(result)) = result else {
                // The build may have failed for lack of space.
                tokio::spawn(collect_garbage(state, broker, vec![node]));
                return result.map(drop);
            };
            let sharing = Sharing {
                cluster: &cluster,
                state: &state,
                broker: &broker,
                reach,
                base: &result.base,
                refused: Vec::new(),
            };
            let tags = images::creators::tags(&order.names, &result.image);
            images::creators::record(&cluster, &requester, tags, is_for_service).await;
            let kind = share::kind(&state, node.as_str());
            let Shared { images, problems } = sharing.one(&kind, &result.image, order.names, Vec::new()).await;
            images::architectures::note_new_image(&cluster, &broker).await;
            let holders = state.nodes.keys().filter(|id| images.iter().any(|image| image.node == id.as_str()));
            tokio::spawn(collect_garbage(cluster.read(), broker.clone(), holders.cloned().collect()));
            // The caller may have disconnected by now.
            _ = replies.send(Ok(reply(Reply::Images(wire::BuildImages { images, problems })))).await;
            Ok(())
        }))
    }
}

impl ImagesApi {
    /// Starts the build on the first node that accepts it. A node that has just failed stays Ready for a few seconds.
    async fn begin_build(&self, nodes: &[NodeId], order: &wire::BuildOrder) -> Result<(Answer, Upload), Status> {
        let mut unreachable = Vec::new();
        for node in nodes {
            match self.broker.request_with_upload(node, AgentRequest::Build(order.clone())).await {
                Err(
                    error @ (NodeRequestError::NoSession(_) | NodeRequestError::Lost(_) | NodeRequestError::Stalled(_)),
                ) => unreachable.push(error),
                asked => return Ok(asked?),
            }
        }
        Err(AskErrors(unreachable).into())
    }
}

fn reply(part: Reply) -> wire::BuildResponse {
    wire::BuildResponse { part: Some(part) }
}

/// The Ready nodes that can build, in rendezvous hash order by project name, so that few projects move when a node
/// joins or leaves. Those that can run the stack's current image of these `names` come first, because the service could
/// otherwise no longer run where its data is. Then come those that can run most of its other images.
fn candidates(
    state: &ClusterState,
    node: &str,
    project: &str,
    platform: &str,
    names: &[String],
) -> Result<Vec<NodeId>, Status> {
    let named = if node.is_empty() { Vec::new() } else { vec![node.to_owned()] };
    let mut nodes = images::nodes(state, &named)?;
    if node.is_empty() && !platform.is_empty() {
        nodes.retain(|node| is_for(&share::kind(state, node.as_str()), platform));
    }
    if nodes.is_empty() {
        return Err(Status::failed_precondition(format!("no node that is Ready can build for {platform}")));
    }
    let stack = state.services.values().filter(|service| service.id.stack.as_str() == project);
    let is_rebuilt = |image: &str| image.split_once('@').is_some_and(|(name, _)| names.iter().any(|it| it == name));
    let images: Vec<_> = stack
        .filter_map(|it| Some((is_rebuilt(&it.task_spec().image), it.required_architectures(it.task_spec())?)))
        .collect();
    nodes.sort_by_cached_key(|node| {
        let kind = share::kind(state, node.as_str());
        let foreign = || images.iter().filter(|(_, image)| !runs_any(&kind, image));
        (foreign().any(|(is_rebuilt, _)| *is_rebuilt), foreign().count(), Reverse(weight(node, project)))
    });
    Ok(nodes)
}

/// Whether `architecture` matches `platform`, in which the OS and the variant are optional.
fn is_for(architecture: &str, platform: &str) -> bool {
    let wanted = platform.split('/').nth(1).unwrap_or(platform).to_ascii_lowercase();
    // Pairs of Docker's name and Linux's name.
    let same = [("amd64", "x86_64"), ("arm64", "aarch64"), ("386", "i686"), ("arm", "armv7l")];
    wanted == architecture || same.contains(&(&wanted, architecture))
}

fn checked(order: wire::BuildOrder) -> Result<wire::BuildOrder, Status> {
    let wrong = |field: &str, problem: String| Status::invalid_argument(format!("field {field}: {problem}"));
    for name in &order.names {
        image_reference_allowed(name).map_err(|problem| wrong("names", problem))?;
    }
    let bytes: usize = order.secrets.values().map(Bytes::len).sum();
    if bytes > MAX_SECRETS {
        return Err(wrong("secrets", format!("{bytes} bytes in total, {MAX_SECRETS} are allowed")));
    }
    Ok(order)
}

/// Forwards the node's build events until the result. `None`: the build failed, and the failure was already forwarded.
async fn follow(
    mut answer: Answer,
    replies: &Replies,
    has_other_nodes: bool,
) -> Result<Option<wire::BuildResult>, Status> {
    while let Some(part) = answer.next().await {
        if has_other_nodes && let Err(NodeRequestError::Lost(node)) = &part {
            // Only the caller can restart the build, because it has the files. It may have disconnected too.
            _ = replies.send(Ok(reply(Reply::NodeLost(node.to_string())))).await;
        }
        let Part::Build(event) = part? else {
            return Err(Status::internal(format!("node {} sent an unexpected response", answer.node())));
        };
        let ended = match &event.event {
            Some(Event::Result(result)) => Some(Some(result.clone())),
            Some(Event::Failed(_)) => Some(None),
            _ => None,
        };
        if replies.send(Ok(reply(Reply::Event(event)))).await.is_err() {
            return Ok(None);
        }
        if let Some(ended) = ended {
            return Ok(ended);
        }
    }
    Err(Status::unavailable(format!("node {} did not report the result of the build", answer.node())))
}

/// Forwards the data that the node requested from the caller. Returns only on error.
async fn feed(mut input: Streaming<wire::BuildRequest>, upload: Upload) -> Result<std::convert::Infallible, Status> {
    while let Some(message) = input.message().await? {
        if matches!(message.part, None | Some(build_request::Part::Begin(_))) {
            return Err(Status::invalid_argument("after the first message only what the node asks for may follow"));
        }
        // A node that stops accepting data gives the reason in its response.
        _ = upload.send_build(message).await;
    }
    // The caller has finished sending but is still receiving.
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use roster_controller_planner::world::{World, node_id};
    use roster_model::node::NodeDescription;

    use super::*;

    #[test]
    fn a_stack_is_rebuilt_for_the_architecture_that_it_has() {
        let mut world = World::default();
        for (node, architecture) in [("amd", "x86_64"), ("arm", "aarch64")] {
            world.describe(node, NodeDescription { architecture: architecture.to_owned(), ..Default::default() });
        }
        world.put(&[("db", roster_model::spec::ServiceSpec::of_image("db:1", 1))], false);
        let stack = roster_controller_planner::world::service_id("db").stack;
        for (node, architecture) in [("amd", "x86_64"), ("arm", "aarch64")] {
            world.note_architectures("db:1", &[architecture]);
            assert_eq!(candidates(&world.state, "", stack.as_str(), "", &[]).expect("two")[0], node_id(node));
        }

        // The service's own image counts for more than those of all others.
        let spec = |image| roster_model::spec::ServiceSpec::of_image(image, 1);
        world.put(&[("db", spec("db:1")), ("cache", spec("db:1")), ("web", spec("web@sha256:1"))], false);
        world.note_architectures("db:1", &["aarch64"]);
        world.note_architectures("web@sha256:1", &["x86_64"]);
        let nodes = candidates(&world.state, "", stack.as_str(), "", &["web".to_owned()]).expect("two");
        assert_eq!(nodes[0], node_id("amd"));
    }

    #[test]
    fn only_nodes_of_the_platform_are_asked() {
        let mut world = World::default();
        world.describe("amd", NodeDescription::default());
        world.describe("arm", NodeDescription { architecture: "aarch64".to_owned(), ..Default::default() });
        for project in ["a", "b", "c", "d"] {
            let node = candidates(&world.state, "", project, "linux/arm64/v8", &[]).expect("one");
            assert_eq!(node, [node_id("arm")]);
        }
        let refused = candidates(&world.state, "", "a", "riscv64", &[]).expect_err("there is none");
        assert_eq!(refused.message(), "no node that is Ready can build for riscv64");
    }
}
