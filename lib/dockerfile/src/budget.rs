//! A limit on the memory and time that expanding one Dockerfile may take.
//!
//! A short file can expand exponentially (`ENV B=$A$A`), and every RUN and every stage copies all variables, so limits
//! on single values are not enough. One unit is about a byte of memory or one comparison.

use std::sync::atomic::{AtomicUsize, Ordering};

use serde::Serialize;

const MAX_UNITS: usize = 64 << 20;
/// The overhead of one element of a list or map.
pub(crate) const ELEMENT_COST: usize = 64;

/// The units spent so far, summed over all stages.
#[derive(Debug, Default)]
pub(crate) struct Budget(AtomicUsize);

impl Budget {
    pub(crate) fn spend(&self, units: usize) -> Result<(), String> {
        if self.0.fetch_add(units, Ordering::Relaxed).saturating_add(units) <= MAX_UNITS {
            return Ok(());
        }
        Err(format!(
            "expanding the Dockerfile goes over the limit of {} MiB: use fewer or shorter variables, ports and patterns",
            MAX_UNITS >> 20
        ))
    }

    /// Spends the approximate size of a value in memory.
    pub(crate) fn spend_on(&self, value: &impl Serialize) -> Result<(), String> {
        let json = serde_json::to_string(value).map_err(|error| error.to_string())?;
        self.spend(json.len() + ELEMENT_COST * json.matches(',').count())
    }
}
