//! Nodes of different CPU architectures, whose mock agents have an image store and a registry.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use roster_model::{
    cause::Cause,
    spec::{Mode, ServiceSpec, StackSpec},
    task::{Desired, Task},
};
use roster_proto::wire::{self, answer_part::Part, failure::Kind, load_image_request, request::Request};
use tokio::task::JoinHandle;
use tonic::Status;

use crate::harness::{Agent, Controller, Images, converged, hello};

const LOADED: &str = "loaded:1";
/// The registry's images, with their architectures.
const REGISTRY: [(&str, &[&str]); 2] = [("both:1", &["amd64", "arm64"]), ("arm-only:1", &["arm64"])];

struct Cluster {
    controller: Controller,
    agents: Vec<JoinHandle<()>>,
    registry_requests: Arc<AtomicUsize>,
}

impl Cluster {
    async fn start(nodes: &[&'static str]) -> Self {
        let controller = Controller::start().await;
        let mut cluster = Self { controller, agents: Vec::new(), registry_requests: Arc::default() };
        for architecture in nodes {
            cluster.join(architecture).await;
        }
        cluster
    }

    /// The node is named after its architecture.
    async fn join(&mut self, architecture: &'static str) {
        let mut hello = hello(&architecture.replace('_', "-"));
        let description = hello.description.as_mut().expect("a description");
        description.architecture = architecture.to_owned();
        let agent = Agent::join_with(self.controller.connect().await, hello, Images::AnsweredByTest).await;
        self.agents.push(tokio::spawn(serve(agent, architecture, self.registry_requests.clone())));
    }

    /// Loads a mock archive, whose content is the architecture of its image. Returns the nodes that store it.
    async fn load(&self, architecture: &'static str) -> Result<Vec<String>, Status> {
        let header = wire::LoadImageHeader { on_demand: true, ..Default::default() };
        let parts =
            [load_image_request::Part::Header(header), load_image_request::Part::Data(Bytes::from(architecture))];
        let parts = tokio_stream::iter(parts.map(|part| wire::LoadImageRequest { part: Some(part) }));
        let loaded = self.controller.control().load_image(parts).await?.into_inner();
        Ok(loaded.images.into_iter().map(|image| image.node).collect())
    }

    async fn apply(&self, image: &str, mode: Mode) {
        let services = [("web".parse().expect("a name"), ServiceSpec { mode, ..ServiceSpec::of_image(image, 1) })];
        let stack = StackSpec::of_services("shop".parse().expect("a name"), services.into());
        self.controller.apply(stack).await.expect("applied");
    }

    /// Waits until the service has converged with its replicas on these nodes.
    async fn runs_on(&self, nodes: &[&str]) {
        let is_there = |seen: &wire::WatchResponse| {
            let live = tasks(seen).into_iter().filter(|task| !task.status.state.is_terminal());
            let mut found: Vec<String> = live.filter_map(|task| Some(task.node?.to_string())).collect();
            found.sort();
            converged(seen) && found == nodes
        };
        self.controller.watch(&format!("replicas on {nodes:?}"), is_there).await;
    }

    async fn stop(self) {
        for agent in self.agents {
            agent.abort();
            assert!(agent.await.expect_err("it runs until it is aborted").is_cancelled());
        }
        self.controller.stop().await;
    }
}

fn tasks(seen: &wire::WatchResponse) -> Vec<Task> {
    seen.tasks.iter().map(|task| task.clone().try_into().expect("a task")).collect()
}

/// Runs the node's tasks, and answers the requests about images.
async fn serve(mut agent: Agent, own: &'static str, registry_requests: Arc<AtomicUsize>) {
    let seen = |images| Part::ImagesSeen(wire::ImagesSeen { images });
    let stored = |images| Part::Images(wire::Images { images });
    let mut loaded: Option<String> = None;
    loop {
        // A container of another architecture never gets to run.
        let is_foreign = |image: &str| image == "arm-only:1" && own != "aarch64";
        if !agent.set.tasks.values().any(|it| it.desired == Desired::Run && is_foreign(&it.spec.image)) {
            agent.carry_out().await;
        }
        let Some(request) = agent.requests.pop() else {
            agent.step().await.expect("the session goes on");
            continue;
        };
        let part = match request.request.clone().expect("a request") {
            Request::ImageLook(look) => {
                let image = loaded.clone().filter(|_| look.references.iter().any(|it| it == LOADED));
                let reference = LOADED.to_owned();
                let image = image.map(|it| wire::ImageSeen {
                    reference,
                    given: true,
                    architectures: vec![it],
                    ..Default::default()
                });
                seen(Vec::from_iter(image))
            }
            Request::ImageResolve(resolve) => {
                registry_requests.fetch_add(1, Ordering::Relaxed);
                let (_, listed) = REGISTRY.iter().find(|(name, _)| *name == resolve.reference).expect("it is there");
                let architectures = listed.iter().map(ToString::to_string).collect();
                seen(vec![wire::ImageSeen { architectures, ..Default::default() }])
            }
            Request::ImageLoad(load) => {
                let upload = wire::UploadRequest { request_id: request.id.clone() };
                let mut upload = agent.dispatch.upload(upload).await.expect("an upload").into_inner();
                let mut id = String::new();
                while let Some(chunk) = upload.message().await.expect("a chunk") {
                    id += str::from_utf8(&chunk.data).expect("text");
                }
                let is_stored = id == own || !load.node_architectures.contains(&id);
                loaded = is_stored.then(|| id.clone()).or(loaded);
                let image = wire::ImageInfo { id, names: vec![LOADED.to_owned()], ..Default::default() };
                stored(Vec::from_iter(is_stored.then_some(image)))
            }
            Request::ImagePull(_) => stored(vec![wire::ImageInfo::default()]),
            _ => Part::Failure(wire::Failure { kind: Kind::NotFound.into(), ..Default::default() }),
        };
        agent.answer(&request, vec![part]).await.expect("answered");
    }
}

#[tokio::test]
async fn a_registry_image_runs_on_the_architectures_of_its_index() {
    let cluster = Cluster::start(&["aarch64", "x86_64"]).await;
    cluster.apply("arm-only:1", Mode::Replicated { replicas: 2 }).await;
    cluster.runs_on(&["aarch64", "aarch64"]).await;
    cluster.apply("both:1", Mode::Global).await;
    cluster.runs_on(&["aarch64", "x86-64"]).await;

    let pull = wire::PullImageRequest { reference: "arm-only:1".to_owned(), ..Default::default() };
    let pulled = cluster.controller.control().pull_image(pull).await.expect("pulled").into_inner().images;
    assert_eq!(pulled.iter().map(|image| image.node.as_str()).collect::<Vec<_>>(), ["aarch64"]);
    cluster.stop().await;
}

#[tokio::test]
async fn the_registry_is_asked_once_a_second_architecture_joins() {
    let mut cluster = Cluster::start(&["aarch64"]).await;
    cluster.apply("arm-only:1", Mode::Global).await;
    cluster.runs_on(&["aarch64"]).await;
    assert_eq!(cluster.registry_requests.load(Ordering::Relaxed), 0);
    cluster.join("x86_64").await;
    assert!(cluster.registry_requests.load(Ordering::Relaxed) > 0, "the lookup ends before the node is Ready");
    cluster.runs_on(&["aarch64"]).await;
    let seen = cluster.controller.watch("convergence", converged).await;
    assert_eq!(tasks(&seen).len(), 1, "the new node never had a task");
    cluster.stop().await;
}

#[tokio::test]
async fn a_service_follows_the_variants_that_are_loaded() {
    let cluster = Cluster::start(&["aarch64", "x86_64"]).await;
    assert_eq!(cluster.load("x86_64").await.expect("loaded"), ["x86-64"]);
    cluster.apply(LOADED, Mode::Global).await;
    cluster.runs_on(&["x86-64"]).await;
    assert_eq!(cluster.load("aarch64").await.expect("loaded"), ["aarch64"]);
    cluster.runs_on(&["aarch64", "x86-64"]).await;
    assert_eq!(cluster.registry_requests.load(Ordering::Relaxed), 0);
    cluster.stop().await;
}

#[tokio::test]
async fn a_replica_without_a_matching_node_says_why_and_waits_for_one() {
    let mut cluster = Cluster::start(&["x86_64"]).await;
    assert_eq!(cluster.load("aarch64").await.expect("loaded"), ["x86-64"]);
    cluster.apply(LOADED, Mode::Replicated { replicas: 1 }).await;
    let cause =
        |seen: &wire::WatchResponse| tasks(seen).pop()?.status.cause.filter(|it| matches!(it, Cause::NoNode { .. }));
    let seen = cluster.controller.watch("a cause", |seen| cause(seen).is_some()).await;
    assert_eq!(
        cause(&seen).expect("a cause").to_string(),
        "no node can take it: x86-64 has the architecture x86_64, but the image is only for aarch64"
    );
    cluster.join("aarch64").await;
    cluster.runs_on(&["aarch64"]).await;
    cluster.stop().await;
}

/// Each query is a round trip to every node, for which an apply waits.
#[tokio::test]
async fn one_query_gives_a_plan_the_id_and_the_architecture_of_a_loaded_image() {
    let controller = Controller::start().await;
    let mut agent = Agent::join_with(controller.connect().await, hello("vm1"), Images::AnsweredByTest).await;
    let mut queries = Vec::new();
    let respond = async {
        loop {
            while let Some(request) = agent.requests.pop() {
                let Some(Request::ImageLook(look)) = &request.request else { continue };
                queries.extend(look.references.clone());
                let id = format!("sha256:{}", "1".repeat(64));
                let image = wire::ImageSeen { reference: LOADED.to_owned(), id, given: true, ..Default::default() };
                let part = Part::ImagesSeen(wire::ImagesSeen { images: vec![image] });
                agent.answer(&request, vec![part]).await.expect("answered");
            }
            agent.step().await.expect("the session goes on");
        }
    };
    let services = [("web".parse().expect("a name"), ServiceSpec::of_image(LOADED, 1))];
    let stack = StackSpec::of_services("shop".parse().expect("a name"), services.into());
    let mut control = controller.control();
    tokio::select! {
        plan = control.plan(wire::PlanRequest { stack: Some(stack.into()), ..Default::default() }) => {
            plan.expect("planned");
        }
        () = respond => {}
    }
    assert_eq!(queries, [LOADED]);
    drop(agent);
    controller.stop().await;
}
