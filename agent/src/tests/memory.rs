//! An in-memory runtime for tests. It enforces realistic rules: a container that was not started cannot be stopped, an
//! exited one stays until it is removed, and all outlive the agent that created them.
//!
//! A container's command selects its behavior: `exit N` exits at once, `stubborn` ignores the stop signal, `saving`
//! handles it but does not exit, and anything else runs until it is stopped. The image `absent` is unavailable. Tests
//! control everything else: they make containers exit, probes fail, and operations fail or take time.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::Ipv4Addr,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use roster_agent_builder::BuildInput;
use roster_agent_containers::{
    Ended, Exit, Exposure, Observed, Phase, Prepared, Probed, Runtime, RuntimeError, Started, StopSignal,
    linux::live::{LiveInput, LiveOutput},
};
use roster_agent_image::Archive;
use roster_agent_network::{InboundConnection, NetworkEndpoint, Publication};
use roster_model::{
    assignment::Assignment,
    cause::Cause,
    id::TaskId,
    report::ImageInfo,
    spec::{ExposedPort, Hook, NetworkMode, Protocol, TaskSpec},
};
use roster_proto::wire::{
    self, container_answer::Answer, container_request, dispatch_client::DispatchClient, fault_order, live_input::Input,
    live_output::Output, live_work::Work, volume_request,
};
use roster_shim::clock::{self, BootTime};
use tokio::sync::{mpsc, oneshot, watch};
use tonic::transport::Channel;

use crate::session::{Failure, Handlers};

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

#[derive(Debug, Default)]
pub(crate) struct MemoryRuntime {
    world: Mutex<World>,
}

#[derive(Debug, Default)]
struct World {
    containers: BTreeMap<TaskId, Container>,
    started: u32,
    published: Vec<Publication>,
    /// Every call that changes something, in order: `start a`, `publish 8080->10.0.0.2:80`.
    calls: Vec<String>,
    failures: BTreeMap<&'static str, VecDeque<RuntimeError>>,
    delays: BTreeMap<&'static str, Duration>,
    prepared: Prepared,
    listening: BTreeSet<u16>,
    connections: Vec<InboundConnection>,
    lease: Option<BootTime>,
}

#[derive(Debug)]
struct Container {
    phase: watch::Sender<Phase>,
    stubborn: bool,
    stop_signal: StopSignal,
    frozen: bool,
    sick: Option<String>,
}

impl MemoryRuntime {
    pub(crate) fn calls(&self) -> Vec<String> {
        self.world().calls.clone()
    }

    pub(crate) fn phase(&self, task: &TaskId) -> Option<Phase> {
        self.world().containers.get(task).map(|container| container.phase.borrow().clone())
    }

    pub(crate) fn published(&self) -> Vec<Publication> {
        self.world().published.clone()
    }

    /// Makes the container exit on its own.
    pub(crate) fn end(&self, task: &TaskId, how: Exit) {
        self.world().end(task, how);
    }

    /// Makes probes of the container fail with this output, or pass again if it is `None`.
    pub(crate) fn set_sick(&self, task: &TaskId, output: Option<&str>) {
        if let Some(container) = self.world().containers.get_mut(task) {
            container.sick = output.map(str::to_owned);
        }
    }

    /// Makes the container vanish, as everything in /run does when the host reboots.
    pub(crate) fn lose(&self, task: &TaskId) {
        self.world().containers.remove(task);
    }

    /// Makes the next calls of the operation `verb` fail, one for each error.
    pub(crate) fn fail(&self, verb: &'static str, errors: impl IntoIterator<Item = RuntimeError>) {
        self.world().failures.entry(verb).or_default().extend(errors);
    }

    pub(crate) fn slow_down(&self, verb: &'static str, delay: Duration) {
        self.world().delays.insert(verb, delay);
    }

    /// The time until which singletons may run.
    pub(crate) fn lease(&self) -> Option<BootTime> {
        self.world().lease
    }

    /// Sets what `prepare` returns for every image.
    pub(crate) fn set_image(&self, prepared: Prepared) {
        self.world().prepared = prepared;
    }

    pub(crate) fn open_port(&self, port: u16) {
        self.world().listening.insert(port);
    }

    pub(crate) fn set_connections(&self, connections: &[InboundConnection]) {
        self.world().connections = connections.to_vec();
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().expect("nothing panics while it holds the lock")
    }

    /// Starts every operation: applies its delay, records the call, and returns its scripted failure.
    async fn enter(&self, verb: &'static str, detail: &str) -> Result<(), RuntimeError> {
        let delay = self.world().delays.get(verb).copied();
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
        let mut world = self.world();
        world.calls.push(format!("{verb} {detail}").trim_end().to_owned());
        match world.failures.get_mut(verb).and_then(VecDeque::pop_front) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

impl World {
    fn end(&mut self, task: &TaskId, how: Exit) {
        if let Some(container) = self.containers.get(task) {
            container.phase.send_if_modified(|phase| {
                let running = matches!(phase, Phase::Running(_));
                if running {
                    *phase = Phase::Ended(Ended::new(how, clock::now()));
                }
                running
            });
        }
    }
}

pub(crate) fn error(step: &str, transient: bool) -> RuntimeError {
    RuntimeError { cause: Cause::StartFailed { step: step.to_owned(), error: "as the test wants".into() }, transient }
}

fn unknown(task: &TaskId) -> RuntimeError {
    RuntimeError {
        cause: Cause::StartFailed { step: "find the container".into(), error: format!("there is no {task}") },
        transient: false,
    }
}

impl Runtime for MemoryRuntime {
    async fn list(&self) -> Result<Vec<Observed>, RuntimeError> {
        self.enter("list", "").await?;
        let world = self.world();
        let observed = |(task, container): (&TaskId, &Container)| Observed {
            task: task.clone(),
            phase: container.phase.borrow().clone(),
            frozen: container.frozen,
            oom_kills: 0,
        };
        Ok(world.containers.iter().map(observed).collect())
    }

    async fn prepare(&self, spec: &TaskSpec) -> Result<Prepared, RuntimeError> {
        self.enter("prepare", &spec.image).await?;
        if spec.image == "absent" {
            let cause = Cause::ImageUnavailable { image: spec.image.clone(), reason: "it is absent".into() };
            return Err(RuntimeError { cause, transient: false });
        }
        Ok(self.world().prepared.clone())
    }

    async fn start(&self, assignment: &Assignment, _: &[NetworkEndpoint]) -> Result<Started, RuntimeError> {
        self.enter("start", assignment.task.as_str()).await?;
        let mut world = self.world();
        let may_replace =
            |old: &Container| assignment.restart_policy.is_some() && matches!(*old.phase.borrow(), Phase::Ended(_));
        assert!(
            world.containers.get(&assignment.task).is_none_or(may_replace),
            "{} is started beside its leftover",
            assignment.task
        );
        assert!(
            !assignment.spec.singleton || world.lease.is_some_and(|until| until > BootTime::now()),
            "{} is started without a lease",
            assignment.task
        );
        world.started += 1;
        let number = world.started;
        let bridge = assignment.spec.network == NetworkMode::Bridge;
        let address = bridge.then(|| Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 0, 1)) + number));
        let started = Started { pid: 1000 + number, address, at: clock::now(), since_boot: BootTime::now() };
        let command = assignment.spec.command.clone().unwrap_or_default();
        let is_saving = command.first().is_some_and(|word| word == "saving");
        let stubborn = is_saving || command.first().is_some_and(|word| word == "stubborn");
        let stop_signal = if is_saving { StopSignal::Handled } else { StopSignal::Unhandled };
        let (phase, _) = watch::channel(Phase::Running(started.clone()));
        world
            .containers
            .insert(assignment.task.clone(), Container { phase, stubborn, stop_signal, frozen: false, sick: None });
        if let [word, code] = command.as_slice()
            && word == "exit"
        {
            let code = code.parse().expect("tests write `exit N`");
            world.end(&assignment.task, Exit::Code(code));
        }
        Ok(started)
    }

    async fn begun(&self, _: &TaskId) {}

    async fn ended(&self, task: &TaskId) -> Result<Ended, RuntimeError> {
        let mut phase = self
            .world()
            .containers
            .get(task)
            .map(|container| container.phase.subscribe())
            .ok_or_else(|| unknown(task))?;
        let last = phase.wait_for(|phase| !matches!(phase, Phase::Running(_))).await;
        match last.as_deref() {
            Ok(Phase::Ended(ended)) => Ok(ended.clone()),
            _ => Err(unknown(task)),
        }
    }

    async fn freeze(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.enter("freeze", task.as_str()).await?;
        self.world().containers.get_mut(task).ok_or_else(|| unknown(task))?.frozen = true;
        Ok(())
    }

    async fn thaw(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.enter("thaw", task.as_str()).await?;
        self.world().containers.get_mut(task).ok_or_else(|| unknown(task))?.frozen = false;
        Ok(())
    }

    async fn stop(&self, task: &TaskId) -> Result<StopSignal, RuntimeError> {
        self.enter("stop", task.as_str()).await?;
        let mut world = self.world();
        let container = world.containers.get_mut(task).ok_or_else(|| unknown(task))?;
        container.frozen = false;
        let stop_signal = container.stop_signal;
        if !container.stubborn {
            world.end(task, Exit::Signal(SIGTERM));
        }
        Ok(stop_signal)
    }

    async fn kill(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.enter("kill", task.as_str()).await?;
        self.world().end(task, Exit::Signal(SIGKILL));
        Ok(())
    }

    async fn defer_snapshots(&self, _: &TaskId) -> impl Send {}

    async fn probe(&self, task: &TaskId, _: &[String], _: Duration) -> Result<Probed, RuntimeError> {
        let mut world = self.world();
        let container = world.containers.get(task).ok_or_else(|| unknown(task))?;
        if container.frozen {
            world.calls.push(format!("probe {task} while it stands still"));
            return Ok(Probed { code: None, output: String::new() });
        }
        Ok(match &container.sick {
            None => Probed { code: Some(0), output: String::new() },
            Some(output) => Probed { code: Some(1), output: output.clone() },
        })
    }

    async fn connect(&self, _: &TaskId, _: u16) -> std::io::Result<tokio::net::TcpStream> {
        Err(std::io::ErrorKind::ConnectionRefused.into())
    }

    async fn listening_ports(&self, _: &TaskId, _: bool) -> std::io::Result<BTreeSet<ExposedPort>> {
        Ok(self.world().listening.iter().map(|&port| ExposedPort { port, protocol: Protocol::Tcp }).collect())
    }

    async fn bound_ports(&self, _: &TaskId) -> std::io::Result<BTreeSet<u16>> {
        Ok(self.world().listening.iter().copied().collect())
    }

    async fn inbound_connections(&self, _: &TaskId) -> std::io::Result<Vec<InboundConnection>> {
        Ok(self.world().connections.clone())
    }

    /// The hook `false` fails, and `hang` never returns.
    async fn run_hook(&self, task: &TaskId, hook: &Hook) -> Result<Probed, RuntimeError> {
        let command = hook.command.join(" ");
        self.enter("hook", &format!("{task} {command}")).await?;
        if command == "hang" {
            std::future::pending::<()>().await;
        }
        Ok(Probed { code: Some(i32::from(command == "false")), output: "its output\n".to_owned() })
    }

    async fn keep(&self, task: &TaskId) -> Result<bool, RuntimeError> {
        self.enter("keep", task.as_str()).await?;
        let mut world = self.world();
        world.end(task, Exit::Signal(SIGKILL));
        match world.containers.get(task) {
            Some(container) => _ = container.phase.send_replace(Phase::Kept),
            None => return Ok(false),
        }
        Ok(true)
    }

    async fn remove(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.enter("remove", task.as_str()).await?;
        let mut world = self.world();
        world.end(task, Exit::Signal(SIGKILL));
        world.containers.remove(task);
        Ok(())
    }

    fn extend_lease(&self, until: BootTime) -> Result<(), RuntimeError> {
        self.world().lease = Some(until);
        Ok(())
    }

    async fn publish(&self, exposure: &Exposure) -> Result<(), RuntimeError> {
        let shown = |port: &Publication| {
            let backends: Vec<String> =
                port.backends.iter().map(|(address, target)| format!("{address}:{target}")).collect();
            format!("{}->{}", port.port, backends.join(","))
        };
        self.enter("publish", &exposure.ports.iter().map(shown).collect::<Vec<_>>().join(" ")).await?;
        self.world().published = exposure.ports.clone();
        Ok(())
    }
}

/// A mock of the agent's request handlers. Each task's log is its own id; an image is stored only as its archive's
/// size.
#[derive(Debug, Default)]
pub(crate) struct MemoryServices {
    images: Mutex<Vec<ImageInfo>>,
}

impl MemoryServices {
    fn add(&self, name: String, size: u64) -> Vec<ImageInfo> {
        let node = roster_model::id::NodeId::new("memory").expect("a constant name");
        let (id, labels) = (format!("sha256:{name}"), BTreeMap::new());
        let image =
            ImageInfo { node, id, names: vec![name], size, created: None, labels, creators: Default::default() };
        self.images.lock().expect("no panic under this lock").push(image.clone());
        vec![image]
    }
}

impl Handlers for MemoryServices {
    fn connected(&self, _controller: Option<DispatchClient<Channel>>) {}

    async fn run_background_work(
        &self,
        _: tokio::sync::watch::Receiver<crate::reconcile::DesiredState>,
    ) -> std::convert::Infallible {
        std::future::pending().await
    }

    async fn logs(
        &self,
        task: &TaskId,
        query: wire::LogQuery,
        lines: mpsc::Sender<wire::LogLines>,
    ) -> Result<(), Failure> {
        if task.as_str().starts_with("absent") {
            return Err(Failure::NotFound(format!("no log of task {task}")));
        }
        loop {
            let line = wire::LogLine { nanos: 1, line: task.to_string().into(), ..Default::default() };
            if lines.send(wire::LogLines { lines: vec![line], rotated_before: None }).await.is_err() || !query.follow {
                return Ok(());
            }
        }
    }

    async fn containers(
        &self,
        request: container_request::Request,
        answers: mpsc::Sender<wire::ContainerAnswer>,
    ) -> Result<(), Failure> {
        match request {
            container_request::Request::Signal(signal) => {
                for task in signal.tasks {
                    let answer = match task.starts_with("absent") {
                        true => Answer::Refused(format!("there is no {task}")),
                        false => Answer::Done(wire::container_answer::Done {}),
                    };
                    if answers.send(wire::ContainerAnswer { task, answer: Some(answer) }).await.is_err() {
                        break;
                    }
                }
                Ok(())
            }
            _ => Err(Failure::Invalid("these containers are entries in a map".to_owned())),
        }
    }

    async fn figures(&self, _: &wire::Measure) -> wire::Figures {
        wire::Figures::default()
    }

    async fn proxy_statistics(&self) -> Result<Option<roster_proxy::Statistics>, Failure> {
        Ok(None)
    }

    async fn certificates(&self) -> roster_proxy::Certificates {
        roster_proxy::Certificates::default()
    }

    async fn set_certificates(&self, _: roster_proxy::Certificates) -> Result<(), roster_agent_network::NetworkError> {
        Ok(())
    }

    /// Echoes the input.
    async fn live(&self, task: &TaskId, _: Work, mut input: LiveInput, output: LiveOutput) -> Result<(), Failure> {
        if task.as_str().starts_with("absent") {
            return Err(Failure::NotFound(format!("task {task} does not run here")));
        }
        let say = |text| output.send(wire::LiveOutput { output: Some(text) });
        while let Some(heard) = futures::StreamExt::next(&mut input).await {
            let text = match heard.map_err(Failure::Unavailable)? {
                Input::Data(data) => Output::Stdout(data),
                Input::End(_) => Output::Exit(wire::LiveExit::default()),
                Input::Detach(_) => Output::Detached(wire::LiveDetached {}),
                Input::Resize(_) | Input::Signal(_) => continue,
            };
            let last = matches!(text, Output::Exit(_) | Output::Detached(_));
            if say(text).await.is_err() || last {
                return Ok(());
            }
        }
        Err(Failure::Unavailable("the caller disconnected".to_owned()))
    }

    async fn volumes(
        &self,
        _: volume_request::Request,
        _: Archive,
        _: mpsc::Sender<wire::VolumeAnswer>,
    ) -> Result<(), Failure> {
        Err(Failure::Invalid("there are no volumes in memory".to_owned()))
    }

    async fn build(
        &self,
        _: wire::BuildOrder,
        _: BuildInput,
        _: mpsc::Sender<wire::BuildEvent>,
    ) -> Result<(), Failure> {
        Err(Failure::Precondition("this node builds nothing".to_owned()))
    }

    async fn examine(&self) -> Result<wire::HostState, Failure> {
        Err(Failure::Precondition("this node has no host".to_owned()))
    }

    async fn prepare(&self, _: &Assignment) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn make_program_image(&self, _: &str, _: String) -> Result<Vec<ImageInfo>, Failure> {
        Err(Failure::Precondition("this node has no host".to_owned()))
    }

    async fn faults(&self, _: fault_order::Order) -> Result<wire::FaultAnswer, Failure> {
        Err(Failure::Precondition("this node does not support fault injection".to_owned()))
    }

    async fn verify(&self, _: &str, _: wire::RegistryLogin) -> Result<(), Failure> {
        Ok(())
    }

    async fn search(&self, _: wire::SearchImagesRequest) -> Result<wire::SearchImagesResponse, Failure> {
        Ok(wire::SearchImagesResponse::default())
    }

    async fn push(&self, push: wire::PushImageRequest, _: mpsc::Sender<wire::ImagePushed>) -> Result<(), Failure> {
        Err(Failure::NotFound(push.reference))
    }

    async fn tag(&self, reference: &str, _: &str) -> Result<Vec<ImageInfo>, Failure> {
        Err(Failure::NotFound(reference.to_owned()))
    }

    async fn settle_names(&self, _: &str, _: &[String]) -> Result<Vec<ImageInfo>, Failure> {
        Ok(Vec::new())
    }

    async fn look(&self, _: &[String]) -> Vec<wire::ImageSeen> {
        Vec::new()
    }

    async fn resolve(&self, asked: wire::ImageResolve) -> Result<wire::ImageSeen, Failure> {
        Err(Failure::NotFound(asked.reference))
    }

    async fn inspect(&self, reference: &str) -> Result<wire::ImageDetails, Failure> {
        Err(Failure::NotFound(reference.to_owned()))
    }

    async fn prune(&self, _: bool, _: BTreeSet<String>, _: Option<Vec<String>>) -> Result<wire::PrunedImages, Failure> {
        Ok(wire::PrunedImages::default())
    }

    async fn save(&self, save: wire::ImageSave, _: mpsc::Sender<Bytes>) -> Result<(), Failure> {
        Err(Failure::NotFound(save.reference))
    }

    async fn care(&self, _: BTreeSet<String>, _: Vec<String>) -> Result<Vec<wire::ImageKept>, Failure> {
        Ok(Vec::new())
    }

    async fn offer(&self, offer: wire::ImageOffer, _: oneshot::Sender<wire::ImageOffered>) -> Result<(), Failure> {
        Err(Failure::NotFound(offer.reference))
    }

    async fn load(&self, mut archive: Archive, _: Vec<String>) -> Result<Vec<ImageInfo>, Failure> {
        let mut size = 0;
        while let Some(chunk) = futures::StreamExt::next(&mut archive).await {
            size += chunk.map_err(|error| Failure::Unavailable(error.to_string()))?.len() as u64;
        }
        Ok(self.add("loaded:latest".into(), size))
    }

    async fn import(&self, import: wire::ImportImage, _: Archive) -> Result<Vec<ImageInfo>, Failure> {
        Ok(self.add(import.name, 0))
    }

    async fn pull(&self, pull: wire::ImagePull) -> Result<Vec<ImageInfo>, Failure> {
        Ok(self.add(pull.reference, 0))
    }

    async fn images(&self) -> Result<Vec<ImageInfo>, Failure> {
        Ok(self.images.lock().expect("no panic under this lock").clone())
    }

    fn stored_layers(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn lost_by_removal(&self, reference: &str, needed: BTreeSet<String>) -> Result<BTreeSet<String>, Failure> {
        Ok(needed.into_iter().filter(|image| image == reference).collect())
    }

    async fn remove(&self, reference: &str, in_use: BTreeSet<String>) -> Result<Vec<ImageInfo>, Failure> {
        if in_use.contains(reference) {
            return Err(Failure::Precondition(format!("{reference} is in use")));
        }
        let mut images = self.images.lock().expect("no panic under this lock");
        let at = images.iter().position(|image| image.names.iter().any(|name| name == reference));
        at.map(|at| vec![images.remove(at)]).ok_or_else(|| Failure::NotFound(format!("no image {reference}")))
    }
}
