//! Scheduler filters: whether a node can take a task.

use roster_controller_core::state::overlap;
use roster_model::{
    architecture::runs_any,
    cause::RejectReason,
    node::{Availability, NodeState},
};

use super::{Host, Requirements};
use crate::locality::{placement, volumes::Pin};

/// The first check that the node fails; `None` if it can take the task.
pub(super) fn rejection(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    data(host, ask)
        .or_else(|| constraint(host, ask))
        .or_else(|| architecture(host, ask))
        .or_else(|| state(host))
        .or_else(|| agent(host, ask))
        .or_else(|| runtime(host, ask))
        .or_else(|| device(host, ask))
        .or_else(|| room(host, ask))
        .or_else(|| ports(host, ask))
        .or_else(|| replicas(host, ask))
}

/// Whether the node passes all permanent checks, ignoring its state and the other tasks on it.
pub(super) fn suits(host: &Host, ask: &Requirements<'_>) -> bool {
    [data, constraint, architecture, agent, runtime, device].iter().all(|check| check(host, ask).is_none())
}

/// Whether the node passes all checks, ignoring that it is paused, drained or under maintenance.
pub(super) fn can_restart(host: &Host, ask: &Requirements<'_>) -> bool {
    let has_room = [room, ports, replicas].iter().all(|check| check(host, ask).is_none());
    host.node.state == NodeState::Ready && suits(host, ask) && has_room
}

/// Whether the node has the replica's anonymous volumes, and can take it back. A pause only keeps new replicas away.
pub(super) fn can_return(host: &Host, ask: &Requirements<'_>) -> bool {
    ask.anonymous_volumes_on == Some(&host.node.id)
        && host.node.current_availability() != Availability::Drain
        && can_restart(host, ask)
}

/// Checked first, because missing data is not a temporary condition.
fn data(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    ask.pins.iter().find(|pin| !pin.nodes.contains(&host.node.id)).map(Pin::rejection)
}

/// Checked second, because an unmet constraint is not temporary either.
fn constraint(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    let unmet = placement::unmet(ask.placement, &host.node, host.has_controller, host.is_standalone)?;
    let has = unmet.attribute.of(&host.node, host.has_controller).filter(|_| unmet.equal);
    Some(RejectReason::Constraint { constraint: unmet.to_string(), has: has.map(str::to_owned) })
}

pub(super) fn architecture(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    let has = &host.node.description.architecture;
    let image = ask.architectures.filter(|image| !runs_any(has, image))?;
    Some(RejectReason::WrongArchitecture { has: has.clone(), image: image.iter().cloned().collect() })
}

pub(super) fn state(host: &Host) -> Option<RejectReason> {
    if let Some(maintenance) = host.node.maintenance {
        return Some(RejectReason::Maintenance { until: maintenance.until });
    }
    match (host.node.state, host.node.availability) {
        (NodeState::Down, _) => Some(RejectReason::Down),
        (NodeState::Ready, Availability::Pause) => Some(RejectReason::Paused),
        (NodeState::Ready, Availability::Drain) => Some(RejectReason::Draining),
        (NodeState::Ready, Availability::Active) => host.node.disk_pressure().map(|_| RejectReason::DiskFull),
    }
}

fn agent(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    let known = &host.node.description.features;
    let lacking = ask.features.iter().find(|feature| !known.iter().any(|known| known == feature.name()))?;
    Some(RejectReason::OldAgent { lacks: lacking.name().to_owned() })
}

fn runtime(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    let wanted = ask.runtime.filter(|wanted| !host.node.description.runtimes.iter().any(|known| known == wanted))?;
    Some(RejectReason::NoRuntime { runtime: wanted.to_owned() })
}

fn device(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    let known = &host.node.description.devices;
    let lacking = ask.devices.iter().find(|wanted| !known.contains(wanted))?;
    let kind = lacking.split_once('=').map_or(lacking.as_str(), |(kind, _)| kind);
    let has_others = known.iter().any(|known| known.split_once('=').is_some_and(|(other, _)| other == kind));
    Some(RejectReason::NoDevice { device: if has_others { lacking.clone() } else { kind.to_owned() } })
}

fn room(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    let reserved = &ask.resources.reservations;
    if let Some(wanted) = reserved.nano_cpus.filter(|wanted| *wanted > host.free_nano_cpus()) {
        return Some(RejectReason::Cpu { wanted, free: host.free_nano_cpus() });
    }
    let wanted = reserved.memory.filter(|wanted| *wanted > host.free_memory())?;
    Some(RejectReason::Memory { wanted, free: host.free_memory() })
}

/// Checks `max_replicas_per_node`. A task that replaces one of its own slot does not count as another replica.
fn replicas(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    let most = ask.placement.max_replicas_per_node;
    let others =
        || host.replicas.get(ask.service).map_or(0, |slots| slots.iter().filter(|slot| *slot != ask.slot).count());
    (most > 0 && others() >= most as usize).then_some(RejectReason::MostReplicas { most })
}

/// Whether the node has reached the service's per-node replica limit, counting all slots.
pub(super) fn is_full(host: &Host, ask: &Requirements<'_>) -> bool {
    let most = ask.placement.max_replicas_per_node;
    most > 0 && host.replicas.get(ask.service).is_some_and(|slots| slots.len() >= most as usize)
}

/// Checks host ports. Another service's old task may still hold a port that its newer spec no longer publishes.
fn ports(host: &Host, ask: &Requirements<'_>) -> Option<RejectReason> {
    ask.ports.iter().find_map(|port| {
        let bindings = host.ports.get(&(port.protocol, port.published))?;
        let holder = bindings.iter().find(|b| b.service != *ask.service && overlap(b.host_ip, port.host_ip))?;
        Some(RejectReason::HostPort {
            port: port.published,
            protocol: port.protocol,
            holder: holder.service.to_string(),
        })
    })
}
