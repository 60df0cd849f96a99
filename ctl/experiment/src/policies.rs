//! Compares scaling policies, or kinds of balancing, under the same load: by cost, latency and failures.

use std::collections::BTreeSet;

use crate::{
    Experiment, Kind, Stage,
    grid::{Grid, Scaled},
    limits,
    number::listed,
    reaction,
    run_stats::{Requests, RunStats, StepStats, percentiles},
    statistics::{Difference, median, ratio},
};

/// Medians that differ by less than this factor count as equal.
const TOLERANCE: f64 = 1.05;
/// Added to each fraction of failed requests before they are compared, so that a single failure decides nothing.
const NEGLIGIBLE_FAILURES: f64 = 0.01;
/// With fewer runs, no difference can be significant.
const MIN_RUNS: usize = 4;

#[derive(Debug)]
pub(crate) struct Comparison<'a> {
    /// At least two.
    pub(crate) policies: Vec<Policy<'a>>,
    /// The services whose replicas are the cost: those whose counts are not always the same, or else the varied one.
    pub(crate) services: Vec<&'a str>,
    /// `p95 latency`, `mean latency`
    pub(crate) latency_name: String,
    /// `p95 under 2 s`
    limit: Option<String>,
}

/// One combination of the varied values. Each list has an entry for each valid run.
#[derive(Debug)]
pub(crate) struct Policy<'a> {
    pub(crate) name: String,
    pub(crate) runs: Vec<&'a RunStats>,
    /// The ready replicas in each second.
    pub(crate) replicas: Vec<Vec<f64>>,
    /// In replica-seconds.
    pub(crate) cost: Vec<f64>,
    /// In microseconds. A run without a response has no entry.
    pub(crate) latency: Vec<f64>,
    /// The fraction of the requests.
    pub(crate) failed: Vec<f64>,
}

/// A run's load over all its steps, in requests per second or in users.
pub(crate) fn demand(run: &RunStats) -> Vec<Stage> {
    let stages = |step: &StepStats| match step.stages.is_empty() {
        true => vec![Stage::constant(step.users.map_or(step.rate, f64::from), step.seconds.len() as f64)],
        false => step.stages.clone(),
    };
    run.steps.iter().flat_map(stages).collect()
}

impl<'a> Comparison<'a> {
    /// `None` unless a policy varies, possibly through a variable, and all runs had the same load.
    pub(crate) fn new(experiment: &'a Experiment, grid: &Grid<'a>) -> Option<Self> {
        let mut cells = Vec::new();
        for (series, place) in grid.places() {
            let runs = place.runs.iter().copied().filter(|run| run.kind.is_given_load() && run.doubts.is_empty());
            cells.push((grid.name(series, place), Vec::from_iter(runs)));
        }
        cells.retain(|(_, runs)| !runs.is_empty());
        let all = Vec::from_iter(cells.iter().flat_map(|(_, runs)| runs.iter().copied()));
        let steps = || all.iter().flat_map(|run| &run.steps);
        let varied = experiment.vary.iter().filter(|varied| varied.values.len() > 1).find_map(|varied| varied.policy());
        let follows_stages = all.first()?.kind == Kind::Stages
            && grid.axis.and_then(Scaled::unit).is_none()
            && steps().any(|step| reaction::scaled(step).next().is_some());
        let has_same_load = all.iter().all(|run| demand(run) == demand(all[0]));
        if cells.len() < 2 || !has_same_load || varied.is_none() && !follows_stages {
            return None;
        }

        let mut services = BTreeSet::from_iter(steps().flat_map(|step| step.replicas.keys()).map(String::as_str));
        services.retain(|service| BTreeSet::from_iter(steps().flat_map(|step| step.ready_replicas(service))).len() > 1);
        if services.is_empty() {
            services.insert(varied?.0);
        }
        let services = Vec::from_iter(services);
        let percentile = limited_percentile(experiment, &all);
        let latency_name = percentile.map_or("mean".to_owned(), |index| format!("p{}", percentiles(experiment)[index]));
        let policies = cells.into_iter().map(|(name, runs)| Policy::new(name, runs, &services, percentile)).collect();
        let limit = experiment.limit.as_ref().map(limits::describe);
        Some(Self { policies, services, latency_name: latency_name + " latency", limit })
    }

    /// The names of the policies that beat this one.
    pub(crate) fn better_than(&self, policy: &Policy) -> Vec<String> {
        self.policies.iter().filter(|other| other.beats(policy)).map(|other| other.name.clone()).collect()
    }

    pub(crate) fn headline(&self) -> String {
        const CRITERIA: &str = "in cost, latency and failures";
        let unbeaten = self.policies.iter().filter(|policy| self.better_than(policy).is_empty());
        let names = Vec::from_iter(unbeaten.map(|policy| format!("“{}”", policy.name)));
        let result = match names.len() {
            1 => format!("{} is the only policy that no other beats {CRITERIA}.", names[0]),
            // With the tolerance, three policies can beat each other in a cycle.
            0 => format!("No policy is clearly the best {CRITERIA}."),
            count if count == self.policies.len() => {
                format!("Among {}, no policy beats another {CRITERIA}.", listed(&names))
            }
            _ => format!("{} are the policies that no other beats {CRITERIA}.", listed(&names)),
        };
        let has_few_runs = self.policies.iter().any(|policy| policy.runs.len() < MIN_RUNS);
        let chance = if has_few_runs { " With so few runs, that may be chance." } else { "" };
        format!("{}{result}{chance}", self.describe_misses().unwrap_or_default())
    }

    /// `“2 replicas” missed the limit (p95 under 2 s), in 3 of 4 runs in total. `, or `None` if every run met the limit.
    fn describe_misses(&self) -> Option<String> {
        let count_misses = |policy: &Policy| {
            policy.runs.iter().filter(|run| run.steps.iter().any(|step| step.held == Some(false))).count()
        };
        let failing = Vec::from_iter(self.policies.iter().filter(|policy| count_misses(policy) > 0));
        let limit = self.limit.as_ref().filter(|_| !failing.is_empty())?;
        let names = match failing.len() == self.policies.len() {
            true => "Every policy".to_owned(),
            false => listed(&Vec::from_iter(failing.iter().map(|policy| format!("“{}”", policy.name)))),
        };
        let missed: usize = failing.iter().map(|policy| count_misses(policy)).sum();
        let runs: usize = failing.iter().map(|policy| policy.runs.len()).sum();
        Some(format!("{names} missed the limit ({limit}), in {missed} of {runs} runs in total. "))
    }
}

/// The index of the limit's first percentile, if every run has it. Those of several steps cannot be combined.
fn limited_percentile(experiment: &Experiment, runs: &[&RunStats]) -> Option<usize> {
    let bound = experiment.limit.as_ref()?.latency.first()?;
    let index = percentiles(experiment).iter().position(|percentile| *percentile == bound.percentile)?;
    runs.iter().all(|run| matches!(&run.steps[..], [step] if step.requests.latency[index].is_some())).then_some(index)
}

impl<'a> Policy<'a> {
    fn new(name: String, runs: Vec<&'a RunStats>, services: &[&str], percentile: Option<usize>) -> Self {
        let (mut replicas, mut latency, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        for run in &runs {
            replicas.push(Vec::from_iter(run.steps.iter().flat_map(|step| total_replicas(step, services))));
            latency.extend(match percentile {
                Some(index) => run.steps[0].requests.latency[index].map(|micros| micros as f64),
                None => Requests::mean_latency(run.steps.iter().map(|step| &step.requests)),
            });
            let (sent, failures) = run.requests();
            failed.push(failures as f64 / sent.max(1) as f64);
        }
        let cost = replicas.iter().map(|counts| counts.iter().sum()).collect();
        Self { name, runs, replicas, cost, latency, failed }
    }

    /// Whether it is better in one respect, significantly so if the runs are enough to tell, and worse in none.
    fn beats(&self, other: &Self) -> bool {
        let criteria = |policy: &Self| {
            let failed = policy.failed.iter().map(|failed| failed + NEGLIGIBLE_FAILURES).collect();
            [policy.cost.clone(), policy.latency.clone(), failed]
        };
        let mut is_better = false;
        for (own, others) in criteria(self).iter().zip(&criteria(other)) {
            // Without a response, the latency is the worst.
            let [own_median, other_median] =
                [own, others].map(|values| median(values).map_or(f64::INFINITY, |median| median.value));
            if own_median > TOLERANCE * other_median {
                return false;
            }
            let may_be_chance =
                ratio(own, others).is_some_and(|ratio| ratio.interval.is_some() && ratio.verdict() != Difference::Less);
            is_better |= TOLERANCE * own_median < other_median && !may_be_chance;
        }
        is_better
    }
}

fn total_replicas(step: &StepStats, services: &[&str]) -> Vec<f64> {
    let mut totals = vec![0.0; step.seconds.len()];
    for service in services {
        for (total, count) in totals.iter_mut().zip(step.ready_replicas(service)) {
            *total += f64::from(count);
        }
    }
    totals
}
