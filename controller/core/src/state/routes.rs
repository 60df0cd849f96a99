//! The host names of `x-route`, and the container ports behind them.

use roster_model::{spec::Protocol, task::Task};

use super::ClusterState;

impl ClusterState {
    /// The task's container port for the routes that name none: the only TCP port on which it is known to listen.
    pub fn route_port(&self, task: &Task) -> Option<u16> {
        let listeners = task.status.listeners.as_deref()?;
        let known = if listeners.ports.is_empty() { &listeners.image_ports } else { &listeners.ports };
        let mut ports = known.iter().filter(|port| port.protocol == Protocol::Tcp);
        match (ports.next(), ports.next()) {
            (Some(only), None) => Some(only.port),
            _ => None,
        }
    }
}
