//! Parsing and validation of `x-autoscale`.

use roster_model::spec::{Autoscale, Measure};

use super::*;

#[test]
fn each_measure_is_read_with_its_defaults() {
    let read = |text: &str| service(text).autoscale.expect("it is there");
    let minute = Duration::from_secs(60);
    let requests = Autoscale { min: 2, max: 20, measure: Measure::Requests, target: 50_000, down_after: minute };
    assert_eq!(read("x-autoscale: {min: 2, max: 20, requests: 50}"), requests);
    assert_eq!(service("x-autoscale: {max: 3, cpu: 70}").extensions, BTreeMap::new());
    assert_eq!(service("x-canary: 1\nx-autoscale: {min: 2, max: 3, cpu: 70}").canary, 1, "no warning");
    for (text, measure, target, down_after) in [
        ("x-autoscale: {max: 9, cpu: 70%, down_after: 5m}", Measure::Cpu, 70_000, 5 * minute),
        ("x-autoscale: {max: 9, pressure: 0.5}", Measure::Pressure, 500, minute),
        ("mem_limit: 1g\nx-autoscale: {max: 9, memory: 80}", Measure::Memory, 80_000, minute),
    ] {
        assert_eq!(read(text), Autoscale { min: 1, max: 9, measure, target, down_after }, "{text}");
    }
}

#[test]
fn what_is_wrong_is_told_where_it_stands() {
    let reported = |body: &str| {
        let text = format!("services:\n  web:\n    image: nginx\n{}", indent(body));
        let found = match read_with(&text, &[]) {
            Ok((_, warnings)) => warnings,
            Err(problems) => problems.found,
        };
        found.iter().map(|problem| format!("{problem}\n")).collect::<String>()
    };
    let cases = [
        "x-autoscale: 5",
        "x-autoscale: {max: 5}",
        "x-autoscale: {min: 1, cpu: 50}",
        "x-autoscale: {max: 5, cpu: 50, requests: 5}",
        "x-autoscale: {max: 5, cpus: 50}",
        "x-autoscale: {max: 5, cpu: much}",
        "x-autoscale: {max: 5, cpu: 0}",
        "x-autoscale: {min: 0, max: 5, cpu: 50}",
        "x-autoscale: {min: 7, max: 5, cpu: 50, down_after: 2h}",
        "x-autoscale: {max: 5, memory: 50}",
        "x-autoscale: {max: 5, requests: 50}\nnetwork_mode: host",
        "x-autoscale: {max: 5, cpu: 50}\ndeploy: {mode: global}",
        "x-autoscale: {max: 5, cpu: 50}\ndeploy: {mode: replicated-job}",
        "x-autoscale: {max: 5, cpu: 50}\nx-singleton: true",
        "x-autoscale: {max: 5, cpu: 50}\ndeploy: {replicas: 9}",
        "x-autoscale: {max: 5, cpu: 50}\ncontainer_name: one",
        "x-autoscael: {max: 5, cpu: 50}",
    ];
    let all: String = cases.iter().map(|case| format!("{case}\n{}\n", reported(case))).collect();
    insta::assert_snapshot!(all);
}
