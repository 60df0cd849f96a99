//! Renders `why`: what each replica is waiting for or why it failed, each node's reason if none can take it, and the
//! recent history.

pub mod file;
pub mod node;
mod place;

use std::{collections::BTreeMap, fmt::Write};

use roster_ctl_common::{
    notice,
    style::{BAD, BUSY, FAINT, GOOD, STRONG},
    text::clean,
};
use roster_model::{
    cause::{Cause, Rejection},
    choice::Choice,
    report::{Event, ServiceAction, ServiceView},
    service_state::Problem,
    task::Task,
    time::Timestamp,
};
use roster_proto::wire::{MetricSeries, metric_series::Kind};
use roster_views::{metrics::measured, time::ago, why::Known};

use self::place::places;
use super::{failed_requests, history::summary, list};

const LOAD_UNKNOWN: &str = "Load unknown";

/// Maximum number of replicas named in a group with the same state.
const NAMED: usize = 5;
/// Maximum number of changed fields named in a revision's line.
const FIELDS: usize = 3;

pub fn why(known: &Known, now: Timestamp) -> String {
    let mut out = String::new();
    for view in &known.services {
        let (state, style) = list::service_state_at(view, now);
        let _ = writeln!(
            out,
            "{STRONG}{}{STRONG:#}  {}/{} up, {style}{}{style:#}",
            view.id,
            view.up,
            view.wanted,
            clean(&state)
        );
        if let Some(back) = &view.rolled_back {
            let why = clean(&list::cause(&back.cause, now));
            let _ = writeln!(out, "  rolled back {} ago, because {} failed: {why}", ago(now, back.at), back.name);
        }
        if let Some(undone) = &view.undone {
            let _ = writeln!(out, "  rolled back {} ago by {}", ago(now, undone.at), clean(&undone.by));
        }
        if fails_after_update(view, known) {
            let _ = writeln!(
                out,
                "  only failures within `monitor` stop an update. If the last one is the cause: rctl rollout undo {}",
                view.id
            );
        }
        if let Some(autoscale) = &view.spec.autoscale {
            let _ = writeln!(out, "  x-autoscale: {autoscale}");
        }
        let metrics = known.metrics.iter().filter(|metrics| metrics.service == view.id.to_string());
        let metrics = Vec::from_iter(metrics.flat_map(measured));
        // A custom metric's own error is more specific than the stored reason.
        let has_error = view.spec.scaling_metric().is_some()
            && metrics.iter().any(|series| series.kind() == Kind::Load && series.value.is_none());
        for (key, text) in scaling(view, now).into_iter().filter(|(key, _)| !has_error || *key != LOAD_UNKNOWN) {
            let _ = writeln!(out, "  {key}: {}", clean(&text));
        }
        for series in metrics {
            let _ = writeln!(out, "  {}", clean(&metric(series)));
        }
    }
    for warning in &known.scaling_warnings {
        let _ = writeln!(out, "{}", notice::warning(warning));
    }
    for alike in alike(&known.tasks) {
        replicas(&mut out, &alike, &known.choices, now);
        for task in &alike {
            if let Some(warning) = task.data_warning() {
                let _ = writeln!(out, "  {BUSY}{} {warning}{BUSY:#}", task.name());
            }
        }
        if let [task] = alike.as_slice()
            && let Some(earlier) = known.earlier.iter().find(|earlier| Some(&earlier.id) == task.replaces.as_ref())
        {
            replaced(&mut out, earlier, now);
        }
    }
    out.extend(known.failed_requests.as_ref().map(|view| failed_requests::summary(view, now)));
    if known.revision.is_some() || !known.events.is_empty() {
        let _ = writeln!(out, "\n{STRONG}What led to this{STRONG:#}");
    }
    let is_before_revision = |event: &Event| known.revision.as_ref().is_some_and(|revision| event.at < revision.at);
    let (before_revision, since_revision) = known.events.split_at(known.events.partition_point(is_before_revision));
    events(&mut out, before_revision, now);
    if let Some(revision) = &known.revision {
        let _ = writeln!(
            out,
            "{FAINT}{:>6} ago{FAINT:#}  {} applied revision {} of {}: {}",
            ago(now, revision.at),
            clean(&revision.by),
            revision.number,
            revision.stack,
            clean(&summary(revision, FIELDS))
        );
    }
    events(&mut out, since_revision, now);
    // For a single replica, no service line precedes the first blank line.
    out.trim_start_matches('\n').to_owned()
}

/// Whether the service crash-loops with a version that the latest revision has given to all of its replicas.
fn fails_after_update(view: &ServiceView, known: &Known) -> bool {
    let mut changes = known.revision.iter().flat_map(|revision| &revision.changes);
    view.assessment.problem == Some(Problem::CrashLooping)
        && view.rolled_back.is_none()
        && view.undone.is_none()
        && changes.any(|change| change.service == view.id && change.action == ServiceAction::Update)
}

fn events(out: &mut String, events: &[Event], now: Timestamp) {
    for event in events {
        // Durations are relative to the time of the event.
        let text = roster_ctl_common::text::clean(&event.text(|cause| list::cause(cause, event.at)));
        let _ = writeln!(out, "{FAINT}{:>6} ago{FAINT:#}  {text}", ago(now, event.at));
    }
}

/// Prints the task that was replaced, and why it terminated.
fn replaced(out: &mut String, earlier: &Task, now: Timestamp) {
    let node = earlier.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
    let cause = earlier.status.cause.as_ref().map(|cause| format!(": {}", list::cause(cause, now))).unwrap_or_default();
    let ended = earlier.status.finished.unwrap_or(earlier.status.since);
    let text = format!("it replaced {}, which terminated{node} {} ago{cause}", earlier.id, ago(now, ended));
    let _ = writeln!(out, "  {}", clean(&text));
}

/// Explains the number of replicas of an autoscaled service.
pub(super) fn scaling(view: &ServiceView, now: Timestamp) -> Vec<(&'static str, String)> {
    let scaled = view.scaled.as_ref().map(|it| format!("to {} {} ago: {}", it.replicas, ago(now, it.at), it.why));
    let found = [("Scaled", scaled), (LOAD_UNKNOWN, view.unmeasured.clone())];
    found.into_iter().filter_map(|(key, text)| Some((key, text?))).collect()
}

/// `Metric queue: 412`, `Load (requests in flight): 12`
fn metric(series: &MetricSeries) -> String {
    let value = match series.value {
        Some(value) => format!("{value:.3}").trim_end_matches('0').trim_end_matches('.').to_owned(),
        None => format!("no value: {}", series.error()),
    };
    match series.kind() {
        Kind::Custom => format!("Metric {}: {value}", series.name),
        _ => format!("Load ({}): {value}", series.name),
    }
}

/// Groups replicas with the same state and cause. Groups that are not up come first.
fn alike(tasks: &[Task]) -> Vec<Vec<&Task>> {
    let mut groups: Vec<Vec<&Task>> = Vec::new();
    for task in tasks {
        let same = |group: &&mut Vec<&Task>| {
            let first = group[0];
            let of = |task: &Task| (task.status.state, list::state(task), task.is_up());
            first.service == task.service && of(first) == of(task) && first.status.cause == task.status.cause
        };
        match groups.iter_mut().find(same) {
            Some(group) => group.push(task),
            None => groups.push(vec![task]),
        }
    }
    groups.sort_by_key(|group| group[0].is_up());
    groups
}

fn replicas(out: &mut String, alike: &[&Task], choices: &BTreeMap<String, Choice>, now: Timestamp) {
    let Some(first) = alike.first() else { return };
    let names: Vec<String> = alike.iter().take(NAMED).map(|task| task.name()).collect();
    let more = alike.len().saturating_sub(NAMED);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let style = match (first.is_up(), first.status.state.is_terminal()) {
        (true, _) => GOOD,
        (_, true) => BAD,
        _ => BUSY,
    };
    let _ = write!(out, "\n{STRONG}{}{more}{STRONG:#}  {style}{}{style:#}", names.join(", "), list::state(first));
    let (oldest, newest) = alike
        .iter()
        .map(|task| task.status.since)
        .fold((first.status.since, first.status.since), |(oldest, newest), since| {
            (oldest.min(since), newest.max(since))
        });
    let _ = match (ago(now, newest), ago(now, oldest)) {
        (least, most) if least == most => writeln!(out, " for {most}"),
        (least, most) => writeln!(out, " for {least} to {most}"),
    };
    match &first.status.cause {
        Some(Cause::NoNode { rejections }) if !rejections.is_empty() => {
            let _ = writeln!(out, "  No node can take {}:", if alike.len() == 1 { "it" } else { "them" });
            refusals(out, rejections);
        }
        Some(cause) => {
            let _ = writeln!(out, "  {}", clean(&list::cause(cause, now)));
        }
        None => {
            let placed = alike.iter().filter_map(|task| Some((task.node.as_ref()?, choices.get(task.id.as_str()))));
            places(out, placed.map(|(node, choice)| (node.as_str(), choice)));
        }
    }
}

/// Prints each node's reason for rejecting the task.
fn refusals(out: &mut String, rejections: &[Rejection]) {
    let width = rejections.iter().map(|rejection| rejection.node.as_str().len()).max().unwrap_or(0);
    for rejection in rejections {
        let _ = writeln!(out, "  {:width$}  {}", rejection.node.as_str(), clean(&rejection.reason.to_string()));
    }
}
