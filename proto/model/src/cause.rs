//! Why a task is not running: exactly one cause, as structured data, with a message through `Display`.

use std::{
    collections::BTreeSet,
    fmt,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    id::{NetworkName, NodeId, VolumeName},
    spec::Protocol,
    subnet::Subnet,
    time::Timestamp,
    units::{Bytes, Cpus},
};

/// Maximum number of nodes that one reason lists.
const MAX_NAMED_NODES: usize = 3;

mod unmet;

pub use self::unmet::{Never, Unmet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Cause {
    // The task is waiting.
    /// Waiting for the restart backoff after its predecessor terminated.
    Backoff {
        until: Timestamp,
        failures: u32,
        last: Box<Cause>,
    },
    /// Waiting for a node that can run it.
    NoNode {
        rejections: Vec<Rejection>,
    },
    /// Waiting for the slot's previous task to stop.
    Predecessor {
        task: String,
    },
    /// Waiting for the task whose namespaces it will share to start.
    Partner {
        task: String,
    },
    /// Waiting for an address on a network that has none left.
    NetworkFull {
        network: NetworkName,
        subnet: Subnet,
        /// Addresses available for services and replicas together.
        addresses: u32,
        wanted: u32,
    },
    /// Waiting for the static address in its spec, which is in use.
    AddressTaken {
        network: NetworkName,
        #[serde(with = "as_text")]
        address: Ipv4Addr,
        holder: String,
    },
    /// Waiting for the services that its service depends on.
    Dependencies {
        unmet: Vec<Unmet>,
    },
    /// Waiting for its node, which is Down, because no other node can run it.
    NodeDown {
        node: NodeId,
        since: Timestamp,
        /// The volume on that node that the task needs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        volume: Option<VolumeName>,
        /// The bind mount source on that node that the task needs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        directory: Option<PathBuf>,
    },
    /// Waiting for the data of a volume, which is missing from its node.
    VolumeMissing {
        volume: VolumeName,
        /// What the node has instead.
        found: String,
    },
    /// Waiting for a volume that must not be mounted now.
    VolumeBusy {
        volume: VolumeName,
        /// Completes "which is ...".
        activity: String,
    },
    /// Waiting for its node, which was lost together with most others: the brake pauses rescheduling.
    Braked {
        node: NodeId,
        since: Timestamp,
        until: Option<Timestamp>,
        /// The node has instead not returned from a cold start.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        cold_start: bool,
    },
    /// A singleton, waiting for the lease of its unreachable node to expire. Until then it may still run there.
    WaitsForLease {
        node: NodeId,
        since: Timestamp,
    },
    /// Waiting for its node, which is unreachable during maintenance. The task is left alone.
    InMaintenance {
        node: NodeId,
        until: Timestamp,
    },
    /// A singleton that outlasts its lease, or a single replica that writes to shared storage, waiting for its
    /// unreachable node to return or to be declared off.
    MayStillRun {
        node: NodeId,
        since: Timestamp,
    },
    /// Waiting for its image.
    Pulling {
        image: String,
    },
    /// A one-off, waiting for its client to attach. Its program starts only then.
    AwaitsAttach {
        until: Timestamp,
    },
    /// The task runs, but its readiness probe fails, its `post_start` hooks have not finished, or it does not listen.
    NotReady {
        reason: String,
    },
    /// Waiting for its processes to exit.
    Stopping {
        reason: StopReason,
        kill_at: Timestamp,
    },

    // The task has terminated.
    Exited {
        code: i32,
    },
    Signaled {
        signal: i32,
    },
    /// Killed by the OOM killer at its own memory limit (bytes) or, if `limit` is `None`, because the host ran out
    /// of memory.
    OomKilled {
        limit: Option<u64>,
        /// If the host ran out: the container that used the most memory.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        largest_container: Option<String>,
    },
    /// If `failures` is 0, the container still runs: its last probe failed, but more must fail before it is replaced.
    Unhealthy {
        failures: u32,
        output: String,
    },
    Stopped {
        reason: StopReason,
    },
    ImageUnavailable {
        image: String,
        reason: String,
    },
    /// This node cannot provide what the spec requires.
    Impossible {
        what: String,
        reason: String,
    },
    /// The container could not be created: the step that failed, and its error.
    StartFailed {
        step: String,
        error: String,
    },
    /// The shim was killed, and with it the container.
    ShimLost {
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        host_restarted: bool,
    },
    NodeLost {
        node: NodeId,
    },
    /// A singleton was stopped because its node lost contact with the leader, so that a replacement can run.
    LeaseLost,
    /// A one-off to which no client attached in time, so its program never started.
    Unattended,
    /// The program does not exist or cannot be executed.
    NotRun {
        what: String,
        reason: String,
        /// The exit code that a shell would report: 127 or 126.
        code: i32,
    },
    /// The slot has used all attempts of its restart policy.
    GaveUp {
        attempts: u32,
        last: Box<Cause>,
    },
}

/// Serializes an address as text in every format, because serde's binary form cannot be read back inside an internally
/// tagged enum. Data that was written in the binary form is still accepted.
mod as_text {
    use std::net::Ipv4Addr;

    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(address: &Ipv4Addr, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(address)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ipv4Addr, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Written {
            Text(String),
            Bytes([u8; 4]),
        }
        match Written::deserialize(deserializer)? {
            Written::Text(text) => text.parse().map_err(D::Error::custom),
            Written::Bytes(bytes) => Ok(bytes.into()),
        }
    }
}

/// Why a task cannot be placed on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub node: NodeId,
    pub reason: RejectReason,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum RejectReason {
    Down,
    Paused,
    Draining,
    /// The node has no free disk space or inodes.
    DiskFull,
    /// The node is under maintenance.
    Maintenance {
        until: Timestamp,
    },
    /// Billionths of a core.
    Cpu {
        wanted: u64,
        free: u64,
    },
    /// Bytes.
    Memory {
        wanted: u64,
        free: u64,
    },
    HostPort {
        port: u16,
        protocol: Protocol,
        holder: String,
    },
    NoRuntime {
        runtime: String,
    },
    /// No CDI file on the node describes the device: `nvidia.com/gpu=2`, or `nvidia.com/gpu` if it has none of that
    /// class.
    NoDevice {
        device: String,
    },
    /// The node's agent has an earlier release than the spec, and could ignore a part of it.
    OldAgent {
        /// The release that it needs. Records from before 0.8.0 name a feature.
        lacks: String,
    },
    /// Other nodes have the data of its volume.
    VolumeElsewhere {
        volume: VolumeName,
        nodes: Vec<NodeId>,
    },
    /// Other nodes have the data in the source of its bind mount.
    DirectoryElsewhere {
        source: PathBuf,
        nodes: Vec<NodeId>,
    },
    /// A constraint in the service's `deploy.placement` is not met.
    Constraint {
        constraint: String,
        /// The node's actual value.
        has: Option<String>,
    },
    /// The image has no variant that the node's CPU can run.
    WrongArchitecture {
        /// The node's architecture.
        has: String,
        /// The architectures that the image is for.
        image: Vec<String>,
    },
    /// The node already has the service's maximum number of replicas per node.
    MostReplicas {
        most: u32,
    },
}

impl Cause {
    /// The exit code of a task that ended like this, as Docker would report it.
    pub fn exit_code(&self) -> i32 {
        match self {
            Cause::Exited { code } | Cause::NotRun { code, .. } => *code,
            Cause::Signaled { signal } => signal.saturating_add(128),
            Cause::GaveUp { last, .. } | Cause::Backoff { last, .. } => last.exit_code(),
            Cause::OomKilled { .. } | Cause::Unhealthy { .. } | Cause::LeaseLost | Cause::Unattended => 137,
            Cause::Stopped { .. } => 0,
            Cause::ImageUnavailable { .. } | Cause::Impossible { .. } | Cause::StartFailed { .. } => 128,
            _ => 255,
        }
    }

    /// Returns the task's node if it is unreachable, in which case the task's last status may be stale.
    pub fn silent_node(&self) -> Option<&NodeId> {
        match self {
            Cause::NodeDown { node, .. }
            | Cause::Braked { node, .. }
            | Cause::WaitsForLease { node, .. }
            | Cause::InMaintenance { node, .. }
            | Cause::MayStillRun { node, .. } => Some(node),
            _ => None,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Backoff { until, failures, last } => {
                write!(f, "restarts at {until} (failure {failures} in a row: {last})")
            }
            Cause::NoNode { rejections } if rejections.is_empty() => {
                write!(f, "no node has joined yet: start an agent")
            }
            Cause::NoNode { rejections } => {
                write!(f, "no node can take it: ")?;
                let mut separator = "";
                for (node, more, reason) in group_by_reason(rejections) {
                    match more {
                        0 => write!(f, "{separator}{node} {reason}")?,
                        more => write!(f, "{separator}{node} (and {more} more) {reason}")?,
                    }
                    separator = "; ";
                }
                if are_apart(rejections) {
                    write!(f, "; bring its volumes to one node with `rctl volume move`")?;
                }
                Ok(())
            }
            Cause::Predecessor { task } => write!(f, "waits for {task} to stop"),
            Cause::Partner { task } => write!(f, "waits for {task} to run, whose namespaces it shares"),
            Cause::NetworkFull { network, subnet, addresses, wanted } => write!(
                f,
                "network {network} is full: {subnet} has {addresses} usable addresses, and {wanted} are needed; give it a larger subnet"
            ),
            Cause::AddressTaken { network, address, holder } => {
                write!(f, "waits for address {address} of network {network}, which {holder} has")
            }
            Cause::Dependencies { unmet } => write!(f, "waits for {}", Unmet::list(unmet)),
            Cause::NodeDown { node, since, volume, directory } => {
                f.write_str(&node_down(node, &format!("since {since}"), volume.as_ref(), directory.as_deref()))
            }
            Cause::VolumeMissing { volume, found } => write!(f, "waits for the data of volume {volume}: {found}"),
            Cause::VolumeBusy { volume, activity } => write!(f, "waits for volume {volume}, which is {activity}"),
            Cause::Braked { node, until, cold_start: true, .. } => {
                write!(f, "waits for node {node} to return after a cold start")?;
                if let Some(until) = until {
                    write!(f, ", until {until}")?;
                }
                write!(f, "; `rctl cluster release` ends the wait")
            }
            Cause::Braked { node, since, until, cold_start: false } => {
                write!(
                    f,
                    "too many nodes were lost at once, so rescheduling from node {node} is paused since {since}"
                )?;
                if let Some(until) = until {
                    write!(f, " and until {until}")?;
                }
                write!(f, "; `rctl cluster release` resumes it now")
            }
            Cause::WaitsForLease { node, since } => {
                write!(
                    f,
                    "node {node} has been Down since {since}, and a singleton is replaced only when its lease there has expired"
                )
            }
            Cause::InMaintenance { node, until } => {
                write!(
                    f,
                    "node {node} is under maintenance until {until} and does not respond, so the task is not replaced"
                )
            }
            Cause::MayStillRun { node, since } => write!(
                f,
                "node {node} has been Down since {since}, and its container may still run there; if the host is off, confirm that \
                 with `rctl node fence {node}`"
            ),
            Cause::AwaitsAttach { until } => write!(f, "waits for a client to attach, until {until}"),
            Cause::Pulling { image } => write!(f, "pulling image {image}"),
            Cause::Stopping { reason, kill_at } => write!(f, "stopping ({reason}), killed at {kill_at}"),
            Cause::Exited { code } => write!(f, "exited with code {code}"),
            Cause::Signaled { signal } => match signal_name(*signal) {
                Some(name) => write!(f, "killed by {name} (signal {signal})"),
                None => write!(f, "killed by signal {signal}"),
            },
            Cause::OomKilled { limit: Some(limit), .. } => {
                write!(f, "killed by the kernel: out of memory (limit {})", Bytes(*limit))
            }
            Cause::OomKilled { limit: None, largest_container: Some(name) } => {
                write!(f, "killed by the kernel: the host is out of memory, and its largest container is {name}")
            }
            Cause::OomKilled { limit: None, largest_container: None } => {
                write!(f, "killed by the kernel: the host is out of memory")
            }
            Cause::Unhealthy { failures, output } => {
                match failures {
                    0 => write!(f, "its last health probe failed")?,
                    1 => write!(f, "unhealthy: a probe failed")?,
                    _ => write!(f, "unhealthy: {failures} probes in a row failed")?,
                }
                match output.trim() {
                    "" => Ok(()),
                    output => write!(f, ": {output}"),
                }
            }
            Cause::NotReady { reason } => f.write_str(reason),
            Cause::Stopped { reason } => write!(f, "stopped: {reason}"),
            Cause::ImageUnavailable { image, reason } => write!(f, "cannot get image {image}: {reason}"),
            Cause::Impossible { what, reason } | Cause::NotRun { what, reason, .. } => {
                write!(f, "{what} is impossible here: {reason}")
            }
            Cause::StartFailed { step, error } => write!(f, "cannot start: {step}: {error}"),
            Cause::ShimLost { host_restarted: true } => write!(f, "the host was restarted"),
            Cause::ShimLost { host_restarted: false } => write!(f, "its shim was killed, and the container with it"),
            Cause::NodeLost { node } => write!(f, "node {node} was lost"),
            Cause::LeaseLost => {
                write!(f, "its node lost contact with the leader, and an x-singleton must stop in that case")
            }
            Cause::Unattended => write!(f, "no client attached in time, so its program never started"),
            Cause::GaveUp { attempts, last } => f.write_str(&gave_up(*attempts, &last.to_string())),
        }
    }
}

/// The text of [`Cause::GaveUp`]. `last` describes the last failure.
pub fn gave_up(restarts: u32, last: &str) -> String {
    format!("gave up after {restarts} restart{}: {last}", if restarts == 1 { "" } else { "s" })
}

/// Formats [`Cause::NodeDown`]. `when` is `since TIME` or `for DURATION`. The remedy depends on the cluster's copies, and
/// so is among the service's `data_warnings`.
pub fn node_down(node: &NodeId, when: &str, volume: Option<&VolumeName>, directory: Option<&Path>) -> String {
    let data = match (volume, directory) {
        (Some(volume), _) if volume.is_of_replica() => "the data of its anonymous volume".to_owned(),
        (Some(volume), _) => format!("its volume {volume}"),
        (None, Some(source)) => format!("its directory {}", source.display()),
        (None, None) => return format!("node {node} has been Down {when} and no other node can take it"),
    };
    format!("node {node}, which has {data}, has been Down {when}; the replica returns with its host")
}

fn some_names(nodes: &[NodeId]) -> String {
    let names: Vec<&str> = nodes.iter().take(MAX_NAMED_NODES).map(NodeId::as_str).collect();
    names.join(", ") + if nodes.len() > MAX_NAMED_NODES { " and others" } else { "" }
}

impl RejectReason {
    /// Whether the task's data is on other nodes, which waiting does not change.
    pub fn is_data(&self) -> bool {
        matches!(self, Self::VolumeElsewhere { .. } | Self::DirectoryElsewhere { .. })
    }
}

/// Each distinct reason, with its first node and the number of further nodes. Nodes that fail the same constraint are
/// one group, whose actual value is omitted unless they all have it.
fn group_by_reason(rejections: &[Rejection]) -> Vec<(&NodeId, usize, RejectReason)> {
    let is_same = |one: &RejectReason, other: &RejectReason| match (one, other) {
        (RejectReason::Constraint { constraint: a, .. }, RejectReason::Constraint { constraint: b, .. }) => a == b,
        _ => one == other,
    };
    let mut groups: Vec<(&NodeId, usize, RejectReason)> = Vec::new();
    for Rejection { node, reason } in rejections {
        let Some((_, more, shared)) = groups.iter_mut().find(|group| is_same(&group.2, reason)) else {
            groups.push((node, 0, reason.clone()));
            continue;
        };
        *more += 1;
        if *shared != *reason
            && let RejectReason::Constraint { has, .. } = shared
        {
            *has = None;
        }
    }
    groups
}

/// Whether the task's volumes are split so that no node has all of them.
fn are_apart(rejections: &[Rejection]) -> bool {
    let volume = |rejection: &Rejection| match &rejection.reason {
        RejectReason::VolumeElsewhere { volume, .. } => Some(volume.clone()),
        _ => None,
    };
    let lacking: Option<BTreeSet<_>> = rejections.iter().map(volume).collect();
    lacking.is_some_and(|volumes| volumes.len() > 1)
}

impl fmt::Display for RejectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RejectReason::Down => write!(f, "is down"),
            RejectReason::Paused => write!(f, "is paused"),
            RejectReason::DiskFull => write!(f, "has no free disk space or inodes"),
            RejectReason::Draining => write!(f, "is being drained"),
            RejectReason::Maintenance { until } => write!(f, "is under maintenance until {until}"),
            RejectReason::Cpu { wanted, free } => {
                write!(f, "has {} cpus unreserved, {} wanted", Cpus(*free), Cpus(*wanted))
            }
            RejectReason::Memory { wanted, free } => {
                write!(f, "has {} memory unreserved, {} wanted", Bytes(*free), Bytes(*wanted))
            }
            RejectReason::HostPort { port, protocol, holder } => {
                let protocol = if *protocol == Protocol::Tcp { "tcp" } else { "udp" };
                write!(f, "has port {port}/{protocol} taken by {holder}")
            }
            RejectReason::NoRuntime { runtime } => write!(f, "has no runtime {runtime}"),
            RejectReason::NoDevice { device } => write!(f, "has no {device}"),
            RejectReason::OldAgent { lacks } => {
                write!(f, "has an older agent, and this spec needs {lacks}: run `rctl cluster upgrade`")
            }
            RejectReason::VolumeElsewhere { volume, nodes } => {
                write!(f, "lacks the volume {volume}, which is on {}", some_names(nodes))
            }
            RejectReason::DirectoryElsewhere { source, nodes } => {
                write!(f, "lacks the data in {}, which is on {}", source.display(), some_names(nodes))
            }
            RejectReason::Constraint { constraint, has: None } => write!(f, "does not meet {constraint}"),
            RejectReason::Constraint { constraint, has: Some(has) } => {
                write!(f, "does not meet {constraint}: it has {has}")
            }
            RejectReason::WrongArchitecture { has, image } => {
                write!(f, "has the architecture {has}, but the image is only for {}", image.join(", "))
            }
            RejectReason::MostReplicas { most: 1 } => {
                write!(f, "has a replica of it already, and max_replicas_per_node is 1")
            }
            RejectReason::MostReplicas { most } => {
                write!(f, "has {most} replicas of it already, and max_replicas_per_node is {most}")
            }
        }
    }
}

/// The names of signal(7) on x86-64 and arm64.
fn signal_name(signal: i32) -> Option<&'static str> {
    const NAMES: [&str; 32] = [
        "",
        "SIGHUP",
        "SIGINT",
        "SIGQUIT",
        "SIGILL",
        "SIGTRAP",
        "SIGABRT",
        "SIGBUS",
        "SIGFPE",
        "SIGKILL",
        "SIGUSR1",
        "SIGSEGV",
        "SIGUSR2",
        "SIGPIPE",
        "SIGALRM",
        "SIGTERM",
        "SIGSTKFLT",
        "SIGCHLD",
        "SIGCONT",
        "SIGSTOP",
        "SIGTSTP",
        "SIGTTIN",
        "SIGTTOU",
        "SIGURG",
        "SIGXCPU",
        "SIGXFSZ",
        "SIGVTALRM",
        "SIGPROF",
        "SIGWINCH",
        "SIGIO",
        "SIGPWR",
        "SIGSYS",
    ];
    usize::try_from(signal).ok().filter(|n| *n > 0).and_then(|n| NAMES.get(n).copied())
}

/// Why the controller wants a task stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopReason {
    ScaledDown,
    /// It is replaced by a task with a newer spec.
    Updated,
    /// Its service or stack was removed.
    Removed,
    /// Its node is drained, down or removed. The slot moves to another node, unless it is global.
    Moved,
    /// A user requested a restart, or a volume operation or a failed update needs one.
    Restarted,
    /// The container whose namespaces it shares has stopped, or is about to.
    Severed,
    /// A user stopped its service or its plain container.
    Requested,
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            StopReason::ScaledDown => "the service was scaled down",
            StopReason::Updated => "replaced by a newer version",
            StopReason::Removed => "the service was removed",
            StopReason::Moved => "the replica leaves its node",
            StopReason::Restarted => "the replica is restarted",
            StopReason::Severed => "the container whose namespaces it shares ended",
            StopReason::Requested => "requested by a user",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_grouped_by_reason() {
        let message = |reasons: [RejectReason; 3]| {
            let nodes = ["a", "b", "c"].into_iter().map(NodeId::of_host);
            let rejections = nodes.zip(reasons).map(|(node, reason)| Rejection { node, reason }).collect();
            Cause::NoNode { rejections }.to_string()
        };
        let disk = |has: &str| RejectReason::Constraint { constraint: "disk == ssd".into(), has: Some(has.into()) };
        assert_eq!(
            message([disk("hdd"), RejectReason::Down, disk("hdd")]),
            "no node can take it: a (and 1 more) does not meet disk == ssd: it has hdd; b is down"
        );
        assert_eq!(
            message([disk("hdd"), disk("tape"), disk("hdd")]),
            "no node can take it: a (and 2 more) does not meet disk == ssd"
        );
    }
}
