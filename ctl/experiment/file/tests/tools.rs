//! Applies the patterns of `deploy/examples/load-tools` to the tools' real output, which is saved in `tools/`.

use std::{collections::BTreeMap, fs, path::Path};

use roster_experiment_file::{ExperimentFile, FailurePattern};

const MANUAL: &str = include_str!("../../../../deploy/examples/load-tools/README.md");

#[track_caller]
fn assert_metrics(tool: &str, output: &str, expected: &[(&str, f64)]) -> Option<FailurePattern> {
    let (_, section) = MANUAL.split_once(&format!("\n### {tool}\n")).expect("the tool's section");
    let metrics = section.split("```").find_map(|block| block.strip_prefix("yaml")).expect("a YAML block");
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{tool}.experiment.yaml"));
    fs::write(&path, format!("spec: compose.yaml\nload: {{service: bench}}{metrics}")).unwrap();
    let (definition, _) = ExperimentFile::read(&path).unwrap().0.definition(&BTreeMap::new()).unwrap();

    assert_eq!(definition.metrics.len(), expected.len());
    for (pattern, (name, expected)) in definition.metrics.iter().zip(expected) {
        assert_eq!(pattern.metric.name, *name);
        let last = output.rsplit(['\n', '\r']).find_map(|line| pattern.read(line));
        let value =
            last.unwrap_or_else(|| panic!("{name} has no match")).unwrap_or_else(|error| panic!("{error}")).value;
        assert!((value - expected).abs() < 1e-9, "{name} is {value} instead of {expected}");
    }
    definition.fail_on
}

#[track_caller]
fn assert_fails_on(pattern: Option<FailurePattern>, healthy_output: &str, lines: &[&str]) {
    let pattern = pattern.unwrap();
    assert!(
        !healthy_output.lines().any(|line| pattern.matches(line)) && lines.iter().all(|line| pattern.matches(line))
    );
}

#[test]
fn pgbench() {
    let failure =
        assert_metrics("pgbench", include_str!("tools/pgbench.txt"), &[("tps", 727.166657), ("latency", 11.002)]);
    assert_fails_on(failure, include_str!("tools/pgbench.txt"), &["number of failed transactions: 12 (0.400%)"]);
}

#[test]
fn wrk() {
    let failure =
        assert_metrics("wrk", include_str!("tools/wrk.txt"), &[("rps", 3182.78), ("p50", 0.374), ("p99", 3.32)]);
    let lines = ["  Non-2xx or 3xx responses: 7", "  Socket errors: connect 0, read 3, write 0, timeout 0"];
    assert_fails_on(failure, include_str!("tools/wrk.txt"), &lines);
}

#[test]
fn redis_benchmark() {
    let expected = [("get", 40404.04), ("set", 45454.55), ("get_p50", 0.631)];
    assert_metrics("redis-benchmark", include_str!("tools/redis-benchmark.txt"), &expected);
}

#[test]
fn locust() {
    assert_metrics("Locust", include_str!("tools/locust.txt"), &[("rps", 137.37), ("failed", 7.44), ("p95", 15.0)]);
}
