//! Renders `why` for a node: its state, its free capacity, why its tasks are on it, and why other services are not.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};

use roster_model::{
    cause::{Bytes, Cause, Cpus, Rejection},
    choice::Choice,
    id::ServiceId,
    node::{Availability, Node, NodeState},
    report::Event,
    task::Task,
    time::Timestamp,
};
use serde::Serialize;

use super::{PlacedTask, events};
use crate::render::{
    list::{self, Load, ago},
    style::{BAD, BUSY, GOOD, STRONG},
    table::clean,
    views::{EventView, NodeView},
};

/// Maximum number of entries in the lists of tasks and of absent services.
const LISTED: usize = 12;

#[derive(Debug)]
pub struct KnownNode {
    pub node: Node,
    pub load: Load,
    /// The brake (rescheduling pause) holds its tasks, because too many nodes went Down together with it.
    pub is_braked: bool,
    /// All tasks of the cluster.
    pub tasks: Vec<Task>,
    /// Placement decisions, by task id.
    pub choices: BTreeMap<String, Choice>,
    /// The most recent events, oldest first.
    pub events: Vec<Event>,
}

#[derive(Debug, Serialize)]
pub struct NodeWhy {
    #[serde(flatten)]
    pub node: NodeView,
    /// A sentence on whether the node accepts tasks, and if not, why.
    pub message: String,
    pub on_it: Vec<PlacedTask>,
    /// For each absent service, why none of its replicas is on the node.
    pub not_on_it: BTreeMap<String, String>,
    pub events: Vec<EventView>,
}

impl From<&KnownNode> for NodeWhy {
    fn from(known: &KnownNode) -> Self {
        Self {
            node: NodeView::new(&known.node, known.load),
            message: known.state(),
            on_it: known.on_it().map(|task| PlacedTask::new(task, &known.choices)).collect(),
            not_on_it: known.not_on_it().into_iter().map(|(service, why)| (service.to_string(), why)).collect(),
            events: known.events.iter().map(EventView::from).collect(),
        }
    }
}

impl KnownNode {
    fn on_it(&self) -> impl Iterator<Item = &Task> {
        let here = |task: &&Task| task.node.as_ref() == Some(&self.node.id) && !task.status.state.is_terminal();
        self.tasks.iter().filter(here)
    }

    /// Why services are absent. Empty if the node accepts no tasks, because its state already explains that.
    fn not_on_it(&self) -> BTreeMap<&ServiceId, String> {
        if (self.node.state, self.node.current_availability()) != (NodeState::Ready, Availability::Active) {
            return BTreeMap::new();
        }
        let here: BTreeSet<&ServiceId> = self.on_it().map(|task| &task.service).collect();
        let mut absent = BTreeMap::new();
        for task in self.tasks.iter().filter(|task| !here.contains(&task.service)) {
            if let Some(why) = self.why_not(task) {
                absent.entry(&task.service).or_insert(why);
            }
        }
        absent
    }

    fn why_not(&self, task: &Task) -> Option<String> {
        let refusal = |rejections: &[Rejection]| {
            let own = rejections.iter().find(|rejection| rejection.node == self.node.id);
            own.map(|rejection| format!("{} {}", self.node.id, rejection.reason))
        };
        if let Some(Cause::NoNode { rejections }) = &task.status.cause {
            return refusal(rejections);
        }
        let choice = self.choices.get(task.id.as_str())?;
        refusal(&choice.rejections).or_else(|| Some(format!("{} is on {}: {choice}", task.name(), choice.node)))
    }

    fn state(&self) -> String {
        let id = &self.node.id;
        if let Some(maintenance) = self.node.maintenance {
            return format!(
                "It is in maintenance until {}: it keeps its tasks and accepts no new ones. `rctl node activate {id}` ends that",
                maintenance.until
            );
        }
        match (self.node.state, self.node.availability) {
            (NodeState::Down, _) if self.is_braked => {
                "Its agent is not responding. Most other nodes went Down with it, \
                 so rescheduling is paused: `rctl cluster release` resumes it now"
                    .to_owned()
            }
            (NodeState::Down, _) => format!(
                "Its agent is not responding. Is the host on, does it reach the controllers, and what does `systemctl \
                 status roster-agent` show there? If it is permanently lost: `rctl node rm {id}`"
            ),
            (NodeState::Ready, Availability::Active) => "It accepts new tasks".to_owned(),
            (NodeState::Ready, Availability::Pause) => {
                format!("It is paused: it keeps its tasks and accepts no new ones, until `rctl node activate {id}`")
            }
            (NodeState::Ready, Availability::Drain) => {
                format!(
                    "It is drained: its tasks are moved away, and it accepts no new ones, until `rctl node activate {id}`"
                )
            }
        }
    }
}

pub fn why(known: &KnownNode, now: Timestamp) -> String {
    let KnownNode { node, load, .. } = known;
    let mut out = String::new();
    let style = match (node.state, node.current_availability()) {
        (NodeState::Down, _) => BAD,
        (NodeState::Ready, Availability::Active) => GOOD,
        _ => BUSY,
    };
    let _ = write!(out, "{STRONG}{}{STRONG:#}  {style}{}{style:#}", node.id, node.state);
    let _ = writeln!(out, " for {}", ago(now, node.since));
    let _ = writeln!(out, "  {}", known.state());
    let capacity = &node.description.capacity;
    let _ = writeln!(
        out,
        "  Not reserved: {} of {} cpus, {} of {} memory",
        Cpus(capacity.nano_cpus.saturating_sub(load.nano_cpus)),
        Cpus(capacity.nano_cpus),
        Bytes(capacity.memory.saturating_sub(load.memory)),
        Bytes(capacity.memory)
    );
    for warning in &node.description.warnings {
        let _ = writeln!(out, "  {BUSY}warning:{BUSY:#} {}", clean(warning));
    }
    let on_it = known.on_it().map(|task| {
        let cause = task.status.cause.as_ref().map(|cause| list::cause(cause, now));
        let why = cause.or_else(|| known.choices.get(task.id.as_str()).map(ToString::to_string));
        (
            format!("{}/{}", task.service.stack, task.name()),
            format!("{}  {}", list::state(task), why.unwrap_or_default()),
        )
    });
    listed(&mut out, "Tasks on this node", on_it.collect());
    let absent = known.not_on_it();
    listed(
        &mut out,
        "Services not on this node",
        absent.into_iter().map(|(service, why)| (service.to_string(), why)).collect(),
    );
    if !known.events.is_empty() {
        let _ = writeln!(out, "\n{STRONG}What led to this{STRONG:#}");
        events(&mut out, &known.events, now);
    }
    out
}

fn listed(out: &mut String, title: &str, lines: Vec<(String, String)>) {
    if lines.is_empty() {
        return;
    }
    let _ = writeln!(out, "\n{STRONG}{title}{STRONG:#}");
    let width = lines.iter().take(LISTED).map(|(name, _)| name.len()).max().unwrap_or(0);
    for (name, why) in lines.iter().take(LISTED) {
        let _ = writeln!(out, "  {name:width$}  {}", clean(why.trim_end()));
    }
    if lines.len() > LISTED {
        let _ = writeln!(out, "  and {} more", lines.len() - LISTED);
    }
}
