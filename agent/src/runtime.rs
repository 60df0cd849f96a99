//! Whole-container verbs: all that the agent's own logic knows of containers.
//!
//! Every verb may be called again after a crash at any point: `start` on something half made begins anew, `remove` on
//! something half gone goes on. What there is is asked of the kernel each time (`list`), never remembered.

pub mod linux;
#[cfg(any(test, feature = "test-support"))]
pub mod memory;

use std::{
    future::Future,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use roster_model::{
    assignment::Assignment,
    cause::Cause,
    id::TaskId,
    spec::{Healthcheck, Protocol, TaskSpec},
    time::Timestamp,
};
pub use roster_shim::{ATTACH_DEADLINE, Ended, Exit};

use crate::{
    clock::BootTime,
    network::{Directory, Leg},
};

pub trait Runtime: Send + Sync + 'static {
    /// Everything of this agent's that exists: running, ended, or a leftover of something half made or half removed.
    fn list(&self) -> impl Future<Output = Result<Vec<Observed>, RuntimeError>> + Send;

    /// Makes the image present and unpacked, pulling it where it is not; returns what the image itself says.
    fn prepare(&self, spec: &TaskSpec) -> impl Future<Output = Result<Prepared, RuntimeError>> + Send;

    /// Makes the network and the container and runs it; returns once its first process is executing the image's program,
    /// or waits to, for somebody to attach.
    fn start(
        &self,
        assignment: &Assignment,
        legs: &[Leg],
    ) -> impl Future<Output = Result<Started, RuntimeError>> + Send;

    /// Resolves when a container that waits for somebody to attach waits no longer, at once if it does not.
    fn begun(&self, task: &TaskId) -> impl Future<Output = ()> + Send;

    /// Resolves when the container has ended, at once if it already has.
    fn ended(&self, task: &TaskId) -> impl Future<Output = Result<Ended, RuntimeError>> + Send;

    /// Makes every process of it stand still until it is thawed, stopped or killed. One that has ended stays so.
    fn freeze(&self, task: &TaskId) -> impl Future<Output = Result<(), RuntimeError>> + Send;

    fn thaw(&self, task: &TaskId) -> impl Future<Output = Result<(), RuntimeError>> + Send;

    /// Sends the task's stop signal (the spec's, else the image's, else SIGTERM) to its first process, and thaws it.
    fn stop(&self, task: &TaskId) -> impl Future<Output = Result<(), RuntimeError>> + Send;

    /// SIGKILL to everything in the container's cgroup. Returns when nothing of it runs, or ever will again: the kernel may
    /// keep a process that waits for a server, but lets it execute nothing more.
    fn kill(&self, task: &TaskId) -> impl Future<Output = Result<(), RuntimeError>> + Send;

    /// Runs a command in the container, with its environment and limits; a timeout kills it.
    fn probe(
        &self,
        task: &TaskId,
        command: &[String],
        timeout: Duration,
    ) -> impl Future<Output = Result<Probed, RuntimeError>> + Send;

    /// As `remove`, but its files, its log and its last figures stay for inspection. False: there was nothing to keep, or
    /// no room for it, and it is removed.
    fn keep(&self, task: &TaskId) -> impl Future<Output = Result<bool, RuntimeError>> + Send;

    /// Kills what still runs and removes every trace but the log. Goes on past errors and returns all of them.
    fn remove(&self, task: &TaskId) -> impl Future<Output = Result<(), RuntimeError>> + Send;

    /// Singletons may run until then. Each ends by itself when no later moment was named in time, whatever became of this
    /// agent meanwhile. Blocks for moments only.
    fn extend_lease(&self, until: BootTime) -> Result<(), RuntimeError>;

    /// Makes exactly this lead to the host's containers.
    fn publish(&self, exposure: &Exposure) -> impl Future<Output = Result<(), RuntimeError>> + Send;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    pub task: TaskId,
    pub phase: Phase,
    /// Runs, but stands still.
    pub frozen: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    Running(Started),
    Ended(Ended),
    /// Neither: to be removed.
    Broken,
    /// It failed, and only what can be looked at is left.
    Kept,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prepared {
    /// The image's own healthcheck, if it has one.
    pub healthcheck: Option<Healthcheck>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Started {
    pub pid: u32,
    pub address: Option<Ipv4Addr>,
    pub at: Timestamp,
    /// The same by the time since boot.
    pub since_boot: BootTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probed {
    /// `None`: the timeout killed it.
    pub code: Option<i32>,
    /// The end of what it wrote to stdout and stderr, bounded.
    pub output: String,
}

/// All that leads to the host's containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exposure {
    /// Ports that answer on the host, each shared in turn by its backends.
    pub ports: Vec<Publication>,
    /// What containers find on their networks.
    pub directory: Directory,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Publication {
    pub host_ip: Option<IpAddr>,
    pub port: u16,
    pub protocol: Protocol,
    /// Address and port of each container that may answer, sorted.
    pub backends: Vec<(Ipv4Addr, u16)>,
    /// The same of those that have IPv6.
    pub backends6: Vec<(Ipv6Addr, u16)>,
    /// One client is always led to the same.
    pub affinity: bool,
}

/// A verb that failed. `cause` is what goes on the task when the failure ends it.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct RuntimeError {
    pub cause: Cause,
    /// Trying the same again may succeed (a registry that does not answer, a busy mount).
    pub transient: bool,
}
