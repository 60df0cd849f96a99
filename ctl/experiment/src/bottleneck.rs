//! Finds the resources that limit a stack, from what its replicas and nodes used at the highest load.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Kind, NodeUsage, Usage,
    grid::{CellRuns, Grid, Series},
    line::SATURATED_GENERATOR,
    number::{capitalized, listed, share},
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
/// The fraction of the time from which waiting for I/O limits a replica.
const IO_PRESSURE: f64 = 0.5;
/// Bytes per second. If no replica on a node reaches this, its disks are busy with something else.
const MIN_DISK_RATE: f64 = 65_536.0;
/// A saturated resource is just as saturated without load if the load adds at most this much utilization.
const BASELINE_TOLERANCE: f64 = 0.15;

/// A resource that may be saturated. Earlier variants are likelier causes, and are listed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    CpuLimit,
    NodeCpu,
    Throttling,
    Generator,
    OneCpu,
    IoLimit,
    Disk,
    IoPressure,
    Network,
    MemoryLimit,
    NodeMemory,
}

/// A resource, and the service or node that has it.
type Key = (Resource, String);
type Utilization = BTreeMap<Key, f64>;

impl Resource {
    fn is_saturated(self, value: f64) -> bool {
        match self {
            Self::CpuLimit | Self::NodeCpu | Self::IoLimit | Self::Disk | Self::Network => value >= SATURATED,
            Self::Throttling => value >= THROTTLED,
            Self::OneCpu => ONE_THREAD.contains(&value),
            Self::IoPressure => value >= IO_PRESSURE,
            Self::MemoryLimit | Self::NodeMemory => value >= FULL_MEMORY,
            Self::Generator => value > SATURATED_GENERATOR,
        }
    }

    fn is_just_as_saturated(self, baseline: f64, value: f64) -> bool {
        self.is_saturated(value) && self.is_saturated(baseline) && value - baseline <= BASELINE_TOLERANCE
    }

    /// The resource of the same service or node whose saturation makes this one not worth listing.
    fn implied_by(self) -> Option<Self> {
        match self {
            Self::Throttling | Self::OneCpu => Some(Self::CpuLimit),
            Self::IoPressure => Some(Self::IoLimit),
            _ => None,
        }
    }

    fn describe(self, names: &[String], value: &str) -> String {
        let (name, nodes) = (listed(names), if names.len() > 1 { "nodes" } else { "node" });
        match self {
            Self::CpuLimit => format!("{name} uses {value} of its CPU limit"),
            Self::NodeCpu => format!("the CPUs of {nodes} {name} are {value} busy"),
            Self::Throttling => format!("{name} is throttled by its CPU limit in {value} of its CFS periods"),
            Self::Generator => format!("the load generator uses {value} of a CPU"),
            Self::OneCpu => format!("{name} uses {value} of one CPU, which is its limit if it is single-threaded"),
            Self::IoLimit => format!("{name} uses {value} of its block I/O limit"),
            Self::Disk => format!("a disk of node {name} is busy {value} of the time"),
            Self::IoPressure => format!("{name} waits for disk I/O {value} of the time"),
            Self::Network => format!("node {name} uses {value} of its network link speed"),
            Self::MemoryLimit => format!("{name} uses {value} of its memory limit"),
            Self::NodeMemory => format!("node {name} uses {value} of its memory"),
        }
    }
}

/// The steps that show what limits a run: from its capacity upwards, or else that with the highest load.
pub(crate) fn limiting_steps(run: &RunStats) -> impl Iterator<Item = &StepStats> {
    let highest = run.deciding_step();
    let is_limiting = move |step: &&StepStats| match run.kind {
        Kind::Capacity => step.rate >= run.passed_rate.unwrap_or(0.0),
        Kind::Rates | Kind::Users | Kind::Own => highest.is_some_and(|highest| std::ptr::eq(*step, highest)),
        // The load or the replicas change within the step, so its means say little.
        Kind::Stages | Kind::Faults | Kind::CustomFaults => false,
    };
    run.steps.iter().filter(is_limiting).filter(|step| run.doubts.is_empty() && !step.usage.replicas.is_empty())
}

/// The highest utilization of each resource. For a service, that of its busiest replica.
fn utilization<'a>(usages: impl IntoIterator<Item = &'a Usage>) -> Utilization {
    let mut highest = Utilization::new();
    let mut note = |resource: Resource, name: &str, value: Option<f64>| {
        if let Some(value) = value {
            highest.entry((resource, name.to_owned())).and_modify(|known| *known = known.max(value)).or_insert(value);
        }
    };
    for usage in usages {
        for it in &usage.replicas {
            let name = if it.is_load { format!("the load service {}", it.service) } else { it.service.clone() };
            note(Resource::CpuLimit, &name, it.cpu_limit.map(|limit| (it.cpus / limit).min(1.0)));
            note(Resource::Throttling, &name, it.throttled);
            note(Resource::OneCpu, &name, Some(it.cpus));
            note(Resource::IoLimit, &name, it.io_limit_used);
            note(Resource::IoPressure, &name, it.io_pressure);
            let memory = it.memory.zip(it.memory_limit).map(|(used, limit)| used as f64 / limit as f64);
            note(Resource::MemoryLimit, &name, memory);
        }
        for node in &usage.nodes {
            let name = node.name.as_str();
            let mut replicas = usage.replicas.iter().filter(|it| it.node == name);
            let uses_disk = replicas.any(|it| it.disk_rate.is_none_or(|rate| rate >= MIN_DISK_RATE));
            note(Resource::NodeCpu, name, Some(if node.is_busy_with_other_work() { 0.0 } else { node.busy }));
            note(Resource::Disk, name, node.disk_busy.map(|busy| if uses_disk { busy } else { 0.0 }));
            note(Resource::Network, name, node.network_busy);
            note(Resource::NodeMemory, name, Some(node.memory as f64 / node.memory_total.max(1) as f64));
        }
    }
    highest
}

/// A resource's utilization without load. The lowest counts, because a service may still be starting in one baseline.
fn baseline(baselines: &[Utilization], (resource, name): &Key) -> f64 {
    let value = |baseline: &Utilization| {
        let get = |resource: Resource| baseline.get(&(resource, name.clone())).copied().unwrap_or(0.0);
        match resource {
            // A small limit allows only a few clock ticks per baseline, so throttling is the more precise measure.
            Resource::CpuLimit => get(Resource::CpuLimit).max(get(Resource::Throttling)),
            other => get(*other),
        }
    };
    baselines.iter().map(value).reduce(f64::min).unwrap_or(0.0)
}

impl NodeUsage {
    /// Such a node may slow the stack down, but nothing shows that the stack needed its CPUs.
    pub(crate) fn is_busy_with_other_work(&self) -> bool {
        self.busy >= SATURATED && self.own < self.busy / 2.0
    }
}

impl Usage {
    /// Whether a saturated resource is just as saturated in all baselines, so that the report would ignore it.
    pub fn is_saturated_without_load(&self) -> bool {
        let baselines: Vec<Utilization> = self.baselines.iter().map(|usage| utilization([usage])).collect();
        utilization([self]).iter().any(|(key, value)| key.0.is_just_as_saturated(baseline(&baselines, key), *value))
    }
}

/// A cell's saturated resources, with the median of its runs' utilization.
#[derive(Debug, Default)]
struct Finding {
    saturated: Utilization,
    /// Those that are just as saturated without load.
    ignored: Utilization,
}

impl Finding {
    /// `None` if no usage was recorded.
    fn new(place: &CellRuns) -> Option<Self> {
        let mut values: BTreeMap<Key, (Vec<f64>, Vec<f64>)> = BTreeMap::new();
        for run in &place.runs {
            let baselines = run.steps.iter().flat_map(|step| &step.usage.baselines);
            let baselines: Vec<Utilization> = baselines.map(|usage| utilization([usage])).collect();
            let mut used = utilization(limiting_steps(run).map(|step| &step.usage));
            let generator = limiting_steps(run).map(|step| step.busy).reduce(f64::max);
            used.extend(generator.map(|busy| ((Resource::Generator, String::new()), busy)));
            for (key, value) in used {
                let (loaded, idle) = values.entry(key.clone()).or_default();
                loaded.push(value);
                idle.push(baseline(&baselines, &key));
            }
        }
        let mut finding = Self::default();
        for ((resource, name), (loaded, idle)) in &values {
            let value = median(loaded)?.value;
            let cause = resource.implied_by().map(|cause| (cause, name.clone()));
            let is_implied =
                cause.is_some_and(|key| finding.saturated.contains_key(&key) || finding.ignored.contains_key(&key));
            if resource.is_saturated(value) && !is_implied {
                let is_ignored = resource.is_just_as_saturated(median(idle)?.value, value);
                let list = if is_ignored { &mut finding.ignored } else { &mut finding.saturated };
                list.insert((*resource, name.clone()), value);
            }
        }
        (!values.is_empty()).then_some(finding)
    }
}

/// One description for each range of cells that have the same bottleneck. Empty if no usage was recorded.
pub(crate) fn sentences(grid: &Grid) -> Vec<String> {
    grid.series.iter().flat_map(|series| of_series(grid, series)).collect()
}

/// One sentence for the top of the report: that about the highest count of the last series.
pub(crate) fn headline(grid: &Grid) -> Option<String> {
    sentences(grid).pop()
}

/// What was saturated regardless of the load, as a sentence without its full stop.
pub(crate) fn ignored(grid: &Grid) -> Option<String> {
    let findings: Vec<Finding> = grid.places().filter_map(|(_, place)| Finding::new(place)).collect();
    let resources = list_resources(findings.iter().map(|finding| &finding.ignored))?;
    Some(format!("Ignored, because it is just as saturated without load: {resources}"))
}

fn of_series(grid: &Grid, series: &Series) -> Vec<String> {
    let found: Vec<(&CellRuns, Finding)> =
        series.places.iter().filter_map(|place| Some((place, Finding::new(place)?))).collect();
    let groups: Vec<_> = found.chunk_by(|a, b| a.1.saturated.keys().eq(b.1.saturated.keys())).collect();
    let sentence = |(index, group): (usize, &&[(&CellRuns, Finding)])| {
        let counts: Vec<f64> = group.iter().filter_map(|(place, _)| place.count).collect();
        let range = grid.axis.zip(counts.first().zip(counts.last())).map(|(axis, (first, last))| {
            if index > 0 && index + 1 == groups.len() && first != last {
                return format!("from {} on", axis.list(&[*first]));
            }
            format!("with {}", axis.list(&counts))
        });
        let with = (!series.name.is_empty()).then(|| format!("with {}", series.name));
        let lead: Vec<String> = with.into_iter().chain(range).collect();
        let is_custom = group[0].0.runs.iter().any(|run| run.kind == Kind::Own);
        let period = if is_custom { "during the run" } else { "at the highest load" };
        let lead = if lead.is_empty() { period.to_owned() } else { lead.join(", ") };
        format!("{}, {}.", capitalized(&lead), describe(group))
    };
    groups.iter().enumerate().map(sentence).collect()
}

fn describe(group: &[(&CellRuns, Finding)]) -> String {
    let saturated = list_resources(group.iter().map(|(_, finding)| &finding.saturated));
    saturated.unwrap_or_else(|| "nothing that Roster measures is saturated by the load".to_owned())
}

/// Describes each resource with its range over the cells, the busiest of a kind first.
fn list_resources<'a>(cells: impl Iterator<Item = &'a Utilization>) -> Option<String> {
    let mut ranges: BTreeMap<&Key, (f64, f64)> = BTreeMap::new();
    for (key, &value) in cells.flatten() {
        let range = ranges.entry(key).or_insert((value, value));
        *range = (range.0.min(value), range.1.max(value));
    }
    let mut ranges: Vec<(&Key, (f64, f64))> = ranges.into_iter().collect();
    ranges.sort_by(|(a, (_, a_most)), (b, (_, b_most))| a.0.cmp(&b.0).then(b_most.total_cmp(a_most)));
    // Nodes that share a hypervisor are usually busy together, which one clause can say.
    let groups = ranges.chunk_by(|a, b| a.0.0 == b.0.0 && a.0.0 == Resource::NodeCpu);
    let clauses = groups.map(|group| {
        let ((resource, _), (_, most)) = group[0];
        let least = group.iter().map(|(_, (least, _))| *least).fold(most, f64::min);
        let names: BTreeSet<String> = group.iter().map(|((_, name), _)| name.clone()).collect();
        let (least, most) = (share(least), share(most));
        let range = if least == most { most } else { format!("{} to {most}", least.trim_end_matches(" %")) };
        resource.describe(&Vec::from_iter(names), &range)
    });
    clauses.reduce(|text, clause| format!("{text}; {clause}"))
}

/// Says what the nodes could not measure in these steps, as a sentence without its full stop.
pub(crate) fn unmeasured<'a>(steps: impl Iterator<Item = &'a StepStats>) -> Option<String> {
    let mut missing: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for usage in steps.map(|step| &step.usage) {
        for replica in &usage.replicas {
            let node = usage.nodes.iter().find(|node| node.name == replica.node);
            for (what, is_measured) in [
                ("total CPU and memory usage", node.is_some()),
                ("disk busy time", node.is_some_and(|node| node.disk_busy.is_some())),
                ("network link utilization", node.is_some_and(|node| node.network_busy.is_some())),
                ("I/O pressure", replica.io_pressure.is_some()),
                ("usage without load", replica.is_load || !usage.baselines.is_empty()),
            ] {
                if !is_measured {
                    missing.entry(what).or_default().insert(replica.node.clone());
                }
            }
        }
    }
    let clauses: Vec<String> =
        missing.into_iter().map(|(what, nodes)| format!("{what} on {}", listed(&Vec::from_iter(nodes)))).collect();
    (!clauses.is_empty()).then(|| format!("Not measured: {}", clauses.join("; ")))
}
