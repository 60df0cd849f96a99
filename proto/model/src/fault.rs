//! Fault injection, to test how services tolerate failures.
//!
//! Every fault expires automatically: see `proto/roster/v1/faults.proto`.

use std::{collections::BTreeSet, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    collect::CollectBTree,
    id::{FaultId, NodeId, TaskId},
    node::{Node, NodeState},
    time::Timestamp,
    units::Cpus,
};

/// A longer fault must be requested explicitly, with `--long`.
pub const USUAL_LIMIT: Duration = Duration::from_secs(10 * 60);
pub const LIMIT: Duration = Duration::from_secs(24 * 3600);
/// The denominator of packet loss.
pub const MILLION: u32 = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    pub id: FaultId,
    pub what: FaultKind,
    /// The user who started the fault.
    pub by: String,
    pub since: Timestamp,
    /// When the fault expires. For an instantaneous fault, this equals `since`.
    pub until: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultKind {
    /// Network partition: drops all packets between the node and another node, or all other hosts.
    Cut {
        node: NodeId,
        from: Option<NodeId>,
    },
    Slow {
        node: NodeId,
        slowness: Slowness,
    },
    /// Throttles one container's CPU, or freezes the container.
    Squeeze {
        node: NodeId,
        task: TaskId,
        /// `web.2`
        name: String,
        squeeze: Squeeze,
    },
    Kill {
        node: NodeId,
        daemon: Daemon,
    },
    /// Degrades the overlay between two groups of nodes, which may overlap. Without `slowness`, partitions them.
    Link {
        /// A node of the first side. Events and earlier clients can name only one.
        node: NodeId,
        sides: [Side; 2],
        slowness: Option<Slowness>,
    },
    /// The node is drained until the leader ends the fault, or a user sets its availability.
    Drain {
        node: NodeId,
    },
}

/// One end of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Side {
    /// A node, or `LABEL=VALUE`.
    pub name: String,
    pub nodes: BTreeSet<NodeId>,
}

impl Side {
    /// Selects the node of this name, or the Ready nodes with this label.
    pub fn select<'a>(name: &str, nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let selected = nodes.into_iter().filter(|node| match name.split_once('=') {
            Some((label, value)) => {
                node.state == NodeState::Ready && node.all_labels().get(label).is_some_and(|its| *its == value)
            }
            None => node.id.as_str() == name,
        });
        Self { name: name.to_owned(), nodes: selected.map(|node| node.id.clone()).collect_set() }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidLink {
    #[error("{0} is neither a node nor the label of a Ready node: see `rctl node ls`")]
    EmptySide(String),
    #[error("both sides are only the node {0}: a link needs two nodes")]
    OneNode(NodeId),
}

/// Checks that every node of a link has a peer, and returns the first node.
pub fn first_linked(sides: &[Side; 2]) -> Result<&NodeId, InvalidLink> {
    let [one, other] =
        sides.each_ref().map(|side| side.nodes.first().ok_or_else(|| InvalidLink::EmptySide(side.name.clone())));
    let (node, _) = (one?, other?);
    if peers(sides, node).is_empty() { Err(InvalidLink::OneNode(node.clone())) } else { Ok(node) }
}

/// The nodes at the other end of a link from `node`.
pub fn peers<'a>([one, other]: &'a [Side; 2], node: &NodeId) -> BTreeSet<&'a NodeId> {
    let directions = [(one, other), (other, one)].into_iter().filter(|(from, _)| from.nodes.contains(node));
    directions.flat_map(|(_, to)| &to.nodes).filter(|peer| *peer != node).collect_set()
}

/// Network degradation of a host. Loss and rate apply in each direction, the delay only to outgoing packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slowness {
    pub delay: Duration,
    /// Packets dropped per [`MILLION`].
    pub loss: u32,
    /// Bits per second, above which packets are dropped.
    pub rate: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Squeeze {
    /// A CPU limit, in billionths of a core.
    Cpus(u64),
    /// The container's processes are frozen.
    Frozen,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Daemon {
    Agent,
    Controller,
}

impl Fault {
    pub fn lasts(&self) -> bool {
        self.until > self.since
    }

    /// A drain is shown as its node's availability instead, which earlier clients can read too.
    pub fn is_listed(&self) -> bool {
        self.lasts() && !matches!(self.what, FaultKind::Drain { .. })
    }
}

impl FaultKind {
    /// The node on which the fault is injected.
    pub fn node(&self) -> &NodeId {
        match self {
            Self::Cut { node, .. }
            | Self::Slow { node, .. }
            | Self::Squeeze { node, .. }
            | Self::Kill { node, .. }
            | Self::Link { node, .. }
            | Self::Drain { node } => node,
        }
    }

    /// The nodes whose agents apply the fault.
    pub fn agents(&self) -> BTreeSet<&NodeId> {
        match self {
            // One side of a partition drops the packets of both directions.
            Self::Link { sides: [one, _], slowness: None, .. } => one.nodes.iter().collect_set(),
            Self::Link { sides: [one, other], .. } => one.nodes.union(&other.nodes).collect_set(),
            Self::Drain { .. } => BTreeSet::new(),
            _ => [self.node()].into_iter().collect_set(),
        }
    }
}

/// The text fits both before "until ..." and after "has ended:". Do not change it: it is stored in events of the
/// replicated state, which must be identical on controllers of all releases.
impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cut { node, from: None } => write!(f, "{node} cut off from everybody"),
            Self::Cut { node, from: Some(other) } => write!(f, "{node} cut off from {other}"),
            Self::Slow { node, slowness } => write!(f, "{node} slowed down ({slowness})"),
            Self::Squeeze { name, squeeze: Squeeze::Cpus(nano), .. } => {
                write!(f, "{name} limited to {} CPUs", Cpus(*nano))
            }
            Self::Squeeze { name, squeeze: Squeeze::Frozen, .. } => write!(f, "{name} frozen"),
            Self::Kill { node, daemon } => write!(f, "{daemon} of {node} killed"),
            Self::Link { sides: [one, other], slowness, .. } => match slowness {
                Some(slowness) => write!(f, "link between {} and {} slowed down ({slowness})", one.name, other.name),
                None => write!(f, "{} cut off from {}", one.name, other.name),
            },
            Self::Drain { node } => write!(f, "{node} drained"),
        }
    }
}

impl fmt::Display for Slowness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let delay = (!self.delay.is_zero()).then(|| format!("delay {:?}", self.delay));
        let loss = (self.loss > 0).then(|| format!("loss {} %", f64::from(self.loss) / 10_000.0));
        let rate = self.rate.map(|bits| format!("rate {}", Rate(bits)));
        f.write_str(&[delay, loss, rate].into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

/// Formats bits per second as tc(8) does.
#[derive(Clone, Copy, Debug)]
pub struct Rate(pub u64);

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 3] = [(1_000_000_000, "gbit"), (1_000_000, "mbit"), (1_000, "kbit")];
        match UNITS.iter().find(|(size, _)| self.0 > 0 && self.0.is_multiple_of(*size)) {
            Some((size, unit)) => write!(f, "{}{unit}", self.0 / size),
            None => write!(f, "{}bit", self.0),
        }
    }
}

impl fmt::Display for Daemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Agent => "agent",
            Self::Controller => "controller",
        })
    }
}

/// The smallest CPU quota that the kernel can enforce, in cores.
const MIN_CPUS: f64 = 0.01;

/// Parses a percentage into lost packets per [`MILLION`].
pub fn loss(text: &str) -> Result<u32, String> {
    let percent = text.trim_end_matches('%').trim_end().parse::<f64>().ok();
    let parts = percent.filter(|percent| (0.0..=100.0).contains(percent)).map(|percent| percent / 100.0);
    match parts.map(|parts| (parts * f64::from(MILLION)).round() as u32) {
        Some(loss) if loss > 0 => Ok(loss),
        _ => Err("write a percentage above 0 and up to 100, such as 5%".to_owned()),
    }
}

/// Parses a rate into bits per second.
pub fn rate(text: &str) -> Result<u64, String> {
    const UNITS: [(&str, f64); 4] = [("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9), ("bit", 1.0)];
    let text = text.to_ascii_lowercase();
    let bits = UNITS.iter().find_map(|(unit, size)| Some(text.strip_suffix(unit)?.trim().parse::<f64>().ok()? * size));
    match bits {
        Some(bits) if (1e3..=1e12).contains(&bits) => Ok(bits.round() as u64),
        _ => Err("write a rate such as 500kbit, 1mbit or 1gbit".to_owned()),
    }
}

/// Parses a number of CPUs into nano-CPUs.
pub fn cpus(text: &str) -> Result<u64, String> {
    match text.parse::<f64>() {
        Ok(cpus) if (MIN_CPUS..=4096.0).contains(&cpus) => Ok((cpus * 1e9).round() as u64),
        _ => Err(format!("write a number of CPUs, such as 0.2; the minimum is {MIN_CPUS}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowness_is_told_as_it_was_asked_for() {
        let all = Slowness { delay: Duration::from_millis(50), loss: 52_500, rate: Some(1_500_000) };
        assert_eq!(all.to_string(), "delay 50ms, loss 5.25 %, rate 1500kbit");
        assert_eq!(Slowness { rate: Some(12), ..Slowness::default() }.to_string(), "rate 12bit");
    }
}
