//! One task in every situation: the planned step and the reported status.

use std::fmt::Write;

use roster_agent_containers::{Ended, Exit, Prepared, RuntimeError, Started};

use super::*;
use crate::reconcile::local::{Done, START_TRIES, status};

struct Scenario {
    title: &'static str,
    desired: Option<Desired>,
    authoritative: bool,
    kept: bool,
    local: Local,
}

fn scenario(title: &'static str, desired: Desired, change: impl FnOnce(&mut Local)) -> Scenario {
    let mut local = Local::default();
    change(&mut local);
    Scenario { title, desired: Some(desired), authoritative: true, kept: false, local }
}

fn unwanted(title: &'static str, authoritative: bool, phase: Phase) -> Scenario {
    let local = Local { phase: Some(phase), ..Local::default() };
    Scenario { title, desired: None, authoritative, kept: false, local }
}

/// The controller's set lists the task as kept for inspection.
fn to_keep(title: &'static str, phase: Phase) -> Scenario {
    Scenario { kept: true, ..unwanted(title, true, phase) }
}

fn running() -> Phase {
    Phase::Running(Started {
        pid: 42,
        address: Some(Ipv4Addr::new(10, 0, 0, 2)),
        at: at(1_000).wall,
        since_boot: at(1_000).boot,
    })
}

fn ended(how: Exit) -> Phase {
    Phase::Ended(Ended::new(how, at(9_000).wall))
}

fn prepared(local: &mut Local) {
    local.facts.prepared = Some(Prepared::default());
    local.facts.preparing_since = Some(at(500));
}

fn up(local: &mut Local) {
    prepared(local);
    local.observe(Some(running()));
}

fn begun(local: &mut Local, why: Why, kill_at: u64, signaled: bool) {
    up(local);
    local.facts.stopping = Some(Stopping { why, kill_at: at(kill_at), in_hooks: false, signaled, killed: None });
}

fn failed(local: &mut Local, step: &Step, times: u32, transient: bool, cause: Cause) {
    for _ in 0..times {
        local.begin(step, at(9_000));
        let error = RuntimeError { cause: cause.clone(), transient };
        local.finish(step.verb(), &Err(error), at(NOW - 1).boot, 0.0);
    }
}

fn broke(local: &mut Local, times: u32) {
    prepared(local);
    let cause = Cause::StartFailed { step: "mount".into(), error: "busy".into() };
    failed(local, &Step::Start { assignment: assignment("a", RUN), endpoints: Vec::new() }, times, true, cause);
}

fn failure(local: &mut Local) {
    let outcome = local.facts.outcome.as_mut().expect("it has one");
    (outcome.state, outcome.cause) = (TaskState::Failed, Some(Cause::Exited { code: 3 }));
    outcome.started = Some(at(1_000).wall);
}

fn outcome(local: &mut Local, acknowledged: bool) {
    local.phase = Some(ended(Exit::Code(1)));
    local.facts.outcome =
        Some(local::last_status(TaskState::Failed, Cause::Exited { code: 1 }, at(9_000).wall, &Facts::default()));
    local.facts.acknowledged = acknowledged;
}

fn unhealthy(local: &mut Local) {
    local.facts.checks.health = roster_model::task::Health::Unhealthy;
    local.facts.checks.unhealthy = Some(roster_agent_health::Unhealthy { failures: 3, output: "503".into() });
}

fn making() -> Vec<Scenario> {
    let prepare = || Step::Prepare { assignment: assignment("a", RUN) };
    let absent = || Cause::ImageUnavailable { image: "web".into(), reason: "no such image".into() };
    let offline = || Cause::ImageUnavailable { image: "web".into(), reason: "the registry does not answer".into() };
    vec![
        scenario("new", RUN, |_| {}),
        scenario("preparing, not for long", RUN, |local| local.begin(&prepare(), at(NOW - 5))),
        scenario("preparing for long", RUN, |local| local.begin(&prepare(), at(NOW - 500))),
        scenario("preparing, no longer wanted", down(), |local| local.begin(&prepare(), at(NOW - 500))),
        scenario("the image is absent", RUN, |local| failed(local, &prepare(), 1, false, absent())),
        scenario("the registry is offline", RUN, |local| failed(local, &prepare(), 1, true, offline())),
        scenario("the registry stays offline", RUN, |local| {
            failed(local, &prepare(), local::PREPARE_TRIES, true, offline());
        }),
        scenario("prepared", RUN, prepared),
        scenario("half made by an agent that crashed", RUN, |local| local.phase = Some(Phase::Broken)),
        scenario("a start failed", RUN, |local| broke(local, 1)),
        scenario("a start failed and was cleared away", RUN, |local| {
            broke(local, 1);
            local.finish(Verb::Remove, &Ok(Done::Nothing), at(NOW).boot, 0.0);
        }),
        scenario("starts go on failing", RUN, |local| broke(local, START_TRIES)),
        scenario("started once, and nothing is left", RUN, |local| local.facts.started = Some(at(1_000).wall)),
        scenario("told to stop before anything was made", down(), |_| {}),
    ]
}

fn living() -> Vec<Scenario> {
    vec![
        scenario("running", RUN, up),
        scenario("taken back, its image not looked at yet", RUN, |local| local.observe(Some(running()))),
        scenario("unhealthy, ports lead to it", RUN, |local| {
            up(local);
            unhealthy(local);
            local.facts.exposed = true;
        }),
        scenario("unhealthy, ports lead elsewhere", RUN, |local| {
            up(local);
            unhealthy(local);
        }),
        scenario("told to stop, ports lead to it", down(), |local| {
            up(local);
            local.facts.exposed = true;
        }),
        scenario("told to stop", down(), up),
        scenario("stopping", down(), |local| {
            begun(local, Why::Told(StopReason::ScaledDown), NOW + 500, true);
        }),
        scenario("the stop signal did not get through", down(), |local| {
            begun(local, Why::Told(StopReason::ScaledDown), NOW + 500, false);
        }),
        scenario("the grace is over", down(), |local| {
            begun(local, Why::Told(StopReason::ScaledDown), NOW, true);
        }),
        scenario("killed, and not gone yet", down(), |local| {
            begun(local, Why::Told(StopReason::ScaledDown), NOW - 100, true);
            local.finish(Verb::Kill, &Ok(Done::Nothing), at(NOW - 50).boot, 0.0);
        }),
        unwanted("unknown, by the ledger", false, running()),
        unwanted("unknown, by the controller", true, running()),
        unwanted("a leftover, by the ledger", false, Phase::Broken),
        unwanted("a leftover, by the controller", true, Phase::Broken),
    ]
}

fn ending() -> Vec<Scenario> {
    let exit = |title, how| {
        scenario(title, RUN, move |local| {
            up(local);
            local.phase = Some(ended(how));
        })
    };
    vec![
        exit("ended well", Exit::Code(0)),
        exit("ended with an error", Exit::Code(3)),
        exit("killed by someone", Exit::Signal(9)),
        exit("out of memory", Exit::OutOfMemory { limit: Some(64 << 20) }),
        exit("its shim was killed", Exit::ShimLost),
        scenario("ended after the stop signal", down(), |local| {
            begun(local, Why::Told(StopReason::ScaledDown), NOW, true);
            local.phase = Some(ended(Exit::Signal(15)));
        }),
        scenario("stopped, by an agent that crashed", down(), |local| local.phase = Some(ended(Exit::Signal(15)))),
        scenario("stopped because unhealthy, then told to stop", down(), |local| {
            begun(local, Why::Unhealthy, NOW, true);
            unhealthy(local);
            local.phase = Some(ended(Exit::Signal(15)));
        }),
        scenario("an outcome not acknowledged", RUN, |local| outcome(local, false)),
        scenario("an outcome acknowledged", RUN, |local| outcome(local, true)),
        scenario("nothing left but the outcome", RUN, |local| {
            outcome(local, true);
            local.phase = None;
        }),
        unwanted("ended, no longer in the set", true, ended(Exit::Code(0))),
        Scenario {
            title: "nothing left, no longer in the set",
            desired: None,
            authoritative: true,
            kept: false,
            local: Local::default(),
        },
        scenario("a failure acknowledged", RUN, |local| {
            outcome(local, true);
            failure(local);
        }),
        scenario("a failed start acknowledged", RUN, |local| {
            outcome(local, true);
            failure(local);
            local.facts.outcome.as_mut().expect("it has one").started = None;
        }),
        scenario("a failure, kept", RUN, |local| {
            outcome(local, true);
            failure(local);
            local.finish(Verb::Keep, &Ok(Done::Kept(true)), at(NOW).boot, 0.0);
        }),
        scenario("a failure for which there is no room", RUN, |local| {
            outcome(local, true);
            failure(local);
            local.finish(Verb::Keep, &Ok(Done::Kept(false)), at(NOW).boot, 0.0);
        }),
        scenario("kept, without a record of its end", RUN, |local| local.phase = Some(Phase::Kept)),
        to_keep("a failure that is to be kept, no longer to run", ended(Exit::Code(3))),
        to_keep("half kept by an agent that crashed", Phase::Broken),
        to_keep("kept", Phase::Kept),
        unwanted("kept, and no longer to be, by the controller", true, Phase::Kept),
        unwanted("kept, and no longer to be, by the ledger", false, Phase::Kept),
    ]
}

fn tell(text: &mut String, scenario: &Scenario) {
    let assignment = scenario.desired.clone().map(|desired| assignment("a", desired));
    let context = PlanContext { authoritative: scenario.authoritative, ..PlanContext::default() };
    let networks = BTreeMap::new();
    let desired = DesiredTask { assignment: assignment.as_ref(), kept: scenario.kept, networks: &networks };
    let next = next(&id("a"), desired, context, &scenario.local, at(NOW));
    writeln!(text, "{}", scenario.title).unwrap();
    match &next.step {
        Some(Step::Settle { status, .. }) => {
            let cause = status.cause.as_ref().expect("an outcome has a cause");
            writeln!(text, "    settle: {}, {cause}", status.state).unwrap();
        }
        Some(Step::Stop { why, grace, .. }) => writeln!(text, "    stop: {why:?}, grace {grace:?}").unwrap(),
        Some(step) => writeln!(text, "    {}", step.verb()).unwrap(),
        None => {}
    }
    if let Some(wake) = next.wake {
        writeln!(text, "    looks again in {:?}", wake.since(at(NOW).boot)).unwrap();
    }
    if let Some(status) = assignment.and_then(|assignment| status(&assignment, &scenario.local, at(NOW).boot)) {
        let cause = status.cause.map(|cause| format!(", {cause}")).unwrap_or_default();
        writeln!(text, "    reports {} {}{cause}", status.state, status.health).unwrap();
    }
}

#[test]
fn every_situation_has_its_step() {
    let mut text = String::new();
    for (heading, scenarios) in [("Making", making()), ("Living", living()), ("Ending", ending())] {
        writeln!(text, "== {heading}").unwrap();
        for scenario in &scenarios {
            tell(&mut text, scenario);
        }
    }
    insta::assert_snapshot!(text);
}

/// The wall clock jumps by hours, as when NTP finally synchronizes.
#[test]
fn setting_the_clock_hastens_and_delays_nothing() {
    let reported = assignment("a", down());
    let mut stopping = Local::default();
    begun(&mut stopping, Why::Told(StopReason::ScaledDown), NOW + 500, true);
    let mut retrying = Local::default();
    broke(&mut retrying, 1);
    retrying.finish(Verb::Remove, &Ok(Done::Nothing), at(NOW).boot, 0.0);
    let retry_at = retrying.facts.troubles[&Verb::Start].retry_at;
    let wanted = assignment("a", RUN);
    for wall in [Timestamp(0), at(NOW).plus(Duration::from_secs(100 * 3600)).wall] {
        let next = |assignment, local, boot| {
            let context = PlanContext { authoritative: true, ..PlanContext::default() };
            next(
                &id("a"),
                DesiredTask { assignment: Some(assignment), kept: false, networks: &BTreeMap::new() },
                context,
                local,
                Moment { boot, wall },
            )
        };
        assert_eq!(next(&reported, &stopping, at(NOW).boot), Next { step: None, wake: Some(at(NOW + 500).boot) });
        assert_eq!(next(&reported, &stopping, at(NOW + 500).boot).step, Some(Step::Kill { task: id("a") }));
        assert_eq!(next(&wanted, &retrying, at(NOW).boot), Next { step: None, wake: Some(retry_at) });
        assert_eq!(next(&wanted, &retrying, retry_at).step.map(|step| step.verb()), Some(Verb::Start));
    }
}

#[test]
fn a_singleton_waits_for_a_lease() {
    let mut singleton = assignment("a", RUN);
    Arc::make_mut(&mut singleton.spec).singleton = true;
    let mut local = Local::default();
    let step = |local: &Local, leased| {
        let context = PlanContext { authoritative: true, leased, ..PlanContext::default() };
        let desired = DesiredTask { assignment: Some(&singleton), kept: false, networks: &BTreeMap::new() };
        next(&id("a"), desired, context, local, at(NOW)).step.map(|step| step.verb())
    };
    assert_eq!(step(&local, false), Some(Verb::Prepare), "its image may come before");
    prepared(&mut local);
    assert_eq!(step(&local, false), None);
    assert_eq!(step(&local, true), Some(Verb::Start));
    up(&mut local);
    assert_eq!(step(&local, false), None, "its shim ends it");
}

#[test]
fn what_shares_namespaces_waits_for_their_container_and_ends_with_it() {
    let sharer = Assignment { shares_with: Some(id("db")), ..assignment("a", RUN) };
    let partner = |change: &dyn Fn(&mut Local)| {
        let mut local = Local::default();
        change(&mut local);
        Partner::of(Some(&sharer), &BTreeMap::from([(id("db"), local)]))
    };
    let (runs, fresh) = (partner(&up), partner(&prepared));
    let stopping = partner(&|local| begun(local, Why::Unhealthy, NOW + 500, true));
    let gone = [
        partner(&|local| local.phase = Some(ended(Exit::Code(0)))),
        partner(&|local| outcome(local, true)),
        partner(&|local| local.facts.started = Some(at(1_000).wall)),
        Partner::of(Some(&sharer), &BTreeMap::new()),
    ];
    assert_eq!((runs, fresh, stopping), (Partner::Runs, Partner::Waits, Partner::Waits));
    assert_eq!(gone, [Partner::Gone; 4]);
    assert_eq!(Partner::of(Some(&assignment("a", RUN)), &BTreeMap::new()), Partner::Runs, "with nobody");

    let step = |local: &Local, partner| {
        let context = PlanContext { authoritative: true, partner, ..PlanContext::default() };
        next(
            &id("a"),
            DesiredTask { assignment: Some(&sharer), kept: false, networks: &BTreeMap::new() },
            context,
            local,
            at(NOW),
        )
        .step
    };
    let verb = |local: &Local, partner| step(local, partner).map(|step| step.verb());
    let mut local = Local::default();
    assert_eq!(verb(&local, Partner::Waits), Some(Verb::Prepare), "its image may come before");
    prepared(&mut local);
    assert_eq!(verb(&local, Partner::Waits), None);
    assert_eq!(verb(&local, Partner::Runs), Some(Verb::Start));
    let Some(Step::Settle { status, .. }) = step(&local, Partner::Gone) else { panic!("it waits") };
    assert_eq!(status.state, TaskState::Shutdown);
    assert_eq!(status.cause, Some(Cause::Stopped { reason: StopReason::Severed }));
    up(&mut local);
    assert_eq!(verb(&local, Partner::Waits), None);
    let Some(Step::Stop { why, .. }) = step(&local, Partner::Gone) else { panic!("it runs on") };
    assert_eq!(why, Why::Told(StopReason::Severed));
    let status = local::ended_status(None, &local.facts, &Ended::new(Exit::Severed, at(9_000).wall));
    assert_eq!(status.cause, Some(Cause::Stopped { reason: StopReason::Severed }));
    assert!(!Facts { outcome: Some(status), ..Facts::default() }.has_failed());
}

#[test]
fn other_hosts_are_waited_for_before_a_stop_but_not_for_ever() {
    let reported = assignment("a", down());
    let mut local = Local::default();
    up(&mut local);
    local.facts.hidden = Some(at(NOW).boot);
    let next = |local: &Local, now: u64| {
        let desired = DesiredTask { assignment: Some(&reported), kept: false, networks: &BTreeMap::new() };
        next(&id("a"), desired, PlanContext::default(), local, at(now))
    };
    let waits = next(&local, NOW + 10);
    assert_eq!((waits.step, waits.wake), (None, Some(at(NOW + 2_000).boot)));
    assert!(matches!(next(&local, NOW + 2_000).step, Some(Step::Stop { .. })));
    local.facts.forgotten = true;
    assert!(matches!(next(&local, NOW + 10).step, Some(Step::Stop { .. })));
}

#[test]
fn a_host_is_settled_once_nothing_runs_that_must_not() {
    let settled = |desired: Option<Desired>, local: &Local| {
        let tasks = desired.map(|desired| (id("a"), assignment("a", desired)));
        let set = AssignmentSet { tasks: tasks.into_iter().collect(), ..AssignmentSet::default() };
        is_settled(&set, &BTreeMap::from([(id("a"), local.clone())]))
    };
    let mut local = Local::default();
    local.begin(&Step::Start { assignment: assignment("a", RUN), endpoints: Vec::new() }, at(NOW));
    assert!(settled(Some(RUN), &local) && !settled(None, &local), "about to run");
    let mut local = Local::default();
    up(&mut local);
    assert!(settled(Some(RUN), &local));
    assert!(!settled(Some(down()), &local) && !settled(None, &local));
    local.begin(&Step::Stop { task: id("a"), why: Why::Unwanted, grace: Duration::ZERO }, at(NOW));
    local.finish(Verb::Stop, &Ok(Done::Nothing), at(NOW).boot, 0.0);
    assert!(!settled(None, &local), "it may ignore the signal");
    local.finish(Verb::Kill, &Ok(Done::Nothing), at(NOW).boot, 0.0);
    assert!(settled(None, &local), "the kernel may keep it, as for a silent file server");
    let mut local = Local { phase: Some(Phase::Broken), ..Local::default() };
    assert!(!settled(None, &local), "half made");
    local.phase = Some(ended(Exit::Code(0)));
    assert!(settled(Some(down()), &local) && settled(None, &local));
    outcome(&mut local, true);
    local.phase = Some(running());
    assert!(!settled(Some(RUN), &local), "its end is on record");
}
