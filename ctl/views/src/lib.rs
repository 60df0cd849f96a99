//! The documents that `rctl -o json` and `-o yaml` print, for every front end.
//!
//! There is one module per kind of object, such as [`service`], [`task`] and [`node`]. Each type is built from model or
//! wire values and only serialized. Names are plain strings and times are RFC 3339, so that a reader needs no schema.
//!
//! Guarantees: field names are a released interface. Fields may be added, but not renamed or removed;
//! `tests/tests/node/released_json.rs` compares them with the record of every release.

pub mod access;
pub mod check;
pub mod cluster;
pub mod container;
pub mod drain;
pub mod event;
pub mod failed_requests;
pub mod fault;
pub mod file;
pub mod history;
pub mod image;
pub mod incident;
pub mod metrics;
pub mod network;
pub mod node;
pub mod past_usage;
pub mod placement;
pub mod plan;
pub mod rollout;
pub mod service;
pub mod task;
pub mod time;
pub mod usage;
pub mod version;
pub mod volume;
pub mod why;
