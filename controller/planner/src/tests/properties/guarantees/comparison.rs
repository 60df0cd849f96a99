//! Searches for harm that Roster's rules do: plays the same history in Roster and in the plain orchestrator.
//!
//! [`histories`] draws them. [`repairs`] has the bound for restarts, and [`expectations`] says where an update must keep
//! up, and what it protects where it does not.

mod examples;
mod expectations;
mod histories;
mod repairs;

use std::{cell::RefCell, ops::Range};

use proptest::test_runner::TestRunner;
use roster_model::{cause::Cause, id::ServiceId, task::TaskState};

use self::{
    histories::{History, Peer, Setup, Step, history, mistype_probe},
    repairs::Delays,
};
use super::{
    actions::{Action, NodeAction, apply_file, perform},
    client::Client,
    hosts::{Container, Hosts},
    plain::{self, Plain},
    programs::{Environment, Fault, Process, Program},
    simulation::Simulation,
};
use crate::{
    tests::properties::{acts::NODES, config},
    world::service_id,
};

/// How long the first version runs before the history, and the last one after it, in seconds.
const BEFORE: u64 = 400;
const AFTER: u64 = 1500;

#[test]
fn roster_keeps_up_with_a_plain_orchestrator() {
    let config = config(1_500);
    let cases = config.cases;
    let delays = RefCell::new(Delays::default());
    let result = TestRunner::new(config).run(&history(), |history| {
        let comparison = play(&history);
        delays.borrow_mut().record(&comparison);
        Ok(())
    });
    if let Err(failure) = result {
        panic!("{failure}");
    }
    let delays = delays.into_inner();
    println!("{delays}");
    assert!(delays.health_histories >= cases / 3, "too few histories had a health fault");
}

/// What the clients of `web` have seen of one orchestrator. All times are seconds since the history began.
#[derive(Debug, Default)]
struct Timeline {
    /// While it is without service, the last one ends at [`u64::MAX`].
    outages: Vec<Range<u64>>,
    /// The same for the periods in which any replica did not work.
    degradations: Vec<Range<u64>>,
    /// Since when all replicas have worked with the file's spec.
    complete_since: Option<u64>,
}

/// Begins or ends a period.
fn record_period(periods: &mut Vec<Range<u64>>, time: u64, is_in_period: bool) {
    match periods.last_mut().filter(|period| period.end == u64::MAX) {
        Some(period) if !is_in_period => period.end = time,
        None if is_in_period => periods.push(time..u64::MAX),
        _ => {}
    }
}

impl Timeline {
    fn record(&mut self, time: u64, serves: bool, has_all_replicas: bool, is_complete: bool) {
        record_period(&mut self.outages, time, !serves);
        record_period(&mut self.degradations, time, !has_all_replicas);
        self.complete_since = is_complete.then(|| self.complete_since.unwrap_or(time));
    }

    /// Since when all replicas have worked. [`u64::MAX`] if one does not.
    fn repaired_since(&self) -> u64 {
        self.degradations.last().map_or(0, |period| period.end)
    }

    /// The seconds without service from the first step on.
    fn downtime(&self) -> u64 {
        self.outages.iter().map(|outage| outage.end.saturating_sub(outage.start.max(BEFORE))).sum()
    }

    /// [`u64::MAX`] if it does not serve.
    fn serving_since(&self) -> u64 {
        self.outages.last().map_or(0, |outage| outage.end)
    }

    fn serves_at(&self, time: u64) -> bool {
        !self.outages.iter().any(|outage| outage.contains(&time))
    }
}

#[derive(Debug)]
struct Comparison {
    setup: Setup,
    web: ServiceId,
    roster: Simulation,
    plain: Plain,
    roster_timeline: Timeline,
    plain_timeline: Timeline,
    /// Those that have had an effect, with their times.
    steps: Vec<(Step, u64)>,
}

fn play(History { setup, steps }: &History) -> Comparison {
    let mut comparison = Comparison::new(*setup);
    for (index, (step, seconds)) in steps.iter().enumerate() {
        comparison.align_probes();
        comparison.perform(*step);
        comparison.run(if index + 1 == steps.len() { AFTER } else { *seconds });
        comparison.check_exit_code();
    }
    comparison.await_spoiled_starts();
    comparison.check_start_allowances();
    comparison.check_repair();
    comparison.check_recovery();
    comparison.check_total_downtime();
    comparison.check_completion();
    comparison.check_mistake();
    comparison.check_overload();
    let has_converged =
        comparison.roster_timeline.complete_since.is_some_and(|time| time + 100 < comparison.roster.now());
    // Rebalancing starts a replica beside its predecessor, and keeps retrying if a lease prevents that.
    if has_converged && setup.program.lease == 0 {
        comparison.roster.check_quiet_period();
    }
    comparison
}

impl Comparison {
    fn new(setup: Setup) -> Self {
        let mut comparison = Self {
            setup,
            web: service_id("web"),
            roster: Simulation::new(),
            plain: Plain::default(),
            roster_timeline: Timeline::default(),
            plain_timeline: Timeline::default(),
            steps: Vec::new(),
        };
        for node in NODES {
            perform(&mut comparison.roster, Action::Node(node, NodeAction::PowerOn));
        }
        comparison.change_environments(|environment| environment.keeps_connections = setup.keeps_connections);
        comparison.release(setup.program, None);
        comparison.set_demand(setup.replicas);
        comparison.roster.client = None;
        comparison.run(BEFORE);
        assert!(comparison.roster_timeline.complete_since.is_some(), "{:#?}", comparison.roster.world.events);
        comparison
    }

    fn change_environments(&mut self, change: impl Fn(&mut Environment)) {
        change(&mut self.roster.hosts.environment);
        change(&mut self.plain.environment);
    }

    fn run(&mut self, seconds: u64) {
        let Self { web, roster, plain, roster_timeline, plain_timeline, .. } = self;
        roster.run_observed(seconds, |roster| {
            let serves = roster.hosts.serves_clients(web);
            roster_timeline.record(roster.now(), serves, has_all_replicas(roster, web), is_complete(roster, web));
        });
        let mut record = |plain: &Plain| {
            let now = plain.environment.now;
            plain_timeline.record(now, plain.serves(web), plain.has_all_replicas(web), plain.is_complete(web));
        };
        record(plain);
        while plain.environment.now < roster.now() {
            plain.run_until(roster.now());
            record(plain);
        }
    }

    fn perform(&mut self, step: Step) {
        let now = self.roster.now();
        // The result of the last apply would depend on this step too.
        let client = self.roster.client.take();
        if self.try_step(step, now) {
            self.steps.push((step, now));
        } else {
            self.roster.client = client;
        }
    }

    /// Returns whether the step has had an effect.
    fn try_step(&mut self, step: Step, now: u64) -> bool {
        match step {
            Step::Release(program, peer) => self.release(program, peer),
            Step::MistypeProbe => {
                mistype_probe(self.roster.file.get_mut("web").unwrap());
                self.apply();
            }
            Step::ApplyAgain => self.apply(),
            // Without a healthcheck, neither orchestrator would notice.
            Step::Fail(..) | Step::SpoilNextStart if !self.setup.has_healthcheck() => return false,
            Step::Fail(Fault::HoldsLock, _) => return self.fail(1, Some(Fault::HoldsLock)) > 0,
            Step::Fail(fault, count) => return self.fail(count, Some(fault)) > 0,
            Step::Crash(count) => return self.fail(count, None) > 0,
            Step::Outage(seconds) => self.change_environments(|environment| environment.outage_end = now + seconds),
            Step::SpoilNextStart => self.change_environments(|environment| environment.spoils_next_start = true),
            Step::Overload(overload, seconds) => {
                self.change_environments(|environment| environment.overload = Some((overload, now + seconds)));
            }
            Step::Demand(_) if !self.setup.has_autoscaler => return false,
            Step::Demand(replicas) => self.set_demand(replicas),
        }
        true
    }

    fn set_demand(&mut self, replicas: u32) {
        if self.setup.has_autoscaler {
            self.roster.demand = Some((self.web.clone(), replicas));
            self.plain.services.get_mut(&self.web).unwrap().replicas.resize_with(replicas as usize, Default::default);
        }
    }

    fn release(&mut self, program: Program, peer: Option<Peer>) {
        let image = self.publish(program);
        let mut web = self.setup.spec(image, &program);
        if let Some(peer) = peer {
            let api = peer.spec(self.publish(peer.program));
            self.roster.file.insert("api", api);
            self.roster.hosts.peer = Some(service_id("api"));
            self.plain.peer = Some(service_id("api"));
            peer.add_dependency(&mut web);
        }
        self.roster.file.insert("web", web);
        self.apply();
    }

    /// Returns the program's image.
    fn publish(&mut self, program: Program) -> String {
        let image = format!("{}-{}", program.app.image(), self.plain.environment.programs.len());
        self.change_environments(|environment| _ = environment.programs.insert(image.clone(), program));
        image
    }

    fn apply(&mut self) {
        apply_file(&mut self.roster);
        let services = self.roster.file.keys().map(|name| service_id(name)).collect();
        self.roster.client = Some(Client::new(&self.roster.world, services, self.roster.now()));
        for (name, spec) in &self.roster.file {
            let count = if *name == "web" { self.setup.replicas } else { 1 };
            let replicas = (0..count).map(|_| plain::Replica::default()).collect();
            let new = plain::Service { spec: spec.task.clone(), restart: spec.restart.clone(), replicas };
            self.plain.services.entry(service_id(name)).or_insert(new).spec = spec.task.clone();
        }
    }

    /// Gives the last replicas the fault, or kills them. It skips those that do not work with the same image in both
    /// orchestrators, because an update would cure only one of them. Returns the number of the others.
    fn fail(&mut self, count: usize, fault: Option<Fault>) -> usize {
        let service = self.plain.services.get_mut(&self.web).unwrap();
        let mut failed = 0;
        for replica in service.replicas.iter_mut().rev().take(count) {
            let Some(theirs) = replica.container.as_mut() else { continue };
            let Some(ours) = find_counterpart(&mut self.roster.hosts, theirs) else { continue };
            if ours.process.image != theirs.process.image {
                continue;
            }
            ours.process.set_fault(fault);
            theirs.process.set_fault(fault);
            failed += 1;
            if fault.is_none() {
                ours.exit = Some((TaskState::Failed, Cause::Signaled { signal: 9 }));
                replica.restart(&service.restart, self.plain.environment.now);
            }
        }
        failed
    }

    /// Makes both orchestrators probe at the same moments, so that neither notices the next fault sooner by chance.
    fn align_probes(&mut self) {
        let replicas = &mut self.plain.services.get_mut(&self.web).unwrap().replicas;
        for theirs in replicas.iter_mut().filter_map(|replica| replica.container.as_mut()) {
            let Some(ours) = find_counterpart(&mut self.roster.hosts, theirs) else { continue };
            // An overload makes probes fail at different moments, because the two treat it differently.
            if ours.agent.checks.failed_probe.is_none() || ours.process.is_overloaded() {
                theirs.restart_probes(ours.agent.next_probe().saturating_sub(ours.process.age));
            }
        }
    }
}

/// Roster's container for the same replica, if both are up and have no fault.
fn find_counterpart<'a>(hosts: &'a mut Hosts, theirs: &plain::Container) -> Option<&'a mut Container> {
    let Process { service, slot, fault, .. } = &theirs.process;
    if !theirs.is_up() || fault.is_some() {
        return None;
    }
    hosts
        .running()
        .find(|run| run.service == *service && run.slot == *slot && run.serves() && run.process.fault.is_none())
}

/// Whether every replica works, with any spec.
fn has_all_replicas(Simulation { world, hosts, .. }: &Simulation, web: &ServiceId) -> bool {
    let works = |run: &&Container| run.service == *web && run.serves() && run.process.works(&hosts.environment);
    hosts.containers.iter().filter(works).count() >= world.state.services[web].replicas().unwrap() as usize
}

/// Whether every replica works with the file's spec.
fn is_complete(Simulation { world, hosts, file, .. }: &Simulation, web: &ServiceId) -> bool {
    let service = &world.state.services[web];
    let running = || hosts.containers.iter().filter(|run| run.exit.is_none() && run.service == *web);
    running().count() == service.replicas().unwrap() as usize
        && running()
            .all(|run| run.serves() && run.version == service.spec_version && run.process.works(&hosts.environment))
        && service.spec.task == file["web"].task
}
