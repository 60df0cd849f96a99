//! What a report says about its results, and what it leaves out for lack of data.

use roster_experiment::{Experiment, Kind, Run, summary};

use crate::{
    report::{found, page},
    sample::{Sample, experiment, limit_of, with_usage},
};

#[track_caller]
pub(crate) fn has(text: &str, words: &str) {
    assert!(text.contains(words), "{words:?} is missing in:\n{text}");
}

#[test]
fn the_bottleneck_is_named_for_each_range_of_replicas() {
    let experiment = experiment(&[("web", &["1", "2", "4", "8"])]);
    let mut sample = Sample::new(1);
    let usage = [("1", 0.97, 0.3), ("2", 0.99, 0.6), ("4", 0.6, 0.98), ("8", 0.3, 0.98)];
    let runs =
        usage.map(|(count, web, db)| with_usage(sample.capacity(1, &[count], 700.0), &[("web", web), ("db", db)]));
    let text = summary(&experiment, &runs);
    has(&text, "With 1 and 2 replicas, web uses 97 to 99 % of its CPU limit.\n");
    has(&text, "From 4 replicas on, db uses 98 % of its CPU limit.\n");
    has(&page(&experiment, &runs), "Usage by service");
}

#[test]
fn other_resources_are_named_or_that_nothing_is_saturated() {
    let experiment = experiment(&[]);
    let idle = with_usage(Sample::new(1).capacity(1, &[], 700.0), &[("web", 0.2)]);
    let says = |change: fn(&mut roster_experiment::Step), words: &str| {
        let mut run = idle.clone();
        run.steps.iter_mut().for_each(change);
        has(&summary(&experiment, &[run]), &format!("At the highest load, {words}"));
    };
    says(|_| {}, "nothing that Roster measures is saturated by the load");
    says(
        |step| step.usage.replicas[0].throttled = Some(0.4),
        "web is throttled by its CPU limit in 40 % of its CFS periods",
    );
    says(|step| step.usage.replicas[0].memory_limit = Some(49 << 20), "web uses 98 % of its memory limit");
    says(
        |step| (step.usage.replicas[0].cpus, step.usage.replicas[0].cpu_limit) = (0.99, None),
        "web uses 99 % of one CPU",
    );
    says(
        |step| (step.usage.nodes[0].busy, step.usage.nodes[0].own) = (0.96, 0.9),
        "the CPUs of node vm1 are 96 % busy",
    );
    says(|step| step.usage.nodes[0].busy = 1.0, "nothing that Roster measures is saturated by the load");
    says(|step| step.busy = 0.95, "the load generator uses 95 % of a CPU");
    let unrecorded = Sample::new(1).capacity(1, &[], 700.0);
    assert!(!page(&experiment, &[unrecorded]).contains("Bottleneck"));
}

#[test]
fn with_most_runs_missing_nothing_is_drawn_or_explained_that_the_data_lacks() {
    let experiment = experiment(&[("web", &["1", "2", "4", "8"])]);
    let mut runs = found(&experiment, |cell, _| limit_of(cell[0].parse().unwrap()));
    runs.truncate(4);
    has(&page(&experiment, &runs), "The dashed line is the Universal Scalability Law");
    runs[3].doubts.push("the search was cut short".to_owned());
    let page = page(&experiment, &runs);
    has(&page, "That is the result of a single run. There is no result for 8 replicas.");
    for absent in ["Universal Scalability Law", "onfidence", "class=\"fit"] {
        assert!(!page.contains(absent), "{absent}");
    }
}

#[test]
fn a_search_that_lateness_may_have_ended_is_a_lower_bound() {
    let experiment = experiment(&[("web", &["1", "2"])]);
    let mut sample = Sample::new(1);
    let mut runs = [sample.capacity(1, &["1"], 700.0), sample.capacity(1, &["2"], 500.0)];
    runs[1].steps.iter_mut().for_each(|step| step.inconclusive = step.held == Some(false));
    let text = summary(&experiment, &runs);
    has(&text, "web × 2  at least ");
    assert!(!text.contains("did not increase"), "{text}");
    has(&page(&experiment, &runs), "An arrow is a lower bound");
}

#[test]
fn nodes_are_the_axis_if_no_replicas_vary() {
    let experiment = experiment(&[("nodes", &["1", "2"])]);
    let runs = found(&experiment, |cell, _| limit_of(cell[0].parse().unwrap()));
    has(&summary(&experiment, &runs), "2 nodes sustain 1,328 requests per second");
    has(&page(&experiment, &runs), "Capacity per node");
}

#[test]
fn each_fault_has_its_failed_requests_its_outage_and_its_phases() {
    let experiment = experiment(&[]);
    let run = Sample::new(1).faults(1, &[], 1000.0);
    let failed = |seconds: std::ops::Range<usize>| {
        run.steps[0].seconds[seconds].iter().flat_map(|it| it.errors.values()).sum::<u64>()
    };
    let text = summary(&experiment, std::slice::from_ref(&run));
    has(&text, &format!("kill web.1: {} requests failed within 2.5 s\n", failed(20..23)));
    has(&text, &format!("cut vm1 for 10 s: {} requests failed within 1.5 s\n", failed(30..32)));
    has(&page(&experiment, &[run]), "<td>web.1</td><td class=\"number\">120 ms</td><td class=\"number\">–</td>");
}

#[test]
fn stages_show_the_time_to_react_and_the_overshoot() {
    let experiment = experiment(&[]);
    let runs = [Sample::new(1).stages(1, &[])];
    has(&summary(&experiment, &runs), "web went from 1 to at most 5 replicas, beginning 4 s after the load rose.");
    has(&summary(&experiment, &runs), "In the highest stage, the mean latency was ");
    let page = page(&experiment, &runs);
    has(&page, "<td>1 to 4</td><td class=\"number\">4 s</td><td class=\"number\">1</td>");
    has(&page, "<td>4 to 1</td><td class=\"number\">7 s</td><td class=\"number\">0</td>");
    assert!(!page.contains("Replicas of db"));
}

#[test]
fn users_get_a_throughput() {
    let mut experiment = experiment(&[]);
    experiment.limit = None;
    let mut run = Run { kind: Kind::Users, ..Sample::new(2).rates(1, &[], 1000.0, &[90.0, 600.0]) };
    (run.steps[0].users, run.steps[1].users) = (Some(10), Some(100));
    has(
        &summary(&experiment, std::slice::from_ref(&run)),
        "100 users get 600 responses per second, at a median latency of",
    );
    has(&page(&experiment, &[run]), "Throughput and latency by users");
}

#[test]
fn too_few_users_for_the_replicas_get_a_remark() {
    let experiment = Experiment { limit: None, ..experiment(&[("web", &["1", "4"])]) };
    let with_users = |most: u32| {
        let runs = ["1", "4"].map(|count| {
            let mut run = Run { kind: Kind::Users, ..Sample::new(2).rates(1, &[count], 100.0, &[20.0, 70.0]) };
            (run.steps[0].users, run.steps[1].users) = (Some(1), Some(most));
            run
        });
        summary(&experiment, &runs)
    };
    has(&with_users(4), "A load of 4 users leaves replicas waiting for requests with web × 4, so");
    assert!(!with_users(8).contains("waiting for requests"));
}

#[test]
fn timeouts_are_in_the_headline_the_percentiles_and_the_plots() {
    let experiment = Experiment { limit: None, ..experiment(&[]) };
    let mut runs = [Sample::new(1).rates(1, &[], 9000.0, &[600.0])];
    let second = &mut runs[0].steps[0].seconds[0];
    second.errors.insert("timeout".to_owned(), second.sent);
    second.sent *= 2;
    let headline = "p99 latency is over 2 s. At 600 requests per second, 50 % of the requests failed (timeout).";
    has(summary(&experiment, &runs).lines().next().unwrap(), headline);
    let page = page(&experiment, &runs);
    assert_eq!(page.matches(">50 % failed</text>").count(), page.matches("<svg").count());
}

#[test]
fn an_overloaded_step_is_a_result_and_low_rates_get_the_percentiles_that_they_support() {
    let experiment = Experiment { limit: None, ..experiment(&[]) };
    let runs = [Sample::new(4).rates(1, &[], 20.0, &[10.0, 30.0])];
    has(&summary(&experiment, &runs), "At 30 requests per second, the stack is overloaded: it completes 20 of them,");
    let page = page(&experiment, &runs);
    assert!(
        page.contains("p90 latency (log scale)") && page.contains("p50 latency (log scale)") && !page.contains("p99")
    );
}

#[test]
fn a_replica_that_becomes_ready_again_is_no_reaction() {
    let mut run = Sample::new(1).stages(1, &[]);
    run.steps[0].replicas.get_mut("web").unwrap()[11] = Some(0);
    has(&summary(&experiment(&[]), &[run]), "beginning 4 s after the load rose.");
}

#[test]
fn a_search_with_few_requests_states_its_uncertainty() {
    has(
        &summary(&experiment(&[]), &[Sample::new(1).capacity(1, &[], 250.0)]),
        "requests, so the result may be off by up to 4",
    );
}

#[test]
fn a_fit_that_contradicts_the_medians_is_not_drawn() {
    let experiment = experiment(&[("web", &["1", "2", "4", "6"])]);
    let runs = found(&experiment, |cell, _| match cell[0].as_str() {
        "1" => 14.1,
        "2" => 28.5,
        "4" => 34.6,
        _ => 36.7,
    });
    let page = page(&experiment, &runs);
    assert!(page.contains("class=\"line") && !page.contains("Universal Scalability Law"));
}

#[test]
fn every_given_load_opens_with_the_scaling_curve() {
    let experiment = Experiment { limit: None, ..experiment(&[("web", &["1", "2", "4"])]) };
    for kind in [Kind::Rates, Kind::Users, Kind::Stages] {
        let mut sample = Sample::new(2);
        let runs = [("1", 20.0), ("2", 40.0), ("4", 70.0)].map(|(count, throughput)| {
            let mut run = if kind == Kind::Stages {
                sample.stages(1, &[count])
            } else {
                sample.rates(1, &[count], throughput, &[70.0])
            };
            (run.steps[0].throughput, run.steps[0].users) = (Some(throughput), (kind == Kind::Users).then_some(16));
            if kind == Kind::Stages {
                run.steps[0].completions = [vec![10; 10], vec![throughput as u64; 20], vec![10; 10]].concat();
                run.steps[0].throughput = Some(5.0 + throughput / 2.0);
            }
            Run { kind, ..run }
        });
        let page = page(&experiment, &runs);
        let opening = page.split("</figure>").next().unwrap();
        for words in [
            "<h2>Responses per second by replicas of web",
            "speed-up over web × 1 is 3.5",
            ">3.5×<",
            ">ideal<",
            "class=\"line",
        ] {
            has(opening, words);
        }
        assert_eq!(opening.contains("The offered rate limits"), kind == Kind::Rates);
    }
}

#[test]
fn the_headline_has_the_real_maximum_and_the_time_of_the_decision() {
    let mut sample = Sample::new(1);
    let runs = [5, 9, 6].map(|peak| {
        let mut run = sample.stages(1, &[]);
        run.steps[0].wanted.insert("web".to_owned(), [vec![Some(1); 12], vec![Some(peak); 28]].concat());
        run
    });
    has(
        &summary(&experiment(&[]), &runs),
        "at most 9 replicas, beginning 2 s after the load rose; more were ready after 4 s, but no more than 5",
    );
    has(&page(&experiment(&[]), &runs), ">web wanted<");
}

#[test]
fn an_excluded_run_contributes_no_outage_and_no_remark() {
    let (experiment, mut run) = (experiment(&[]), Sample::new(1).faults(1, &[], 1000.0));
    run.remarks.push("the generator was late".to_owned());
    for is_valid in [true, false] {
        run.doubts.extend((!is_valid).then(|| "disturbed from outside".to_owned()));
        let runs = std::slice::from_ref(&run);
        assert_eq!(summary(&experiment, runs).contains("cut vm1"), is_valid);
        assert_eq!(page(&experiment, runs).contains("These runs are included"), is_valid);
    }
}

/// The summary of four users, with the values 1 and 4.
fn four_users(experiment: Experiment) -> String {
    let runs = ["1", "4"].map(|count| {
        let mut run = Run { kind: Kind::Users, ..Sample::new(2).rates(1, &[count], 100.0, &[20.0]) };
        run.steps[0].users = Some(4);
        run
    });
    summary(&Experiment { limit: None, ..experiment }, &runs)
}

#[test]
fn replicas_that_a_variable_sets_get_a_speed_up() {
    let mut experiment = experiment(&[("N", &["1", "4"])]);
    experiment.vary[0].replicas_of = Some("web".to_owned());
    has(&four_users(experiment), "With web × 4, the speed-up over web × 1 is");
}

#[test]
fn workers_behind_the_requested_service_are_not_called_idle() {
    let text = four_users(experiment(&[("worker", &["1", "4"])]));
    has(&text, "If it works from a queue instead");
    assert!(!text.contains("waiting for requests"), "{text}");
}

#[test]
fn a_scaling_report_plots_latency_by_replicas_and_claims_no_efficiency_at_the_offered_load() {
    let counts = ["1", "2", "3", "4"];
    let experiment = Experiment { limit: None, ..experiment(&[("web", &counts)]) };
    let mut sample = Sample::new(10);
    let runs = counts.map(|count| {
        let capacity = 24.0 * count.parse::<f64>().unwrap();
        let mut run = sample.rates(1, &[count], capacity, &[15.0, 35.0, 65.0]);
        run.steps[2].seconds.iter_mut().for_each(|second| second.sent = 65);
        run.steps[2].throughput = Some(capacity.min(65.0));
        run
    });
    let page = page(&experiment, &runs);
    for words in ["<h2>Latency by replicas of web", "<h2>Latency by rate", ">offered load<", "efficiency is unknown"] {
        has(&page, words);
    }
    let per_replica = page.split("<caption>Responses per second per replica").nth(1).unwrap();
    let per_replica = per_replica.split("</table>").next().unwrap();
    assert_eq!((per_replica.matches(">100 %<").count(), per_replica.matches(">–<").count()), (2, 4), "{per_replica}");
}
