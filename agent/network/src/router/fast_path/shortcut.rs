//! The fast path's shortcut between hosts: unencrypted packets go directly between the router and the host's uplink,
//! bypassing the VXLAN device and the host's routing and firewall.
//!
//! Like the rest of the fast path, it only repeats for 100 ms what happened to a packet on the normal path. So a
//! firewall that drops the tunnel's packets still stops them.
//!
//! Roster does not own the uplink, so the programs on it are detached when the agent exits and leave nothing to clean
//! up. Without them no entry is refreshed, and packets go through the VXLAN device again.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
};

use roster_runtime::sys::{self, PacketHook, ProgramKind};

use super::{
    FastPath, FastPathError, Linux,
    programs::shortcut::{self as programs, MAX_SEGMENTS, Way},
};
use crate::{
    NetworkError, ifname,
    netlink::Link,
    router::{Router, tunnel::Tunnel},
};

/// The minimum kernel versions for the outbound and the inbound shortcut.
const OUT: Linux = Linux(6, 7);
const IN: Linux = Linux(7, 3);

#[derive(Debug)]
pub(super) struct Shortcut {
    way: Way,
    /// The BPF links that keep the programs attached to the uplink.
    links: Vec<OwnedFd>,
}

impl Router {
    /// Installs the host's program that forwards the packets that the router hands over. Call this before the router
    /// carries traffic: an interface briefly drops all packets when it gets its first filter.
    ///
    /// The program stays installed, because the router keeps handing packets over for a moment after the agent exits.
    pub(super) async fn prepare_shortcut(&self, linux: Linux) -> Result<(), FastPathError> {
        if linux < OUT {
            return Ok(());
        }
        let relay = sys::load_program(ProgramKind::Packets, &programs::relay()).map_err(FastPathError::Load)?;
        let to_router = self.netlink.link(&ifname::router(&self.config.bridge)).await?;
        let to_router = to_router.ok_or(rtnetlink::Error::RequestFailed)?.index;
        Ok(self.netlink.set_ingress_filter(to_router, relay.as_fd()).await?)
    }

    /// Opens, moves or closes the shortcut to match the current tunnel and uplink.
    pub(super) async fn reconcile_shortcut(
        &self,
        path: &mut FastPath,
        tunnel: Option<&Tunnel>,
    ) -> Result<(), NetworkError> {
        let wanted = match tunnel.filter(|_| path.linux >= OUT) {
            Some(tunnel) => {
                self.shortcut_interfaces(tunnel).await.map_err(NetworkError::netlink("find the host's uplink"))?
            }
            None => None,
        };
        if let Some(outdated) = path.shortcut.take_if(|shortcut| Some(shortcut.way) != wanted) {
            outdated.links.iter().try_for_each(sys::detach_link).map_err(NetworkError::Shortcut)?;
        }
        let Some(way) = wanted.filter(|_| path.shortcut.is_none()) else { return Ok(()) };

        let load = |program: Vec<_>| sys::load_program(ProgramKind::Packets, &program);
        let hooks = [
            (OUT, PacketHook::Egress, programs::learn(path.maps(), way)),
            (IN, PacketHook::Ingress, programs::decapsulate(path.maps(), way)),
        ];
        let hooks = hooks.into_iter().filter(|(since, ..)| path.linux >= *since);
        let links = hooks.map(|(_, hook, program)| sys::link_packet_program(load(program)?, way.uplink, hook));
        let links = links.collect::<io::Result<_>>().map_err(NetworkError::Shortcut)?;
        path.shortcut = Some(Shortcut { way, links });
        Ok(())
    }

    /// The interfaces for a shortcut. `None` if the uplink is not Ethernet, supports too few segments, or has filters
    /// that would be bypassed.
    async fn shortcut_interfaces(&self, tunnel: &Tunnel) -> Result<Option<Way>, rtnetlink::Error> {
        let Some(end) = tunnel.plain_end() else { return Ok(None) };
        let addresses = self.netlink.addresses().await?;
        let Some(own) = addresses.iter().find(|claim| claim.address == *end.ip()) else { return Ok(None) };
        let uplink = own.interface;
        let fits = |link: Link| link.mac.is_some() && link.segments >= Some(MAX_SEGMENTS.into());
        if !self.netlink.link_at(uplink).await?.is_some_and(fits) || self.netlink.allows_filters(uplink).await? {
            return Ok(None);
        }
        let to_router = self.netlink.link(&ifname::router(&self.config.bridge)).await?;
        Ok(to_router.map(|link| Way { uplink, to_router: link.index, tunnel: tunnel.index(), end }))
    }
}
