//! Wire conversions for incidents and the durations of their steps.

use roster_model::{
    incident::{Incident, Steps, Successor},
    time::Timestamp,
};

use super::{ConvertError, name, optional, required};
use crate::wire;

impl From<Incident> for wire::Incident {
    fn from(incident: Incident) -> Self {
        Self {
            task: incident.task.into(),
            service: incident.service.into(),
            slot: Some(incident.slot.into()),
            node: incident.node.map(Into::into),
            at: incident.at.into(),
            cause: Some(incident.cause.into()),
            successor: incident.successor.map(|successor| wire::incident::Successor {
                task: successor.task.into(),
                node: successor.node.map(Into::into),
            }),
            steps: Some(incident.steps.into()),
            sum: incident.sum,
            removed: incident.is_removed,
        }
    }
}

impl TryFrom<wire::Incident> for Incident {
    type Error = ConvertError;
    fn try_from(incident: wire::Incident) -> Result<Self, ConvertError> {
        Ok(Self {
            task: name("task", &incident.task)?,
            service: name("service", &incident.service)?,
            slot: required("slot", incident.slot)?,
            node: incident.node.map(|node| name("node", &node)).transpose()?,
            at: Timestamp(incident.at),
            cause: required("cause", incident.cause)?,
            successor: optional("successor", incident.successor)?,
            steps: incident.steps.unwrap_or_default().into(),
            sum: incident.sum,
            is_removed: incident.removed,
        })
    }
}

impl TryFrom<wire::incident::Successor> for Successor {
    type Error = ConvertError;
    fn try_from(successor: wire::incident::Successor) -> Result<Self, ConvertError> {
        Ok(Self {
            task: name("task", &successor.task)?,
            node: successor.node.map(|node| name("node", &node)).transpose()?,
        })
    }
}

impl From<Steps> for wire::incident::Steps {
    fn from(Steps { detect, decide, assign, pull, start, ready }: Steps) -> Self {
        Self { detect, decide, assign, pull, start, ready }
    }
}

impl From<wire::incident::Steps> for Steps {
    fn from(wire::incident::Steps { detect, decide, assign, pull, start, ready }: wire::incident::Steps) -> Self {
        Self { detect, decide, assign, pull, start, ready }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use roster_model::{cause::Cause, id::Slot};

    use super::*;

    #[test]
    fn an_incident_survives_on_the_wire_and_in_the_log() {
        let whole = Incident {
            task: "aaaa".parse().unwrap(),
            service: "hello/web".parse().unwrap(),
            slot: Slot::Replica(2),
            node: Some("vm1".parse().unwrap()),
            at: Timestamp(7),
            cause: Cause::Signaled { signal: 9 },
            successor: Some(Successor { task: "bbbb".parse().unwrap(), node: Some("vm2".parse().unwrap()) }),
            steps: Steps { detect: Some(1), decide: Some(2), assign: None, pull: Some(4), start: Some(5), ready: None },
            sum: Some(60),
            is_removed: false,
        };
        let open = Incident { successor: None, steps: Steps::default(), sum: None, ..whole.clone() };
        for incident in [whole, open] {
            let bytes = wire::Incident::from(incident.clone()).encode_to_vec();
            assert_eq!(Incident::try_from(wire::Incident::decode(&*bytes).unwrap()), Ok(incident.clone()));
            let stored = rmp_serde::to_vec_named(&incident).unwrap();
            assert_eq!(rmp_serde::from_slice::<Incident>(&stored).unwrap(), incident);
        }
    }
}
