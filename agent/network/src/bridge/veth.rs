//! The veth pair that connects a namespace to its host: one end is a port of the bridge, the other is inside the
//! namespace and has an address in the container subnet.

use std::{net::Ipv4Addr, os::fd::AsFd};

use nix::errno::Errno;

use super::Bridge;
use crate::{
    NetworkError, conntrack, delete_flows, ifname, ipv6_addresses,
    netfilter::Netfilter,
    netlink::{self, Netlink, VethPair},
    netns::Netns,
};

/// The MTU used when there is no default route.
const DEFAULT_MTU: u32 = 1500;
/// The size that RFC 791 requires every host to accept.
const MIN_MTU: u32 = 576;
/// The maximum size of an IPv4 packet. Loopback's MTU is larger.
const MAX_MTU: u32 = 65535;

impl Bridge {
    /// Returns the address of a veth pair that an earlier call left in this namespace, and reattaches it to the bridge.
    /// A pair whose other end is not in the namespace is deleted.
    pub(crate) async fn existing_pair(
        &self,
        name: &str,
        bridge: u32,
        netns: &Netns,
    ) -> Result<Option<Ipv4Addr>, NetworkError> {
        if netns.is_new {
            return Ok(None);
        }
        let Some(link) = self.link(name).await? else { return Ok(None) };
        let address = link.mac.and_then(|mac| ifname::address_of(name, mac));
        let inside = netns.netlink.link(ifname::CONTAINER_INTERFACE).await;
        let inside = inside.map_err(NetworkError::netlink("look up the container's interface"))?;
        match address.filter(|address| self.config.subnet.contains(*address)) {
            Some(address) if inside.is_some_and(|link| link.mac == Some(ifname::container_mac(address))) => {
                if link.controller != Some(bridge) {
                    self.connect(name, bridge).await?;
                }
                self.ipam.pool().settle(address);
                Ok(Some(address))
            }
            _ => self.delete_pair(name).await.map(|()| None),
        }
    }

    pub(crate) async fn add_pair(&self, name: &str, bridge: u32, netns: &Netns) -> Result<Ipv4Addr, NetworkError> {
        let address = self.take_address().await?;
        let mtu = self.mtu().await.inspect_err(|_| self.ipam.pool().release(address))?;
        let pair = || VethPair { name, bridge: Some(bridge), address, netns: netns.file.as_fd(), mtu };
        let mut result = self.netlink.add_pair(pair()).await;
        if let Err(error) = &result
            && netlink::errno(error) == Some(Errno::EEXIST)
        {
            // A veth with this name exists, but its peer is in a namespace that has lost its name.
            let deleted = self.delete_pair(name).await;
            if deleted.is_err() {
                self.ipam.pool().release(address);
            }
            deleted?;
            result = self.netlink.add_pair(pair()).await;
        }
        match result {
            Ok(()) => {
                self.ipam.pool().settle(address);
                Ok(address)
            }
            Err(error) => {
                self.ipam.pool().release(address);
                if netlink::errno(&error) == Some(Errno::EXFULL) {
                    return Err(NetworkError::BridgeFull { bridge: self.config.bridge.clone() });
                }
                Err(NetworkError::netlink(format!("create the veth pair {name}"))(error))
            }
        }
    }

    /// The MTU of the host's uplink. Larger packets could be dropped silently.
    pub(crate) async fn mtu(&self) -> Result<u32, NetworkError> {
        Ok(self.uplink_mtu().await?.unwrap_or(DEFAULT_MTU))
    }

    /// `None` if the host has no default route.
    pub(crate) async fn uplink_mtu(&self) -> Result<Option<u32>, NetworkError> {
        let failed = || NetworkError::netlink("find the default route's MTU");
        let Some(uplink) = self.netlink.uplink().await.map_err(failed())? else { return Ok(None) };
        let link = self.netlink.link_at(uplink).await.map_err(failed())?;
        Ok(link.and_then(|link| link.mtu).map(|mtu| mtu.clamp(MIN_MTU, MAX_MTU)))
    }

    pub(super) async fn connect(&self, name: &str, bridge: u32) -> Result<(), NetworkError> {
        let connected = self.netlink.set_controller(name, bridge).await;
        connected.map_err(NetworkError::netlink(format!("make {name} a port of {}", self.config.bridge)))
    }

    pub(crate) async fn set_port(&self, name: &str, alias: &str) -> Result<(), NetworkError> {
        self.netlink
            .set_port(name, alias)
            .await
            .map_err(NetworkError::netlink(format!("set up the bridge's port {name}")))
    }

    pub(crate) async fn configure(
        &self,
        name: &str,
        netlink: &Netlink,
        address: Ipv4Addr,
        whose: &str,
    ) -> Result<(), NetworkError> {
        let subnet = self.config.subnet;
        let steps = async {
            netlink.set_loopback_up().await?;
            let interface = netlink.link(ifname::CONTAINER_INTERFACE).await?;
            let interface = interface.ok_or(rtnetlink::Error::RequestFailed)?;
            let _is_new = netlink.add_address(interface.index, address, subnet.prefix()).await?;
            netlink.set_up(interface.index).await?;
            netlink.add_default_route(subnet.gateway()).await?;
            // An existing pair may have been set down.
            if self.netlink.link(name).await?.is_some_and(|link| link.is_up) {
                self.netlink.await_carrier(name).await?;
            }
            Ok(())
        };
        steps.await.map_err(NetworkError::netlink(format!("configure the network of {whose}")))
    }

    /// Deletes a veth pair. Concurrent calls are batched: the first deletes all pairs marked so far.
    pub(crate) async fn delete_pair(&self, name: &str) -> Result<(), NetworkError> {
        let Some(link) = self.link(name).await? else { return Ok(()) };
        let failed = || NetworkError::netlink(format!("delete the interface {name}"));
        self.netlink.mark_for_deletion(name).await.map_err(failed())?;
        let turn = self.deleting.lock().await;
        self.netlink.delete_marked().await.map_err(failed())?;
        drop(turn);
        if let Some(address) = link.mac.and_then(|mac| ifname::address_of(name, mac)) {
            self.ipam.release_used(address);
        }
        Ok(())
    }

    /// Deletes the conntrack entries of all free addresses, because it is unknown which ones earlier agents released.
    pub(super) async fn delete_flows_of_earlier_agents(&self) -> Result<(), NetworkError> {
        if self.link(&self.config.bridge).await?.is_some() {
            let (subnet, used) = (self.config.subnet, self.ipam.pool().in_use());
            let is_free =
                move |address| subnet.contains(address) && address != subnet.gateway() && !used.contains(&address);
            delete_flows(move || {
                conntrack::end(&Netfilter::open()?, ipv6_addresses::has_ipv6(), |flow| flow.touches(&is_free))
            })
            .await;
        }
        Ok(())
    }

    async fn take_address(&self) -> Result<Ipv4Addr, NetworkError> {
        Ok(self.ipam.prepare_for_reuse(self.free_address().await?).await)
    }

    async fn free_address(&self) -> Result<Ipv4Addr, NetworkError> {
        let taken = self.ipam.pool().take();
        if let Some(address) = taken {
            return Ok(address);
        }
        self.read_addresses().await?;
        let mut pool = self.ipam.pool();
        let subnet = self.config.subnet;
        let exhausted = NetworkError::Exhausted { subnet, used: pool.used(), capacity: subnet.capacity() };
        pool.take().ok_or(exhausted)
    }

    pub(super) async fn read_addresses(&self) -> Result<(), NetworkError> {
        let reading = self.ipam.pool().begin_reading();
        let links = self.links().await?;
        let found = links.iter().filter_map(|link| ifname::address_of(&link.name, link.mac?));
        self.ipam.pool().observe(reading, found);
        Ok(())
    }
}
