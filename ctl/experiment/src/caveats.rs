//! What a reader must know before relying on the result.

use std::collections::BTreeSet;

use crate::{
    bottleneck::limiting_steps,
    grid::Grid,
    imbalance,
    levels::Level,
    number::{count, listed, share},
    record::{Experiment, METHOD},
    run_stats::RunStats,
};

pub(crate) fn all(experiment: &Experiment, runs: &[RunStats]) -> impl Iterator<Item = String> {
    let grid = Grid::new(experiment, runs);
    let methods = runs.iter().filter(|run| run.doubts.is_empty()).map(|run| run.method);
    [idle_replicas(&grid), few_requests(experiment, &grid), method_note(methods)].into_iter().flatten()
}

/// `None` if all runs have today's method.
pub fn method_note(methods: impl Iterator<Item = u32>) -> Option<String> {
    let (earlier, current): (Vec<u32>, Vec<u32>) = methods.partition(|method| *method < METHOD);
    let which = if current.is_empty() { "These runs".to_owned() } else { format!("{} of the runs", earlier.len()) };
    (!earlier.is_empty()).then(|| {
        format!(
            "{which} used the method of releases before 0.4.0, so they may differ from newer runs: it reported the offered \
             rate as throughput, left timeouts out of percentiles, and added percentages."
        )
    })
}

fn idle_replicas(grid: &Grid) -> Option<String> {
    grid.places().find_map(|(series, place)| {
        let steps = place.runs.iter().flat_map(|run| limiting_steps(run));
        let idle: BTreeSet<String> = steps.map(|step| imbalance::without_traffic(&step.usage)).min_by_key(BTreeSet::len)?;
        (!idle.is_empty()).then(|| {
            format!(
                "{} got almost no traffic{}. Load balancing is per connection, so a client with keep-alive needs at least \
                 as many connections as there are replicas.",
                listed(&Vec::from_iter(idle)),
                grid.with(series, place)
            )
        })
    })
}

fn few_requests(experiment: &Experiment, grid: &Grid) -> Option<String> {
    let requests = grid.places().filter_map(|(series, place)| {
        let median = Level::deciding(place).median(|step| Some(step.requests.sent as f64))?;
        Some((median.value as u64, grid.with(series, place)))
    });
    let (fewest, with) = requests.min()?;
    let error = share(experiment.limit.as_ref()?.uncertainty(fewest as f64)?);
    let advice = if experiment.quick { "" } else { " Set a longer `step`." };
    Some(format!(
        "The deciding step{with} had only {} requests, so the result may be off by up to {error}.{advice}",
        count(fewest)
    ))
}
