//! One host's container networking, behind [`Network`].
//!
//! * `bridge`, `netns`, `veth` and `ipam`: the host's bridge, and a namespace, a veth pair and an address per task.
//! * `router`: the namespace that connects containers on networks, with load balancing, the VXLAN and WireGuard tunnel
//!   to other hosts, and the eBPF fast path. A [`Directory`] tells it the containers and each service's backends.
//! * [`dns`]: the embedded DNS server. `publish`, `rules` and `relay`: published ports. `faults`: fault injection.
//!
//! The kernel is the source of truth: a task's namespace is a bind mount under `run_dir/netns` named after the task,
//! the name of its host-side veth is derived from the task ID, and its IP address is encoded in that veth's MAC address
//! (`ifname`). So a restarted agent finds everything again.
//!
//! Guarantees: every operation is idempotent and completes what an earlier call left half done; no two containers get
//! the same address; publishing replaces all ports atomically; containers cannot reach services on the host's loopback
//! (`rules`); whatever other programs remove of this state is restored (`repair`).
//!
//! Enables `net.ipv4.ip_forward` and leaves it on, because other programs may have come to rely on it. Deliberately
//! absent: overriding another firewall on the host. Rules that drop container traffic are reported with a remedy
//! (`host_firewall`).

mod bridge;
mod conntrack;
mod directory;
pub mod dns;
pub(crate) mod endpoints;
mod error;
mod faults;
pub mod host;
mod host_firewall;
mod ifname;
mod ipam;
mod ipv6;
mod ipv6_addresses;
mod listening;
mod netfilter;
mod netlink;
mod netns;
mod nft;
mod publish;
mod relay;
mod repair;
mod resolv_conf;
mod router;
mod rules;
mod subnet;
mod veth;
mod wireguard_keys;

use std::{
    ffi::OsString,
    fs,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io,
    net::Ipv4Addr,
    path::PathBuf,
    sync::{Mutex as SyncMutex, MutexGuard as SyncMutexGuard, PoisonError},
};

use roster_model::id::TaskId;
use roster_util::error::Chain;
use tokio::sync::{Mutex, MutexGuard, Semaphore, watch};
use tracing::{debug, warn};

pub use self::wireguard_keys::FILE as KEY_FILE;
pub use self::{
    directory::{Directory, Host, RemoteHosts, Replica},
    endpoints::{NetworkEndpoint, endpoints},
    error::{Errors, MAX_BRIDGE_PORTS, NetworkError},
    faults::Faults,
    faults::{DelayError, NetworkFault},
    ifname::is_bridge,
    ipv6_addresses::has_ipv6,
    listening::{listener, listening, listening_ports},
    nft::NftError,
    repair::Warnings,
    resolv_conf::ResolvConf,
    rules::Publication,
    subnet::{InvalidSubnet, Subnet},
    wireguard_keys::Keyring,
};
use self::{
    host_firewall::HostFirewall,
    ipam::Ipam,
    netfilter::{IPV4, IPV6, Netfilter},
    netlink::{Link, Netlink},
    router::Routing,
    rules::{Scope, TunnelPeers},
};

/// Maximum concurrent attaches. More would only contend for the kernel's single network configuration lock.
const MAX_CONCURRENT_ATTACHES: usize = 16;

/// Number of striped locks, chosen by the hash of the task ID. They serialize calls for the same task.
const TASK_LOCKS: usize = 64;

#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// The bridge's name, 1 to 15 characters.
    pub bridge: String,
    pub subnet: Subnet,
    /// Namespaces are mounted in `run_dir/netns`.
    pub run_dir: PathBuf,
    /// The nftables table, of family `ip`, that belongs to this network alone.
    pub table: String,
    /// DNS servers for containers. Empty: use the host's.
    pub dns: Vec<Ipv4Addr>,
    /// The tunnel's address, if the operator has set it. Behind NAT it is on none of this host's interfaces.
    pub advertise: Option<Ipv4Addr>,
    /// Whether busy connections may bypass the router's rules.
    pub fast_path: bool,
    /// The command that calls [`dns::serve`]. The server's directory is appended as an argument and is also its
    /// working directory.
    pub name_server: Vec<OsString>,
}

/// A task's network attachment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The namespace file to pass to setns(2).
    pub netns: PathBuf,
    pub address: Ipv4Addr,
    /// The host's address as seen from the container.
    pub host: Ipv4Addr,
}

#[derive(Debug)]
pub struct Network {
    config: NetworkConfig,
    scope: Scope,
    netlink: Netlink,
    ipam: Ipam,
    keyring: Keyring,
    faults: Faults,
    /// Whether this process has verified or created the bridge, forwarding and the base rules.
    prepared: Mutex<bool>,
    rules: Mutex<Rules>,
    /// Cached analysis of other programs' rules, with the number of foreign ruleset changes at the time it was read.
    others: Mutex<Option<(u32, HostFirewall)>>,
    warnings: watch::Sender<Vec<String>>,
    is_cut_off: watch::Sender<bool>,
    tasks: [Mutex<()>; TASK_LOCKS],
    attaching: Semaphore,
    deleting: Mutex<()>,
    routing: Mutex<Routing>,
    /// The subnets routed through the router, for callers that must not wait for the `routing` lock.
    routed: SyncMutex<Vec<Subnet>>,
}

#[derive(Debug)]
struct Rules {
    loaded: nft::Loaded,
    /// The IPv6 rules; `None` if there are none.
    loaded6: Option<nft::Loaded>,
    /// The port of [`relay`] that the IPv6 rules use.
    relay: Option<u16>,
    /// The ports published last. `None`: this process has not published any yet.
    ports: Option<Vec<Publication>>,
    /// The hosts that may send to the tunnel. `None`: unchanged from an earlier agent.
    hosts: Option<TunnelPeers>,
}

impl Network {
    /// Adopts the existing state. Creates nothing until the first [`attach`](Self::attach).
    ///
    /// Operates in the network namespace of the calling threads, which must all be in the same one.
    pub async fn open(config: NetworkConfig) -> Result<Self, NetworkError> {
        let invalid = |what, value: &String, rule| NetworkError::Config { what, value: value.clone(), rule };
        ifname::check_bridge(&config.bridge).map_err(|rule| invalid("bridge name", &config.bridge, rule))?;
        ifname::check_table(&config.table).map_err(|rule| invalid("table name", &config.table, rule))?;
        let scope = Scope { table: config.table.clone(), bridge: config.bridge.clone(), subnet: config.subnet };
        if let Err(error) = nft::delete_chain(IPV4, &config.table, rules::OBSOLETE_CHAIN) {
            warn!(
                "cannot delete an earlier agent's chain {} from the nftables table {}: {error}",
                rules::OBSOLETE_CHAIN,
                config.table
            );
        }
        let network = Self {
            scope,
            netlink: Netlink::open().map_err(NetworkError::Socket)?,
            ipam: Ipam::new(config.subnet),
            keyring: Keyring::open(&config.run_dir),
            faults: Faults::new(&config),
            prepared: Mutex::new(false),
            rules: Mutex::new(Rules {
                loaded: nft::Loaded::new(IPV4, &config.table),
                loaded6: None,
                relay: None,
                ports: None,
                hosts: None,
            }),
            others: Mutex::default(),
            warnings: watch::Sender::default(),
            is_cut_off: watch::Sender::default(),
            tasks: std::array::from_fn(|_| Mutex::default()),
            attaching: Semaphore::new(MAX_CONCURRENT_ATTACHES),
            deleting: Mutex::default(),
            routing: Mutex::default(),
            routed: SyncMutex::default(),
            config,
        };
        network.read_addresses().await?;
        network.ipam.pool().begin_after_highest();
        network.delete_flows_of_earlier_agents().await?;
        Ok(network)
    }

    /// Gives the task a namespace of its own with `lo`, `eth0`, an address and a default route.
    pub async fn attach(&self, task: &TaskId) -> Result<Attachment, NetworkError> {
        let _turn = self.turn(task).await;
        let _permit = self.attaching.acquire().await.expect("the semaphore is never closed");
        let bridge = self.bridge().await?;
        let path = self.netns_path(task);
        let netns = netns::open_or_create(path.clone(), netns::ON_BRIDGE)
            .await
            .map_err(NetworkError::file("create or open the network namespace", &path))?;
        let name = ifname::veth(&self.config.bridge, task);
        let address = match self.existing_pair(&name, bridge, &netns).await? {
            Some(address) => address,
            None => self.add_pair(&name, bridge, &netns).await?,
        };
        let (alias, whose) = (ifname::alias(task), format!("task {task}"));
        tokio::try_join!(self.set_port(&name, &alias), self.configure(&netns.netlink, address, &whose))?;
        Ok(Attachment { netns: path, address, host: self.config.subnet.gateway() })
    }

    /// Removes whatever exists of the task's interfaces and namespace. Continues after errors and returns all of them.
    pub async fn detach(&self, task: &TaskId) -> Result<(), NetworkError> {
        let _turn = self.turn(task).await;
        let mut errors = Vec::new();
        let name = ifname::veth(&self.config.bridge, task);
        errors.extend(self.delete_pair(&name).await.err());
        let path = self.netns_path(task);
        let removed =
            blocking(move || netns::remove(&path).map_err(NetworkError::file("remove the network namespace", path)));
        errors.extend(removed.await.err());
        errors.extend(self.leave(task).await.err());
        NetworkError::all(errors)
    }

    /// All tasks that have any network state, sorted.
    pub async fn attached(&self) -> Result<Vec<TaskId>, NetworkError> {
        let directory = self.netns_directory();
        let names = blocking(move || netns::names(&directory).map_err(NetworkError::file("list", directory))).await?;
        // A name that is not a task ID was not created by the agent.
        let mut tasks: Vec<TaskId> = names.into_iter().filter_map(|name| TaskId::new(name).ok()).collect();
        let links = self.links().await?;
        tasks.extend(links.iter().filter_map(|link| self.task_of(link)));
        // A task's DNS settings are written before its namespace exists and deleted after it. An agent that exits in
        // between leaves only these settings, which would keep the router alive forever.
        tasks.extend(self.connected()?.into_keys());
        tasks.sort_unstable();
        tasks.dedup();
        Ok(tasks)
    }

    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    fn routed(&self) -> SyncMutexGuard<'_, Vec<Subnet>> {
        // Poisoning is harmless: the list is only ever replaced as a whole.
        self.routed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a problem on this host keeps its containers from reaching those on other hosts.
    pub fn is_cut_off(&self) -> watch::Receiver<bool> {
        self.is_cut_off.subscribe()
    }

    /// The settings for a container's `/etc/resolv.conf`.
    pub fn resolv_conf(&self) -> Result<ResolvConf, NetworkError> {
        ResolvConf::of_host(&self.config.dns, self.config.subnet.gateway()).map_err(NetworkError::NameServers)
    }

    /// Removes all network state. Continues after errors and returns all of them.
    pub async fn remove(&self) -> Result<(), NetworkError> {
        let mut errors = Vec::new();
        match self.attached().await {
            Ok(tasks) => {
                let results = futures::future::join_all(tasks.iter().map(|task| self.detach(task))).await;
                errors.extend(results.into_iter().filter_map(Result::err));
            }
            Err(error) => errors.push(error),
        }
        errors.extend(self.faults().end_all().await.err());
        errors.extend(self.close_router(&mut *self.routing.lock().await).await.err());
        let mut prepared = self.prepared.lock().await;
        *prepared = false;
        errors.extend(self.remove_bridge().await.err());
        // Remove the rules last: they protect the host for as long as the bridge exists.
        let mut rules = self.rules.lock().await;
        rules.loaded.forget();
        rules.loaded6 = None;
        rules.ports = None;
        rules.hosts = None;
        let has_ipv6 = Netfilter::open().and_then(|socket| nft::has_table(&socket, IPV6, &self.config.table));
        let removed = match has_ipv6 {
            Ok(has_ipv6) => nft::load(&self.scope.removal(has_ipv6)).await,
            Err(error) => Err(NftError::Kernel(error)),
        };
        errors.extend(removed.map_err(|source| self.rules_error(source)).err());
        let directory = self.netns_directory();
        match fs::remove_dir(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                errors.push(NetworkError::file("remove", directory)(error));
            }
            _ => {}
        }
        NetworkError::all(errors)
    }

    /// The task that owns this veth, if it belongs to this network. Another agent's veths have different names.
    fn task_of(&self, link: &Link) -> Option<TaskId> {
        let task = ifname::task_of(link.alias.as_deref()?)?;
        (ifname::veth(&self.config.bridge, &task) == link.name).then_some(task)
    }

    async fn link(&self, name: &str) -> Result<Option<Link>, NetworkError> {
        self.netlink.link(name).await.map_err(NetworkError::netlink(format!("look up the interface {name}")))
    }

    async fn links(&self) -> Result<Vec<Link>, NetworkError> {
        self.netlink.links().await.map_err(NetworkError::netlink("list the host's interfaces"))
    }

    fn netns_directory(&self) -> PathBuf {
        self.config.run_dir.join("netns")
    }

    fn netns_path(&self, task: &TaskId) -> PathBuf {
        self.netns_directory().join(task.as_str())
    }

    async fn turn(&self, task: &TaskId) -> MutexGuard<'_, ()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(task);
        self.tasks[hash as usize % TASK_LOCKS].lock().await
    }

    fn rules_error(&self, source: NftError) -> NetworkError {
        NetworkError::Rules { table: self.config.table.clone(), source }
    }
}

/// Deletes conntrack entries. A failure is only logged: it affects just clients that keep sending from one port.
async fn delete_flows(end: impl FnOnce() -> io::Result<usize> + Send + 'static) {
    match blocking(end).await {
        Ok(0) => {}
        Ok(count) => debug!(count, "deleted stale UDP conntrack entries"),
        Err(error) => {
            warn!(
                "cannot delete UDP conntrack entries: {}; active clients may not reach a new container",
                Chain(&error)
            );
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("the work does not panic and is not cancelled")
}

#[cfg(test)]
mod tests;
