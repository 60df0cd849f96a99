//! Runs the agent's real decisions for one container, with its probes and sockets in simulated time.

use std::{collections::BTreeSet, time::Duration};

use roster_agent_health::{
    Checks, Expectations, Monitor, StartAllowance, Traffic,
    listener::{Observation, REPORT_DELAY, Wait},
    readiness::{ReadinessWait, ReadyState},
    verdict::{self, Check, HealthState, ProbeResult},
};
use roster_model::{
    assignment::Assignment,
    spec::ExposedPort,
    task::{Handling, Health, LocalRestarts},
};

use super::programs::{Environment, Process};

#[derive(Clone, Debug)]
pub(super) struct Agent {
    pub(super) assignment: Assignment,
    pub(super) checks: Checks,
    allowance: StartAllowance,
    healthcheck: Option<Healthcheck>,
    readiness: Option<Readiness>,
    /// With the age at which it began.
    readiness_wait: Option<(ReadinessWait, u64)>,
    listener_wait: Option<Wait>,
    next_socket_read: u64,
}

/// All times are the container's age in seconds.
#[derive(Clone, Debug)]
struct Healthcheck {
    monitor: Monitor,
    next_probe: u64,
    running: Option<RunningProbe>,
    /// See [`Traffic::kept_until`].
    kept_until: u64,
}

#[derive(Clone, Copy, Debug)]
struct RunningProbe {
    passes: bool,
    began: u64,
    end: u64,
}

#[derive(Clone, Debug)]
struct Readiness {
    check: Check,
    verdict: HealthState,
    next_probe: u64,
}

fn result(passed: bool) -> ProbeResult {
    ProbeResult { passed, output: String::new() }
}

fn whole_seconds(duration: Duration) -> u64 {
    duration.as_secs() + u64::from(duration.subsec_nanos() > 0)
}

fn bound_ports(process: &Process) -> BTreeSet<u16> {
    process.ports().map(|(socket, _)| socket.port).collect()
}

impl Agent {
    pub(super) fn new(assignment: Assignment, local_restarts: Option<&LocalRestarts>) -> Self {
        let allowance = StartAllowance::new(&assignment, local_restarts, false);
        let mut agent = Self {
            checks: Checks::default(),
            healthcheck: None,
            readiness: None,
            readiness_wait: None,
            listener_wait: None,
            next_socket_read: 0,
            allowance,
            assignment,
        };
        if let Some(check) = verdict::resolve(agent.assignment.spec.healthcheck.as_ref(), None) {
            let expectations = Expectations::new(&agent.assignment, &BTreeSet::new(), &check);
            let monitor = Monitor::new(check, expectations, agent.allowance.clone(), Health::Starting);
            let next_probe = whole_seconds(monitor.pause(Duration::ZERO));
            agent.healthcheck = Some(Healthcheck { monitor, next_probe, running: None, kept_until: 0 });
            agent.checks.health = Health::Starting;
        }
        if let Some(check) = agent.assignment.spec.readiness.as_ref().and_then(verdict::resolve_readiness) {
            agent.readiness = Some(Readiness { check, verdict: HealthState::new(Health::Starting), next_probe: 0 });
        }
        agent
    }

    pub(super) fn reassign(&mut self, assignment: Assignment) {
        let is_up = self.checks.listener_state().is_some_and(|state| state.is_up());
        if !is_up && self.listener_wait.as_ref().is_some_and(|wait| wait.is_outdated(&assignment)) {
            self.listener_wait = None;
            self.checks.listener = None;
        }
        self.assignment = assignment;
    }

    /// Whether every probe passes and the sockets are known, so that nothing is due while the program is steady.
    pub(super) fn is_idle(&self) -> bool {
        self.checks.failed_probe.is_none()
            && self.checks.listener.as_ref().is_none_or(|observation| observation.is_final)
            && self.checks.have_probes_passed(&self.assignment.spec)
            && self.healthcheck.as_ref().is_none_or(|healthcheck| healthcheck.running.is_none())
    }

    /// The container's age at its healthcheck's next probe, or at the end of the one that is running.
    pub(super) fn next_probe(&self) -> u64 {
        let Some(healthcheck) = &self.healthcheck else { return 0 };
        healthcheck.running.map_or(healthcheck.next_probe, |probe| probe.end)
    }

    /// Does what is due at the process's age. `can_be_ready`: its readiness probe may pass.
    pub(super) fn observe(&mut self, process: &Process, can_be_ready: bool, environment: &Environment) {
        if self.checks.unhealthy.is_none() {
            self.probe_health(process, environment);
            self.probe_readiness(process, can_be_ready, environment);
            self.limit_readiness(process);
            self.read_sockets(process);
        }
        self.checks.apply_handling(self.assignment.handling, false);
    }

    fn probe_health(&mut self, process: &Process, environment: &Environment) {
        let (Some(healthcheck), Some(spec)) = (&mut self.healthcheck, &self.assignment.spec.healthcheck) else {
            return;
        };
        if self.assignment.handling == Some(Handling::KeepTraffic) {
            healthcheck.kept_until = process.age;
        }
        let age = Duration::from_secs(process.age);
        let monitor = &mut healthcheck.monitor;
        if healthcheck.running.is_none() {
            let is_due = process.age >= healthcheck.next_probe;
            let gets_early_probe = monitor.is_starting() && listens(process, &monitor.expectations().ports);
            if !is_due && !gets_early_probe {
                return;
            }
            let timeout = monitor.check().timeout.as_secs();
            let (passes, took) = process.probe(&spec.test, timeout, monitor.timeout(age).as_secs(), environment);
            if is_due || passes {
                healthcheck.running = Some(RunningProbe { passes, began: process.age, end: process.age + took });
            }
        }
        let Some(probe) = healthcheck.running.take_if(|probe| probe.end <= process.age) else { return };
        let traffic =
            Traffic { kept_until: Duration::from_secs(healthcheck.kept_until), ..process.traffic(environment) };
        let took = Duration::from_secs(probe.end - probe.began);
        if let Some(change) = monitor.observe(result(probe.passes), took, &bound_ports(process), traffic, age) {
            self.checks.record(change, self.assignment.spec.plain.is_some());
        }
        healthcheck.next_probe = process.age + whole_seconds(monitor.pause(age));
    }

    fn probe_readiness(&mut self, process: &Process, can_be_ready: bool, environment: &Environment) {
        let (Some(readiness), Some(spec)) = (&mut self.readiness, &self.assignment.spec.readiness) else { return };
        if process.age < readiness.next_probe {
            return;
        }
        let timeout = readiness.check.timeout.as_secs();
        let (passes, _) = process.probe(&spec.test, timeout, timeout, environment);
        let age = Duration::from_secs(process.age);
        readiness.verdict.observe(&readiness.check, result(passes && can_be_ready), age);
        readiness.next_probe = process.age + whole_seconds(readiness.verdict.pause(&readiness.check, age));
        let ready = readiness.verdict.health() == Health::Healthy;
        self.checks.ready = ReadyState { ready, flapping: false, output: (!ready).then(String::new) };
    }

    fn limit_readiness(&mut self, process: &Process) {
        let was_ready = self.readiness.as_ref().is_none_or(|readiness| readiness.verdict.was_healthy());
        if was_ready || !self.checks.awaits_readiness(&self.assignment) {
            self.readiness_wait = None;
            self.checks.readiness_timeout = None;
        } else if self.checks.readiness_timeout.is_none() {
            let new_wait = || (ReadinessWait::new(&self.assignment, self.allowance.clone()), process.age);
            let (wait, began) = self.readiness_wait.get_or_insert_with(new_wait);
            let waited = Duration::from_secs(process.age - *began);
            self.checks.readiness_timeout = wait.has_expired(waited, &bound_ports(process)).then_some(waited);
        }
    }

    fn read_sockets(&mut self, process: &Process) {
        let spec = &self.assignment.spec;
        let age = Duration::from_secs(process.age);
        if self.listener_wait.is_none()
            && self.assignment.listen_ports.is_some()
            && self.checks.have_probes_passed(spec)
        {
            let has_probe = self.checks.has_probe(spec);
            let wait = Wait::after_probes(&self.assignment, &BTreeSet::new(), self.allowance.clone(), has_probe, age);
            self.listener_wait = Some(wait);
            self.checks.listener = Some(Observation::default());
        }
        let (Some(wait), Some(current)) = (&self.listener_wait, &mut self.checks.listener) else { return };
        if current.is_final || process.age < self.next_socket_read {
            return;
        }
        let sockets: BTreeSet<ExposedPort> =
            process.ports().filter_map(|(socket, is_reachable)| is_reachable.then_some(socket)).collect();
        // Until this delay has passed, the agent reports nothing.
        *current = wait.observe(current, &sockets, &bound_ports(process), age + REPORT_DELAY);
        self.next_socket_read = process.age + whole_seconds(wait.pause(current, age));
    }
}

fn listens(process: &Process, ports: &BTreeSet<u16>) -> bool {
    ports.is_empty() || process.ports().any(|(socket, is_reachable)| is_reachable && ports.contains(&socket.port))
}
