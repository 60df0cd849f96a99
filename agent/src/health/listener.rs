//! A replica without a probe is up once it listens on one of its TCP ports.
//!
//! The agent reads the container's sockets instead of connecting, which some servers would log or count as an error.

use std::{collections::BTreeSet, time::Duration};

use roster_agent_containers::{Prepared, Runtime};
use roster_model::{assignment::Assignment, cause::Cause, id::TaskId, spec::RestartCondition};
use roster_shim::clock::BootTime;

/// Most programs listen within this time. Their start then takes one report instead of two.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// After this time, a replica that does not listen counts as up.
const TIMEOUT: Duration = Duration::from_secs(30);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The wait for a container's listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// The container has only just started, and has not been reported yet.
    Expected,
    Awaited,
    /// The replica counts as up, with a warning.
    Overdue,
    Found,
}

impl Listener {
    pub fn is_starting(self) -> bool {
        matches!(self, Self::Expected | Self::Awaited)
    }

    /// The state of a container of this age that does not listen.
    fn missing(age: Duration) -> Self {
        if age < REPORT_DELAY {
            Self::Expected
        } else if age < TIMEOUT {
            Self::Awaited
        } else {
            Self::Overdue
        }
    }

    pub fn cause(self, ports: &BTreeSet<u16>) -> Option<Cause> {
        let ports = || ports.iter().map(u16::to_string).collect::<Vec<_>>().join(" or ");
        let reason = match self {
            Self::Found => return None,
            Self::Expected | Self::Awaited => format!("it does not listen on port {} yet", ports()),
            Self::Overdue => format!(
                "it does not listen on port {}, or only on localhost; check the port and the program's address",
                ports()
            ),
        };
        Some(Cause::NotReady { reason })
    }
}

/// The ports of which the replica should listen on one. Empty if nothing is known.
pub fn expected_ports(assignment: &Assignment, image: &Prepared) -> BTreeSet<u16> {
    // `EXPOSE` describes the image's own command, not a worker that shares a server's image.
    let runs_image_command = assignment.spec.command.is_none() && assignment.spec.entrypoint.is_none();
    match &assignment.listen_ports {
        Some(ports) if ports.is_empty() && runs_image_command => image.exposed_ports.clone(),
        ports => ports.clone().unwrap_or_default(),
    }
}

/// Polls until the state differs from `current`, and returns the new one.
pub async fn next_state<R: Runtime>(
    runtime: &R,
    task: &TaskId,
    ports: &BTreeSet<u16>,
    started: BootTime,
    current: Listener,
) -> Listener {
    loop {
        let age = BootTime::now().since(started);
        let state = if listens(runtime, task, ports).await { Listener::Found } else { Listener::missing(age) };
        if state != current {
            return state;
        }
        // Once the replica is up, only the warning depends on the result.
        let longest = if state == Listener::Overdue { TIMEOUT } else { MAX_POLL_INTERVAL };
        tokio::time::sleep((age / 10).clamp(MIN_POLL_INTERVAL, longest)).await;
    }
}

/// Whether only a listening socket tells the replica from work that runs to completion, which must not be rebalanced.
pub fn may_be_job(assignment: &Assignment) -> bool {
    assignment.listen_ports.is_some()
        && assignment.restart_policy.as_ref().is_some_and(|policy| policy.condition == RestartCondition::OnFailure)
}

/// Returns once the container listens on any port.
pub async fn any_port<R: Runtime>(runtime: &R, task: &TaskId) {
    let mut interval = MAX_POLL_INTERVAL;
    while !runtime.listening_ports(task).await.is_ok_and(|ports| !ports.is_empty()) {
        tokio::time::sleep(interval).await;
        interval = TIMEOUT.min(interval * 2);
    }
}

/// True if there is no port to wait for.
pub(super) async fn listens<R: Runtime>(runtime: &R, task: &TaskId, ports: &BTreeSet<u16>) -> bool {
    if ports.is_empty() {
        return true;
    }
    match runtime.listening_ports(task).await {
        Ok(listening) => !listening.is_disjoint(ports),
        // The usual reason is an exit, which has its own watcher.
        Err(error) => {
            tracing::debug!(%task, "cannot list the container's sockets: {error}");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_replica_that_never_listens_is_up_after_the_timeout_with_a_warning() {
        assert!(Listener::missing(TIMEOUT / 2).is_starting());
        let overdue = Listener::missing(TIMEOUT);
        assert!(!overdue.is_starting());
        assert!(overdue.cause(&[80].into()).unwrap().to_string().starts_with("it does not listen on port 80,"));
    }

    #[test]
    fn the_ports_of_the_image_count_only_for_its_own_command() {
        let image = Prepared { exposed_ports: [5432].into(), ..Prepared::default() };
        let mut assignment = crate::tests::restartable("a");
        assert_eq!(expected_ports(&assignment, &image), [].into());
        assignment.listen_ports = Some([80].into());
        assert_eq!(expected_ports(&assignment, &image), [80].into());
        assignment.listen_ports = Some([].into());
        assert_eq!(expected_ports(&assignment, &image), [5432].into());
        Arc::make_mut(&mut assignment.spec).command = Some(vec!["worker".to_owned()]);
        assert_eq!(expected_ports(&assignment, &image), [].into());
    }
}
