//! Network errors, each with its remedy.

use std::{fmt, io, path::PathBuf};

use roster_model::id::TaskId;

use super::{host::HostError, netem::DelayError, nft::NftError, subnet::Subnet};

/// BR_MAX_PORTS (net/bridge/br_private.h) minus the reserved number that means "no port".
pub const MAX_BRIDGE_PORTS: u32 = 1023;

#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    #[error("the {what} {value:?} cannot be used: {rule}")]
    Config { what: &'static str, value: String, rule: &'static str },
    #[error(
        "the containers' subnet {subnet} collides with {claim} on {interface} of this host; choose another with --subnet"
    )]
    SubnetTaken { subnet: Subnet, claim: String, interface: String },
    #[error(
        "the interface {bridge} exists and is not this network's bridge: {why}; remove it (ip link delete {bridge}) or \
         choose another name with --bridge"
    )]
    BridgeTaken { bridge: String, why: String },
    #[error("no address is left in {subnet}: {used} of {capacity} are in use; choose a larger subnet with --subnet")]
    Exhausted { subnet: Subnet, used: usize, capacity: usize },
    #[error(
        "the bridge {bridge} has {MAX_BRIDGE_PORTS} containers, the Linux maximum for one bridge: run the others on \
         other hosts, or with `network_mode: host`"
    )]
    BridgeFull { bridge: String },
    #[error(
        "the subnet {subnet} of one of its networks collides with {claim} on {interface} of this host; give that network \
         another `subnet`"
    )]
    NetworkTaken { subnet: String, claim: String, interface: String },
    #[error("the controller did not send this node all networks of task {task}")]
    UnknownNetwork { task: TaskId },
    #[error("cannot load the rules of the containers' router: {source}")]
    RouterRules { source: NftError },
    #[error("this host's kernel has no VXLAN: load the module vxlan, or install a kernel that has it")]
    NoTunnels,
    #[error(
        "another program on this host uses UDP port {port}, perhaps another Roster agent: stop it, or choose another port \
         with `rctl cluster set overlay-port=N`"
    )]
    TunnelTaken { port: u16 },
    #[error("cannot count refused connections")]
    RefusalCounters(#[source] NftError),
    #[error("the kernel rejects the tunnel's BPF shortcut, so packets between hosts take the slower path: {0}")]
    Shortcut(#[source] io::Error),
    #[error("cannot check the host's routes for conflicts with a network's addresses: {0}")]
    Routes(#[source] HostError),
    #[error("cannot read the host's DNS servers: {0}")]
    NameServers(#[source] io::Error),
    #[error("cannot {action}: {source}")]
    Netlink { action: String, source: rtnetlink::Error },
    #[error("cannot {action} {}: {source}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot probe other hosts through the tunnel: {0}")]
    Probe(#[source] io::Error),
    #[error("cannot delete TCP conntrack entries: {0}")]
    Conntrack(#[source] io::Error),
    #[error("cannot trigger TCP keepalive probes: {0}")]
    Keepalive(#[source] io::Error),
    #[error("cannot open a netlink socket: {0}")]
    Socket(#[source] io::Error),
    #[error("cannot load the nftables rules of table {table}: {source}")]
    Rules { table: String, source: NftError },
    #[error(transparent)]
    Proxy(#[from] roster_proxy::ProxyError),
    #[error(transparent)]
    Delay(#[from] DelayError),
    #[error("{0}")]
    Several(Errors),
}

/// The errors of an operation that continues after failures; never empty.
#[derive(Debug)]
pub struct Errors(pub Vec<NetworkError>);

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, error) in self.0.iter().enumerate() {
            write!(f, "{}{error}", if position == 0 { "" } else { "; " })?;
        }
        Ok(())
    }
}

impl NetworkError {
    /// Combines the errors into one; `Ok` if there are none.
    pub(super) fn all(mut errors: Vec<NetworkError>) -> Result<(), NetworkError> {
        match errors.len() {
            0 => Ok(()),
            1 => Err(errors.remove(0)),
            _ => Err(NetworkError::Several(Errors(errors))),
        }
    }

    pub(super) fn netlink(action: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> NetworkError {
        move |source| NetworkError::Netlink { action: action.into(), source }
    }

    pub(super) fn file(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> NetworkError {
        move |source| NetworkError::File { action, path: path.into(), source }
    }
}
