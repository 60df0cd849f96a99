use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn check(retries: u32, start_period: u64) -> Check {
    Check {
        repeats_after_timeout: false,
        probe: Probe::Command(vec!["true".into()]),
        interval: SECOND,
        timeout: SECOND,
        retries,
        start_period: Duration::from_secs(start_period),
        start_interval: SECOND / 10,
    }
}

fn allowance(doublings: u32, has_writable_data: bool) -> StartAllowance {
    let minimum = if has_writable_data { 300 * SECOND } else { Duration::ZERO };
    StartAllowance { doublings, minimum, ..StartAllowance::default() }
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Feeds one probe per second (`+` passes, `-` fails), starting at second 1, and returns the health after each.
fn healths(check: &Check, probes: &str) -> String {
    let mut verdict = HealthState::new(Health::Starting);
    let letter = |health| match health {
        Health::None => '?',
        Health::Starting => 's',
        Health::Healthy => 'h',
        Health::Unhealthy => 'U',
    };
    let mut reported = String::new();
    for (second, probe) in (1..).zip(probes.chars()) {
        let before = verdict.health();
        let result = ProbeResult { passed: probe == '+', output: format!("at {second}") };
        let changed = verdict.observe(check, result, at(second));
        assert_eq!(changed, before != verdict.health());
        reported.push(letter(verdict.health()));
    }
    reported
}

#[test]
fn consecutive_failures_outside_the_start_period_make_a_container_unhealthy() {
    assert_eq!(healths(&check(3, 0), "---"), "ssU");
    assert_eq!(healths(&check(3, 0), "--+--"), "sshhh");
    assert_eq!(healths(&check(1, 0), "+-"), "hU");
    // Failures within the first five seconds do not count ...
    assert_eq!(healths(&check(2, 5), "------"), "sssssU");
    // ... unless it was healthy before.
    assert_eq!(healths(&check(2, 60), "-+--"), "shhU");
}

#[test]
fn the_last_failure_is_reported() {
    let mut verdict = HealthState::new(Health::Starting);
    for second in 1..=2 {
        verdict.observe(&check(2, 0), ProbeResult { passed: false, output: format!("at {second}") }, at(second));
    }
    assert_eq!((verdict.failures(), verdict.output()), (2, "at 2"));
}

#[test]
fn probes_come_faster_in_the_start_period() {
    let mut verdict = HealthState::new(Health::Starting);
    assert_eq!(verdict.pause(&check(3, 5), at(0)), SECOND / 10);
    assert_eq!(verdict.pause(&check(3, 5), at(5)), SECOND);
    verdict.observe(&check(3, 5), ProbeResult { passed: true, output: String::new() }, at(1));
    assert_eq!(verdict.pause(&check(3, 5), at(1)), SECOND);
}

#[test]
fn the_spec_overrides_the_image_which_overrides_the_defaults() {
    let image = Healthcheck {
        test: HealthTest::Command(vec!["image".into()]),
        interval: Some(SECOND * 7),
        retries: Some(9),
        ..Healthcheck::default()
    };
    let spec_with =
        |test| Healthcheck { test, retries: Some(2), interval: Some(Duration::ZERO), ..Healthcheck::default() };

    let inherited = resolve(Some(&spec_with(HealthTest::Inherit)), Some(&image)).unwrap();
    assert_eq!(inherited.probe, Probe::Command(["image"].map(String::from).into()));
    assert_eq!((inherited.interval, inherited.retries, inherited.timeout), (SECOND * 7, 2, SECOND * 30));
    let shell = resolve(Some(&spec_with(HealthTest::Shell("exit 1".into()))), Some(&image)).unwrap();
    assert_eq!(shell.probe, Probe::Command(["/bin/sh", "-c", "exit 1"].map(String::from).into()));
    assert_eq!(resolve(None, Some(&image)).unwrap().retries, 9);
    assert_eq!(resolve(Some(&spec_with(HealthTest::Disabled)), Some(&image)), None);
    assert_eq!(resolve(Some(&spec_with(HealthTest::Inherit)), None), None);
    assert_eq!(resolve(None, None), None);
}

/// The age in seconds at which a container is replaced whose probes, one per second, pass only in the given seconds.
fn replaced_at(mut verdict: HealthState, allowance: &StartAllowance, passes: std::ops::Range<u64>) -> u64 {
    let check = check(3, 0);
    let is_final = |second: &u64| {
        verdict.observe(&check, ProbeResult { passed: passes.contains(second), output: String::new() }, at(*second));
        verdict.is_final(&check, allowance, at(*second))
    };
    (1..100_000).find(is_final).unwrap()
}

#[test]
fn the_time_until_a_container_that_was_never_healthy_is_replaced_doubles() {
    let ages = |has_writable_data| {
        [0, 1, 2, 6, 40].map(|doublings| {
            replaced_at(HealthState::new(Health::Starting), &allowance(doublings, has_writable_data), 0..0)
        })
    };
    assert_eq!(ages(false), [3, 6, 12, 192, 192]);
    assert_eq!(ages(true), [300, 600, 1200, 19_200, 19_200]);
}

#[test]
fn a_container_that_has_been_healthy_is_replaced_on_schedule() {
    let allowance = allowance(3, true);
    assert_eq!(replaced_at(HealthState::new(Health::Starting), &allowance, 50..60), 62);
    assert_eq!(replaced_at(HealthState::new(Health::Healthy), &allowance, 0..0), 3);
}

#[test]
fn a_restart_of_the_agent_does_not_shorten_the_allowance() {
    let allowance = allowance(1, true);
    assert_eq!(replaced_at(HealthState::new(Health::Unhealthy), &allowance, 0..0), 600);
}

#[test]
fn the_time_before_a_program_opens_a_port_extends_its_allowance_up_to_five_minutes() {
    let replaced_at = |opens_at, doublings| {
        let (check, mut verdict) = (check(3, 0), HealthState::new(Health::Starting));
        (1..10_000).find(|second| {
            if *second < opens_at {
                verdict.observe_no_port(at(*second));
            }
            verdict.observe(&check, ProbeResult { passed: false, output: String::new() }, at(*second));
            verdict.is_final(&check, &allowance(doublings, false), at(*second))
        })
    };
    assert_eq!([replaced_at(45, 0), replaced_at(9_999, 0), replaced_at(9_999, 1)], [47, 300, 600].map(Some));
}
