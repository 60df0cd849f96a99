//! How the number of replicas follows a load that changes in stages.

use std::ops::Range;

use crate::{
    Experiment, Kind, Stage,
    grid::{CellRuns, Grid},
    limits,
    number::{count, counted, rate},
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

/// The seconds of each stage.
pub(crate) fn spans(step: &StepStats) -> Vec<Range<usize>> {
    let second = |at: f64| (at.round() as usize).min(step.seconds.len());
    let spans = step.stages.iter().scan(0.0, |start, stage| {
        let from = std::mem::replace(start, *start + stage.seconds);
        Some(second(from)..second(*start))
    });
    spans.collect()
}

/// The services whose number of replicas changed.
pub(crate) fn scaled(step: &StepStats) -> impl Iterator<Item = (&String, &Vec<Option<u32>>)> {
    step.replicas.iter().filter(|(_, counts)| counts.iter().flatten().min() != counts.iter().flatten().max())
}

/// Whether the load rises or falls in a stage. `None`: it stays as the previous stage left it.
fn rises(stages: &[Stage], index: usize) -> Option<bool> {
    let before = index.checked_sub(1).map_or(stages[index].from, |before| stages[before].to);
    (stages[index].to != before).then_some(stages[index].to > before)
}

/// `None` if the replicas were not counted during the stage.
pub(crate) fn of(step: &StepStats, replicas: &[Option<u32>], index: usize) -> Option<Reaction> {
    let spans = spans(step);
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

/// The result of runs with stages, as medians over each cell's runs.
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
    let typical = |of: &dyn Fn(&StepStats) -> Option<f64>| {
        Some(median(&steps.iter().filter_map(|step| of(step)).collect::<Vec<_>>())?.value.round())
    };

    let stages = &steps.first()?.stages;
    let mut text = format!("At up to {} requests per second{with}, ", rate(Stage::peak(stages)));
    let rise = (0..stages.len()).find(|index| rises(stages, *index) == Some(true));
    let most = |(_, counts): &(&String, &Vec<Option<u32>>)| counts.iter().flatten().max().copied();
    match steps.iter().flat_map(|step| scaled(step)).max_by_key(most) {
        None => text.push_str("no service changed its number of replicas. "),
        Some((service, _)) => {
            let counts = |step: &StepStats| {
                step.replicas.get(service).into_iter().flatten().flatten().copied().collect::<Vec<_>>()
            };
            let first = typical(&|step| counts(step).first().copied().map(f64::from))?;
            let peak = typical(&|step| counts(step).into_iter().max().map(f64::from))?;
            let last = typical(&|step| counts(step).last().copied().map(f64::from))?;
            let (to, count) = if peak > first { ("to at most", peak) } else { ("to", last) };
            text.push_str(&format!("{service} went from {first} {to} {}", counted(count as u64, "replica")));
            let delay = |step: &StepStats| Some(of(step, step.replicas.get(service)?, rise?)?.delay? as f64);
            if let Some(delay) = typical(&delay).filter(|_| steps.iter().all(|step| delay(step).is_some())) {
                text.push_str(&format!(", beginning {delay} s after the load rose"));
            }
            text.push_str(". ");
        }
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
