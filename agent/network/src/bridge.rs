//! The host resources that all containers share: the bridge with its address, two sysctls, and the nftables rules.
//!
//! They are created when the first container needs them. The same steps repair them, and each reports what was missing.

mod veth;

use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
};

use roster_model::id::TaskId;
use rtnetlink::{RouteMessageBuilder, packet_route::route::RouteScope};
use tokio::sync::Mutex;

use super::{
    NetworkConfig, NetworkError,
    firewall::Firewall,
    ifname,
    ipam::Ipam,
    netlink::{Link, Netlink},
    subnet::{self, Claim},
};
use crate::host;

const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

/// The bridge's interface index, and what had to be created or restored.
#[derive(Debug)]
struct Prepared {
    index: u32,
    missing: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Bridge {
    config: NetworkConfig,
    netlink: Netlink,
    firewall: Arc<Firewall>,
    ipam: Ipam,
    /// Whether this process has verified or created the bridge, forwarding and the base rules.
    prepared: Mutex<bool>,
    /// Held while a veth pair is deleted.
    deleting: Mutex<()>,
}

impl Bridge {
    /// Reads the addresses in use from the kernel. Creates nothing.
    pub(crate) async fn open(
        config: NetworkConfig,
        netlink: Netlink,
        firewall: Arc<Firewall>,
    ) -> Result<Self, NetworkError> {
        let ipam = Ipam::new(config.subnet);
        let bridge = Self { config, netlink, firewall, ipam, prepared: Mutex::new(false), deleting: Mutex::default() };
        bridge.read_addresses().await?;
        bridge.ipam.pool().begin_after_highest();
        bridge.delete_flows_of_earlier_agents().await?;
        Ok(bridge)
    }

    pub(crate) async fn is_prepared(&self) -> bool {
        *self.prepared.lock().await
    }

    /// Repairs the bridge, sysctls and rules. Returns what was missing.
    pub(crate) async fn repair(&self) -> Result<Vec<String>, NetworkError> {
        let prepared = self.prepared.lock().await;
        if *prepared && !self.is_reachable() {
            let link = self.link(&self.config.bridge).await?;
            return Ok(self.prepare(link).await?.missing);
        }
        let is_loaded = self.firewall.is_loaded().await;
        let missing = if is_loaded { self.firewall.restore_rules().await? } else { None };
        Ok(missing.into_iter().collect())
    }

    /// Whether the host forwards the containers' traffic and routes to them through their bridge.
    pub(crate) fn is_reachable(&self) -> bool {
        let subnet = self.config.subnet;
        self.settings().iter().all(|setting| is_on(setting).is_ok_and(|is_on| is_on))
            && source_toward(subnet.first()) == Some(subnet.gateway())
    }

    /// The task that owns this veth, if it belongs to this network. Another agent's veths have different names.
    pub(crate) fn task_of(&self, link: &Link) -> Option<TaskId> {
        let task = ifname::task_of(link.alias.as_deref()?)?;
        (ifname::veth(&self.config.bridge, &task) == link.name).then_some(task)
    }

    pub(crate) async fn link(&self, name: &str) -> Result<Option<Link>, NetworkError> {
        self.netlink.link(name).await.map_err(NetworkError::netlink(format!("look up the interface {name}")))
    }

    pub(crate) async fn links(&self) -> Result<Vec<Link>, NetworkError> {
        self.netlink.links().await.map_err(NetworkError::netlink("list the host's interfaces"))
    }

    /// Removes the bridge and the rules. Continues after errors and returns all of them.
    pub(crate) async fn remove(&self) -> Vec<NetworkError> {
        let mut prepared = self.prepared.lock().await;
        *prepared = false;
        let bridge = self.remove_bridge().await.err();
        // Remove the rules last: they protect the host for as long as the bridge exists.
        bridge.into_iter().chain(self.firewall.remove().await.err()).collect()
    }

    /// Creates any missing shared resources and returns the bridge's interface index.
    pub(crate) async fn ensure(&self) -> Result<u32, NetworkError> {
        let mut prepared = self.prepared.lock().await;
        let link = self.link(&self.config.bridge).await?;
        if let Some(link) = &link
            && *prepared
        {
            return Ok(link.index);
        }
        *prepared = false;
        let index = self.prepare(link).await?.index;
        *prepared = true;
        Ok(index)
    }

    async fn prepare(&self, link: Option<Link>) -> Result<Prepared, NetworkError> {
        let NetworkConfig { bridge, subnet, .. } = &self.config;
        let mut missing = Vec::new();
        let index = match link {
            Some(link) => {
                if let Some(why) = self.foreign(&link).await? {
                    return Err(NetworkError::BridgeTaken { bridge: bridge.clone(), why });
                }
                self.check_subnet(Some(link.index)).await?;
                if !link.is_up {
                    missing.push(format!("{bridge} was down"));
                }
                link.index
            }
            None => {
                self.check_subnet(None).await?;
                missing.push(format!("there was no bridge {bridge}"));
                self.make_bridge().await?
            }
        };
        // Load the rules before the bridge gets an address and route_localnet, because they protect the host from it.
        missing.extend(self.firewall.restore_rules().await?);
        let (address, prefix) = (subnet.gateway(), subnet.prefix());
        let added = self.netlink.add_address(index, address, prefix).await;
        if added.map_err(NetworkError::netlink(format!("give the bridge {bridge} its address")))? {
            missing.push(format!("{bridge} had no address {address}/{prefix}"));
        }
        self.netlink.set_up(index).await.map_err(NetworkError::netlink(format!("set the bridge {bridge} up")))?;
        if self.restore_route(index).await? {
            missing.push(format!("there was no route to {subnet} on {bridge}"));
        }
        for setting in self.settings() {
            if enable(&setting)? {
                missing.push(format!("{} was 0", setting_name(&setting)));
            }
        }
        let directory = self.config.netns_directory();
        fs::create_dir_all(&directory).map_err(NetworkError::file("create the directory", directory))?;
        Ok(Prepared { index, missing })
    }

    /// Returns whether the route was missing. The kernel adds it only with the address, or when the bridge comes up.
    async fn restore_route(&self, index: u32) -> Result<bool, NetworkError> {
        let subnet = self.config.subnet;
        let routes = self.netlink.routes().await.map_err(NetworkError::netlink("list the host's routes"))?;
        if routes
            .iter()
            .any(|route| (route.interface, route.address, route.prefix) == (index, subnet.network(), subnet.prefix()))
        {
            return Ok(false);
        }
        let route = RouteMessageBuilder::<std::net::Ipv4Addr>::new_static()
            .destination_prefix(subnet.network(), subnet.prefix())
            .output_interface(index)
            .pref_source(subnet.gateway())
            .scope(RouteScope::Link);
        self.netlink.set_route(route).await.map_err(NetworkError::netlink("restore the bridge's route"))?;
        Ok(true)
    }

    /// The two sysctls that must be on for containers to be reachable.
    fn settings(&self) -> [PathBuf; 2] {
        [FORWARDING.into(), format!("/proc/sys/net/ipv4/conf/{}/route_localnet", self.config.bridge).into()]
    }

    /// Creates the bridge and reattaches the veths that a deleted bridge left behind.
    async fn make_bridge(&self) -> Result<u32, NetworkError> {
        let bridge = &self.config.bridge;
        let added = self.netlink.add_bridge(bridge, self.config.subnet.gateway()).await;
        added.map_err(NetworkError::netlink(format!("create the bridge {bridge}")))?;
        let made = self.link(bridge).await?;
        let made = made
            .ok_or_else(|| NetworkError::netlink("find the newly created bridge")(rtnetlink::Error::RequestFailed))?;
        for link in self.links().await? {
            let Some(task) = self.task_of(&link) else { continue };
            self.connect(&link.name, made.index).await?;
            self.set_port(&link.name, &ifname::alias(&task)).await?;
        }
        Ok(made.index)
    }

    /// The reason, if any, why an interface with the bridge's name cannot be used as the bridge.
    async fn foreign(&self, link: &Link) -> Result<Option<String>, NetworkError> {
        if !link.is_bridge {
            return Ok(Some("it is not a bridge".to_owned()));
        }
        let claims = self.netlink.addresses().await.map_err(NetworkError::netlink("list the host's addresses"))?;
        let own = (self.config.subnet.gateway(), self.config.subnet.prefix());
        let mut others = claims.iter().filter(|claim| claim.interface == link.index);
        Ok(others.find(|claim| (claim.address, claim.prefix) != own).map(|claim| format!("it has {claim}")))
    }

    async fn check_subnet(&self, own: Option<u32>) -> Result<(), NetworkError> {
        let claims = self.claims().await?;
        let subnet = self.config.subnet;
        let Some(claim) = subnet::collision(subnet, own, &claims) else { return Ok(()) };
        let interface = self.interface(claim).await?;
        Err(NetworkError::SubnetTaken { subnet, claim: claim.to_string(), interface })
    }

    pub(super) async fn claims(&self) -> Result<Vec<Claim>, NetworkError> {
        let mut claims = self.netlink.addresses().await.map_err(NetworkError::netlink("list the host's addresses"))?;
        claims.extend(self.netlink.routes().await.map_err(NetworkError::netlink("list the host's routes"))?);
        Ok(claims)
    }

    pub(super) async fn interface(&self, claim: &Claim) -> Result<String, NetworkError> {
        let found = self.links().await?.into_iter().find(|link| link.index == claim.interface).map(|link| link.name);
        Ok(found.unwrap_or_else(|| format!("interface {}", claim.interface)))
    }

    async fn remove_bridge(&self) -> Result<(), NetworkError> {
        let bridge = &self.config.bridge;
        let Some(link) = self.link(bridge).await? else { return Ok(()) };
        // Do not remove another program's interface; none of our veths can be attached to it.
        if self.foreign(&link).await?.is_some() {
            return Ok(());
        }
        // Delete orphaned veth pairs that no task refers to any more.
        let ports = self.links().await?.into_iter().filter(|port| port.controller == Some(link.index));
        for port in ports.filter(|port| port.mac.is_some_and(|mac| ifname::address_of(&port.name, mac).is_some())) {
            self.delete_pair(&port.name).await?;
        }
        self.netlink.delete_link(bridge).await.map_err(NetworkError::netlink(format!("delete the bridge {bridge}")))
    }
}

/// Enables a sysctl and returns whether it was off.
fn enable(path: &Path) -> Result<bool, NetworkError> {
    let is_off = !is_on(path).map_err(NetworkError::file("read", path))?;
    if is_off {
        fs::write(path, "1").map_err(NetworkError::file("turn on", path))?;
        tracing::info!(setting = %setting_name(path), "enabled a sysctl that containers need to be reachable");
    }
    Ok(is_off)
}

pub(super) fn is_on(path: &Path) -> std::io::Result<bool> {
    Ok(fs::read_to_string(path)?.trim() != "0")
}

fn setting_name(path: &Path) -> String {
    path.strip_prefix("/proc/sys").unwrap_or(path).display().to_string().replace('/', ".")
}

/// The source address that the kernel would use to reach `address`. No packet is sent.
pub(super) fn source_toward(address: Ipv4Addr) -> Option<Ipv4Addr> {
    const ANY_PORT: u16 = 9;
    host::source_toward((address, ANY_PORT).into())
}
