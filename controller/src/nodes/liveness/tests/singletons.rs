//! Seeded simulation of hosts, shims and leaders: links are cut and restored, hosts lose power, messages are delayed or
//! lost, leaders change, the brake engages and is released, users drain nodes and update services. Two hosts never run
//! the singleton at once, and after the faults stop everything converges.
//!
//! The state, the planner and the failure detector are the real ones. The simulated hosts do what agents and shims
//! guarantee: a singleton runs only under a lease, which counts from when its heartbeat was sent.
//!
//! `ROSTER_SINGLETON_SEEDS=7` runs that seed alone, `0..5000` a range.

mod fault_injection;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use roster_controller_core::state::command::Command;
use roster_controller_planner::world::{World, node_id};
use roster_model::{
    assignment::AssignmentSet,
    cause::Cause,
    id::{NodeId, TaskId, Version},
    node::{Availability, Capacity, NodeDescription, NodeState},
    spec::{Mode, ServiceSpec},
    task::{Desired, TaskReport, TaskState, TaskStatus},
    time::Timestamp,
};
use tokio::time::Instant;

use crate::nodes::liveness::{Liveness, MonitoredNode};

const SEEDS: std::ops::Range<u64> = 0..48;
const PERIOD: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(50);
/// Simulated time per seed, first with faults and then without.
const FAULT_PHASE: Duration = Duration::from_secs(120);
const QUIET: Duration = Duration::from_secs(90);
const HOSTS: [&str; 4] = ["a", "b", "c", "d"];
const ONLY: &str = "only";
const GRACE: Duration = Duration::from_secs(2);
const CAPACITY: Capacity = Capacity { nano_cpus: 4_000_000_000, memory: 1 << 30 };

/// A message in flight between a host and the leader, within one session.
#[derive(Debug)]
enum Message {
    Beat { sent: Instant },
    Ack { sent: Instant, lease: Duration },
    Set(AssignmentSet),
    Settled { generation: Version },
    Report(Vec<TaskReport>),
}

struct Envelope {
    host: usize,
    session: u64,
    leader: u64,
    message: Message,
}

#[derive(Debug)]
struct Container {
    singleton: bool,
    /// Set once it was told to stop: when it will exit, and in which state.
    gone_at: Option<(Instant, TaskState)>,
}

struct Host {
    id: NodeId,
    linked: bool,
    session: Option<u64>,
    set: AssignmentSet,
    /// This session's assignment set has arrived.
    knows: bool,
    lease: Instant,
    containers: BTreeMap<TaskId, Container>,
    ended: BTreeMap<TaskId, TaskState>,
    /// The states reported in this session.
    reported: BTreeMap<TaskId, TaskState>,
    settled: Option<Version>,
    next_beat: Instant,
}

struct Leader {
    number: u64,
    liveness: Liveness,
    since: Instant,
    /// Per host: the session, and the generation of the last set sent.
    sent: BTreeMap<usize, (u64, Version)>,
    /// Per host: the state of its node at the last check.
    node_states: BTreeMap<usize, NodeState>,
    planned: Option<Version>,
    wake: Option<Timestamp>,
}

struct Simulation {
    rng: StdRng,
    world: World,
    started_at: Instant,
    hosts: Vec<Host>,
    leader: Option<Leader>,
    elected_at: Instant,
    leaders: u64,
    sessions: u64,
    post: BTreeMap<(Instant, u64), Envelope>,
    parcels: u64,
    /// No more faults or slow messages.
    quiet: bool,
    /// How often the singleton was started on any host.
    begins: usize,
    story: Vec<String>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let now = Instant::now();
        let mut rng = StdRng::seed_from_u64(seed);
        let host = |name: &&str, rng: &mut StdRng| Host {
            id: node_id(name),
            linked: true,
            session: None,
            set: AssignmentSet::default(),
            knows: false,
            lease: now,
            containers: BTreeMap::new(),
            ended: BTreeMap::new(),
            reported: BTreeMap::new(),
            settled: None,
            next_beat: now + PERIOD.mul_f64(rng.random::<f64>()),
        };
        let hosts = HOSTS.iter().map(|name| host(name, &mut rng)).collect();
        let mut trial = Self {
            rng,
            world: World::default(),
            started_at: now,
            hosts,
            leader: None,
            elected_at: now,
            leaders: 0,
            sessions: 0,
            post: BTreeMap::new(),
            parcels: 0,
            quiet: false,
            begins: 0,
            story: Vec::new(),
        };
        trial.put(1);
        trial
    }

    fn put(&mut self, image: u32) {
        let mut only = ServiceSpec::of_image(format!("only:{image}"), 1);
        (only.task.singleton, only.task.stop_grace_period) = (true, GRACE);
        let mut all = ServiceSpec::of_image("all:1", 1);
        all.mode = Mode::Global;
        self.world.put(&[(ONLY, only), ("web", ServiceSpec::of_image(format!("web:{image}"), 3)), ("all", all)], false);
    }

    fn log(&mut self, event: String) {
        let at = self.started_at.elapsed();
        self.story.push(format!("{at:>9.2?}  {event}"));
    }

    fn send(&mut self, host: usize, session: u64, message: Message) {
        let Some(leader) = self.leader.as_ref().map(|leader| leader.number) else { return };
        // Usually fast, occasionally as slow as a connection can be before it counts as broken.
        let most = if !self.quiet && self.rng.random_ratio(1, 20) { 2_500 } else { 60 };
        let mut at = Instant::now() + Duration::from_millis(self.rng.random_range(0..most));
        // A connection preserves the order of messages in each direction.
        let up = |message: &Message| !matches!(message, Message::Ack { .. } | Message::Set(_));
        let same = self.post.iter().filter(|(_, p)| p.session == session && up(&p.message) == up(&message));
        at = same.map(|((at, _), _)| *at).max().map_or(at, |last| last.max(at));
        self.parcels += 1;
        self.post.insert((at, self.parcels), Envelope { host, session, leader, message });
    }

    fn step(&mut self) {
        self.world.advance(STEP);
        let now = Instant::now();
        if self.leader.is_none() && self.elected_at <= now {
            self.leaders += 1;
            self.leader = Some(Leader {
                number: self.leaders,
                liveness: Liveness::new(PERIOD),
                since: now,
                sent: BTreeMap::new(),
                node_states: BTreeMap::new(),
                planned: None,
                wake: None,
            });
        }
        while let Some(parcel) =
            self.post.first_entry().filter(|first| first.key().0 <= now).map(|first| first.remove())
        {
            self.deliver(parcel);
        }
        for host in 0..self.hosts.len() {
            self.connect(host);
            self.beat(host);
            self.reconcile(host);
            self.speak(host);
        }
        self.lead();
        self.assert_one();
    }

    fn deliver(&mut self, Envelope { host, session, leader, message }: Envelope) {
        let id = self.hosts[host].id.clone();
        let current = self.hosts[host].session == Some(session);
        let Some(leading) = self.leader.as_ref().filter(|now| now.number == leader) else {
            // Messages that the former leader sent may still arrive.
            if let (true, Message::Ack { sent, lease }) = (current, message) {
                self.lease(host, sent, lease);
            }
            return;
        };
        match message {
            Message::Beat { sent } => {
                leading.liveness.heard(&id);
                let lease = if self.world.state.node_is_ready(&id) { leading.liveness.grace() } else { Duration::ZERO };
                self.send(host, session, Message::Ack { sent, lease });
            }
            Message::Ack { sent, lease } if current => self.lease(host, sent, lease),
            Message::Set(set) if current => (self.hosts[host].set, self.hosts[host].knows) = (set, true),
            Message::Settled { generation } if current => {
                leading.liveness.heard(&id);
                self.world.apply(Command::SettleNode { node: id, generation });
            }
            Message::Report(reports) if current => {
                leading.liveness.heard(&id);
                self.world.apply(Command::Report { node: id, reports });
            }
            Message::Ack { .. } | Message::Set(_) | Message::Settled { .. } | Message::Report(_) => {}
        }
    }

    fn lease(&mut self, host: usize, sent: Instant, lease: Duration) {
        self.hosts[host].lease = self.hosts[host].lease.max(sent + lease);
    }

    /// Opens a session if the host can have one.
    fn connect(&mut self, host: usize) {
        if self.hosts[host].session.is_some() || !self.hosts[host].linked || self.leader.is_none() {
            return;
        }
        self.sessions += 1;
        let session = self.sessions;
        let here = &mut self.hosts[host];
        (here.session, here.knows, here.settled) = (Some(session), false, None);
        here.reported.clear();
        let node = here.id.clone();
        let description = NodeDescription {
            capacity: CAPACITY,
            agent_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..NodeDescription::default()
        };
        self.world.apply(Command::RegisterNode { node: node.clone(), description: description.into() });
        if let Some(leader) = &mut self.leader {
            leader.liveness.heard(&node);
            leader.sent.remove(&host);
            leader.node_states.remove(&host);
        }
    }

    fn disconnect(&mut self, host: usize) {
        self.hosts[host].session = None;
    }

    fn beat(&mut self, host: usize) {
        let now = Instant::now();
        if self.hosts[host].next_beat > now {
            return;
        }
        self.hosts[host].next_beat = now + PERIOD;
        if let Some(session) = self.hosts[host].session {
            self.send(host, session, Message::Beat { sent: now });
        }
    }

    /// What the agent and its shims do, with or without a leader.
    fn reconcile(&mut self, host: usize) {
        let now = Instant::now();
        let timeout = GRACE.mul_f64(self.rng.random::<f64>());
        let here = &mut self.hosts[host];
        let leased = here.lease > now;
        let mut singleton_starts = 0;
        for (task, assignment) in &here.set.tasks {
            let desired = assignment.desired == Desired::Run && !here.ended.contains_key(task);
            let singleton = assignment.spec.singleton;
            if desired && !here.containers.contains_key(task) && (leased || !singleton) {
                here.containers.insert(task.clone(), Container { singleton, gone_at: None });
                singleton_starts += usize::from(singleton);
            }
        }
        let desired = |task: &TaskId| here.set.tasks.get(task).is_some_and(|reported| reported.desired == Desired::Run);
        for (task, container) in &mut here.containers {
            if container.gone_at.is_some() {
                continue;
            }
            if !desired(task) {
                container.gone_at = Some((now + timeout, TaskState::Shutdown));
            } else if container.singleton && !leased {
                container.gone_at = Some((now + timeout, TaskState::Failed));
            }
        }
        here.containers.retain(|task, container| {
            let gone = container.gone_at.filter(|(at, _)| *at <= now);
            here.ended.extend(gone.map(|(_, state)| (task.clone(), state)));
            gone.is_none()
        });
        // Told to stop before it ever ran.
        for (task, assignment) in &here.set.tasks {
            let stopped = assignment.desired != Desired::Run && !here.containers.contains_key(task);
            if stopped && !here.ended.contains_key(task) {
                here.ended.insert(task.clone(), TaskState::Shutdown);
            }
        }
        self.begins += singleton_starts;
    }

    /// Sends status reports, and Settled once the host has settled.
    fn speak(&mut self, host: usize) {
        let at = self.world.now;
        let here = &mut self.hosts[host];
        let Some(session) = here.session.filter(|_| here.knows) else { return };
        let mut reports = Vec::new();
        for task in here.set.tasks.keys() {
            let running = here.containers.contains_key(task).then_some(TaskState::Running);
            let Some(state) = here.ended.get(task).copied().or(running) else { continue };
            if here.reported.insert(task.clone(), state) != Some(state) {
                let mut status = TaskStatus::new(state, at);
                status.cause = (state == TaskState::Failed).then_some(Cause::LeaseLost);
                reports.push(TaskReport { task: task.clone(), status });
            }
        }
        let generation = here.set.generation;
        let idle = here
            .containers
            .keys()
            .all(|task| here.set.tasks.get(task).is_some_and(|assignment| assignment.desired == Desired::Run));
        let settles = idle && here.settled != Some(generation);
        if settles {
            here.settled = Some(generation);
        }
        if !reports.is_empty() {
            self.send(host, session, Message::Report(reports));
        }
        if settles {
            self.send(host, session, Message::Settled { generation });
        }
    }

    fn lead(&mut self) {
        let Some(mut leader) = self.leader.take() else { return };
        let now = Instant::now();
        let state = self.world.state.clone();
        let watched = state.nodes.values().map(|node| MonitoredNode::new(&state, node));
        let transitions = leader.liveness.evaluate(watched, leader.since, now);
        for command in transitions.commands() {
            self.log(format!("{command:?}"));
            self.world.apply(command);
        }
        let wakes = leader.wake.is_some_and(|wake| wake <= self.world.now);
        if leader.planned != Some(self.world.state.version) || wakes {
            self.world.plan();
            leader.planned = Some(self.world.state.version);
            leader.wake = self.world.think().next_wake;
        }
        self.leader = Some(leader);
        for host in 0..self.hosts.len() {
            self.assign(host);
        }
    }

    /// Like the leader's side of a session: sends the set whenever it changes, and disconnects when the node goes Down.
    fn assign(&mut self, host: usize) {
        let (Some(session), Some(leader)) = (self.hosts[host].session, &mut self.leader) else { return };
        let Some(node) = self.world.state.nodes.get(&self.hosts[host].id) else { return };
        let before = leader.node_states.insert(host, node.state);
        if before == Some(NodeState::Ready) && node.state == NodeState::Down {
            return self.disconnect(host);
        }
        if leader.sent.get(&host) != Some(&(session, node.generation)) {
            leader.sent.insert(host, (session, node.generation));
            let set = self.world.state.assignment_set(&self.hosts[host].id);
            self.send(host, session, Message::Set(set));
        }
    }

    fn assert_one(&self) {
        let runs = |host: &&Host| host.containers.values().any(|container| container.singleton);
        let hosts: Vec<&NodeId> = self.hosts.iter().filter(runs).map(|host| &host.id).collect();
        assert!(hosts.len() <= 1, "the singleton runs on {hosts:?}\n{}", self.story.join("\n"));
    }

    async fn run(&mut self) {
        while self.started_at.elapsed() < FAULT_PHASE {
            if self.rng.random_ratio(1, 30) {
                self.problem();
            }
            self.step();
            tokio::time::advance(STEP).await;
        }
        self.log("from here on all is quiet".to_owned());
        self.quiet = true;
        for (host, name) in self.hosts.iter_mut().zip(HOSTS) {
            host.linked = true;
            self.world.set_availability(name, Availability::Active);
        }
        while self.started_at.elapsed() < FAULT_PHASE + QUIET {
            self.step();
            tokio::time::advance(STEP).await;
        }
        self.assert_as_wanted();
    }

    fn assert_as_wanted(&mut self) {
        let story = self.story.join("\n");
        for service in [ONLY, "web", "all"] {
            let view = self.world.view(service).expect("it is there");
            assert!(view.converged, "{service} is not as wanted: {view:#?}\n{story}");
        }
        let desired: BTreeSet<&TaskId> = self
            .world
            .state
            .tasks
            .values()
            .filter(|task| !task.status.state.is_terminal())
            .map(|task| &task.id)
            .collect();
        let running: BTreeSet<&TaskId> = self.hosts.iter().flat_map(|host| host.containers.keys()).collect();
        assert_eq!(running, desired, "what runs and what should\n{story}");
    }
}

fn seeds() -> std::ops::Range<u64> {
    let Ok(setting) = std::env::var("ROSTER_SINGLETON_SEEDS") else { return SEEDS };
    let number = |text: &str| text.parse::<u64>().expect("ROSTER_SINGLETON_SEEDS is a seed, or FROM..TO");
    match setting.split_once("..") {
        Some((from, to)) => number(from)..number(to),
        None => number(&setting)..number(&setting) + 1,
    }
}

#[tokio::test(start_paused = true)]
async fn a_singleton_never_runs_twice_under_random_host_and_leader_faults() {
    let mut begins = 0;
    let seeds = seeds();
    let count = seeds.clone().count();
    for seed in seeds {
        println!("seed {seed}");
        let mut trial = Simulation::new(seed);
        trial.run().await;
        begins += trial.begins;
    }
    assert!(begins > 2 * count, "the singleton hardly ever moved: it began {begins} times in {count} worlds");
}
