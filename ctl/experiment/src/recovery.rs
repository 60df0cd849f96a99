//! Decides when a service has recovered from a load. A server may keep working on requests whose clients have given up,
//! and the next step would then measure that backlog.

use std::time::Duration;

use crate::measured::Responses;

/// Several, because each may reach another replica.
const SUCCESSES: u32 = 3;
/// A response that is faster than the one before by this factor and this time shows a backlog that still shrinks.
const IMPROVEMENT: (f64, Duration) = (1.5, Duration::from_millis(100));

/// Watches single requests.
#[derive(Debug, Default)]
pub struct Recovery {
    successes: u32,
    last: Duration,
}

impl Recovery {
    /// `None` if every request got its response, so that no work can be left.
    pub fn after(load: &Responses) -> Option<Self> {
        (load.failed > 0).then(Self::default)
    }

    /// Records a request. True once requests succeed and no longer get faster.
    pub fn is_complete(&mut self, request: &Responses) -> bool {
        let before = std::mem::replace(&mut self.last, request.mean_latency());
        // A failure does not reset the count, because some services fail a part of their requests at any load.
        let is_normal = request.failed == 0 && before < self.last.mul_f64(IMPROVEMENT.0) + IMPROVEMENT.1;
        self.successes += u32::from(is_normal);
        self.successes >= SUCCESSES
    }
}
