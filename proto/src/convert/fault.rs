//! Faults.

use std::time::Duration;

use roster_model::{
    collect::CollectBTree,
    fault::{Daemon, Fault, FaultKind, MILLION, Side, Slowness, Squeeze, peers},
    time::Timestamp,
};

use super::{ConvertError, enumeration, micros, name, twin_enum};
use crate::wire::{self, fault::What as WireKind};

twin_enum!(wire::kill_fault::Daemon, Daemon, "daemon", { Agent <=> Agent, Controller <=> Controller });

impl From<Fault> for wire::Fault {
    fn from(fault: Fault) -> Self {
        let Fault { id, what, by, since, until } = fault;
        let side = |side: &Side| wire::LinkSide {
            name: side.name.clone(),
            nodes: side.nodes.iter().map(ToString::to_string).collect(),
        };
        let sides =
            if let FaultKind::Link { sides, .. } = &what { sides.iter().map(side).collect() } else { Vec::new() };
        Self { id: id.into(), by, since: since.into(), until: until.into(), sides, what: Some(what.into()) }
    }
}

impl TryFrom<wire::Fault> for Fault {
    type Error = ConvertError;
    fn try_from(fault: wire::Fault) -> Result<Self, ConvertError> {
        let what = fault.what.ok_or_else(|| ConvertError::missing("what"))?;
        let side = |side: &wire::LinkSide| {
            let nodes: Result<_, ConvertError> =
                side.nodes.iter().map(|node| name("sides.nodes", node)).try_collect_set();
            nodes.map(|nodes| Side { name: side.name.clone(), nodes })
        };
        let sides = if let [one, other] = &fault.sides[..] { Some([side(one)?, side(other)?]) } else { None };
        let what = match (FaultKind::try_from(what)?, sides) {
            (FaultKind::Cut { node, .. }, Some(sides)) => FaultKind::Link { node, sides, slowness: None },
            (FaultKind::Slow { node, slowness }, Some(sides)) => {
                FaultKind::Link { node, sides, slowness: Some(slowness) }
            }
            (what, _) => what,
        };
        Ok(Self {
            id: name("id", &fault.id)?,
            what,
            by: fault.by,
            since: Timestamp(fault.since),
            until: Timestamp(fault.until),
        })
    }
}

impl From<FaultKind> for WireKind {
    fn from(what: FaultKind) -> Self {
        match what {
            FaultKind::Cut { node, from } => {
                Self::Cut(wire::CutFault { node: node.into(), from: from.map(Into::into) })
            }
            FaultKind::Link { node, sides, slowness: None } => {
                let from = peers(&sides, &node).first().map(ToString::to_string);
                Self::Cut(wire::CutFault { node: node.into(), from })
            }
            FaultKind::Drain { node } => Self::Drain(node.into()),
            FaultKind::Slow { node, slowness } | FaultKind::Link { node, slowness: Some(slowness), .. } => {
                Self::Slow(wire::SlowFault { node: node.into(), ..slowness.into() })
            }
            FaultKind::Squeeze { node, task, name, squeeze } => {
                let (nano_cpus, freeze) = match squeeze {
                    Squeeze::Cpus(nano) => (nano, false),
                    Squeeze::Frozen => (0, true),
                };
                Self::Squeeze(wire::SqueezedTask { task: task.into(), name, node: node.into(), nano_cpus, freeze })
            }
            FaultKind::Kill { node, daemon } => {
                Self::Kill(wire::KillFault { node: node.into(), daemon: wire::kill_fault::Daemon::from(daemon).into() })
            }
        }
    }
}

impl TryFrom<WireKind> for FaultKind {
    type Error = ConvertError;
    fn try_from(what: WireKind) -> Result<Self, ConvertError> {
        Ok(match what {
            WireKind::Cut(cut) => Self::Cut {
                node: name("cut.node", &cut.node)?,
                from: cut.from.map(|from| name("cut.from", &from)).transpose()?,
            },
            WireKind::Slow(slow) => Self::Slow { node: name("slow.node", &slow.node)?, slowness: slow.try_into()? },
            WireKind::Squeeze(task) => Self::Squeeze {
                node: name("squeeze.node", &task.node)?,
                task: name("squeeze.task", &task.task)?,
                squeeze: squeeze(task.nano_cpus, task.freeze)?,
                name: task.name,
            },
            WireKind::Drain(node) => Self::Drain { node: name("drain", &node)? },
            WireKind::Kill(kill) => Self::Kill {
                node: name("kill.node", &kill.node)?,
                daemon: enumeration::<wire::kill_fault::Daemon, _>("kill.daemon", kill.daemon)?,
            },
        })
    }
}

/// The `node` field is left empty.
impl From<Slowness> for wire::SlowFault {
    fn from(Slowness { delay, loss, rate }: Slowness) -> Self {
        Self { node: String::new(), delay: micros(delay), loss, rate: rate.unwrap_or(0) }
    }
}

impl TryFrom<wire::SlowFault> for Slowness {
    type Error = ConvertError;
    fn try_from(slow: wire::SlowFault) -> Result<Self, ConvertError> {
        if slow.loss > MILLION {
            return Err(ConvertError::new("slow.loss", format!("is {}, but the maximum is {MILLION}", slow.loss)));
        }
        let slowness = Self {
            delay: Duration::from_micros(slow.delay),
            loss: slow.loss,
            rate: (slow.rate > 0).then_some(slow.rate),
        };
        match slowness == Self::default() {
            true => Err(ConvertError::new("slow", "specify a delay, a loss or a rate")),
            false => Ok(slowness),
        }
    }
}

/// Validates a container fault: either a CPU limit or a freeze, not both.
pub fn squeeze(nano_cpus: u64, freeze: bool) -> Result<Squeeze, ConvertError> {
    match (nano_cpus, freeze) {
        (0, true) => Ok(Squeeze::Frozen),
        (nano, false) if nano > 0 => Ok(Squeeze::Cpus(nano)),
        _ => Err(ConvertError::new("squeeze", "specify either a CPU limit or freeze")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_come_back_as_they_were_sent() {
        let name = |text: &str| text.parse().expect("a name");
        let slowness = Slowness { delay: Duration::from_millis(5), loss: 7, rate: Some(8_000) };
        let squeezed = |squeeze| FaultKind::Squeeze {
            node: name("b"),
            task: "t1".parse().expect("a task"),
            name: "web.1".to_owned(),
            squeeze,
        };
        let sides = || ["a", "b"].map(|node| Side { name: format!("site={node}"), nodes: [name(node)].into() });
        for what in [
            FaultKind::Link { node: name("a"), sides: sides(), slowness: None },
            FaultKind::Link { node: name("a"), sides: sides(), slowness: Some(slowness) },
            FaultKind::Drain { node: name("a") },
            FaultKind::Cut { node: name("a"), from: None },
            FaultKind::Cut { node: name("a"), from: Some(name("b")) },
            FaultKind::Slow { node: name("a"), slowness },
            squeezed(Squeeze::Frozen),
            squeezed(Squeeze::Cpus(200_000_000)),
            FaultKind::Kill { node: name("a"), daemon: Daemon::Controller },
        ] {
            let id = "3f9a".parse().expect("an id");
            let fault = Fault { id, what, by: "ann".to_owned(), since: Timestamp(1), until: Timestamp(2) };
            assert_eq!(Fault::try_from(wire::Fault::from(fault.clone())), Ok(fault));
        }
    }

    #[test]
    fn faults_that_do_nothing_are_refused() {
        assert!(squeeze(0, false).is_err() && squeeze(1, true).is_err());
        assert!(Slowness::try_from(wire::SlowFault::default()).is_err());
        assert!(Slowness::try_from(wire::SlowFault { loss: MILLION + 1, ..Default::default() }).is_err());
    }
}
