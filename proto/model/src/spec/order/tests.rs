use super::*;
use crate::spec::{Healthcheck, NetworkMode, PidMode};

/// `web: db cache?` makes web wait for db to be healthy, and for cache if that exists.
fn stack(lines: &[&str]) -> BTreeMap<ServiceName, ServiceSpec> {
    let name = |text: &str| text.parse::<ServiceName>().expect("a name");
    let service = |line: &&str| {
        let (service, others) = line.split_once(':').expect("NAME: NAMES");
        let mut spec = ServiceSpec::of_image("app", 1);
        for other in others.split_whitespace() {
            let required = !other.ends_with('?');
            let dependency = Dependency { condition: Condition::Healthy, restart: false, required };
            spec.depends_on.insert(name(other.trim_end_matches('?')), dependency);
        }
        (name(service), spec)
    };
    lines.iter().map(service).collect()
}

fn reported(services: &BTreeMap<ServiceName, ServiceSpec>) -> Vec<String> {
    let line = |misfit: DependencyError| format!("{} -> {}: {}", misfit.service, misfit.dependency, misfit.unfit.what);
    problems(services, |_| false).into_iter().map(line).collect()
}

#[test]
fn a_diamond_of_dependencies_is_not_a_cycle() {
    assert_eq!(reported(&stack(&["a: b c", "b: d", "c: d b", "d:"])), [""; 0]);
}

#[test]
fn every_cycle_is_reported_at_one_of_its_dependencies() {
    assert_eq!(
        reported(&stack(&["a: b", "b: c", "c: a", "x: y", "y: x", "z: z a"])),
        [
            "z -> z: the service z cannot wait for itself",
            "a -> b: these services wait for each other in a cycle: a waits for b, b waits for c, c waits for a",
            "x -> y: these services wait for each other in a cycle: x waits for y, y waits for x",
        ]
    );
}

#[test]
fn sharing_namespaces_counts_as_a_dependency() {
    let circle = "a -> b: these services wait for each other in a cycle: a waits for b, b waits for a";
    let a: ServiceName = "a".parse().expect("a name");
    let reported = |share: &dyn Fn(&mut ServiceSpec)| {
        let mut services = stack(&["a: b", "b:"]);
        share(services.values_mut().last().expect("b"));
        reported(&services)
    };
    assert_eq!(reported(&|b| b.task.rights.pid = PidMode::Service(a.clone())), [circle]);
    assert_eq!(reported(&|b| b.task.network = NetworkMode::Service(a.clone())), [circle]);
}

#[test]
fn only_an_optional_dependency_may_be_missing() {
    assert_eq!(reported(&stack(&["a: b c?"])), ["a -> b: `depends_on`: there is no service b in the file"]);
    assert_eq!(problems(&stack(&["a: b"]), |_| true), [], "it is there, and broken in itself");
}

#[test]
fn waiting_for_health_requires_a_healthcheck() {
    let mut services = stack(&["a: b", "b:"]);
    let b = services.values_mut().last().expect("b");
    b.task.healthcheck = Some(Healthcheck { test: HealthTest::Disabled, ..Healthcheck::default() });
    assert_eq!(reported(&services), ["a -> b: a waits for b to be healthy, whose healthcheck is disabled"]);
}

/// A ring of ten thousand services, each of which also waits for the first one.
#[test]
fn long_cycles_are_abbreviated() {
    let lines: Vec<String> = (0..10_000).map(|n| format!("s{n}: s{} s0", (n + 1) % 10_000)).collect();
    let reported = reported(&stack(&lines.iter().map(String::as_str).collect::<Vec<_>>()));
    assert!(reported.len() <= MAX_TOLD + 1 && reported.iter().all(|line| line.len() < 400), "{reported:#?}");
}
