//! Report section that compares policies: their cost against latency and failures, and their replicas over time.

use super::page::{Page, Table, number, words};
use crate::{
    Experiment, Stage,
    number::{listed, percent, rate, time},
    plot::{Axis, Mark, Name, Plot, Point, STYLES},
    policies::{Comparison, Policy, demand},
    statistics::median,
};

/// The lines of two policies with the same count are this fraction of the plot's height apart.
const LINE_OFFSET: f64 = 0.012;

pub(super) fn write(page: &mut Page, experiment: &Experiment, comparison: &Comparison) {
    page.heading(2, "Cost, latency and failures");
    let counts = || comparison.policies.iter().flat_map(|policy| policy.replicas.iter().flatten());
    // With equal costs, the marks would only repeat the plots of the latency.
    if counts().any(|count| Some(count) != counts().next()) {
        let mut caption =
            "Lower and further left is better. Each faint mark is one run, each solid one the median".to_owned();
        let has_intervals =
            comparison.policies.iter().any(|policy| median(&policy.cost).is_some_and(|cost| cost.interval.is_some()));
        caption.push_str(if has_intervals {
            ", with its confidence intervals."
        } else {
            "; intervals need five runs."
        });
        caption
            .push_str(" The lines are the medians of the runs, and the shaded area is the demand, on its own scale.");
        page.figure(&[cost_plot(experiment, comparison), timeline(comparison)], &caption);
    }
    page.table(&table(comparison, true));
    page.special(
        "quiet",
        "The table has the medians of the runs, except for the failures of all runs. By those medians, a policy beats \
         another if it is more than 5 % better in one of the three, and no more than 5 % worse in any.",
    );
}

fn services(comparison: &Comparison) -> String {
    listed(&Vec::from_iter(comparison.services.iter().map(ToString::to_string)))
}

fn cost_plot(experiment: &Experiment, comparison: &Comparison) -> Plot {
    let (mut marks, mut names) = (Vec::new(), Vec::new());
    for (style, policy) in comparison.policies.iter().enumerate() {
        let (Some(cost), Some(latency)) = (median(&policy.cost), median(&policy.latency)) else { continue };
        if policy.cost.len() == policy.latency.len() {
            let runs = policy.cost.iter().copied().zip(policy.latency.iter().copied());
            marks.extend(runs.map(|at| Mark::Point { style, at, kind: Point::Run, aside: 0.0 }));
        }
        let at = (cost.value, latency.value);
        if let Some(interval) = cost.interval {
            marks.push(Mark::Line { style, points: vec![Some((interval.low, at.1)), Some((interval.high, at.1))] });
        }
        let kind = Point::Median(latency.interval.map(|interval| (interval.low, interval.high)));
        marks.push(Mark::Point { style, at, kind, aside: 0.0 });
        let failed = median(&policy.failed).filter(|failed| failed.value > 0.0);
        marks.extend(failed.map(|failed| Mark::Note { at, text: format!("{} failed", failed_text(failed.value)) }));
        names.push(Name { style, text: policy.name.clone(), at });
    }
    let mut bounds = experiment.limit.iter().flat_map(|limit| &limit.latency);
    let bound = bounds.find(|bound| comparison.latency_name == format!("p{} latency", bound.percentile));
    let limit = bound.map(|bound| bound.micros as f64);
    marks.extend(limit.map(|y| Mark::Level { y, text: format!("limit {}", time(y)) }));
    let policies = || comparison.policies.iter();
    let highest_cost = policies().flat_map(|policy| policy.cost.iter().copied()).fold(0.0, f64::max);
    Plot {
        title: "Latency by cost; the table below has the values".to_owned(),
        x: Axis::counting(format!("Cost in replica-seconds of {}", services(comparison)), highest_cost),
        y: Axis::latency(&comparison.latency_name, policies().flat_map(|policy| policy.latency.clone()).chain(limit)),
        marks,
        names,
        low: true,
    }
}

/// The median of the runs in each second.
fn typical_replicas(policy: &Policy) -> Vec<f64> {
    let in_second =
        |second: usize| median(&Vec::from_iter(policy.replicas.iter().filter_map(|run| run.get(second).copied())));
    (0..).map_while(in_second).map(|count| count.value).collect()
}

fn timeline(comparison: &Comparison) -> Plot {
    let lines = Vec::from_iter(comparison.policies.iter().map(typical_replicas));
    let most = lines.iter().flatten().copied().fold(1.0, f64::max);
    let run = comparison.policies[0].runs[0];
    let stages = demand(run);
    let (peak, mut area, mut end) = (Stage::peak(&stages), Vec::new(), 0.0);
    for stage in &stages {
        area.extend([(end, 0.0, most * stage.from / peak), (end + stage.seconds, 0.0, most * stage.to / peak)]);
        end += stage.seconds;
    }
    let unit = if run.steps.iter().any(|step| step.users.is_some()) { "users" } else { "requests/s" };
    let highest = area.iter().rev().max_by(|a, b| a.2.total_cmp(&b.2)).map_or(0.0, |point| point.0);
    let mut marks = vec![
        Mark::Band { style: STYLES - 1, points: area },
        Mark::Label { at: (highest, 0.0), text: format!("demand: up to {} {unit}", rate(peak)) },
    ];
    let mut names = Vec::new();
    for (style, (policy, counts)) in comparison.policies.iter().zip(&lines).enumerate() {
        let offset = ((style % STYLES) as f64 - (lines.len().min(STYLES) - 1) as f64 / 2.0) * LINE_OFFSET * most;
        let mut points = Vec::new();
        for (second, count) in counts.iter().enumerate() {
            points.extend([second, second + 1].map(|edge| Some((edge as f64, count + offset))));
        }
        names.extend(counts.last().map(|count| Name { style, text: policy.name.clone(), at: (end, *count) }));
        marks.push(Mark::Line { style, points });
    }
    let mut y = Axis::counting(format!("Ready replicas of {}", services(comparison)), most);
    y.ticks.retain(|(tick, _)| tick.fract() == 0.0);
    let title = "Replicas and demand over time; counts.csv has the values".to_owned();
    Plot { title, x: Axis::seconds(end), y, marks, names, low: true }
}

fn failed_text(fraction: f64) -> String {
    if fraction > 0.0 && fraction < 0.0001 { "under 0.01 %".to_owned() } else { format!("{} %", percent(fraction)) }
}

pub(super) fn table(comparison: &Comparison, with_intervals: bool) -> Table {
    let cell = |values: &[f64], format: fn(f64) -> String| {
        let Some(median) = median(values) else { return "–".to_owned() };
        match median.interval.filter(|interval| with_intervals && interval.low < interval.high) {
            Some(interval) => {
                format!("{} ({} to {})", format(median.value), format(interval.low), format(interval.high))
            }
            None => format(median.value),
        }
    };
    let row = |policy: &Policy| {
        let requests = policy.runs.iter().map(|run| run.requests());
        let (sent, failed) = requests.fold((0, 0), |sum, run| (sum.0 + run.0, sum.1 + run.1));
        vec![
            policy.name.clone(),
            cell(&policy.cost, rate),
            cell(&policy.latency, time),
            cell(&policy.failed, failed_text),
            failed_text(failed as f64 / sent.max(1) as f64),
            comparison.better_than(policy).join("; "),
        ]
    };
    let columns = vec![
        words("Policy"),
        number("Replica-seconds"),
        number(comparison.latency_name.replace("mean", "Mean")),
        number("Failed"),
        number("Failed in all runs"),
        words("Beaten by"),
    ];
    Table { caption: "Policies".to_owned(), columns, rows: comparison.policies.iter().map(row).collect() }
}
