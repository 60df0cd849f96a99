//! Finds the resource that limits a stack, from what its replicas and nodes used at the highest load.

use std::collections::BTreeMap;

use crate::{
    Kind,
    grid::{CellRuns, Grid, Series},
    line::SATURATED_GENERATOR,
    number::{capitalized, counted, listed, share},
    run_stats::{RunStats, StepStats},
    statistics::median,
};

/// With random arrivals, queues grow steeply from this utilization on.
const SATURATED: f64 = 0.85;
/// A replica that is throttled in this fraction of its CFS periods waits for its limit, whatever its mean usage.
const THROTTLED: f64 = 0.3;
const FULL_MEMORY: f64 = 0.95;
/// The CPUs that a saturated single-threaded program appears to use.
const ONE_THREAD: std::ops::Range<f64> = 0.9..1.05;

/// A resource that may be saturated. Earlier variants explain later ones, and take precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    CpuLimit {
        service: String,
    },
    NodeCpu {
        node: String,
    },
    Throttling {
        service: String,
    },
    Generator,
    OneCpu {
        service: String,
    },
    MemoryLimit {
        service: String,
    },
    NodeMemory {
        node: String,
    },
    /// Mostly used by processes outside the experiment.
    SharedNodeCpu {
        node: String,
    },
}

impl Resource {
    fn is_saturated(&self, value: f64) -> bool {
        match self {
            Self::CpuLimit { .. } | Self::NodeCpu { .. } | Self::SharedNodeCpu { .. } => value >= SATURATED,
            Self::Throttling { .. } => value >= THROTTLED,
            Self::OneCpu { .. } => ONE_THREAD.contains(&value),
            Self::MemoryLimit { .. } | Self::NodeMemory { .. } => value >= FULL_MEMORY,
            Self::Generator => value > SATURATED_GENERATOR,
        }
    }

    fn describe(&self, value: &str) -> String {
        match self {
            Self::CpuLimit { service } => format!("{service} uses {value} of its CPU limit"),
            Self::NodeCpu { node } => format!("the CPUs of node {node} are {value} busy"),
            Self::Throttling { service } => {
                format!("{service} is throttled by its CPU limit in {value} of its CFS periods")
            }
            Self::OneCpu { service } => {
                format!("{service} uses {value} of one CPU, which is its limit if it is single-threaded")
            }
            Self::MemoryLimit { service } => format!("{service} uses {value} of its memory limit"),
            Self::NodeMemory { node } => format!("node {node} uses {value} of its memory"),
            Self::Generator => format!("the load generator uses {value} of a CPU"),
            Self::SharedNodeCpu { node } => {
                format!(
                    "the CPUs of node {node} are {value} busy, mostly with processes other than the stack's containers there"
                )
            }
        }
    }
}

/// The steps that show what limits a run: from its capacity upwards, or else that with the highest load.
pub(crate) fn limiting_steps(run: &RunStats) -> impl Iterator<Item = &StepStats> {
    let highest = run.steps.iter().max_by(|a, b| a.users.cmp(&b.users).then(a.rate.total_cmp(&b.rate)));
    let is_limiting = move |step: &&StepStats| match run.kind {
        Kind::Capacity => step.rate >= run.capacity.unwrap_or(0.0),
        Kind::Rates | Kind::Users => highest.is_some_and(|highest| std::ptr::eq(*step, highest)),
        // The load or the replicas change within the step, so its means say little.
        Kind::Stages | Kind::Faults | Kind::Own => false,
    };
    run.steps.iter().filter(is_limiting).filter(|step| run.doubts.is_empty() && !step.usage.replicas.is_empty())
}

/// The highest utilization of each resource in a run. For a service, that of its busiest replica.
fn utilization(run: &RunStats) -> BTreeMap<Resource, f64> {
    let mut highest = BTreeMap::new();
    let mut note = |resource, value: Option<f64>| {
        if let Some(value) = value {
            highest.entry(resource).and_modify(|known: &mut f64| *known = known.max(value)).or_insert(value);
        }
    };
    for step in limiting_steps(run) {
        note(Resource::Generator, Some(step.busy));
        for replica in &step.usage.replicas {
            let service = || replica.service.clone();
            note(
                Resource::CpuLimit { service: service() },
                replica.cpu_limit.map(|limit| (replica.cpus / limit).min(1.0)),
            );
            note(Resource::Throttling { service: service() }, replica.throttled);
            note(Resource::OneCpu { service: service() }, Some(replica.cpus));
            let memory = replica.memory.zip(replica.memory_limit).map(|(used, limit)| used as f64 / limit as f64);
            note(Resource::MemoryLimit { service: service() }, memory);
        }
        for usage in &step.usage.nodes {
            let node = || usage.name.clone();
            let is_own = usage.own >= usage.busy / 2.0;
            note(Resource::NodeCpu { node: node() }, Some(if is_own { usage.busy } else { 0.0 }));
            note(Resource::SharedNodeCpu { node: node() }, Some(usage.busy));
            note(Resource::NodeMemory { node: node() }, Some(usage.memory as f64 / usage.memory_total.max(1) as f64));
        }
    }
    highest
}

/// A cell's saturated resource, with the median of its runs' utilization.
#[derive(Clone, Debug, PartialEq)]
struct Finding(Option<(Resource, f64)>);

impl Finding {
    /// `None` if no usage was recorded.
    fn of(place: &CellRuns) -> Option<Self> {
        let mut values: BTreeMap<Resource, Vec<f64>> = BTreeMap::new();
        for (resource, value) in place.runs.iter().flat_map(|run| utilization(run)) {
            values.entry(resource).or_default().push(value);
        }
        let medians = values.iter().filter_map(|(resource, values)| Some((resource.clone(), median(values)?.value)));
        let saturated: Vec<(Resource, f64)> =
            medians.filter(|(resource, value)| resource.is_saturated(*value)).collect();
        // Hosts on one machine are equally busy, and naming another one for each cell would suggest a difference.
        if let Some(shared @ (Resource::SharedNodeCpu { .. }, _)) = saturated.first() {
            return Some(Self(Some(shared.clone())));
        }
        let kind = saturated.first().map(|(resource, _)| std::mem::discriminant(resource));
        let of_kind = saturated.into_iter().filter(|(resource, _)| Some(std::mem::discriminant(resource)) == kind);
        (!values.is_empty()).then(|| Self(of_kind.max_by(|a, b| a.1.total_cmp(&b.1))))
    }

    fn resource(&self) -> Option<&Resource> {
        self.0.as_ref().map(|(resource, _)| resource)
    }
}

/// One sentence for each range of cells that have the same bottleneck. Empty if no usage was recorded.
pub(crate) fn sentences(grid: &Grid) -> Vec<String> {
    grid.series.iter().flat_map(|series| of_series(grid, series)).collect()
}

fn of_series(grid: &Grid, series: &Series) -> Vec<String> {
    let found: Vec<(&CellRuns, Finding)> =
        series.places.iter().filter_map(|place| Some((place, Finding::of(place)?))).collect();
    let groups: Vec<_> = found.chunk_by(|a, b| a.1.resource() == b.1.resource()).collect();
    let sentence = |(index, group): (usize, &&[(&CellRuns, Finding)])| {
        let counts: Vec<u32> = group.iter().filter_map(|(place, _)| place.count).collect();
        let range = grid.axis.zip(counts.first().zip(counts.last())).map(|(axis, (first, last))| {
            if index > 0 && index + 1 == groups.len() && first != last {
                return format!("from {} on", counted(*first, axis.unit()));
            }
            let mut names: Vec<String> = counts.iter().map(u32::to_string).collect();
            names[counts.len() - 1] = counted(*last, axis.unit());
            format!("with {}", listed(&names))
        });
        let with = (!series.name.is_empty()).then(|| format!("with {}", series.name));
        let lead: Vec<String> = with.into_iter().chain(range).collect();
        let lead = if lead.is_empty() { "at the highest load".to_owned() } else { lead.join(", ") };
        format!("{}, {}.", capitalized(&lead), describe(group))
    };
    groups.iter().enumerate().map(sentence).collect()
}

fn describe(group: &[(&CellRuns, Finding)]) -> String {
    let values = || group.iter().filter_map(|(_, finding)| Some(finding.0.as_ref()?.1));
    let (least, most) = (share(values().fold(f64::MAX, f64::min)), share(values().fold(0.0, f64::max)));
    let is_limited = |run: &&RunStats| {
        limiting_steps(run).any(|step| step.held == Some(false) && !step.inconclusive && !step.usage.nodes.is_empty())
    };
    match group[0].1.resource() {
        Some(resource) if least == most => resource.describe(&most),
        Some(resource) => resource.describe(&format!("{} to {most}", least.trim_end_matches(" %"))),
        None if group.iter().flat_map(|(place, _)| &place.runs).any(is_limited) => {
            "nothing is saturated: the limit is not CPU or memory, but something like a lock, a connection pool or a disk"
                .to_owned()
        }
        None => "nothing is saturated".to_owned(),
    }
}
