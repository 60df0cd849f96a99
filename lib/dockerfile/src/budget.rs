//! A limit on the memory and time that expanding one Dockerfile may take.
//!
//! A short file can expand exponentially (`ENV B=$A$A`), and every RUN and every stage copies all variables, so limits
//! on single values are not enough. One unit is about a byte of memory or one comparison.

use std::sync::atomic::{AtomicUsize, Ordering};

use serde::Serialize;

use crate::error::ProblemKind;

const MAX_UNITS: usize = 64 << 20;
/// The overhead of one element of a list or map.
pub(crate) const ELEMENT_COST: usize = 64;

/// The units spent so far, summed over all stages.
#[derive(Debug, Default)]
pub(crate) struct Budget(AtomicUsize);

impl Budget {
    pub(crate) fn spend(&self, units: usize) -> Result<(), ProblemKind> {
        if self.0.fetch_add(units, Ordering::Relaxed).saturating_add(units) <= MAX_UNITS {
            return Ok(());
        }
        Err(ProblemKind::OverBudget { limit: MAX_UNITS })
    }

    /// Spends the approximate size of a value in memory.
    pub(crate) fn spend_on(&self, value: &impl Serialize) -> Result<(), ProblemKind> {
        let json = serde_json::to_string(value)?;
        self.spend(json.len() + ELEMENT_COST * json.matches(',').count())
    }
}
