//! The controller's decisions, as pure functions: no I/O, threads, clocks or randomness.
//!
//! * [`state`] is the replicated state machine. `ClusterState::apply` takes one log entry and returns its outcome.
//! * [`plan`] is the scheduler and the orchestrator. It compares the desired with the reported state and returns a list
//!   of changes, which the leader proposes as one log entry. `rctl plan` previews an apply with the same planner.
//!
//! Guarantees: every controller, of any supported release, computes the same state from the same log, event texts
//! included. New behaviour is therefore gated by a [`protocol`] version that all members must have reached. A refused
//! command changes nothing except the state's version and the list of recent request IDs.
//!
//! The state uses persistent maps, so a reader cheaply keeps a consistent copy while the log advances. The scenarios in
//! `src/plan/scenarios`, with their output in `src/plan/tests/snapshots`, show what the planner does.

mod message_pack;
pub mod plan;
pub mod protocol;
pub mod state;

#[cfg(any(test, feature = "test-support"))]
pub mod world;
