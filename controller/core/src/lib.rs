//! The controller's decisions, as pure functions: no I/O, threads, clocks or randomness.
//!
//! * [`state`] is the replicated state machine. `ClusterState::apply` takes one log entry and returns its outcome. Every
//!   controller, of any supported release, must compute the same state from the same log, so new behaviour is gated by a
//!   [`protocol`] version that all members must have reached.
//! * [`plan`] is the scheduler and the orchestrator. It compares the desired with the reported state and returns a list of
//!   changes. The leader proposes that list as one log entry; `rctl plan` prints the same list without applying it.
//!
//! The state uses persistent maps, so a reader keeps a consistent copy at no cost while the log advances. The golden
//! scenarios in `src/plan/scenarios` are the quickest way to see what the planner does.

pub mod plan;
pub mod protocol;
pub mod state;

#[cfg(any(test, feature = "test-support"))]
pub mod world;
