//! Heartbeats. Each is numbered and must be acknowledged by a leader that a quorum has confirmed since it was sent.
//!
//! A missing acknowledgement shows that the controller is no longer the leader or is unreachable, well before TCP
//! would. An acknowledgement extends the node's lease from the time the heartbeat was sent, so neither the controller's
//! clock nor network delay matters.

use std::{collections::VecDeque, time::Duration};

use roster_proto::wire;
use roster_shim::clock::BootTime;
use tokio::time::{Instant, Interval, MissedTickBehavior};

/// Bounds on the heartbeat period that a controller may request, and on the lease that it may grant.
const PERIOD_MIN: Duration = Duration::from_millis(20);
const PERIOD_MAX: Duration = Duration::from_secs(60);
const LEASE_MAX: Duration = Duration::from_secs(180);
/// Maximum number of unacknowledged heartbeats. The timeout ends the session before there are more.
const UNANSWERED: usize = 16;

#[derive(Debug)]
pub(super) struct Heartbeats {
    interval: Interval,
    /// The controller counts as lost if an acknowledgement takes longer than this.
    timeout: Duration,
    /// A heartbeat is due.
    due: bool,
    last: u64,
    unanswered: VecDeque<Sent>,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    number: u64,
    at: Instant,
    by_boot: BootTime,
}

impl Heartbeats {
    /// The first heartbeat is due immediately.
    pub(super) fn new(period: Duration) -> Self {
        let period = period.clamp(PERIOD_MIN, PERIOD_MAX);
        let mut interval = tokio::time::interval(period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { interval, timeout: period * 3 / 2, due: false, last: 0, unanswered: VecDeque::new() }
    }

    /// Resolves once per period.
    pub(super) async fn tick(&mut self) {
        self.interval.tick().await;
        self.due = true;
    }

    pub(super) fn is_due(&self) -> bool {
        self.due && self.unanswered.len() < UNANSWERED
    }

    /// Returns the next heartbeat, which must be sent now.
    pub(super) fn beat(&mut self) -> wire::Heartbeat {
        self.due = false;
        self.last += 1;
        self.unanswered.push_back(Sent { number: self.last, at: Instant::now(), by_boot: BootTime::now() });
        wire::Heartbeat { number: self.last, description: None }
    }

    /// Handles an acknowledgement. Returns the expiry of the lease for singletons, if it grants one.
    pub(super) fn answered(&mut self, ack: wire::HeartbeatAck) -> Option<BootTime> {
        let sent = self.unanswered.iter().find(|sent| sent.number == ack.number).copied()?;
        self.unanswered.retain(|other| other.number > ack.number);
        let lease = Duration::from_micros(ack.lease).min(LEASE_MAX);
        (!lease.is_zero()).then(|| sent.by_boot.plus(lease))
    }

    /// The time at which the controller counts as lost unless it acknowledges a heartbeat.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.unanswered.front().map(|sent| sent.at + self.timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(1);

    fn ack(number: u64, lease: Duration) -> wire::HeartbeatAck {
        wire::HeartbeatAck { number, lease: lease.as_micros() as u64 }
    }

    #[tokio::test]
    async fn a_lease_counts_from_when_the_heartbeat_was_sent() {
        let mut heartbeat = Heartbeats::new(PERIOD);
        heartbeat.tick().await;
        assert!(heartbeat.is_due());
        let before = BootTime::now();
        assert_eq!(heartbeat.beat().number, 1);
        let after = BootTime::now();
        assert!(!heartbeat.is_due());
        heartbeat.beat();
        let until = heartbeat.answered(ack(1, 3 * PERIOD)).expect("a lease");
        assert!((before.plus(3 * PERIOD)..=after.plus(3 * PERIOD)).contains(&until));
        assert_eq!(heartbeat.answered(ack(1, 3 * PERIOD)), None, "answered already");
        assert_eq!(heartbeat.answered(ack(7, 3 * PERIOD)), None, "never sent");
        assert_eq!(heartbeat.answered(ack(2, Duration::ZERO)), None, "no promise");
        let sent = BootTime::now();
        heartbeat.beat();
        assert!(heartbeat.answered(ack(3, Duration::MAX / 2)).expect("a lease") < sent.plus(2 * LEASE_MAX));
    }

    #[tokio::test]
    async fn the_oldest_unanswered_heartbeat_sets_the_deadline() {
        let mut heartbeat = Heartbeats::new(PERIOD);
        assert_eq!(heartbeat.deadline(), None);
        heartbeat.beat();
        let first = heartbeat.deadline().expect("a deadline");
        assert!(first <= Instant::now() + 3 * PERIOD / 2);
        heartbeat.beat();
        assert_eq!(heartbeat.deadline(), Some(first));
        heartbeat.answered(ack(2, PERIOD));
        assert_eq!(heartbeat.deadline(), None, "a later answer is one for the earlier, too");
    }
}
