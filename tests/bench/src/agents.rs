//! A thousand simulated agents that execute everything instantly, against one real group of controllers.
//!
//! They use the agent protocol on the leader's socket and report every task as running as soon as it is assigned. This
//! measures the controllers' part: placement, dispatch and processing the reports.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use roster_model::{
    assignment::{AssignmentDiff, AssignmentSet},
    cause::Cause,
    id::TaskId,
    node::{Capacity, NodeDescription},
    task::{Desired, TaskReport, TaskState, TaskStatus},
    time::Timestamp,
};
use roster_proto::{
    AGENT_PROTOCOL,
    wire::{
        self, AgentMessage, agent_message::Message as Said, controller_message::Message as Told,
        dispatch_client::DispatchClient,
    },
};
use roster_tests::{
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    netns::Netns,
};
use roster_util::task::start_blocking;
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::{weight, wire as connect};

const AGENTS: usize = 1_000;
/// Many sessions share a connection, which real agents never do, because the test machine has two cores.
const CONNECTIONS: usize = 20;
/// Two services, each of the maximum size.
const TASKS: usize = 20_000;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The agents are blocked while the benchmark waits for rctl.
const RCTL_POLL_INTERVAL: Duration = Duration::from_millis(500);
const QUEUE: usize = 64;

/// The benchmark's results.
#[derive(Debug)]
pub struct Figures {
    /// Seconds from the apply to the last report's acknowledgement.
    pub placed: f64,
    /// Seconds from an agent's failure until the last of its tasks runs elsewhere.
    pub replaced: f64,
    /// Upper bound on the duration of any plan in that time, in milliseconds.
    pub longest_plan: f64,
    /// The leader's resident memory, in MiB.
    pub memory: f64,
}

/// Number of running tasks, according to the controllers' acknowledgements.
pub(super) type Running = Arc<AtomicUsize>;

pub(super) struct Agent {
    node: String,
    set: AssignmentSet,
    reported: BTreeMap<TaskId, TaskState>,
    /// Number of started tasks in each unacknowledged batch.
    pending: BTreeMap<u64, usize>,
    next_batch: u64,
    mine: usize,
    running: Running,
    messages: mpsc::Sender<AgentMessage>,
    dispatch: DispatchClient<Channel>,
}

impl Drop for Agent {
    /// The tasks of a dead agent no longer count as running.
    fn drop(&mut self) {
        self.running.fetch_sub(self.mine, Ordering::Relaxed);
    }
}

impl Agent {
    async fn say(&self, message: Said) -> Result<(), String> {
        let sent = self.messages.send(AgentMessage { message: Some(message) }).await;
        sent.map_err(|_| format!("the session of {} ended", self.node))
    }

    pub(super) async fn live(
        channel: Channel,
        node: String,
        description: NodeDescription,
        running: Running,
    ) -> Result<(), String> {
        let (messages, stream) = mpsc::channel(QUEUE);
        let mut agent = Self {
            node,
            set: AssignmentSet::default(),
            reported: BTreeMap::new(),
            pending: BTreeMap::new(),
            next_batch: 1,
            mine: 0,
            running,
            messages,
            dispatch: DispatchClient::new(channel),
        };
        agent.say(Said::Hello(hello(&agent.node, description))).await?;
        let opened = agent.dispatch.session(ReceiverStream::new(stream)).await;
        let mut session = opened.map_err(|status| format!("{}: {status}", agent.node))?.into_inner();
        let mut beat = tokio::time::interval(Duration::from_secs(1));
        let mut number = 0;
        loop {
            tokio::select! {
                _ = beat.tick() => {
                    number += 1;
                    agent.say(Said::Heartbeat(wire::Heartbeat { number, description: None })).await?;
                }
                received = session.message() => {
                    let received = received.map_err(|status| format!("{}: {status}", agent.node))?;
                    let received = received.and_then(|message| message.message).ok_or("the controller ended a session")?;
                    agent.hear(received).await?;
                }
            }
        }
    }

    async fn hear(&mut self, received: Told) -> Result<(), String> {
        match received {
            Told::Set(set) => {
                self.set = set.try_into().map_err(|error| format!("a set: {error}"))?;
                self.settle().await
            }
            Told::Diff(diff) => {
                let diff = AssignmentDiff::try_from(diff).map_err(|error| format!("an increment: {error}"))?;
                self.set.apply(diff).map_err(|error| format!("an increment: {error}"))?;
                self.carry_out().await
            }
            Told::StatusAck(ack) => {
                let added = self.pending.remove(&ack.number).unwrap_or_default();
                self.mine += added;
                self.running.fetch_add(added, Ordering::Relaxed);
                Ok(())
            }
            Told::Request(request) => {
                // The node has no images or volumes to report. The leader may no longer wait for that.
                let empty = [wire::AnswerPart { part: Some(wire::answer_part::Part::RequestId(request.id)) }];
                _ = self.dispatch.answer(tokio_stream::iter(empty)).await;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    async fn settle(&mut self) -> Result<(), String> {
        self.carry_out().await?;
        self.say(Said::Settled(wire::Settled { generation: self.set.generation.0 })).await
    }

    async fn carry_out(&mut self) -> Result<(), String> {
        let now = Timestamp::from(SystemTime::now());
        let mut reports = Vec::new();
        let mut started = 0;
        for (id, assignment) in &self.set.tasks {
            let state = match assignment.desired {
                Desired::Run => TaskState::Running,
                Desired::Stop(_) => TaskState::Shutdown,
            };
            if self.reported.get(id).is_some_and(|reported| *reported >= state) {
                continue;
            }
            let mut status = TaskStatus::new(state, now);
            status.started = Some(now);
            status.address = assignment.addresses.values().next().copied();
            if let Desired::Stop(reason) = &assignment.desired {
                status.cause = Some(Cause::Stopped { reason: reason.clone() });
            } else {
                started += 1;
            }
            self.reported.insert(id.clone(), state);
            reports.push(TaskReport { task: id.clone(), status }.into());
        }
        if reports.is_empty() {
            return Ok(());
        }
        let number = self.next_batch;
        self.next_batch += 1;
        self.pending.insert(number, started);
        self.say(Said::Statuses(wire::StatusBatch { number, reports, ..Default::default() })).await
    }
}

pub(super) fn description(node: &str) -> NodeDescription {
    NodeDescription {
        hostname: node.to_owned(),
        capacity: Capacity { nano_cpus: 4_000_000_000, memory: 8 << 30 },
        agent_version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Default::default()
    }
}

fn hello(node: &str, description: NodeDescription) -> wire::Hello {
    wire::Hello {
        node: node.to_owned(),
        description: Some(description.into()),
        protocol: AGENT_PROTOCOL,
        ..Default::default()
    }
}

/// Expects a lab with running controllers and no agents.
pub fn measure(cluster: &TestCluster) -> Result<Figures, String> {
    let text = |error: roster_tests::lab::Error| error.to_string();
    let leader = cluster.lab.host(&cluster.leader()).map_err(text)?.clone();
    let leader_pid = leader.pid(Daemon::Controller).map_err(text)?.ok_or("the leader does not run")?;
    let on_leader = leader.here().map_err(text)?;
    let spec = cluster.spec(&format!(
        "name: bench\nservices:\n  s: &s {{image: roster-hello, network_mode: none, deploy: {{replicas: {}}}}}\n  t: *s\n",
        TASKS / 2
    ));
    let mut apply = cluster.rctl_command(&["apply", "--detach", "--quiet", &spec.to_string_lossy()]);
    let operator = cluster.lab.operator().map_err(text)?;
    connect::inside(&operator, async || {
        let running = Running::default();
        let mut agents = JoinSet::new();
        let mut handles: Vec<AbortHandle> = Vec::new();
        let mut channels = Vec::new();
        for _ in 0..CONNECTIONS {
            channels.push(connect::unix(&leader.socket()).await?);
        }
        for number in 0..AGENTS {
            let channel = channels[number % CONNECTIONS].clone();
            let node = format!("sim{number}");
            handles.push(agents.spawn(Agent::live(channel, node.clone(), description(&node), running.clone())));
        }
        until("all agents to be Ready", RCTL_POLL_INTERVAL, &mut agents, || cluster.nodes("Ready").len() == AGENTS)
            .await?;

        let began = Instant::now();
        // On another thread, because rctl waits for the agents to describe the image.
        agents.spawn(start_blocking(move || roster_tests::processes::run(&mut apply).map(drop)));
        until("all tasks to run", POLL_INTERVAL, &mut agents, || running.load(Ordering::Relaxed) == TASKS).await?;
        let placed = began.elapsed().as_secs_f64();

        let before = plans(&on_leader)?;
        let began = Instant::now();
        handles[0].abort();
        until("the dead agent's tasks to be gone", POLL_INTERVAL, &mut agents, || {
            running.load(Ordering::Relaxed) < TASKS
        })
        .await?;
        until("them to run elsewhere", POLL_INTERVAL, &mut agents, || running.load(Ordering::Relaxed) == TASKS).await?;
        let replaced = began.elapsed().as_secs_f64();
        let longest_plan = longest_since(&before, &plans(&on_leader)?) * 1000.0;
        Ok(Figures { placed, replaced, longest_plan, memory: weight::rss(&[leader_pid]) })
    })
}

/// Polls `done` while the agents keep working. An agent that fails aborts the benchmark.
pub(super) async fn until(
    what: &str,
    every: Duration,
    agents: &mut JoinSet<Result<(), String>>,
    mut done: impl FnMut() -> bool,
) -> Result<(), String> {
    let deadline = Instant::now() + TIMEOUT;
    while !done() {
        if Instant::now() > deadline {
            return Err(format!("waited {TIMEOUT:?} for {what}"));
        }
        while let Some(ended) = agents.try_join_next() {
            // A join error comes from the agent that was aborted on purpose.
            if let Ok(Err(error)) = ended {
                return Err(error);
            }
        }
        tokio::time::sleep(every).await;
    }
    Ok(())
}

/// The plan duration histogram: each bucket's upper bound, with its cumulative count.
fn plans(netns: &Netns) -> Result<Vec<(f64, u64)>, String> {
    let text = netns.get("http://127.0.0.1:9640/metrics")?;
    let buckets = text.lines().filter_map(|line| {
        let (name, count) = line.rsplit_once(' ')?;
        let bound = name.split_once("plan_seconds_bucket{le=\"")?.1.split('"').next()?;
        Some((bound.parse().unwrap_or(f64::INFINITY), count.parse().ok()?))
    });
    let found: Vec<(f64, u64)> = buckets.collect();
    if found.is_empty() { Err("the controller's metrics have no plan_seconds".to_owned()) } else { Ok(found) }
}

/// The upper bound of the highest bucket that got a plan between two samples.
fn longest_since(before: &[(f64, u64)], after: &[(f64, u64)]) -> f64 {
    // The counts are cumulative: the first bucket that has all of the new ones is the highest that got any.
    let new: Vec<u64> = before.iter().zip(after).map(|((_, before), (_, after))| after - before).collect();
    let all = new.last().copied().unwrap_or_default();
    let highest = new.iter().position(|count| *count == all);
    highest.map_or(f64::INFINITY, |number| after[number].0)
}
