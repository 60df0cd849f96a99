//! Fixed histories: those that the search draws too seldom, and those that show why a rule exists.

use super::{
    super::programs::{Absence, App, Fault, Overload, Ports, Program},
    Comparison,
    histories::{History, Peer, Probe, Setup, Step, Storage},
};

/// A healthcheck probes it every 5 s, and its program starts at once.
fn service(replicas: u32) -> Setup {
    Setup {
        replicas,
        probe: Probe::Healthcheck,
        has_short_probes: true,
        storage: Storage::None,
        has_long_monitor: false,
        has_long_window: false,
        keeps_connections: false,
        rolls_back: false,
        has_autoscaler: false,
        program: Program::default(),
    }
}

fn play(setup: Setup, steps: &[(Step, u64)]) -> Comparison {
    super::play(&History { setup, steps: steps.to_vec() })
}

fn peer(program: Program) -> Option<Peer> {
    Some(Peer { program, is_in_depends_on: false, declares_port: false, has_healthcheck: false })
}

fn has_apply_succeeded(comparison: &Comparison) -> bool {
    comparison.roster.client.as_ref().unwrap().exit.unwrap().is_success
}

#[test]
fn an_overloaded_replica_does_not_fail_an_update() {
    let program = Program { lease: 10, ..Program::default() };
    let setup = Setup { probe: Probe::HealthcheckWithTimeout, program: Program { start: 1, ..program }, ..service(2) };
    let comparison = play(setup, &[(Step::Overload(Overload::Queues(3), 150), 90), (Step::Release(program, None), 0)]);
    assert!(has_apply_succeeded(&comparison));
}

#[test]
fn an_update_fails_if_its_only_replica_passes_a_frequent_probe_and_then_exits() {
    let mistake = Program { app: App::ExitsAtOnce, ..Program::default() };
    let comparison = play(Setup { probe: Probe::Readiness, ..service(1) }, &[(Step::Release(mistake, None), 0)]);
    assert!(!has_apply_succeeded(&comparison));
}

#[test]
fn a_held_update_leaves_no_replica_with_the_mistake_before_it() {
    let program = Program { start: 20, ports: Ports::AtOnce, dependency: Some(Absence::Waits), ..Program::default() };
    let correction = Program { dependency: Some(Absence::Exits), ..Program::default() };
    let late_peer = peer(Program { start: 45, ports: Ports::AtOnce, ..Program::default() });
    play(
        Setup { probe: Probe::HealthcheckWithTimeout, program, ..service(3) },
        &[
            (Step::Crash(2), 20),
            (Step::Release(Program { app: App::NeverListens, ..program }, None), 0),
            (Step::Crash(6), 0),
            (Step::Release(correction, late_peer), 0),
        ],
    );
}

#[test]
fn an_update_that_is_scaled_to_zero_before_its_verdict_goes_back_later() {
    let program = Program { app: App::StopsSlowly, ..Program::default() };
    let mistake = Step::Release(Program { app: App::NeverStarts, ..program }, None);
    for (rolls_back, mistake) in [(false, mistake), (true, mistake), (true, Step::MistypeProbe)] {
        let setup = Setup { has_autoscaler: true, rolls_back, program, ..service(2) };
        play(setup, &[(mistake, 0), (Step::Demand(0), 90), (Step::Demand(2), 0)]);
    }
}

#[test]
fn the_members_of_a_database_follow_each_other_as_soon_as_a_restart_has_helped() {
    let comparison = play(Setup { storage: Storage::Volume, ..service(3) }, &[(Step::Fail(Fault::Errors, 3), 0)]);
    assert!(since_first_step(&comparison, comparison.roster_timeline.complete_since.unwrap()) < 60);
}

/// The seconds from the first step until the time.
fn since_first_step(comparison: &Comparison, time: u64) -> u64 {
    time - comparison.steps[0].1
}

/// How many containers an agent has stopped as unhealthy.
fn health_restarts(comparison: &Comparison) -> usize {
    comparison.roster.hosts.containers.iter().filter(|run| run.unhealthy_at.is_some()).count()
}

#[test]
fn an_update_does_not_wait_for_the_interval_of_a_healthcheck() {
    let setup = Setup { has_short_probes: false, ..service(3) };
    let comparison = play(setup, &[(Step::Release(Program { start: 1, ..Program::default() }, None), 0)]);
    assert!(since_first_step(&comparison, comparison.roster_timeline.complete_since.unwrap()) < 30);
}

#[test]
fn a_migration_of_a_volume_is_not_interrupted_although_its_port_is_open() {
    let program = Program { ports: Ports::AtOnce, ..Program::default() };
    let setup = Setup { storage: Storage::Volume, program, ..service(1) };
    let comparison = play(setup, &[(Step::Release(Program { migration: 150, ..program }, None), 0)]);
    assert_eq!(health_restarts(&comparison), 0);
    assert!(has_apply_succeeded(&comparison));
}

#[test]
fn a_wrong_port_gets_no_time_for_a_migration() {
    let mistake = Program { app: App::WrongPort, ..Program::default() };
    let comparison = play(Setup { probe: Probe::None, ..service(1) }, &[(Step::Release(mistake, None), 0)]);
    assert!(since_first_step(&comparison, comparison.roster_timeline.serving_since()) < 60);
}

#[test]
fn a_migration_that_was_interrupted_gets_longer() {
    let migrates = Program { migration: 400, ..Program::default() };
    let comparison = play(Setup { storage: Storage::Volume, ..service(1) }, &[(Step::Release(migrates, None), 0)]);
    assert_eq!(health_restarts(&comparison), 1);
    assert!(comparison.roster_timeline.complete_since.is_some());
}

/// Without a healthcheck, the file has no `start_period` that could allow for the migration.
#[test]
fn a_second_apply_allows_and_awaits_a_migration_that_was_too_long_for_the_first() {
    let migrates = Program { migration: 400, ..Program::default() };
    let steps = [(Step::Release(migrates, None), 400), (Step::ApplyAgain, 0)];
    let comparison = play(Setup { probe: Probe::None, ..service(1) }, &steps);
    assert!(comparison.roster_timeline.serves_at(comparison.steps[1].1 - 1), "the earlier version runs again");
    assert!(has_apply_succeeded(&comparison));
}

#[test]
fn a_slow_program_may_open_a_new_port_before_its_main_one() {
    let program = Program { start: 45, ..Program::default() };
    let setup = Setup { probe: Probe::None, program, ..service(1) };
    let comparison = play(setup, &[(Step::Release(Program { ports: Ports::WithManagement, ..program }, None), 0)]);
    assert!(has_apply_succeeded(&comparison));
}

#[test]
fn an_only_replica_serves_on_its_main_port_while_a_declared_one_stays_closed() {
    let program = Program { ports: Ports::WithMetrics, ..Program::default() };
    let mut comparison = Comparison::new(Setup { probe: Probe::None, program, ..service(1) });
    let image = comparison.publish(Program::default());
    comparison.roster.file.get_mut("web").unwrap().task.image = image;
    comparison.apply();
    comparison.run(30);
    assert!(comparison.roster_timeline.serves_at(comparison.roster.now()));
}

#[test]
fn an_apply_does_not_wait_for_monitor_after_the_last_replica_has_passed_a_frequent_probe() {
    let setup = Setup { probe: Probe::Readiness, ..service(2) };
    let comparison = play(setup, &[(Step::Release(Program::default(), None), 0)]);
    let exit = comparison.roster.client.as_ref().unwrap().exit.unwrap();
    assert!(exit.is_success);
    assert_eq!(Some(exit.time), comparison.roster_timeline.complete_since);
}

/// The seconds from the last step until all replicas work.
fn repair_time(setup: Setup, steps: &[(Step, u64)]) -> u64 {
    let comparison = play(setup, steps);
    assert_eq!(comparison.steps.len(), steps.len(), "every step has had an effect");
    comparison.roster_timeline.repaired_since() - comparison.steps[steps.len() - 1].1
}

#[test]
fn replicas_that_fail_most_probes_or_answer_late_are_restarted() {
    for fault in [Fault::Intermittent(1), Fault::Intermittent(2), Fault::Slow(4)] {
        assert!(repair_time(service(3), &[(Step::Fail(fault, 3), 0)]) <= 30, "{fault:?}");
    }
}

#[test]
fn an_earlier_failure_does_not_delay_a_health_restart() {
    for fault in [Fault::Errors, Fault::Slow(4)] {
        let fails = (Step::Fail(fault, 3), 0);
        assert!(repair_time(service(3), &[(Step::Crash(3), 4), fails]) <= 30, "{fault:?}");
        let setup = Setup { has_long_window: true, ..service(3) };
        assert!(repair_time(setup, &[(Step::Fail(Fault::Errors, 3), 55), fails]) <= 30, "{fault:?}");
    }
}

#[test]
fn an_unwritten_volume_or_a_long_monitor_does_not_delay_a_health_restart() {
    let program = Program { start: 20, ..Program::default() };
    let slow = Setup { program, ..service(6) };
    for setup in [Setup { storage: Storage::Unwritten, ..slow }, Setup { has_long_monitor: true, ..slow }] {
        assert!(repair_time(setup, &[(Step::Fail(Fault::Errors, 6), 0)]) <= 40, "{setup:?}");
    }
}

#[test]
fn only_a_database_gets_a_long_start_after_a_health_restart() {
    let steps = [(Step::SpoilNextStart, 0), (Step::Fail(Fault::Errors, 1), 0)];
    assert!(repair_time(Setup { storage: Storage::Volume, ..service(1) }, &steps) <= 60);
    assert!(repair_time(Setup { storage: Storage::Database, ..service(1) }, &steps) >= 300);
}

#[test]
fn a_hang_is_noticed_without_the_pauses_of_the_default_interval() {
    let setup = Setup { has_short_probes: false, ..service(1) };
    // Up to one interval, three timeouts and the stop. The two further pauses would take 60 s.
    assert!(repair_time(setup, &[(Step::Fail(Fault::Hangs, 1), 0)]) <= 140);
}

#[test]
fn a_short_overload_restarts_nothing() {
    for (replicas, keeps_connections) in [(1, false), (1, true), (3, false), (3, true)] {
        let setup = Setup { keeps_connections, ..service(replicas) };
        let comparison = play(setup, &[(Step::Overload(Overload::Queues(20), 100), 0)]);
        assert_eq!(health_restarts(&comparison), 0, "{setup:?}");
    }
}

#[test]
fn a_mistake_during_an_overload_returns_to_the_overloaded_version() {
    let mistake = Program { app: App::NeverStarts, ..Program::default() };
    let steps = [(Step::Overload(Overload::Queues(3), 150), 50), (Step::Release(mistake, None), 0)];
    let comparison = play(Setup { has_long_monitor: true, ..service(1) }, &steps);
    assert!(comparison.containers().next_back().unwrap().serves());
}

#[test]
fn a_start_that_has_turned_unhealthy_is_up_as_soon_as_it_works() {
    let program = Program { app: App::StopsSlowly, start: 20, ..Program::default() };
    let setup = Setup { has_short_probes: false, keeps_connections: true, program, ..service(3) };
    play(setup, &[(Step::Fail(Fault::HoldsLock, 1), 20), (Step::Crash(2), 0)]);
}

#[test]
fn a_mistake_that_is_scaled_to_zero_goes_back_to_a_version_that_waits_for_a_lease() {
    let program = Program { start: 5, ports: Ports::WithHelper, lease: 10, ..Program::default() };
    let setup = Setup {
        probe: Probe::Readiness,
        has_short_probes: false,
        has_long_window: true,
        has_autoscaler: true,
        program,
        ..service(1)
    };
    play(setup, &[(Step::Demand(0), 0), (Step::MistypeProbe, 20), (Step::Demand(1), 0)]);
}

#[test]
fn a_slow_migration_succeeds_after_an_overload_and_a_slower_one() {
    let release = |migration| Step::Release(Program { migration, ..Program::default() }, None);
    for pause in [0, 20, 50, 90] {
        let overloads = [20, 3].map(|queue| (Step::Overload(Overload::Queues(queue), 150), pause));
        let steps = [overloads, [(release(150), pause), (release(45), 0)]].concat();
        play(Setup { storage: Storage::Database, has_long_monitor: true, ..service(1) }, &steps);
    }
}

#[test]
fn a_fault_during_an_update_affects_the_same_version_in_both_orchestrators() {
    let setup = Setup { has_short_probes: false, program: Program { start: 1, ..Program::default() }, ..service(3) };
    play(setup, &[(Step::Release(Program::default(), None), 0), (Step::Fail(Fault::Hangs, 6), 0)]);
}

#[test]
fn an_apply_does_not_time_out_while_its_replicas_are_only_overloaded() {
    let setup = Setup { program: Program { start: 5, ..Program::default() }, ..service(3) };
    let api = peer(Program { start: 20, ..Program::default() }).map(|peer| Peer { has_healthcheck: true, ..peer });
    let release = Step::Release(Program { app: App::StopsSlowly, ..Program::default() }, api);
    let comparison = play(setup, &[(Step::Overload(Overload::Queues(20), 400), 90), (release, 0)]);
    assert!(has_apply_succeeded(&comparison));
}

#[test]
fn an_earlier_overload_does_not_interrupt_the_test_of_a_broken_replica() {
    let program = Program { app: App::StopsSlowly, start: 20, dependency: Some(Absence::Exits), ..Program::default() };
    let steps = [(Step::Overload(Overload::Refuses, 30), 90), (Step::Fail(Fault::Slow(40), 2), 0)];
    play(Setup { program, ..service(2) }, &steps);
}

#[test]
fn a_replica_may_open_its_port_during_the_backoff_of_another() {
    let slow = Program { start: 20, ..Program::default() };
    let needs_peer = Program { dependency: Some(Absence::Exits), ..Program::default() };
    let program = Program { ports: Ports::WithMetrics, ..slow };
    play(
        Setup { probe: Probe::None, storage: Storage::Database, program, ..service(3) },
        &[
            (Step::Release(needs_peer, peer(Program::default())), 20),
            (Step::Release(Program { migration: 45, ..slow }, peer(slow)), 3),
            (Step::Release(slow, peer(Program::default())), 50),
            (Step::Release(needs_peer, peer(slow)), 0),
        ],
    );
}

#[test]
fn a_start_that_has_waited_for_a_dependency_does_not_delay_the_restart_of_the_last_replica() {
    let program = Program { start: 5, dependency: Some(Absence::Waits), ..Program::default() };
    let setup = Setup { keeps_connections: true, program, ..service(2) };
    assert!(repair_time(setup, &[(Step::Outage(100), 400), (Step::Fail(Fault::HoldsLock, 1), 0)]) <= 40);
}
