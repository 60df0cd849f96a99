//! Decides how long a container may take to come up, from its data, its ports and its replica's earlier starts. This
//! allowance ends the waits for a healthcheck, for ports, and for readiness.
//!
//! Each wait has its own limit, which is enough for a program that listens but does not work. A program that has not
//! opened its ports yet may be migrating, and so may one with writable data. Those get [`LONG_START`], unless the same
//! start has worked with that data before.

use std::{collections::BTreeSet, time::Duration};

use roster_model::{
    assignment::Assignment, cause::Cause, collect::CollectBTree, listeners::AwaitedListeners, task::LocalRestarts,
};

const LONG_START: Duration = Duration::from_secs(300);
/// Keeps a start that really hangs from waiting for days.
const MAX_DOUBLINGS: u32 = 6;
/// By default, Linux chooses a port from here on for a program that binds port 0.
pub(crate) const FIRST_EPHEMERAL_PORT: u16 = 32768;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartAllowance {
    /// How often the time is doubled: once for each of the replica's interrupted starts, and each retry of its update.
    pub doublings: u32,
    /// Set for a container with writable data, which an interrupted start may leave half initialized.
    pub minimum: Duration,
    /// The TCP ports of the container's predecessor.
    pub usual_ports: BTreeSet<u16>,
}

impl StartAllowance {
    /// `has_image_volumes`: the container's image has a `VOLUME`, or is not known.
    pub fn new(assignment: &Assignment, local_restarts: Option<&LocalRestarts>, has_image_volumes: bool) -> Self {
        let awaited = assignment.awaited_listeners.as_ref();
        let may_have_data = has_image_volumes || assignment.spec.has_writable_data();
        let minimum = match awaited {
            _ if !may_have_data => Duration::ZERO,
            Some(awaited) if awaited.has_same_start => awaited.timeout,
            _ => LONG_START,
        };
        let interrupted = assignment.interrupted_starts.unwrap_or(assignment.restarts);
        let interrupted_locally = match local_restarts {
            Some(LocalRestarts { cause: Cause::Unhealthy { .. }, count, failures, .. }) => *count.min(failures),
            _ => 0,
        };
        let retries = assignment.update_retries.unwrap_or_default();
        Self {
            doublings: interrupted.saturating_add(interrupted_locally).saturating_add(retries),
            minimum,
            usual_ports: awaited.map(usual_ports).unwrap_or_default(),
        }
    }

    /// Whether a program with these TCP ports has yet to open its ports: it has none, or only some of its
    /// predecessor's.
    pub(crate) fn lacks_ports(&self, bound: &BTreeSet<u16>) -> bool {
        let is_expected = |port: &u16| self.usual_ports.contains(port) || *port >= FIRST_EPHEMERAL_PORT;
        // A program with a fixed port that its predecessor lacked has changed its ports, and is not just slow.
        let has_only_some_usual_ports = !self.usual_ports.is_subset(bound) && bound.iter().all(is_expected);
        bound.is_empty() || has_only_some_usual_ports
    }

    /// The time after which a wait with this `limit` ends. `without_ports` is how much of the wait has passed before
    /// the program opened its ports: all of it, if it lacks them.
    pub(crate) fn duration(&self, limit: Duration, without_ports: Duration) -> Duration {
        let extended = limit.saturating_add(without_ports).min(limit.max(LONG_START));
        let first_attempt = extended.max(self.minimum);
        first_attempt.saturating_mul(1 << self.doublings.min(MAX_DOUBLINGS))
    }
}

fn usual_ports(awaited: &AwaitedListeners) -> BTreeSet<u16> {
    if !awaited.bound_ports.is_empty() {
        return awaited.bound_ports.clone();
    }
    // Daemons before 0.7.0 know only the ports that the file or the image declares.
    let declared = if awaited.ports.is_empty() { &awaited.image_ports } else { &awaited.ports };
    declared.iter().map(|port| port.port).collect_set()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_starting_while_it_has_only_some_of_the_ports_of_its_predecessor() {
        let lacks_ports = |usual: &[u16], bound: &[u16]| {
            let allowance = StartAllowance { usual_ports: usual.iter().copied().collect(), ..Default::default() };
            allowance.lacks_ports(&bound.iter().copied().collect())
        };
        for bound in [&[][..], &[9010], &[9010, 41234]] {
            assert!(lacks_ports(&[80, 9010], bound), "{bound:?}");
        }
        for bound in [&[80, 9010][..], &[3000], &[3000, 9010]] {
            assert!(!lacks_ports(&[80, 9010], bound), "{bound:?}");
        }
        assert!(lacks_ports(&[], &[]) && !lacks_ports(&[], &[50051]));
    }
}
