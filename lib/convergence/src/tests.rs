use std::time::{Duration, Instant};

use roster_model::{
    cause::{Cause, Never, StopReason, Unmet},
    id::Slot,
    report::{LastUpdate, Paused, RolloutHold},
    service_state::Problem,
    spec::{Condition, Dependency, ServiceSpec},
    task::{Desired, Health, Impairment, TaskState, TaskStatus},
    time::Timestamp,
};

use super::*;

const NOW: Timestamp = Timestamp(1_000_000_000);

fn view(name: &str, up: u32, finished: u32) -> ServiceView {
    ServiceView {
        assessment: Default::default(),
        addresses: Default::default(),
        container: None,
        stopped: false,
        id: name.parse().unwrap(),
        spec: ServiceSpec::of_image("hello", 2),
        version: Version(4),
        spec_version: Version(4),
        wanted: 2,
        up,
        updated: 2,
        finished,
        removing: false,
        converged: up == 2,
        waits: None,
        ports: Vec::new(),
        created: NOW,
        updated_at: NOW,
        one_off: None,
        rolled_back: None,
        runs: None,
        hold: None,
        undone: None,
        scaled: None,
        unmeasured: None,
        local_data: Vec::new(),
        waits_for_node: None,
        last_update: None,
    }
}

fn task(service: &str, slot: u32, state: TaskState, cause: Option<Cause>) -> Task {
    Task {
        past: Default::default(),
        predecessor: None,
        gpus: Vec::new(),
        container: None,
        id: format!("task{slot}").parse().unwrap(),
        service: service.parse().unwrap(),
        slot: Slot::Replica(slot),
        spec_version: Version(4),
        node: None,
        desired: Desired::Run,
        status: TaskStatus { cause, ..TaskStatus::new(state, NOW) },
        created: NOW,
        not_before: None,
        attempt: 0,
        replaces: None,
        shares_with: None,
        addresses: [].into(),
        paused: false,
    }
}

fn goal(services: &[&str], gone: &[&str]) -> Goal {
    let ids = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect();
    Goal { version: Version(4), services: ids(services), gone: ids(gone), applied: None }
}

fn gave_up() -> Option<Cause> {
    Some(Cause::GaveUp { attempts: 2, last: Box::new(Cause::Exited { code: 1 }) })
}

#[test]
fn a_stop_in_progress_extends_only_the_default_timeout() {
    let cause = Some(Cause::Stopping { reason: StopReason::Updated, kill_at: NOW });
    let (began, later) = (Instant::now(), Duration::from_secs(290));
    let end = |timeout, is_stale| {
        let mut stopping = task("hello/db", 1, TaskState::Running, cause.clone());
        stopping.status.is_stale = is_stale;
        let mut deadline = Deadline::new(timeout, false, began);
        deadline.observe_progress(&ObservedState { services: Vec::new(), tasks: vec![stopping] }, began + later);
        deadline.end(began).unwrap() - began
    };
    assert_eq!(end(None, false), later + DEFAULT_TIMEOUT);
    assert_eq!((end(None, true), end(Some(DEFAULT_TIMEOUT), false)), (DEFAULT_TIMEOUT, DEFAULT_TIMEOUT));
}

#[test]
fn an_overloaded_replica_extends_the_default_timeout_and_a_broken_one_does_not() {
    let (began, later) = (Instant::now(), Duration::from_secs(290));
    let end = |impairments: [Option<Impairment>; 2]| {
        let mut deadline = Deadline::new(None, false, began);
        for (impairment, now) in impairments.into_iter().zip([began, began + later]) {
            let mut replica = task("hello/web", 1, TaskState::Running, None);
            replica.status.impairment = impairment;
            replica.status.health = if impairment.is_some() { Health::Unhealthy } else { Health::Healthy };
            deadline.observe_progress(&ObservedState { services: Vec::new(), tasks: vec![replica] }, now);
        }
        deadline.end(began).unwrap() - began
    };
    let untested = Some(Impairment::Untested);
    for result in [None, Some(Impairment::Busy)] {
        assert_eq!(end([untested, result]), later + DEFAULT_TIMEOUT, "{result:?}");
    }
    for result in [untested, Some(Impairment::Errors), Some(Impairment::Broken)] {
        assert_eq!(end([untested, result]), DEFAULT_TIMEOUT, "{result:?}");
    }
}

#[test]
fn removing_a_failed_service_is_not_stuck() {
    let mut to_remove = view("hello/web", 0, 1);
    to_remove.removing = true;
    let observed =
        ObservedState { services: vec![to_remove], tasks: vec![task("hello/web", 1, TaskState::Failed, gave_up())] };
    assert!(matches!(goal(&[], &["hello/web"]).judge(Version(4), &observed), Convergence::NotYet));
}

#[test]
fn a_failure_of_an_older_spec_is_ignored() {
    let observed = ObservedState {
        services: vec![view("hello/web", 0, 0)],
        tasks: vec![task("hello/web", 1, TaskState::Failed, gave_up())],
    };
    assert!(matches!(goal(&["hello/web"], &[]).judge(Version(4), &observed), Convergence::NotYet));
}

#[test]
fn a_service_with_a_permanently_failed_replica_is_stuck() {
    let observed = ObservedState { services: vec![view("hello/web", 1, 1)], tasks: Vec::new() };
    assert!(matches!(goal(&["hello/web"], &[]).judge(Version(4), &observed), Convergence::Stuck));
}

#[test]
fn a_dependency_that_can_never_be_met_is_stuck() {
    let waits = |never, updated| {
        let unmet = vec![Unmet { service: "db".parse().unwrap(), condition: Condition::Healthy, never }];
        let tasks = vec![task("hello/web", 1, TaskState::Pending, Some(Cause::Dependencies { unmet }))];
        let mut web = view("hello/web", 0, 0);
        let dependency = Dependency { condition: Condition::Healthy, restart: false, required: true };
        web.spec.depends_on.insert("db".parse().unwrap(), dependency);
        let db = ServiceView { updated, ..view("hello/db", 2, 0) };
        goal(&["hello/web"], &[]).judge(Version(4), &ObservedState { services: vec![web, db], tasks })
    };
    assert!(matches!(waits(None, 2), Convergence::NotYet));
    assert!(matches!(waits(Some(Never::NoHealthcheck), 2), Convergence::Stuck));
    assert!(matches!(waits(Some(Never::NoHealthcheck), 0), Convergence::NotYet), "a new spec is on its way");
}

#[test]
fn failed_replicas_are_listed_before_waiting_ones() {
    let tasks = vec![
        task("hello/db", 1, TaskState::Complete, Some(Cause::Exited { code: 0 })),
        task("hello/web", 1, TaskState::Starting, None),
        task("hello/web", 2, TaskState::Pending, Some(Cause::Pulling { image: "x".to_owned() })),
        task("hello/web", 3, TaskState::Failed, gave_up()),
    ];
    let observed = ObservedState { services: vec![view("hello/db", 2, 0), view("hello/web", 0, 1)], tasks };
    let reported: Vec<_> = blocking_tasks(&observed).into_iter().map(Task::name).collect();
    assert_eq!(reported, ["web.3", "web.2", "web.1"]);
}

/// The remaining settle time of a service whose only replica started at `NOW`, by its host's clock.
fn settles(since: Version, settle: Option<Duration>, alter: impl Fn(&mut ServiceView, &mut Task)) -> Duration {
    let mut service = view("hello/web", 1, 0);
    let mut replica = task("hello/web", 1, TaskState::Running, None);
    replica.status.started = Some(NOW);
    alter(&mut service, &mut replica);
    let here = Instant::now();
    Settling::default().over(&[service], &[replica], since, settle, (here, NOW)) - here
}

const SETTLE: Option<Duration> = Some(Duration::from_secs(5));

#[test]
fn a_replica_without_a_healthcheck_must_run_for_the_controllers_time_or_for_settle() {
    const LEFT: Duration = Duration::from_secs(3);
    assert_eq!(settles(Version(4), None, |view, _| view.assessment.stable_in = LEFT), LEFT);
    assert_eq!(settles(Version(4), None, |_, _| {}), Duration::ZERO);
    assert_eq!(settles(Version(4), Some(Duration::from_secs(1)), |_, _| {}), Duration::from_secs(1));
    assert_eq!(settles(Version(4), SETTLE, |_, task| task.status.health = Health::Healthy), Duration::ZERO);
}

#[test]
fn uptime_from_before_an_unchanged_apply_counts() {
    let age = |seconds: u64| {
        move |_: &mut ServiceView, task: &mut Task| task.status.started = Some(Timestamp(NOW.0 - seconds * 1_000_000))
    };
    assert_eq!(settles(Version(9), SETTLE, age(60)), Duration::ZERO);
    assert_eq!(settles(Version(9), SETTLE, age(2)), Duration::from_secs(3));
    // For a task that this change created, a host clock that is behind does not shorten the wait.
    assert_eq!(settles(Version(4), SETTLE, age(60)), Duration::from_secs(5));
}

#[test]
fn a_replacement_has_its_own_time() {
    let service = [view("hello/web", 1, 0)];
    let (mut settling, here) = (Settling::default(), Instant::now());
    let mut replica = task("hello/web", 1, TaskState::Running, None);
    let first = settling.over(&service, &[replica.clone()], Version(4), SETTLE, (here, NOW));
    let later = here + Duration::from_secs(3);
    assert_eq!(settling.over(&service, &[replica.clone()], Version(4), SETTLE, (later, NOW)), first);
    replica.id = "next".parse().unwrap();
    assert_eq!(settling.over(&service, &[replica], Version(4), SETTLE, (later, NOW)), first + Duration::from_secs(3));
}

#[test]
fn settle_does_not_shorten_the_time_in_which_a_rollback_is_possible() {
    const LEFT: Duration = Duration::from_secs(4);
    let at_once = Some(Duration::ZERO);
    assert_eq!(settles(Version(4), at_once, |view, _| view.assessment.stable_in = LEFT), Duration::ZERO);
    let provisional = |view: &mut ServiceView, _: &mut Task| {
        (view.assessment.stable_in, view.assessment.is_provisional) = (LEFT, true)
    };
    assert!(settles(Version(4), at_once, provisional) >= LEFT);
}

/// A service with two running replicas, of which `updated` have the new spec.
fn half_way(updated: u32, hold: RolloutHold) -> ObservedState {
    let service = ServiceView { updated, converged: false, hold: Some(hold), ..view("hello/web", 2, 0) };
    let tasks = [1, 2].map(|slot| task("hello/web", slot, TaskState::Running, None)).to_vec();
    ObservedState { services: vec![service], tasks }
}

#[test]
fn an_update_on_hold_stops_the_wait() {
    let judge = |observed: &ObservedState| goal(&["hello/web"], &[]).judge(Version(4), observed);
    let canary = || RolloutHold::Canary { replicas: 1 };
    assert!(matches!(judge(&half_way(0, canary())), Convergence::NotYet), "it has not begun");
    assert!(matches!(judge(&half_way(1, canary())), Convergence::Reached));
    let mut starting = half_way(1, canary());
    starting.tasks[0].status.state = TaskState::Starting;
    assert!(matches!(judge(&starting), Convergence::NotYet));

    let failed = RolloutHold::Failed;
    assert!(matches!(judge(&half_way(0, failed)), Convergence::Paused));
    let paused = RolloutHold::Paused(Paused { by: "operator/ann".to_owned(), at: NOW });
    assert!(matches!(judge(&half_way(1, paused.clone())), Convergence::Paused));
    let mut batch = half_way(1, paused);
    batch.tasks[1].desired = Desired::Stop(StopReason::Updated);
    assert!(matches!(judge(&batch), Convergence::NotYet), "the batch that is under way ends first");
}

#[test]
fn an_undone_update_is_reported_to_the_waiter() {
    let judge = |version| {
        let undone = Some(Undone { version: Version(version), at: NOW, by: "operator/ann".to_owned() });
        let observed =
            ObservedState { services: vec![ServiceView { undone, ..view("hello/web", 2, 0) }], tasks: Vec::new() };
        goal(&["hello/web"], &[]).judge(Version(9), &observed)
    };
    assert!(matches!(judge(5), Convergence::Undone));
    assert!(matches!(judge(4), Convergence::Reached), "it is what was asked for");
}

/// The first second at which a wait ends, if `web` is crash-looping, and `db` is up from `db_up` on.
fn stalls_at(db_up: u32, has_failed: fn(u32) -> Option<bool>, is_downloading: bool) -> Option<u32> {
    let mut stall = stall::Stall::default();
    let start = Instant::now();
    (1..100).find(|&second| {
        let mut web = view("hello/web", 0, 0);
        web.assessment.problem = Some(Problem::CrashLooping);
        web.assessment.has_failed = has_failed(second);
        let services = vec![web, view("hello/db", if second < db_up { 0 } else { 2 }, 0)];
        let tasks = vec![Task { attempt: second, ..task("hello/web", 1, TaskState::Pending, None) }];
        stall.observe(&ObservedState { services, tasks }, is_downloading, start + Duration::from_secs(second.into()))
    })
}

#[test]
fn a_stack_stalls_only_on_the_verdict_of_the_controller_after_the_rest_is_up() {
    assert_eq!(stalls_at(0, |_| Some(true), false), Some(6));
    assert_eq!(stalls_at(0, |second| Some(second >= 15), false), Some(15));
    assert_eq!(stalls_at(60, |_| Some(true), false), Some(65), "it may be waiting for its database");
    assert_eq!(stalls_at(0, |_| Some(false), false), None);
    assert_eq!(stalls_at(0, |_| Some(true), true), None);
}

#[test]
fn an_update_stalls_while_a_service_waits_for_a_migration_that_keeps_failing() {
    let mut stall = stall::Stall::default();
    let start = Instant::now();
    let stalls_at = (1..100).find(|&second| {
        let mut migrate = view("hello/migrate", 0, 0);
        migrate.assessment.problem = Some(Problem::CrashLooping);
        migrate.assessment.has_failed = Some(true);
        // Its earlier version fails without the migration, which is no verdict on the update.
        let mut web = view("hello/web", 0, 0);
        web.assessment.problem = Some(Problem::CrashLooping);
        web.assessment.has_failed = Some(false);
        let dependency = Dependency { condition: Condition::Completed, restart: false, required: true };
        web.spec.depends_on.insert(migrate.id.name.clone(), dependency);
        let observed = ObservedState { services: vec![migrate, web], tasks: Vec::new() };
        stall.observe(&observed, false, start + Duration::from_secs(second))
    });
    assert_eq!(stalls_at, Some(6));
}

/// The services that fail an apply of `web` beside an unchanged `db`, if it sees these views at these seconds.
fn replaced(observations: &[(u64, [&ServiceView; 2])]) -> Vec<String> {
    let mut goal =
        Goal { applied: Some(["hello/web".parse().unwrap()].into()), ..goal(&["hello/web", "hello/db"], &[]) };
    let (mut replacements, start) = (Replacements::default(), Instant::now());
    let failed = observations.iter().flat_map(|(second, views)| {
        let mut observed = ObservedState { services: views.map(Clone::clone).into(), tasks: Vec::new() };
        replacements.observe(&mut goal, Version(9), &mut observed, start + Duration::from_secs(*second))
    });
    failed.map(|id| id.name.to_string()).collect()
}

#[test]
fn an_apply_fails_only_if_its_version_is_replaced_before_it_has_come_up() {
    let updated = |view: &ServiceView| ServiceView {
        last_update: Some(LastUpdate { version: Version(5), at: NOW }),
        ..view.clone()
    };
    let (db, starting, mut web) = (view("hello/db", 2, 0), view("hello/web", 0, 0), view("hello/web", 2, 0));
    web.assessment.stable_in = Duration::from_secs(5);
    assert_eq!(replaced(&[(0, [&updated(&web), &db])]), ["web"]);
    assert_eq!(replaced(&[(0, [&starting, &db]), (9, [&updated(&web), &db])]), ["web"]);
    assert_eq!(replaced(&[(0, [&web, &db]), (4, [&updated(&web), &db])]), ["web"]);
    assert!(replaced(&[(0, [&web, &db]), (5, [&updated(&web), &db])]).is_empty());
    let stopped = ServiceView { stopped: true, version: Version(5), ..web.clone() };
    assert_eq!(replaced(&[(0, [&stopped, &db])]), ["web"]);

    let scaled_and_restarted = ServiceView { version: Version(5), spec_version: Version(6), ..starting.clone() };
    assert!(replaced(&[(0, [&scaled_and_restarted, &db])]).is_empty());
    assert!(replaced(&[(0, [&starting, &updated(&db)])]).is_empty());
    assert!(replaced(&[(0, [&starting, &db]), (1, [&starting, &updated(&db)])]).is_empty());
    let broken_db = view("hello/db", 0, 0);
    assert_eq!(replaced(&[(0, [&web, &broken_db]), (1, [&web, &updated(&db)])]), ["db"]);
}
