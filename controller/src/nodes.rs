//! What the leader knows about the nodes, and how it sends requests to their agents.

pub(crate) mod addresses;
pub(crate) mod broker;
pub(crate) mod liveness;
pub(crate) mod node_history;
pub(crate) mod node_load;
pub(crate) mod old_agents;
pub(crate) mod route_acks;
pub(crate) mod sessions;
pub(crate) mod usage;
