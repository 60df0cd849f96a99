//! Tasks and their statuses.

use std::{collections::BTreeSet, time::Duration};

use roster_model::{
    cause::StopReason,
    id::{Slot, Version},
    listeners::{AwaitedListeners, Listeners},
    task::{
        DataLeftBehind, Desired, Handling, Health, Impairment, LocalRestarts, PastRuns, Readiness, Task, TaskCondition,
        TaskReport, TaskState, TaskStatus,
    },
    time::Timestamp,
};

use super::{
    ConvertError, address, enumeration, exposed_ports, micros, name,
    networks::{addresses, texts},
    optional, required, twin_enum,
};
use crate::wire;

twin_enum!(wire::StopReason, StopReason, "reason", {
    ScaledDown <=> ScaledDown, Updated <=> Updated, Removed <=> Removed, Moved <=> Moved,
    Restarted <=> Restarted, Severed <=> Severed, Requested <=> Requested,
});
twin_enum!(wire::TaskState, TaskState, "state", {
    New <=> New, Pending <=> Pending, Assigned <=> Assigned, Preparing <=> Preparing, Starting <=> Starting,
    Running <=> Running, Complete <=> Complete, Failed <=> Failed, Rejected <=> Rejected, Shutdown <=> Shutdown,
    Orphaned <=> Orphaned,
});
twin_enum!(wire::Health, Health, "health", {
    None <=> None, Starting <=> Starting, Healthy <=> Healthy, Unhealthy <=> Unhealthy,
});

impl From<Slot> for wire::Slot {
    fn from(slot: Slot) -> Self {
        use wire::slot::Kind;
        Self {
            kind: Some(match slot {
                Slot::Replica(number) => Kind::Replica(number),
                Slot::Node(node) => Kind::Node(node.into()),
            }),
        }
    }
}

impl TryFrom<wire::Slot> for Slot {
    type Error = ConvertError;
    fn try_from(slot: wire::Slot) -> Result<Self, ConvertError> {
        use wire::slot::Kind;
        match slot.kind.ok_or_else(|| ConvertError::missing("kind"))? {
            Kind::Replica(0) => Err(ConvertError::new("replica", "slots are counted from 1")),
            Kind::Replica(number) => Ok(Slot::Replica(number)),
            Kind::Node(node) => Ok(Slot::Node(name("node", &node)?)),
        }
    }
}

impl From<Desired> for wire::Desired {
    fn from(desired: Desired) -> Self {
        Self {
            stop: match desired {
                Desired::Run => None,
                Desired::Stop(reason) => Some(wire::StopReason::from(reason).into()),
            },
        }
    }
}

impl TryFrom<wire::Desired> for Desired {
    type Error = ConvertError;
    fn try_from(desired: wire::Desired) -> Result<Self, ConvertError> {
        match desired.stop {
            None => Ok(Desired::Run),
            Some(reason) => enumeration::<wire::StopReason, _>("stop", reason).map(Desired::Stop),
        }
    }
}

impl From<Task> for wire::Task {
    fn from(task: Task) -> Self {
        Self {
            id: task.id.into(),
            service: task.service.into(),
            slot: Some(task.slot.into()),
            spec_version: task.spec_version.into(),
            node: task.node.map(Into::into),
            desired: Some(task.desired.into()),
            status: Some(task.status.into()),
            created: task.created.into(),
            not_before: task.not_before.map(Into::into),
            attempt: task.attempt,
            restarts: task.past.restarts,
            last_restart: task.past.last_restart.map(|at| at.0),
            was_stable: task.past.was_stable,
            replaces: task.replaces.map(Into::into),
            paused: task.paused,
            shares_with: task.shares_with.map(Into::into),
            container: task.container.map(Into::into),
            addresses: texts(task.addresses),
        }
    }
}

impl TryFrom<wire::Task> for Task {
    type Error = ConvertError;
    fn try_from(task: wire::Task) -> Result<Self, ConvertError> {
        Ok(Self {
            id: name("id", &task.id)?,
            service: name("service", &task.service)?,
            slot: required("slot", task.slot)?,
            spec_version: Version(task.spec_version),
            node: task.node.map(|node| name("node", &node)).transpose()?,
            desired: required("desired", task.desired)?,
            status: required("status", task.status)?,
            created: Timestamp(task.created),
            not_before: task.not_before.map(Timestamp),
            attempt: task.attempt,
            past: PastRuns {
                restarts: task.restarts,
                last_restart: task.last_restart.map(Timestamp),
                was_stable: task.was_stable,
                // Only the planner needs these.
                was_broken: false,
                can_fall_back: false,
                interrupted_starts: 0,
            },
            predecessor: None,
            gpus: Vec::new(),
            replaces: task.replaces.map(|id| name("replaces", &id)).transpose()?,
            paused: task.paused,
            shares_with: task.shares_with.map(|id| name("shares_with", &id)).transpose()?,
            container: task.container.map(|it| name("container", &it)).transpose()?,
            addresses: addresses("addresses", task.addresses)?,
        })
    }
}

impl From<TaskStatus> for wire::TaskStatus {
    fn from(status: TaskStatus) -> Self {
        Self {
            state: wire::TaskState::from(status.state).into(),
            since: status.since.into(),
            cause: status.cause.map(Into::into),
            health: wire::Health::from(status.health).into(),
            pid: status.pid,
            address: status.address.map(|ip| ip.to_string()),
            started: status.started.map(Into::into),
            finished: status.finished.map(Into::into),
            ready: status.readiness.is_ready(),
            was_ready: status.was_ready,
            flapping: status.flapping,
            oom_kills: status.oom_kills,
            healthy_for: status.healthy_for.map(micros),
            killed_after: status.killed_after.map(micros),
            unfinished_requests: status.unfinished_requests,
            is_listening: status.is_listening,
            data_left_behind: status
                .data_left_behind
                .map(|left| wire::DataLeftBehind { volume: left.volume.into(), node: left.node.into() }),
            is_stale: status.is_stale,
            local_restarts: status.local_restarts.map(|restarts| (*restarts).into()),
            listeners: status.listeners.map(|listeners| (*listeners).into()),
            condition: condition_to_wire(status.condition).into(),
            impairment: status.impairment.map_or(wire::Impairment::Unspecified, Into::into).into(),
            paused: status.paused,
        }
    }
}

impl TryFrom<wire::TaskStatus> for TaskStatus {
    type Error = ConvertError;
    fn try_from(status: wire::TaskStatus) -> Result<Self, ConvertError> {
        Ok(Self {
            condition: condition_from_wire(status.condition()),
            impairment: status.impairment().try_into().ok(),
            handling: Handling::default(),
            was_signaled: false,
            last_signal: None,
            killed_after: status.killed_after.map(Duration::from_micros),
            unfinished_requests: status.unfinished_requests,
            listeners: optional("listeners", status.listeners)?.map(Box::new),
            state: enumeration::<wire::TaskState, _>("state", status.state)?,
            since: Timestamp(status.since),
            cause: optional("cause", status.cause)?,
            health: enumeration::<wire::Health, _>("health", status.health)?,
            pid: status.pid,
            address: status.address.map(|ip| address("address", &ip)).transpose()?,
            started: status.started.map(Timestamp),
            finished: status.finished.map(Timestamp),
            readiness: match status.ready {
                None => Readiness::None,
                Some(true) => Readiness::Ready,
                Some(false) => Readiness::NotReady,
            },
            was_ready: status.was_ready,
            flapping: status.flapping,
            oom_kills: status.oom_kills,
            healthy_for: status.healthy_for.map(Duration::from_micros),
            is_listening: status.is_listening,
            data_left_behind: optional("data_left_behind", status.data_left_behind)?.map(Box::new),
            is_stale: status.is_stale,
            local_restarts: optional("local_restarts", status.local_restarts)?.map(Box::new),
            paused: status.paused,
        })
    }
}

fn condition_to_wire(condition: Option<TaskCondition>) -> wire::TaskCondition {
    match condition {
        None => wire::TaskCondition::Unspecified,
        Some(TaskCondition::Unplaced) => wire::TaskCondition::Unplaced,
        Some(TaskCondition::Starting) => wire::TaskCondition::Starting,
        Some(TaskCondition::Monitored) => wire::TaskCondition::Monitored,
        Some(TaskCondition::Stable) => wire::TaskCondition::Stable,
        Some(TaskCondition::Failing) => wire::TaskCondition::Failing,
        Some(TaskCondition::Recovering) => wire::TaskCondition::Recovering,
        Some(TaskCondition::Completed) => wire::TaskCondition::Completed,
        Some(TaskCondition::Abandoned) => wire::TaskCondition::Abandoned,
        Some(TaskCondition::Lost) => wire::TaskCondition::Lost,
        Some(TaskCondition::Stopping) => wire::TaskCondition::Stopping,
    }
}

fn condition_from_wire(condition: wire::TaskCondition) -> Option<TaskCondition> {
    match condition {
        wire::TaskCondition::Unspecified => None,
        wire::TaskCondition::Unplaced => Some(TaskCondition::Unplaced),
        wire::TaskCondition::Starting => Some(TaskCondition::Starting),
        wire::TaskCondition::Monitored => Some(TaskCondition::Monitored),
        wire::TaskCondition::Stable => Some(TaskCondition::Stable),
        wire::TaskCondition::Failing => Some(TaskCondition::Failing),
        wire::TaskCondition::Recovering => Some(TaskCondition::Recovering),
        wire::TaskCondition::Completed => Some(TaskCondition::Completed),
        wire::TaskCondition::Abandoned => Some(TaskCondition::Abandoned),
        wire::TaskCondition::Lost => Some(TaskCondition::Lost),
        wire::TaskCondition::Stopping => Some(TaskCondition::Stopping),
    }
}

twin_enum!(wire::Impairment, Impairment, "impairment", {
    MissingPorts <=> MissingPorts, Timeout <=> Untested, Slow <=> Busy, Errors <=> Errors, Unresponsive <=> Broken,
});

twin_enum!(wire::Handling, Handling, "handling", {
    NoTraffic <=> NoTraffic, KeepTraffic <=> KeepTraffic, Replace <=> Replace,
});

fn port_numbers(field: &'static str, numbers: Vec<u32>) -> Result<BTreeSet<u16>, ConvertError> {
    numbers.into_iter().map(|number| super::port(field, number)).collect()
}

impl From<Listeners> for wire::Listeners {
    fn from(Listeners { ports, any, start_time, image_ports, tcp_ports, bound_ports }: Listeners) -> Self {
        let [ports, image_ports] = [ports, image_ports].map(|ports| ports.iter().map(ToString::to_string).collect());
        let [tcp_ports, bound_ports] = [tcp_ports, bound_ports].map(|ports| ports.into_iter().map(u32::from).collect());
        Self { ports, any, start_time: start_time.map(micros), image_ports, tcp_ports, bound_ports }
    }
}

impl TryFrom<wire::Listeners> for Listeners {
    type Error = ConvertError;
    fn try_from(listeners: wire::Listeners) -> Result<Self, ConvertError> {
        Ok(Self {
            ports: exposed_ports("ports", &listeners.ports)?,
            any: listeners.any,
            start_time: listeners.start_time.map(Duration::from_micros),
            image_ports: exposed_ports("image_ports", &listeners.image_ports)?,
            tcp_ports: port_numbers("tcp_ports", listeners.tcp_ports)?,
            bound_ports: port_numbers("bound_ports", listeners.bound_ports)?,
        })
    }
}

impl From<AwaitedListeners> for wire::AwaitedListeners {
    fn from(awaited: AwaitedListeners) -> Self {
        Self {
            ports: awaited.ports.iter().map(ToString::to_string).collect(),
            any: awaited.any,
            timeout: micros(awaited.timeout),
            is_required: awaited.is_required,
            image_ports: awaited.image_ports.iter().map(ToString::to_string).collect(),
            has_same_command: awaited.has_same_command,
            bound_ports: awaited.bound_ports.into_iter().map(u32::from).collect(),
            has_same_start: awaited.has_same_start,
            earlier_route_port: awaited.earlier_route_port.map(u32::from),
        }
    }
}

impl TryFrom<wire::AwaitedListeners> for AwaitedListeners {
    type Error = ConvertError;
    fn try_from(awaited: wire::AwaitedListeners) -> Result<Self, ConvertError> {
        Ok(Self {
            ports: exposed_ports("ports", &awaited.ports)?,
            any: awaited.any,
            timeout: Duration::from_micros(awaited.timeout),
            is_required: awaited.is_required,
            image_ports: exposed_ports("image_ports", &awaited.image_ports)?,
            has_same_command: awaited.has_same_command,
            bound_ports: port_numbers("bound_ports", awaited.bound_ports)?,
            has_same_start: awaited.has_same_start,
            earlier_route_port: awaited
                .earlier_route_port
                .map(|number| super::port("earlier_route_port", number))
                .transpose()?,
        })
    }
}

impl From<LocalRestarts> for wire::LocalRestarts {
    fn from(LocalRestarts { count, failures, at, cause }: LocalRestarts) -> Self {
        Self { count, failures, at: at.into(), cause: Some(cause.into()) }
    }
}

impl TryFrom<wire::LocalRestarts> for LocalRestarts {
    type Error = ConvertError;
    fn try_from(wire::LocalRestarts { count, failures, at, cause }: wire::LocalRestarts) -> Result<Self, ConvertError> {
        Ok(Self { count, failures, at: Timestamp(at), cause: required("cause", cause)? })
    }
}

impl From<TaskReport> for wire::TaskReport {
    fn from(report: TaskReport) -> Self {
        Self { task: report.task.into(), status: Some(report.status.into()) }
    }
}

impl TryFrom<wire::TaskReport> for TaskReport {
    type Error = ConvertError;
    fn try_from(report: wire::TaskReport) -> Result<Self, ConvertError> {
        Ok(Self { task: name("task", &report.task)?, status: required("status", report.status)? })
    }
}

impl TryFrom<wire::DataLeftBehind> for DataLeftBehind {
    type Error = ConvertError;

    fn try_from(left: wire::DataLeftBehind) -> Result<Self, Self::Error> {
        Ok(Self { volume: name("volume", &left.volume)?, node: name("node", &left.node)? })
    }
}
