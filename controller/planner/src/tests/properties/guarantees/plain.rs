//! A plain orchestrator, with which Roster is compared. It replaces one replica at a time, restarts whatever exits or
//! turns unhealthy, and never goes back. Its restarts have the same probes, stops and restart policy as Roster's.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use roster_agent_health::verdict::{self, Check, HealthState, ProbeResult};
use roster_model::{
    id::{ServiceId, Slot},
    spec::{RestartPolicy, TaskSpec},
    task::Health,
};

use super::programs::{App, Environment, Process};

/// A replica without a probe counts as up after this many seconds.
const MONITOR: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct Plain {
    pub(super) environment: Environment,
    pub(super) services: BTreeMap<ServiceId, Service>,
    /// The service that the others need.
    pub(super) peer: Option<ServiceId>,
}

#[derive(Debug)]
pub(super) struct Service {
    pub(super) spec: TaskSpec,
    pub(super) restart: RestartPolicy,
    pub(super) replicas: Vec<Replica>,
}

#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) container: Option<Container>,
    failures: u32,
    next_start: u64,
}

#[derive(Debug)]
pub(super) struct Container {
    pub(super) process: Process,
    pub(super) spec: TaskSpec,
    /// Its healthcheck, or else its readiness probe.
    check: Option<Check>,
    verdict: HealthState,
    next_probe: u64,
    /// The result of the probe that began at `next_probe`, and the age at which it ends.
    running_probe: Option<(bool, u64)>,
    /// The age at which it became healthy, and at which a probe last passed.
    healthy: Option<RangeInclusive<u64>>,
}

impl Plain {
    /// Runs for a second, or until `end` if nothing changes any more.
    pub(super) fn run_until(&mut self, end: u64) {
        let seconds = if self.is_steady() { end - self.environment.now } else { 1 };
        let containers =
            self.services.values().flat_map(|service| &service.replicas).flat_map(|replica| &replica.container);
        self.environment.observe(containers.map(|container| &container.process), self.peer.as_ref());
        self.environment.now += seconds;
        for (id, service) in &mut self.services {
            service.replace_one();
            for (slot, replica) in (1..).map(Slot::Replica).zip(&mut service.replicas) {
                if replica.container.is_none() && replica.next_start <= self.environment.now {
                    replica.container = Some(Container::new(id, slot, &service.spec, &self.environment));
                }
                replica.supervise(seconds, &service.restart, &mut self.environment);
            }
        }
    }

    fn is_steady(&self) -> bool {
        let replicas = self.services.values().flat_map(|service| &service.replicas);
        let mut containers = replicas.flat_map(|replica| &replica.container);
        self.environment.is_calm()
            && self.services.keys().all(|id| self.is_complete(id))
            && containers.all(|container| container.process.is_steady() && container.passes_probes())
    }

    /// Whether every replica works with the latest spec.
    pub(super) fn is_complete(&self, id: &ServiceId) -> bool {
        let service = &self.services[id];
        let works = |container: &Container| {
            container.is_up() && container.process.works(&self.environment) && container.spec == service.spec
        };
        service.replicas.iter().all(|replica| replica.container.as_ref().is_some_and(works))
    }

    /// Whether every replica works, with any spec.
    pub(super) fn has_all_replicas(&self, id: &ServiceId) -> bool {
        let works = |container: &Container| container.is_up() && container.process.works(&self.environment);
        self.services[id].replicas.iter().all(|replica| replica.container.as_ref().is_some_and(works))
    }

    /// Whether a replica gets traffic, and all that do work.
    pub(super) fn serves(&self, id: &ServiceId) -> bool {
        let containers = self.services[id].replicas.iter().flat_map(|replica| &replica.container);
        let mut routed = containers.filter(|container| container.check.is_none() || container.is_up()).peekable();
        routed.peek().is_some() && routed.all(|container| container.process.works(&self.environment))
    }
}

impl Service {
    fn replace_one(&mut self) {
        let is_updating = self.replicas.iter().any(|replica| {
            replica.container.as_ref().is_none_or(|container| container.spec == self.spec && !container.is_up())
        });
        let is_outdated =
            |replica: &&mut Replica| replica.container.as_ref().is_some_and(|container| container.spec != self.spec);
        if !is_updating && let Some(replica) = self.replicas.iter_mut().find(is_outdated) {
            *replica = Replica::default();
        }
    }
}

impl Replica {
    fn supervise(&mut self, seconds: u64, policy: &RestartPolicy, environment: &mut Environment) {
        let Some(container) = &mut self.container else { return };
        container.process.advance(seconds, container.is_up(), environment);
        container.probe(environment);
        let is_unhealthy = container.verdict.health() == Health::Unhealthy && container.spec.healthcheck.is_some();
        if container.process.exit_code.is_some() || container.process.program.app == App::NeverStarts || is_unhealthy {
            self.restart(policy, environment.now);
        }
    }

    pub(super) fn restart(&mut self, policy: &RestartPolicy, now: u64) {
        let Some(Container { process, verdict, healthy, spec, .. }) = self.container.take() else { return };
        let is_unhealthy = verdict.health() == Health::Unhealthy && process.exit_code.is_none();
        let uptime = match healthy {
            Some(healthy) if is_unhealthy => healthy.end() - healthy.start(),
            None if spec.healthcheck.is_some() => 0,
            _ => process.age,
        };
        self.failures = if uptime >= policy.window().as_secs() { 1 } else { self.failures + 1 };
        let stop_time = if is_unhealthy { process.stop_time() } else { 0 };
        self.next_start = now + stop_time + policy.backoff(self.failures, false).as_secs();
    }
}

impl Container {
    fn new(service: &ServiceId, slot: Slot, spec: &TaskSpec, environment: &Environment) -> Self {
        let readiness = spec.readiness.as_ref().and_then(verdict::resolve_readiness);
        let check = verdict::resolve(spec.healthcheck.as_ref(), None).or(readiness);
        let verdict = HealthState::new(Health::Starting);
        Self {
            process: Process::new(environment.program(spec, false), service.clone(), slot, spec.image.clone(), false),
            spec: spec.clone(),
            next_probe: check.as_ref().map_or(0, |check| verdict.pause(check, Duration::ZERO).as_secs()),
            check,
            verdict,
            running_probe: None,
            healthy: None,
        }
    }

    fn probe(&mut self, environment: &Environment) {
        let Some(check) = &self.check else { return };
        let age = self.process.age;
        let has_started = self.verdict.health() == Health::Starting && self.process.works(environment);
        if self.running_probe.is_none() && (age >= self.next_probe || has_started) {
            let test = &self.spec.healthcheck.as_ref().or(self.spec.readiness.as_ref()).unwrap().test;
            let timeout = check.timeout.as_secs();
            let (passed, took) = self.process.probe(test, timeout, timeout, environment);
            if passed || age >= self.next_probe {
                self.running_probe = Some((passed, age + took));
                self.next_probe = age;
            }
        }
        let Some((passed, _)) = self.running_probe.take_if(|(_, end)| *end <= age) else { return };
        if passed {
            self.healthy = Some(self.healthy.as_ref().map_or(age, |healthy| *healthy.start())..=age);
        }
        self.verdict.observe(check, ProbeResult { passed, output: String::new() }, Duration::from_secs(age));
        let has_timed_out = !passed && age - self.next_probe >= check.timeout.as_secs();
        let repeats = has_timed_out && check.repeats_after_timeout && self.verdict.was_healthy();
        self.next_probe =
            if repeats { age } else { age + self.verdict.pause(check, Duration::from_secs(age)).as_secs() };
    }

    /// Forgets the failures of its healthcheck, and probes again after so many seconds.
    pub(super) fn restart_probes(&mut self, seconds: u64) {
        if self.spec.healthcheck.is_some() {
            self.verdict = HealthState::new(Health::Healthy);
            self.running_probe = None;
            self.next_probe = self.process.age + seconds;
        }
    }

    fn passes_probes(&self) -> bool {
        self.verdict.failures() == 0 && self.running_probe.is_none() && self.process.fault.is_none()
    }

    pub(super) fn is_up(&self) -> bool {
        if self.check.is_some() { self.verdict.health() == Health::Healthy } else { self.process.age >= MONITOR }
    }
}
