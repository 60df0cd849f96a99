//! How the number of replicas follows a load that changes in stages.

use std::ops::Range;

use crate::{
    Experiment, Kind, Stage,
    grid::{CellRuns, Grid},
    limits,
    number::{count, counted, rate, time},
    run_stats::{Requests, StepStats},
    statistics::median,
};

/// What one service did during one stage.
#[derive(Debug, PartialEq)]
pub(crate) struct Reaction {
    pub(crate) first: u32,
    pub(crate) last: u32,
    /// If the load rose or fell, the seconds from the stage's start until the number of replicas first did too. That may
    /// be in a later stage, as after a short spike.
    pub(crate) delay: Option<usize>,
    /// By how many replicas it grew beyond what it had at the end of the stage.
    pub(crate) overshoot: u32,
}

/// The ready replicas of the services whose ready or wanted replicas changed.
pub(crate) fn scaled(step: &StepStats) -> impl Iterator<Item = (&String, &Vec<Option<u32>>)> {
    step.replicas.iter().filter(|(service, _)| !step.is_steady(service))
}

/// The replicas that were wanted, or the ready ones in the results of earlier releases.
pub(crate) fn wanted<'a>(step: &'a StepStats, service: &str) -> &'a [Option<u32>] {
    step.wanted.get(service).or(step.replicas.get(service)).map_or(&[], Vec::as_slice)
}

/// Whether the load rises or falls in a stage. `None`: it stays as the previous stage left it.
fn rises(stages: &[Stage], index: usize) -> Option<bool> {
    let before = index.checked_sub(1).map_or(stages[index].from, |before| stages[before].to);
    (stages[index].to != before).then_some(stages[index].to > before)
}

/// `None` if the replicas were not counted during the stage.
pub(crate) fn of(step: &StepStats, replicas: &[Option<u32>], index: usize) -> Option<Reaction> {
    let spans = step.stage_spans();
    let within = |seconds: Range<usize>| seconds.filter_map(|second| Some((second, (*replicas.get(second)?)?)));
    let counts = || within(spans[index].clone()).map(|(_, count)| count);
    let (first, last) = (counts().next()?, counts().next_back()?);
    let delay = rises(&step.stages, index).and_then(|rising| {
        // A reaction after the next change in the same direction belongs to that one.
        let next = (index + 1..spans.len()).find(|later| rises(&step.stages, *later) == Some(rising));
        let seconds: Vec<_> =
            within(spans[index].start..next.map_or(replicas.len(), |next| spans[next].start)).collect();
        // A replica that only becomes ready again is no reaction.
        let follows = |pair: &&[(usize, u32)]| if rising { pair[1].1 > first } else { pair[1].1 < pair[0].1 };
        seconds.windows(2).find(follows).map(|pair| pair[1].0 - spans[index].start)
    });
    let peak = counts().max()?;
    Some(Reaction { first, last, delay, overshoot: if peak > first { peak - last } else { 0 } })
}

/// The result of runs with stages. Maxima are those of all of a cell's runs, and the rest are medians.
pub(crate) fn answer(experiment: &Experiment, grid: &Grid) -> Vec<String> {
    let sentences = grid.places().filter_map(|(series, place)| of_cell(experiment, place, &grid.with(series, place)));
    let sentences: Vec<String> = sentences.collect();
    if sentences.is_empty() {
        vec!["No run is valid: see the excluded runs in the report.".to_owned()]
    } else {
        sentences
    }
}

fn of_cell(experiment: &Experiment, place: &CellRuns, with: &str) -> Option<String> {
    let runs = place.runs.iter().filter(|run| run.kind == Kind::Stages && run.doubts.is_empty());
    let steps: Vec<&StepStats> = runs.flat_map(|run| &run.steps).collect();
    let first = steps.first()?;
    let load = match first.users {
        Some(users) => counted(users, "user"),
        None => format!("{} requests per second", rate(Stage::peak(&first.stages))),
    };
    let change = replica_change(&steps).unwrap_or_else(|| "no service was scaled".to_owned());
    let mut text = format!("At up to {load}{with}, {change}. ");
    if let Some(micros) = Requests::mean_latency(steps.iter().flat_map(|step| step.peak_seconds())) {
        text.push_str(&format!("In the highest stage, the mean latency was {}. ", time(micros)));
    }
    let total = |value: fn(&Requests) -> u64| count(steps.iter().map(|step| value(&step.requests)).sum());
    let runs = if steps.len() > 1 { format!(" in {} runs", steps.len()) } else { String::new() };
    text.push_str(&format!(
        "{} of {} requests failed{runs}.",
        total(Requests::failed),
        total(|requests| requests.sent)
    ));
    if let Some(kept) = &experiment.limit {
        let met = steps.iter().filter(|step| step.held == Some(true)).count();
        text.push_str(&format!(" {met} of {} met {}.", counted(steps.len() as u64, "run"), limits::describe(kept)));
    }
    Some(text)
}

/// Describes the service that was scaled furthest. `None` if none was scaled.
fn replica_change(steps: &[&StepStats]) -> Option<String> {
    let counts = |step: &StepStats, service: &str| Vec::from_iter(wanted(step, service).iter().flatten().copied());
    let mut peaks = Vec::new();
    for step in steps {
        for service in step.replicas.keys() {
            let counts = counts(step, service);
            if counts.iter().min() != counts.iter().max() {
                peaks.push((counts.into_iter().max()?, service));
            }
        }
    }
    let (_, service) = peaks.into_iter().max()?;
    let peak = steps.iter().flat_map(|step| counts(step, service)).max()?;
    // `None` unless every run has the value.
    let typical = |value: &dyn Fn(&StepStats) -> Option<u32>| {
        let values: Option<Vec<f64>> = steps.iter().map(|step| value(step).map(f64::from)).collect();
        Some(median(&values?)?.value.round() as u32)
    };
    let first = typical(&|step| counts(step, service).first().copied())?;
    let last = typical(&|step| counts(step, service).pop())?;
    let (to, count) = if peak > first { ("to at most", peak) } else { ("to", last) };
    let mut text = format!("{service} went from {first} {to} {}", counted(count, "replica"));

    let rise = (0..steps[0].stages.len()).find(|index| rises(&steps[0].stages, *index) == Some(true));
    let delay = |step: &StepStats, replicas: &[Option<u32>]| Some(of(step, replicas, rise?)?.delay? as u32);
    if let Some(decided) = typical(&|step| delay(step, wanted(step, service))) {
        text.push_str(&format!(", beginning {decided} s after the load rose"));
        if let Some(ready) = typical(&|step| delay(step, step.replicas.get(service)?))
            && ready > decided
        {
            text.push_str(&format!("; more were ready after {ready} s"));
        }
    }
    let most_ready = steps.iter().filter_map(|step| step.replicas.get(service)).flatten().flatten().max()?;
    if *most_ready < peak {
        text.push_str(&format!(", but no more than {most_ready} at a time became ready"));
    }
    Some(text)
}
