//! The assessment of a service.

use std::time::Duration;

use roster_model::service_state::{Assessment, Blocked, Problem};

use super::{ConvertError, micros, name, optional, twin_enum};
use crate::wire::{self, assessment};

twin_enum!(assessment::Problem, Problem, "problem", {
    Degraded <=> Degraded, Unschedulable <=> Unschedulable, CrashLooping <=> CrashLooping, UpdateFailed <=> UpdateFailed,
});

impl From<Assessment> for wire::Assessment {
    fn from(it: Assessment) -> Self {
        let blocked = |Blocked { tasks, waits_for }| assessment::Blocked {
            tasks: tasks.into_iter().map(Into::into).collect(),
            waits_for,
        };
        Self {
            problem: it.problem.map(|problem| assessment::Problem::from(problem).into()),
            is_monitored: it.is_monitored,
            stable_in: micros(it.stable_in),
            is_provisional: it.is_provisional,
            blocked_update: it.blocked_update.map(blocked),
            blocked_moves: it.blocked_moves.map(blocked),
            data_warnings: it.data_warnings,
            is_starting: it.is_starting,
            awaits_retry: it.awaits_retry,
            certificate_warnings: it.certificate_warnings,
            awaits_certificate: it.awaits_certificate,
            lacks_certificate: it.lacks_certificate,
            is_https_pending: it.is_https_pending,
            has_failed: it.has_failed,
            health_warnings: it.health_warnings,
            closed_ports: it.closed_ports,
            earlier_route_port: it.earlier_route_port.map(u32::from),
            is_internal: it.is_internal,
        }
    }
}

impl TryFrom<wire::Assessment> for Assessment {
    type Error = ConvertError;
    fn try_from(it: wire::Assessment) -> Result<Self, ConvertError> {
        Ok(Self {
            // A later release may know more problems.
            problem: it.problem.map(|_| it.problem().try_into().unwrap_or(Problem::Degraded)),
            is_monitored: it.is_monitored,
            stable_in: Duration::from_micros(it.stable_in),
            is_provisional: it.is_provisional,
            blocked_update: optional("blocked_update", it.blocked_update)?,
            blocked_moves: optional("blocked_moves", it.blocked_moves)?,
            data_warnings: it.data_warnings,
            is_starting: it.is_starting,
            awaits_retry: it.awaits_retry,
            certificate_warnings: it.certificate_warnings,
            awaits_certificate: it.awaits_certificate,
            lacks_certificate: it.lacks_certificate,
            is_https_pending: it.is_https_pending,
            has_failed: it.has_failed,
            health_warnings: it.health_warnings,
            closed_ports: it.closed_ports,
            earlier_route_port: it
                .earlier_route_port
                .map(|number| super::port("earlier_route_port", number))
                .transpose()?,
            is_internal: it.is_internal,
        })
    }
}

impl TryFrom<assessment::Blocked> for Blocked {
    type Error = ConvertError;
    fn try_from(it: assessment::Blocked) -> Result<Self, ConvertError> {
        let tasks = it.tasks.iter().map(|task| name("tasks", task)).collect::<Result<_, _>>()?;
        Ok(Self { tasks, waits_for: it.waits_for })
    }
}
