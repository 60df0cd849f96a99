//! Tests whether a container that has turned unhealthy is only overloaded, by probing it while it gets no new
//! connections.
//!
//! For example, a server has a queue of 4 s, and its probe has a timeout of 2 s. The first probes of the test still time
//! out, but the queue is moving, so they decide nothing. After 4 s the probes pass, and the server is healthy again. A
//! server that needs 4 s for every request fails the next probe too, although its queue is empty, and is restarted.

use std::time::Duration;

use roster_model::task::Impairment;

/// No failure counts before this time, in which all hosts stop sending new connections.
const MIN_DURATION: Duration = Duration::from_secs(2);
/// A container that has not finished its queue in this time counts as broken.
const MAX_DURATION: Duration = Duration::from_secs(26);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);
const PAUSE_AFTER_SUCCESS: Duration = Duration::from_millis(20);
/// Quick probes must pass for this long, so that a container that fails most of them does not pass the test by chance.
const MIN_SUCCESS_TIME: Duration = Duration::from_millis(200);

/// What a container's clients were doing when a probe failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The age until which the leader has kept the unhealthy container in load balancing. Zero if it never has.
    pub kept_until: Duration,
    pub queue: Queue,
    /// Set if requests queue up on kept-alive connections: the time within which most of those have had both a response
    /// and a further request.
    pub reuse_time: Option<Duration>,
}

/// The requests that wait for a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Queue {
    /// There are none, or the container's sockets cannot be read.
    #[default]
    Empty,
    Moving,
    /// None has been answered for a long time.
    Stuck,
}

/// A probe that has ended at the container's `age`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinishedProbe {
    pub(crate) age: Duration,
    pub(crate) duration: Duration,
    pub(crate) has_timed_out: bool,
    /// It has failed because of the container's response, and not for lack of one.
    pub(crate) got_error: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct OverloadTest {
    /// The container's age when it left load balancing.
    began: Duration,
    result: Impairment,
    /// Whether the container was working on a queue after the last failed probe, and so before the next.
    had_moving_queue: bool,
    /// A probe of this test has got an error. Later ones may time out, when the container has the other replicas' clients.
    got_error: bool,
    /// The probes that have passed in a row, and the age at which the first of them began.
    successes: u32,
    passes_since: Duration,
}

impl OverloadTest {
    pub(crate) fn new(age: Duration) -> Self {
        Self {
            began: age,
            result: Impairment::Untested,
            had_moving_queue: false,
            got_error: false,
            successes: 0,
            passes_since: age,
        }
    }

    pub(crate) fn result(&self) -> Impairment {
        self.result
    }

    pub(crate) fn pause(&self) -> Duration {
        if self.successes > 0 { PAUSE_AFTER_SUCCESS } else { PAUSE_AFTER_FAILURE }
    }

    /// The longest that a probe may take which begins at this age, so that the test ends in time.
    pub(crate) fn time_left(&self, age: Duration) -> Duration {
        if self.result != Impairment::Untested || self.successes > 0 {
            return MAX_DURATION;
        }
        (self.began + MAX_DURATION).saturating_sub(age).max(MIN_DURATION)
    }

    /// Returns whether the container has passed the test.
    pub(crate) fn record_success(&mut self, probe: FinishedProbe, retries: u32) -> bool {
        if self.successes == 0 {
            self.passes_since = probe.age.saturating_sub(probe.duration);
        }
        self.successes += 1;
        self.successes >= retries && probe.age >= self.passes_since + MIN_SUCCESS_TIME
    }

    pub(crate) fn record_failure(&mut self, probe: FinishedProbe, traffic: Traffic) {
        self.began = self.began.max(traffic.kept_until);
        self.got_error |= probe.got_error;
        self.result = match self.result {
            _ if probe.has_timed_out && traffic.queue == Queue::Stuck => Impairment::Broken,
            Impairment::Untested => self.judge_failure(probe, traffic),
            Impairment::Busy | Impairment::Errors if traffic.reuse_time.is_some() => self.result_in_use(),
            // The clients have closed their connections, so the container can be tested now.
            Impairment::Busy | Impairment::Errors => {
                self.began = probe.age;
                Impairment::Untested
            }
            decided => decided,
        };
        self.successes = 0;
        self.had_moving_queue = traffic.queue == Queue::Moving;
    }

    fn judge_failure(&self, probe: FinishedProbe, traffic: Traffic) -> Impairment {
        let elapsed = probe.age.saturating_sub(self.began);
        let began_idle = elapsed >= probe.duration && !self.had_moving_queue;
        if elapsed < MIN_DURATION {
            Impairment::Untested
        } else if traffic.reuse_time.is_some_and(|time| time < elapsed) {
            self.result_in_use()
        } else if began_idle || elapsed >= MAX_DURATION {
            Impairment::Broken
        } else {
            Impairment::Untested
        }
    }

    /// The result for a container that cannot be tested, because its open connections keep bringing requests.
    fn result_in_use(&self) -> Impairment {
        if self.got_error { Impairment::Errors } else { Impairment::Busy }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Traffic = Traffic { kept_until: Duration::ZERO, queue: Queue::Empty, reuse_time: None };
    const QUEUE: Traffic = Traffic { queue: Queue::Moving, ..IDLE };
    const IN_USE: Traffic = Traffic { reuse_time: Some(Duration::from_secs(3)), ..QUEUE };

    /// A probe that ends at this second. One that takes any time has timed out.
    fn probe(second: u64, duration: u64) -> FinishedProbe {
        FinishedProbe {
            age: Duration::from_secs(second),
            duration: Duration::from_secs(duration),
            has_timed_out: duration > 0,
            got_error: duration == 0,
        }
    }

    /// Every probe fails after `duration`. Returns the first result, and its second.
    fn fail_until_result(duration: u64, traffic: impl Fn(u64) -> Traffic) -> (Impairment, u64) {
        let mut test = OverloadTest::new(Duration::ZERO);
        for second in (0..100).step_by(duration.max(1) as usize) {
            test.record_failure(probe(second, duration), traffic(second));
            if test.result() != Impairment::Untested {
                return (test.result(), second);
            }
        }
        panic!("the test has no result");
    }

    #[test]
    fn a_failure_counts_once_the_queue_is_empty_or_has_had_its_time() {
        assert_eq!(fail_until_result(0, |_| IDLE), (Impairment::Broken, 2));
        assert_eq!(fail_until_result(2, |second| if second < 4 { QUEUE } else { IDLE }), (Impairment::Broken, 6));
        assert_eq!(fail_until_result(2, |_| QUEUE), (Impairment::Broken, 26));
    }

    #[test]
    fn a_container_that_answers_nothing_needs_no_test() {
        assert_eq!(fail_until_result(2, |_| Traffic { queue: Queue::Stuck, ..IDLE }), (Impairment::Broken, 0));
    }

    #[test]
    fn the_test_begins_when_the_leader_takes_the_traffic_away() {
        let kept = |second: u64| Traffic { kept_until: Duration::from_secs(second.min(40)), ..IDLE };
        assert_eq!(fail_until_result(0, kept), (Impairment::Broken, 42));
    }

    #[test]
    fn requests_on_open_connections_postpone_the_test() {
        assert_eq!(fail_until_result(0, |_| IN_USE), (Impairment::Errors, 4));
        let mut test = OverloadTest::new(Duration::ZERO);
        let results = [(4, IN_USE), (60, IN_USE), (62, IDLE), (64, IDLE)].map(|(second, traffic)| {
            test.record_failure(probe(second, 2), traffic);
            test.result()
        });
        assert_eq!(results, [Impairment::Busy, Impairment::Busy, Impairment::Untested, Impairment::Broken]);
    }

    #[test]
    fn a_container_that_has_answered_errors_does_not_become_busy() {
        let mut test = OverloadTest::new(Duration::ZERO);
        test.record_failure(probe(0, 0), IN_USE);
        test.record_failure(probe(4, 2), IN_USE);
        assert_eq!(test.result(), Impairment::Errors);
    }

    #[test]
    fn only_a_series_of_successes_passes_the_test() {
        let mut test = OverloadTest::new(Duration::ZERO);
        assert!(!(0..5).any(|_| test.record_success(probe(1, 0), 3)), "they took no time");
        test.record_failure(probe(1, 0), IDLE);
        assert_eq!([2, 3, 4].map(|second| test.record_success(probe(second, 0), 3)), [false, false, true]);
    }
}
