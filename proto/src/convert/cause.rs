//! Causes and rejections.

use roster_model::{
    cause::{Cause, Never, RejectReason, Rejection, Unmet},
    report::DirectoryPin,
    time::Timestamp,
};

use super::{ConvertError, address, enumeration, list, name, networks::subnet, optional, port, volumes};
use crate::wire;

/// A cause nests at most its predecessor's cause, so deeper nesting means a malformed message.
const MAX_NESTING: usize = 4;

impl From<Cause> for wire::Cause {
    fn from(cause: Cause) -> Self {
        use wire::cause::{self as w, Kind};
        let kind = match cause {
            Cause::Backoff { until, failures, last } => Kind::Backoff(Box::new(w::Backoff {
                until: until.into(),
                failures,
                last: Some(Box::new((*last).into())),
            })),
            Cause::NoNode { rejections } => {
                Kind::NoNode(w::NoNode { rejections: rejections.into_iter().map(Into::into).collect() })
            }
            Cause::Predecessor { task } => Kind::Predecessor(task),
            Cause::Partner { task } => Kind::Partner(task),
            Cause::NetworkFull { network, subnet, addresses, wanted } => {
                Kind::NetworkFull(w::NetworkFull { network: network.into(), subnet: subnet.into(), addresses, wanted })
            }
            Cause::AddressTaken { network, address, holder } => {
                Kind::AddressTaken(w::AddressTaken { network: network.into(), address: address.to_string(), holder })
            }
            Cause::Dependencies { unmet } => {
                Kind::Dependencies(w::Dependencies { unmet: unmet.into_iter().map(Into::into).collect() })
            }
            Cause::NodeDown { node, since, volume, directory } => Kind::NodeDown(w::NodeDown {
                node: node.into(),
                since: since.into(),
                volume: volume.map(Into::into),
                directory: directory.map(|source| source.display().to_string()),
            }),
            Cause::VolumeMissing { volume, found } => Kind::StartFailed(w::StartFailed {
                step: format!("find the data of volume {volume}"),
                error: found,
                missing_volume: Some(volume.into()),
                busy_volume: None,
            }),
            Cause::VolumeBusy { volume, activity } => Kind::StartFailed(w::StartFailed {
                step: format!("mount volume {volume}"),
                error: activity,
                missing_volume: None,
                busy_volume: Some(volume.into()),
            }),
            Cause::Pulling { image } => Kind::Pulling(image),
            Cause::Stopping { reason, kill_at } => {
                Kind::Stopping(w::Stopping { reason: wire::StopReason::from(reason).into(), kill_at: kill_at.into() })
            }
            Cause::Exited { code } => Kind::Exited(code),
            Cause::Signaled { signal } => Kind::Signaled(signal),
            Cause::OomKilled { limit, largest_container } => Kind::OomKilled(w::OomKilled { limit, largest_container }),
            Cause::Unhealthy { failures, output } => {
                Kind::Unhealthy(w::Unhealthy { failures, output, not_ready: false })
            }
            Cause::NotReady { reason } => {
                Kind::Unhealthy(w::Unhealthy { failures: 0, output: reason, not_ready: true })
            }
            Cause::Stopped { reason } => Kind::Stopped(wire::StopReason::from(reason).into()),
            Cause::ImageUnavailable { image, reason } => Kind::ImageUnavailable(w::ImageUnavailable { image, reason }),
            Cause::Impossible { what, reason } => Kind::Impossible(w::Impossible { what, reason }),
            Cause::StartFailed { step, error } => {
                Kind::StartFailed(w::StartFailed { step, error, missing_volume: None, busy_volume: None })
            }
            Cause::ShimLost { host_restarted } => Kind::ShimLost(w::ShimLost { host_restarted }),
            Cause::NodeLost { node } => Kind::NodeLost(node.into()),
            Cause::LeaseLost => Kind::LeaseLost(w::LeaseLost {}),
            Cause::AwaitsAttach { until } => Kind::AwaitsAttach(until.into()),
            Cause::Unattended => Kind::Unattended(w::Unattended {}),
            Cause::NotRun { what, reason, code } => Kind::NotRun(w::NotRun { what, reason, code }),
            Cause::Braked { node, since, until, cold_start } => Kind::Braked(w::Braked {
                node: node.into(),
                since: since.into(),
                until: until.map(Into::into),
                cold_start,
            }),
            Cause::WaitsForLease { node, since } => {
                Kind::WaitsForLease(w::WaitsForLease { node: node.into(), since: since.into() })
            }
            Cause::MayStillRun { node, since } => {
                Kind::MayStillRun(w::MayStillRun { node: node.into(), since: since.into() })
            }
            Cause::InMaintenance { node, until } => {
                Kind::InMaintenance(w::NodeInMaintenance { node: node.into(), until: until.into() })
            }
            Cause::GaveUp { attempts, last } => {
                Kind::GaveUp(Box::new(w::GaveUp { attempts, last: Some(Box::new((*last).into())) }))
            }
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<wire::Cause> for Cause {
    type Error = ConvertError;
    fn try_from(cause: wire::Cause) -> Result<Self, ConvertError> {
        from_wire(cause, MAX_NESTING)
    }
}

pub(crate) fn from_wire(cause: wire::Cause, depth: usize) -> Result<Cause, ConvertError> {
    use wire::cause::Kind;
    Ok(match cause.kind.ok_or_else(|| ConvertError::missing("kind"))? {
        Kind::Backoff(w) => {
            Cause::Backoff { until: Timestamp(w.until), failures: w.failures, last: last(w.last, depth)? }
        }
        Kind::NoNode(w) => Cause::NoNode { rejections: list("rejections", w.rejections)? },
        Kind::Predecessor(task) => Cause::Predecessor { task },
        Kind::Partner(task) => Cause::Partner { task },
        Kind::NetworkFull(w) => Cause::NetworkFull {
            network: name("network", &w.network)?,
            subnet: subnet("subnet", &w.subnet)?,
            addresses: w.addresses,
            wanted: w.wanted,
        },
        Kind::AddressTaken(w) => Cause::AddressTaken {
            network: name("network", &w.network)?,
            address: address("address", &w.address)?,
            holder: w.holder,
        },
        Kind::Dependencies(w) => Cause::Dependencies { unmet: unmet(w.unmet, depth)? },
        Kind::NodeDown(w) => Cause::NodeDown {
            node: name("node", &w.node)?,
            since: Timestamp(w.since),
            volume: w.volume.map(|volume| name("volume", &volume)).transpose()?,
            directory: w.directory.map(Into::into),
        },
        Kind::Pulling(image) => Cause::Pulling { image },
        Kind::Stopping(w) => Cause::Stopping {
            reason: enumeration::<wire::StopReason, _>("reason", w.reason)?,
            kill_at: Timestamp(w.kill_at),
        },
        Kind::Exited(code) => Cause::Exited { code },
        Kind::Signaled(signal) => Cause::Signaled { signal },
        Kind::OomKilled(w) => Cause::OomKilled { limit: w.limit, largest_container: w.largest_container },
        Kind::Unhealthy(w) if w.not_ready => Cause::NotReady { reason: w.output },
        Kind::Unhealthy(w) => Cause::Unhealthy { failures: w.failures, output: w.output },
        Kind::Stopped(reason) => Cause::Stopped { reason: enumeration::<wire::StopReason, _>("stopped", reason)? },
        Kind::ImageUnavailable(w) => Cause::ImageUnavailable { image: w.image, reason: w.reason },
        Kind::Impossible(w) => Cause::Impossible { what: w.what, reason: w.reason },
        Kind::StartFailed(w) => match (w.missing_volume, w.busy_volume) {
            (Some(volume), _) => Cause::VolumeMissing { volume: name("missing_volume", &volume)?, found: w.error },
            (_, Some(volume)) => Cause::VolumeBusy { volume: name("busy_volume", &volume)?, activity: w.error },
            (None, None) => Cause::StartFailed { step: w.step, error: w.error },
        },
        Kind::ShimLost(w) => Cause::ShimLost { host_restarted: w.host_restarted },
        Kind::Braked(w) => Cause::Braked {
            node: name("node", &w.node)?,
            since: Timestamp(w.since),
            until: w.until.map(Timestamp),
            cold_start: w.cold_start,
        },
        Kind::WaitsForLease(w) => Cause::WaitsForLease { node: name("node", &w.node)?, since: Timestamp(w.since) },
        Kind::LeaseLost(_) => Cause::LeaseLost,
        Kind::MayStillRun(w) => Cause::MayStillRun { node: name("node", &w.node)?, since: Timestamp(w.since) },
        Kind::InMaintenance(w) => Cause::InMaintenance { node: name("node", &w.node)?, until: Timestamp(w.until) },
        Kind::AwaitsAttach(until) => Cause::AwaitsAttach { until: Timestamp(until) },
        Kind::Unattended(_) => Cause::Unattended,
        Kind::NotRun(w) => Cause::NotRun { what: w.what, reason: w.reason, code: w.code },
        Kind::NodeLost(node) => Cause::NodeLost { node: name("node_lost", &node)? },
        Kind::GaveUp(w) => Cause::GaveUp { attempts: w.attempts, last: last(w.last, depth)? },
    })
}

impl From<Rejection> for wire::Rejection {
    fn from(rejection: Rejection) -> Self {
        use wire::rejection::{Down, Draining, HostPort, Paused, Reason, Shortage, UnmetConstraint, VolumeElsewhere};
        let (mut directory, disk_full) = (None, rejection.reason == RejectReason::DiskFull);
        let mut architecture = None;
        let reason = match rejection.reason {
            RejectReason::WrongArchitecture { has, image } => {
                let constraint = format!("the image's architecture ({})", image.join(", "));
                architecture = Some(wire::rejection::WrongArchitecture { has: has.clone(), image });
                Reason::Constraint(UnmetConstraint { constraint, has: Some(has) })
            }
            RejectReason::DiskFull => {
                Reason::Constraint(UnmetConstraint { constraint: "having free disk space".to_owned(), has: None })
            }
            RejectReason::DirectoryElsewhere { source, nodes } => {
                let constraint = format!("having the data in {}", source.display());
                directory = Some(DirectoryPin { source, nodes }.into());
                Reason::Constraint(UnmetConstraint { constraint, has: None })
            }
            RejectReason::Down => Reason::Down(Down {}),
            RejectReason::Paused => Reason::Paused(Paused {}),
            RejectReason::Draining => Reason::Draining(Draining {}),
            RejectReason::Maintenance { until } => Reason::Maintenance(until.into()),
            RejectReason::Cpu { wanted, free } => Reason::Cpu(Shortage { wanted, free }),
            RejectReason::Memory { wanted, free } => Reason::Memory(Shortage { wanted, free }),
            RejectReason::HostPort { port, protocol, holder } => Reason::HostPort(HostPort {
                port: port.into(),
                protocol: wire::Protocol::from(protocol).into(),
                holder,
            }),
            RejectReason::NoRuntime { runtime } => Reason::NoRuntime(runtime),
            RejectReason::NoDevice { device } => Reason::NoDevice(device),
            RejectReason::OldAgent { lacks } => Reason::OldAgent(lacks),
            RejectReason::VolumeElsewhere { volume, nodes } => Reason::Volume(VolumeElsewhere {
                volume: volume.into(),
                nodes: nodes.into_iter().map(Into::into).collect(),
            }),
            RejectReason::Constraint { constraint, has } => Reason::Constraint(UnmetConstraint { constraint, has }),
            RejectReason::MostReplicas { most } => Reason::MostReplicas(most),
        };
        Self { node: rejection.node.into(), reason: Some(reason), directory, disk_full, architecture }
    }
}

impl TryFrom<wire::Rejection> for Rejection {
    type Error = ConvertError;
    fn try_from(rejection: wire::Rejection) -> Result<Self, ConvertError> {
        use wire::rejection::Reason;
        let node = name("node", &rejection.node)?;
        if let Some(DirectoryPin { source, nodes }) = optional("directory", rejection.directory)? {
            return Ok(Self { node, reason: RejectReason::DirectoryElsewhere { source, nodes } });
        }
        if let Some(wire::rejection::WrongArchitecture { has, image }) = rejection.architecture {
            return Ok(Self { node, reason: RejectReason::WrongArchitecture { has, image } });
        }
        let reason = match rejection.reason.ok_or_else(|| ConvertError::missing("reason"))? {
            _ if rejection.disk_full => RejectReason::DiskFull,
            Reason::Down(_) => RejectReason::Down,
            Reason::Paused(_) => RejectReason::Paused,
            Reason::Draining(_) => RejectReason::Draining,
            Reason::Maintenance(until) => RejectReason::Maintenance { until: Timestamp(until) },
            Reason::Cpu(w) => RejectReason::Cpu { wanted: w.wanted, free: w.free },
            Reason::Memory(w) => RejectReason::Memory { wanted: w.wanted, free: w.free },
            Reason::HostPort(w) => RejectReason::HostPort {
                port: port("port", w.port)?,
                protocol: enumeration::<wire::Protocol, _>("protocol", w.protocol)?,
                holder: w.holder,
            },
            Reason::NoRuntime(runtime) => RejectReason::NoRuntime { runtime },
            Reason::NoDevice(device) => RejectReason::NoDevice { device },
            Reason::OldAgent(lacks) => RejectReason::OldAgent { lacks },
            Reason::Volume(w) => {
                RejectReason::VolumeElsewhere { volume: name("volume", &w.volume)?, nodes: volumes::nodes(&w.nodes)? }
            }
            Reason::Constraint(w) => RejectReason::Constraint { constraint: w.constraint, has: w.has },
            Reason::MostReplicas(most) => RejectReason::MostReplicas { most },
        };
        Ok(Self { node, reason })
    }
}

pub(crate) fn last(cause: Option<Box<wire::Cause>>, depth: usize) -> Result<Box<Cause>, ConvertError> {
    let cause = cause.ok_or_else(|| ConvertError::missing("last"))?;
    let depth = depth.checked_sub(1).ok_or_else(|| ConvertError::new("last", "is nested too deeply"))?;
    from_wire(*cause, depth).map(Box::new)
}

impl From<Unmet> for wire::cause::Unmet {
    fn from(unmet: Unmet) -> Self {
        use wire::cause::{NoHealthcheck, unmet::Never as Wire};
        Self {
            service: unmet.service.into(),
            condition: wire::dependency::Condition::from(unmet.condition).into(),
            never: unmet.never.map(|never| match never {
                Never::NoHealthcheck => Wire::NoHealthcheck(NoHealthcheck {}),
                Never::Ended { last } => Wire::Ended((*last).into()),
            }),
        }
    }
}

/// Converts unmet dependencies, whose causes may nest at most `depth` levels deep.
fn unmet(list: Vec<wire::cause::Unmet>, depth: usize) -> Result<Vec<Unmet>, ConvertError> {
    use wire::cause::unmet::Never as Wire;
    let unmet = |unmet: wire::cause::Unmet| {
        Ok(Unmet {
            service: name("service", &unmet.service)?,
            condition: enumeration::<wire::dependency::Condition, _>("condition", unmet.condition)?,
            never: match unmet.never {
                None => None,
                Some(Wire::NoHealthcheck(_)) => Some(Never::NoHealthcheck),
                Some(Wire::Ended(cause)) => Some(Never::Ended { last: last(Some(Box::new(cause)), depth)? }),
            },
        })
    };
    list.into_iter().map(unmet).collect()
}
