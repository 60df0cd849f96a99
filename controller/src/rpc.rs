//! What all gRPC services share: statuses, response streams, and the forwarding of calls to the leader.

pub mod forward;
pub(crate) mod pages;
pub(crate) mod reply;
pub mod status;
