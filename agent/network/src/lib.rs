//! One host's container networking, behind [`Network`].
//!
//! It has three parts with their own state. Each uses only those before it.
//!
//! * `firewall`: the host's nftables tables (`rules`), with the published ports.
//! * `bridge`: the host's bridge, with a veth pair and an address (`ipam`) for each namespace on it.
//! * `router`: the namespace that connects containers on networks, with load balancing, the VXLAN and WireGuard tunnel
//!   to other hosts, and the eBPF fast path. A [`Directory`] tells it the containers and each service's backends.
//!
//! [`dns`] is the embedded DNS server, `relay` serves published ports over IPv6, and `faults` injects faults.
//! `failover` moves clients away from unresponsive hosts and removed containers. `http` sends the traffic of `x-balance`
//! and `x-route` through the HTTP proxy.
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

mod backends;
mod bridge;
mod connections;
mod conntrack;
mod directory;
pub mod dns;
pub(crate) mod endpoints;
mod error;
mod failover;
mod faults;
mod firewall;
pub mod host;
mod host_firewall;
mod host_routes;
mod http;
mod ifname;
mod ipam;
mod ipv6;
mod ipv6_addresses;
mod listening;
mod netem;
mod netfilter;
mod netlink;
mod netns;
mod nft;
mod proxy;
mod refusals;
mod relay;
mod repair;
mod resolv_conf;
mod router;
mod rules;
mod sock_diag;
mod subnet;
mod wireguard_keys;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::Arc,
};

use roster_model::{
    id::{ServiceId, TaskId},
    spec::{Names, Protocol},
};
pub use roster_proxy::Statistics as ProxyStatistics;
use roster_util::error::Chain;
use roster_util::task::blocking;
use tokio::sync::{Mutex, MutexGuard, Semaphore, watch};
use tracing::{debug, warn};

pub use self::wireguard_keys::FILE as KEY_FILE;
use self::{
    bridge::Bridge, firewall::Firewall, netfilter::Netfilter, netlink::Netlink, refusals::RefusalCounters,
    router::Router,
};
pub use self::{
    connections::{InboundConnection, MIN_REQUEST_BYTES, ProxyClients, inbound_connections},
    directory::{Announcements, Directory, Host, HttpExposure, RemoteHosts, Replica},
    endpoints::{HostsEntries, NetworkEndpoint, endpoints, shared_names},
    error::{Errors, MAX_BRIDGE_PORTS, NetworkError},
    faults::Faults,
    faults::NetworkFault,
    ifname::{check_table, is_bridge},
    ipv6_addresses::has_ipv6,
    listening::{HostListeners, is_loopback_alias, listener, reachable_ports, tcp_listeners},
    netem::DelayError,
    nft::NftError,
    refusals::Destinations,
    repair::{FirewallWarning, Warnings},
    resolv_conf::ResolvConf,
    rules::Publication,
    subnet::{InvalidSubnet, Subnet},
    wireguard_keys::{Keyring, can_encrypt},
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
    /// The file that keeps the WireGuard key across reboots.
    pub saved_key: Option<PathBuf>,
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
    /// The command that calls [`roster_proxy::serve`], to which its directory is appended.
    pub proxy: Vec<OsString>,
}

impl NetworkConfig {
    fn netns_directory(&self) -> PathBuf {
        self.run_dir.join("netns")
    }

    fn netns_path(&self, task: &TaskId) -> PathBuf {
        self.netns_directory().join(task.as_str())
    }

    fn router_directory(&self) -> PathBuf {
        self.run_dir.join("router")
    }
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
    firewall: Arc<Firewall>,
    bridge: Arc<Bridge>,
    router: Router,
    /// The ports to publish, including backends on unresponsive hosts. `None`: this process has not published any.
    ports: Mutex<Option<Vec<Publication>>>,
    faults: Faults,
    refusals: Mutex<RefusalCounters>,
    warnings: watch::Sender<Vec<String>>,
    tasks: [Mutex<()>; TASK_LOCKS],
    attaching: Semaphore,
}

impl Network {
    /// Adopts the existing state. Creates nothing until the first [`attach`](Self::attach).
    ///
    /// Operates in the network namespace of the calling threads, which must all be in the same one.
    pub async fn open(config: NetworkConfig) -> Result<Self, NetworkError> {
        let invalid = |what, value: &String, rule| NetworkError::Config { what, value: value.clone(), rule };
        ifname::check_bridge(&config.bridge).map_err(|rule| invalid("bridge name", &config.bridge, rule))?;
        ifname::check_table(&config.table).map_err(|rule| invalid("table name", &config.table, rule))?;
        let netlink = Netlink::open().map_err(NetworkError::Socket)?;
        let firewall = Arc::new(Firewall::open(&config, netlink.clone()));
        let bridge = Arc::new(Bridge::open(config.clone(), netlink.clone(), firewall.clone()).await?);
        Ok(Self {
            router: Router::new(config.clone(), netlink, bridge.clone(), firewall.clone()),
            firewall,
            bridge,
            ports: Mutex::default(),
            faults: Faults::new(&config),
            refusals: Mutex::default(),
            warnings: watch::Sender::default(),
            tasks: std::array::from_fn(|_| Mutex::default()),
            attaching: Semaphore::new(MAX_CONCURRENT_ATTACHES),
            config,
        })
    }

    /// Gives the task a namespace of its own with `lo`, `eth0`, an address and a default route.
    pub async fn attach(&self, task: &TaskId) -> Result<Attachment, NetworkError> {
        let _lock = self.lock_task(task).await;
        let _permit = self.attaching.acquire().await.expect("the semaphore is never closed");
        let bridge = self.bridge.ensure().await?;
        let path = self.config.netns_path(task);
        let netns = netns::open_or_create(path.clone(), netns::ON_BRIDGE)
            .await
            .map_err(NetworkError::file("create or open the network namespace", &path))?;
        let name = ifname::veth(&self.config.bridge, task);
        let address = match self.bridge.existing_pair(&name, bridge, &netns).await? {
            Some(address) => address,
            None => self.bridge.add_pair(&name, bridge, &netns).await?,
        };
        let (alias, whose) = (ifname::alias(task), format!("task {task}"));
        tokio::try_join!(
            self.bridge.set_port(&name, &alias),
            self.bridge.configure(&name, &netns.netlink, address, &whose)
        )?;
        Ok(Attachment { netns: path, address, host: self.config.subnet.gateway() })
    }

    /// Gives the task a namespace of its own whose `eth0` has an address on each of its networks.
    pub async fn join(
        &self,
        task: &TaskId,
        stack: &str,
        endpoints: &[NetworkEndpoint],
        names: &Names,
    ) -> Result<Attachment, NetworkError> {
        let _lock = self.lock_task(task).await;
        let _permit = self.attaching.acquire().await.expect("the semaphore is never closed");
        self.router.join(task, stack, endpoints, names).await
    }

    /// Lets a host-network task use this network's gateway as its DNS server.
    pub async fn join_dns(&self, task: &TaskId, stack: &str, endpoint: &NetworkEndpoint) -> Result<(), NetworkError> {
        let _lock = self.lock_task(task).await;
        self.router.join_dns(task, stack, endpoint).await
    }

    /// Sets the DNS records, virtual addresses and routes that containers on networks see.
    pub async fn apply_directory(&self, directory: &Directory) -> Result<(), NetworkError> {
        // A published port must lead to its replicas again before the proxy stops taking its connections.
        let released = match self.router.release_ports(&directory.http).await {
            true => self.publish_again().await.map(drop),
            false => Ok(()),
        };
        self.router.apply_directory(directory).await.and(released)
    }

    /// Publishes exactly these ports on the host.
    pub async fn publish(&self, ports: &[Publication]) -> Result<(), NetworkError> {
        let mut wanted = self.ports.lock().await;
        self.publish_responsive(wanted.insert(ports.to_vec())).await.map(drop)
    }

    /// Reads the host's firewall once, and returns a lookup of the other program, if any, that publishes a port.
    pub async fn publishers(&self) -> Result<impl Fn(u16, Protocol, Option<IpAddr>) -> Option<String>, NetworkError> {
        self.firewall.publishers().await
    }

    /// Counts the requests to exactly these tasks, and returns each one's total.
    pub async fn count_requests(&self, tasks: &BTreeSet<TaskId>) -> Result<BTreeMap<TaskId, u64>, NetworkError> {
        self.router.count_requests(tasks).await
    }

    /// Counts the refused connections to exactly these services, and returns each one's total.
    pub async fn count_refusals(
        &self,
        services: &BTreeMap<ServiceId, Destinations>,
    ) -> Result<BTreeMap<ServiceId, u64>, NetworkError> {
        let (netfilter, table) =
            (Netfilter::open().map_err(NetworkError::Socket)?, format!("{}_refusals", self.config.table));
        let on_host = self.refusals.lock().await.read(&netfilter, None, &table, services).await;
        let mut totals = on_host.map_err(NetworkError::RefusalCounters)?;
        for (service, count) in self.router.count_refusals(services).await? {
            *totals.entry(service).or_default() += count;
        }
        Ok(totals)
    }

    /// Removes whatever exists of the task's interfaces and namespace. Continues after errors and returns all of them.
    pub async fn detach(&self, task: &TaskId) -> Result<(), NetworkError> {
        let _lock = self.lock_task(task).await;
        let mut errors = Vec::new();
        let name = ifname::veth(&self.config.bridge, task);
        errors.extend(self.bridge.delete_pair(&name).await.err());
        let path = self.config.netns_path(task);
        let removed =
            blocking(move || netns::remove(&path).map_err(NetworkError::file("remove the network namespace", path)));
        errors.extend(removed.await.err());
        errors.extend(self.router.leave(task).await.err());
        NetworkError::all(errors)
    }

    /// All tasks that have any network state, sorted.
    pub async fn attached(&self) -> Result<Vec<TaskId>, NetworkError> {
        let directory = self.config.netns_directory();
        let names = blocking(move || netns::names(&directory).map_err(NetworkError::file("list", directory))).await?;
        // A name that is not a task ID was not created by the agent.
        let mut tasks: Vec<TaskId> = names.into_iter().filter_map(|name| TaskId::new(name).ok()).collect();
        let links = self.bridge.links().await?;
        tasks.extend(links.iter().filter_map(|link| self.bridge.task_of(link)));
        // A task's DNS settings are written before its namespace exists and deleted after it. An agent that exits in
        // between leaves only these settings, which would keep its networks routed forever.
        tasks.extend(self.router.connected()?.into_keys());
        tasks.sort_unstable();
        tasks.dedup();
        Ok(tasks)
    }

    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    pub fn keyring(&self) -> &Keyring {
        &self.router.keyring
    }

    /// Whether a problem on this host keeps its containers from reaching those on other hosts.
    pub fn is_cut_off(&self) -> watch::Receiver<bool> {
        self.router.is_cut_off.subscribe()
    }

    /// What other hosts have announced since this one lost its leader.
    pub fn announcements(&self) -> watch::Receiver<Announcements> {
        self.router.announcements.subscribe()
    }

    /// The settings for a container's `/etc/resolv.conf`.
    pub fn resolv_conf(&self) -> Result<ResolvConf, NetworkError> {
        ResolvConf::of_host(&self.config.dns, self.config.subnet.gateway()).map_err(NetworkError::NameServers)
    }

    /// The DNS servers that the host or its containers use, except one on the bridge's own address.
    pub fn dns_servers(&self) -> Result<Vec<Ipv4Addr>, NetworkError> {
        let mut servers = ResolvConf::all_servers().map_err(NetworkError::NameServers)?;
        servers.extend(&self.config.dns);
        servers.retain(|server| *server != self.config.subnet.gateway());
        Ok(servers)
    }

    pub fn bridge_subnet(&self) -> Subnet {
        self.config.subnet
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
        *self.ports.lock().await = None;
        errors.extend(self.faults().end_all().await.err());
        errors.extend(self.count_refusals(&BTreeMap::new()).await.err());
        errors.extend(self.router.remove().await.err());
        errors.extend(self.bridge.remove().await);
        let directory = self.config.netns_directory();
        match fs::remove_dir(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                errors.push(NetworkError::file("remove", directory)(error));
            }
            _ => {}
        }
        NetworkError::all(errors)
    }

    async fn lock_task(&self, task: &TaskId) -> MutexGuard<'_, ()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(task);
        self.tasks[hash as usize % TASK_LOCKS].lock().await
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

#[cfg(test)]
mod tests;
