//! The comparison of scaling policies and of kinds of balancing.

use roster_experiment::{Experiment, ReplicaUsage, Run, summary};

use crate::{
    explanations::has,
    report::page,
    sample::{Sample, experiment},
};

const POLICIES: [&str; 3] = ["5", "{max: 5, concurrency: 4}", "{max: 5, requests: 50}"];

/// Six runs of each policy. The fixed count costs most and loses no request. The last policy keeps its replicas longer.
fn scaling_runs() -> (Experiment, Vec<Run>) {
    let (mut sample, mut runs) = (Sample::new(1), Vec::new());
    for repetition in 1..=6 {
        for (policy, counts) in POLICIES.into_iter().zip([[5, 5, 5], [1, 4, 1], [1, 5, 4]]) {
            let mut run = sample.stages(repetition, &[policy]);
            let step = &mut run.steps[0];
            let counts = [vec![Some(counts[0]); 14], vec![Some(counts[1]); 16], vec![Some(counts[2]); 10]].concat();
            step.replicas.insert("web".to_owned(), counts);
            step.max_replicas.insert("web".to_owned(), 5);
            if policy == POLICIES[0] {
                step.seconds = vec![step.seconds[20].clone(); 40];
            }
            runs.push(run);
        }
    }
    (Experiment { limit: None, ..experiment(&[("web.x-autoscale", &POLICIES)]) }, runs)
}

#[test]
fn the_report_opens_with_the_unbeaten_policies_and_their_figure() {
    let (experiment, runs) = scaling_runs();
    let headline =
        "“5 replicas” and “concurrency: 4” are the policies that no other beats in cost, latency and failures.";
    let terminal = summary(&experiment, &runs);
    assert_eq!(terminal.lines().next(), Some(headline));
    let beaten = terminal.lines().find(|line| line.starts_with("requests: 50")).unwrap();
    assert!(beaten.contains(" 134 ") && beaten.ends_with(" concurrency: 4"), "{terminal}");

    let page = page(&experiment, &runs);
    let opening = page.split("</figure>").next().unwrap();
    for words in [
        headline,
        ">Cost in replica-seconds of web<",
        " % failed<",
        ">demand: up to 400 requests/s<",
        "confidence intervals",
    ] {
        has(opening, words);
    }
    has(&page, ">unknown: at max<");
}

#[test]
fn runs_with_different_loads_are_not_compared() {
    let (experiment, mut runs) = scaling_runs();
    runs[0].steps[0].stages[0].from = 1.0;
    assert!(!summary(&experiment, &runs).contains("beats"));
}

#[test]
fn kinds_of_balancing_open_with_the_requests_of_each_replica() {
    let experiment = Experiment { limit: None, ..experiment(&[("web.x-balance", &["connections", "requests"])]) };
    let runs = [("connections", 110.0, [9e6, 1e6]), ("requests", 200.0, [5e6, 5e6])].map(|(kind, capacity, bytes)| {
        let mut run = Sample::new(10).rates(1, &[kind], capacity, &[100.0]);
        let step = &mut run.steps[0];
        step.seconds.iter_mut().for_each(|second| second.sent = 100);
        step.replicas.insert("web".to_owned(), vec![Some(2); 10]);
        for (name, bytes) in ["web.1", "web.2"].into_iter().zip(bytes) {
            let (service, name) = ("web".to_owned(), name.to_owned());
            step.usage.replicas.push(ReplicaUsage {
                service,
                name,
                network_bytes: Some(bytes),
                ..ReplicaUsage::default()
            });
        }
        run
    });
    let page = page(&experiment, &runs);
    let opening = page.split("</figure>").next().unwrap();
    has(opening, "“balancing requests” is the only policy that no other beats");
    has(opening, "With so few runs, that may be chance.");
    // Each of the four bars is drawn for wide and for narrow screens.
    assert_eq!(opening.matches("class=\"bar ").count(), 8);
    has(&page, ">1.8</td><td>900; 100</td>");
}

#[test]
fn the_scalability_law_is_fitted_only_to_saturated_replicas() {
    let counts = ["2", "3", "4", "6"];
    let experiment = Experiment { limit: None, ..experiment(&[("web", &counts)]) };
    for (rate, is_fitted) in [(10.0, false), (200.0, true)] {
        let mut sample = Sample::new(1);
        let runs = counts.map(|count| sample.rates(1, &[count], 10.0 * count.parse::<f64>().unwrap(), &[rate]));
        assert_eq!(page(&experiment, &runs).contains("contention"), is_fitted, "at {rate}");
    }
}

#[test]
fn the_headline_names_the_policies_that_missed_the_limit() {
    let (unlimited, mut runs) = scaling_runs();
    let experiment = Experiment { limit: experiment(&[]).limit, ..unlimited };
    for run in runs.iter_mut().filter(|run| run.cell == [POLICIES[1]] && run.repetition <= 4) {
        run.steps[0].held = Some(false);
    }
    let terminal = summary(&experiment, &runs);
    let headline = terminal.lines().next().unwrap();
    assert!(
        headline.starts_with("“concurrency: 4” missed the limit (p") && headline.contains(" in 4 of 6 runs "),
        "{headline}"
    );
}
