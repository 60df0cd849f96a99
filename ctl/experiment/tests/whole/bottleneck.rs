//! Which resources a report lists as saturated, ignores, or says were not measured.

use roster_experiment::{Kind, NodeUsage, Run, ServiceMetric, Step, Usage, summary};

use crate::{
    report::page,
    sample::{Sample, experiment, with_usage},
};

fn run(services: &[(&str, f64)]) -> Run {
    with_usage(Sample::new(1).rates(1, &[], 700.0, &[800.0]), services)
}

fn usage(services: &[(&str, f64)]) -> Usage {
    run(services).steps.remove(0).usage
}

/// What was ignored or not measured is only in the report's section on the bottleneck.
#[track_caller]
fn assert_detail(usage: &Usage, expected: &str) {
    let mut run = run(&[]);
    run.steps[0].usage = usage.clone();
    let page = page(&experiment(&[]), &[run]);
    assert!(page.find(expected) > page.find("<h2>Bottleneck"), "{expected:?} is missing in:\n{page}");
}

#[track_caller]
fn assert_summary(usage: &Usage, expected: &str) {
    let mut run = run(&[]);
    run.steps[0].usage = usage.clone();
    let text = summary(&experiment(&[]), &[run]);
    assert!(text.contains(expected), "{expected:?} is missing in:\n{text}");
}

#[test]
fn what_is_just_as_saturated_without_load_is_ignored() {
    let mut loaded = usage(&[("batch", 1.0), ("web", 0.2)]);
    // Only one of two clock ticks was counted in the baseline.
    loaded.baselines.push(usage(&[("batch", 0.5), ("web", 0.0)]));
    loaded.baselines[0].replicas[0].throttled = Some(1.0);
    let ignored = "Ignored, because it is just as saturated without load: batch uses 100 % of its CPU limit.";
    assert_summary(&loaded, "load, nothing that Roster measures is saturated by the load.\n");
    assert_detail(&loaded, ignored);
    loaded.replicas[1].cpus = 0.97;
    assert_summary(&loaded, "load, web uses 97 % of its CPU limit.\n");
    assert_detail(&loaded, ignored);
}

#[test]
fn a_service_that_was_starting_in_the_first_baseline_is_not_ignored() {
    let mut loaded = usage(&[("web", 1.0)]);
    loaded.baselines.push(usage(&[("web", 1.0)]));
    assert!(loaded.is_saturated_without_load());
    loaded.baselines.push(usage(&[("web", 0.1)]));
    assert!(!loaded.is_saturated_without_load());
    assert_summary(&loaded, "load, web uses 100 % of its CPU limit.\n");
}

#[test]
fn everything_that_is_saturated_is_listed() {
    let mut loaded = usage(&[("db", 0.9), ("web", 0.99)]);
    (loaded.replicas[0].io_limit_used, loaded.replicas[0].io_pressure) = (Some(1.0), Some(0.9));
    (loaded.replicas[1].disk_rate, loaded.replicas[1].io_pressure) = (Some(1e6), Some(0.6));
    (loaded.nodes[0].disk_busy, loaded.nodes[0].network_busy) = (Some(0.95), Some(0.94));
    assert_summary(
        &loaded,
        "load, web uses 99 % of its CPU limit; db uses 90 % of its CPU limit; db uses 100 % of its block I/O limit; \
         a disk of node vm1 is busy 95 % of the time; web waits for disk I/O 60 % of the time; \
         node vm1 uses 94 % of its network link speed.\n",
    );
}

#[test]
fn an_unused_disk_is_not_listed_and_missing_measurements_are() {
    let mut loaded = usage(&[("web", 0.2)]);
    loaded.baselines.push(usage(&[("web", 0.0)]));
    (loaded.replicas[0].disk_rate, loaded.nodes[0].disk_busy) = (Some(0.0), Some(1.0));
    assert_summary(&loaded, "nothing that Roster measures is saturated by the load.\n");
    assert_detail(&loaded, "Not measured: I/O pressure on vm1; network link utilization on vm1.");
}

#[test]
fn the_load_service_can_be_the_bottleneck() {
    let mut usage = usage(&[("bench", 0.99), ("db", 0.2)]);
    usage.replicas[0].is_load = true;
    let run = Run { kind: Kind::Own, steps: vec![Step { usage, ..Step::default() }], ..run(&[]) };
    let page = page(&experiment(&[]), &[run]);
    assert!(page.contains("During the run, the load service bench uses 99 % of its CPU limit."), "{page}");
    assert!(page.contains("Not measured: "), "{page}");
}

#[test]
fn busy_nodes_share_one_clause() {
    let mut loaded = usage(&[("web", 0.1)]);
    let node = |(name, busy): (&str, f64)| NodeUsage { name: name.to_owned(), busy, own: busy, ..NodeUsage::default() };
    loaded.nodes = [("vm1", 0.9), ("vm2", 0.96)].map(node).into();
    assert_summary(&loaded, "the CPUs of nodes vm1 and vm2 are 90 to 96 % busy.");
}

#[test]
fn replicas_without_traffic_are_named() {
    let mut loaded = usage(&[("web", 0.01), ("web", 0.0)]);
    loaded.replicas[1].name = "web.2".to_owned();
    (loaded.replicas[0].network_rate, loaded.replicas[1].network_rate) = (Some(9000.0), Some(0.0));
    assert_summary(&loaded, "web.2 got almost no traffic. Load balancing is per connection");
    assert_summary(&loaded, "add `x-balance: requests` to the service");
    loaded.replicas[1].balances_requests = true;
    assert_summary(&loaded, "web.2 got almost no traffic. Even with `x-balance: requests`, a stream");
}

#[test]
fn busy_hosts_are_a_remark_at_the_top() {
    let mut run = run(&[("web", 0.1)]);
    run.steps[0].usage.nodes[0].busy = 0.92;
    let page = page(&experiment(&[]), &[run]);
    let top = page.split("<h2>").next().unwrap();
    assert!(
        top.contains("class=\"note\"") && top.contains("In the only valid run, the CPUs of vm1 were busy, mostly with"),
        "{top}"
    );
    assert!(!page.contains("none has a remark"));
}

#[test]
fn keep_alive_is_not_blamed_for_replicas_that_were_not_ready() {
    let mut run = run(&[("web", 0.3), ("web", 0.0)]);
    let step = &mut run.steps[0];
    (step.usage.replicas[0].network_rate, step.usage.replicas[1].network_rate) = (Some(9000.0), Some(0.0));
    [step.replicas, step.wanted] = [1, 2].map(|count| [("web".to_owned(), vec![Some(count)])].into());
    let page = page(&experiment(&[]), &[run]);
    assert!(
        page.contains("at most 1 of the 2 wanted replicas of web were ready") && page.contains(">1 of 2<"),
        "{page}"
    );
    assert!(!page.contains("keep-alive") && !page.contains("did all the work"));
}

#[test]
fn an_added_replica_without_traffic_is_named_in_every_kind_of_run() {
    for kind in [Kind::Capacity, Kind::Rates, Kind::Stages, Kind::Faults, Kind::Own, Kind::CustomFaults] {
        for (share, is_named) in [(0.01, true), (0.8, false)] {
            let mut run = Run { kind, ..run(&[("web", 0.01), ("web", 0.01)]) };
            let step = &mut run.steps[0];
            step.replicas = [("web".to_owned(), vec![Some(1), Some(2)])].into();
            (step.usage.replicas[1].name, step.usage.replicas[1].traffic_share) = ("web.2".to_owned(), Some(share));
            assert_eq!(page(&experiment(&[]), &[run]).contains("web.2 got almost no traffic"), is_named, "{kind:?}");
        }
    }
}

#[test]
fn metrics_and_scaling_are_plotted_in_every_kind_of_run() {
    for kind in [Kind::Capacity, Kind::Rates, Kind::Stages, Kind::Faults, Kind::Own, Kind::CustomFaults] {
        let mut run = Run { kind, ..run(&[("web", 0.01)]) };
        let step = &mut run.steps[0];
        step.replicas = [("web".to_owned(), vec![Some(0), Some(2)])].into();
        for (name, value) in [("queue", Some(7.0)), ("empty", Some(0.0)), ("huge", Some(1e15)), ("broken", None)] {
            let (service, error) = ("redis".to_owned(), Some("it failed".to_owned()));
            step.service_metrics.push(ServiceMetric {
                service,
                name: name.to_owned(),
                values: vec![None, value],
                error,
            });
        }
        let page = page(&experiment(&[]), &[run]);
        for text in ["queue of redis in each second", "Replicas in each second", "no value for broken"] {
            assert!(page.contains(text), "{kind:?}: {text}");
        }
        assert!(!page.contains("no value for queue") && !page.contains("NaN"));
    }
}

#[test]
fn a_queue_has_its_peak_and_its_drain_time_in_a_table() {
    for (last, drain_time) in [(0.0, "3"), (1.0, "–")] {
        let mut run = run(&[]);
        let values = vec![Some(0.0), Some(16.0), Some(16.0), None, Some(5.0), Some(last)];
        let (service, name) = ("redis".to_owned(), "queue".to_owned());
        run.steps[0].service_metrics.push(ServiceMetric { service, name, values, error: None });
        let page = page(&experiment(&[]), &[run]).replace(" class=\"number\"", "");
        assert!(page.contains(&format!("<td>queue of redis</td><td>16</td><td>{drain_time}</td>")), "{page}");
    }
}
