//! Concurrency limits for each kind of step.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::step::Verb;

/// Starts are CPU-bound and removals disk-bound; a preparation mostly waits.
const PREPARES: usize = 32;
const STARTS: usize = 12;
const ENDS: usize = 32;
const REMOVALS: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Permits {
    prepare: Arc<Semaphore>,
    start: Arc<Semaphore>,
    end: Arc<Semaphore>,
    remove: Arc<Semaphore>,
    /// Unlimited: a hook may run for minutes, and must not delay those of other containers.
    hook: Arc<Semaphore>,
}

impl Default for Permits {
    fn default() -> Self {
        let of = |count| Arc::new(Semaphore::new(count));
        Self {
            prepare: of(PREPARES),
            start: of(STARTS),
            end: of(ENDS),
            remove: of(REMOVALS),
            hook: of(Semaphore::MAX_PERMITS),
        }
    }
}

impl Permits {
    pub(super) fn of(&self, verb: Verb) -> Arc<Semaphore> {
        match verb {
            Verb::Prepare => &self.prepare,
            Verb::Start => &self.start,
            Verb::Remove | Verb::Keep => &self.remove,
            Verb::PostStart | Verb::PreStop => &self.hook,
            _ => &self.end,
        }
        .clone()
    }
}
