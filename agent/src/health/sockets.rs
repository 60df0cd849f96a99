//! Reads where a container listens, and its connections.

use std::collections::BTreeSet;

use roster_agent_containers::Runtime;
use roster_agent_health::listener::{Observation, Wait};
use roster_agent_network::InboundConnection;
use roster_model::{id::TaskId, spec::ExposedPort};
use roster_shim::clock::BootTime;

/// Polls until the observation differs from `current`, and returns the new one.
pub async fn next_observation<R: Runtime>(
    runtime: &R,
    task: &TaskId,
    started: BootTime,
    wait: &Wait,
    current: &Observation,
) -> Observation {
    loop {
        let sockets = read_sockets(runtime, task, wait.needs_udp()).await;
        let needs_bound_ports = wait.needs_bound_ports(current, &sockets);
        let bound = if needs_bound_ports { bound_ports(runtime, task).await } else { BTreeSet::new() };
        let age = BootTime::now().since(started);
        let next = wait.observe(current, &sockets, &bound, age);
        if next != *current {
            return next;
        }
        tokio::time::sleep(wait.pause(current, age)).await;
    }
}

/// Whether the container listens on one of these TCP ports. True if there is none.
pub(super) async fn listens<R: Runtime>(runtime: &R, task: &TaskId, ports: &BTreeSet<u16>) -> bool {
    ports.is_empty() || read_sockets(runtime, task, false).await.iter().any(|socket| ports.contains(&socket.port))
}

/// The container's TCP ports, also those on localhost.
pub(super) async fn bound_ports<R: Runtime>(runtime: &R, task: &TaskId) -> BTreeSet<u16> {
    empty_after_error(task, runtime.bound_ports(task).await)
}

pub(super) async fn connections<R: Runtime>(runtime: &R, task: &TaskId) -> Vec<InboundConnection> {
    empty_after_error(task, runtime.inbound_connections(task).await)
}

async fn read_sockets<R: Runtime>(runtime: &R, task: &TaskId, with_udp: bool) -> BTreeSet<ExposedPort> {
    empty_after_error(task, runtime.listening_ports(task, with_udp).await)
}

/// The usual reason for an error is an exit, which has its own watcher.
fn empty_after_error<T: Default>(task: &TaskId, sockets: std::io::Result<T>) -> T {
    sockets.unwrap_or_else(|error| {
        tracing::debug!(%task, "cannot list the container's sockets: {error}");
        T::default()
    })
}
