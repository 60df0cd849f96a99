//! The controller's replicated state machine, and the types that it stores. Pure: no I/O, threads, clocks or
//! randomness.
//!
//! [`state::ClusterState::apply`] takes one log entry and returns its outcome. Deciding what to do next belongs to
//! `roster-controller-planner`, whose plans are log entries too.
//!
//! Guarantees: every controller, of any supported release, computes the same state from the same log, event texts
//! included. New behaviour therefore depends on the [`protocol`] version in the log entry. A refused command
//! changes nothing except the state's version and the list of recent request IDs.
//!
//! The state uses persistent maps, so a reader cheaply keeps a consistent copy while the log advances.

mod message_pack;
pub mod protocol;
pub mod state;
