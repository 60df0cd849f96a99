//! The fast path's shortcut between hosts: packets that are not encrypted go straight between the router and the host's
//! uplink, past the tunnel's device and the host's routing and firewall.
//!
//! Like the rest, it only repeats for a tenth of a second what happened to a packet that took the usual way. So a firewall
//! that drops the tunnel's packets stops them.
//!
//! The uplink is not ours. The programs there go with the agent's process, and nothing is left to clean up; without them
//! no entry is renewed, and packets take the tunnel's device again.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
};

use roster_runtime::sys::{self, PacketHook, ProgramKind};

use super::{
    FastPath, FastPathError, Linux,
    programs::shortcut::{self as programs, MOST_SEGMENTS, Way},
};
use crate::network::{Network, NetworkError, naming, netlink::Link, router::tunnel::Tunnel};

/// The first kernels that can do it: for what leaves, and for what arrives.
const OUT: Linux = Linux(6, 7);
const IN: Linux = Linux(7, 3);

#[derive(Debug)]
pub(super) struct Shortcut {
    way: Way,
    /// They keep the programs on the uplink.
    links: Vec<OwnedFd>,
}

impl Network {
    /// Lets the host send on what the router hands over. Before the router carries anything: an interface drops all packets
    /// for a moment when it gets its first filter.
    ///
    /// It stays, for the router goes on handing packets over for a moment when the agent has ended.
    pub(super) async fn prepare_shortcut(&self, linux: Linux) -> Result<(), FastPathError> {
        if linux < OUT {
            return Ok(());
        }
        let relay = sys::load_program(ProgramKind::Packets, &programs::relay()).map_err(FastPathError::Load)?;
        let to_router = self.netlink.link(&naming::router(&self.config.bridge)).await?;
        let to_router = to_router.ok_or(rtnetlink::Error::RequestFailed)?.index;
        Ok(self.netlink.set_ingress_filter(to_router, relay.as_fd()).await?)
    }

    /// Opens, moves or closes it, as the tunnel and the uplink now are.
    pub(super) async fn tend_shortcut(&self, path: &mut FastPath, tunnel: Option<&Tunnel>) -> Result<(), NetworkError> {
        let wanted = match tunnel.filter(|_| path.linux >= OUT) {
            Some(tunnel) => self.way_past(tunnel).await.map_err(NetworkError::netlink("find the host's uplink"))?,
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

    /// None by an uplink that is no Ethernet, takes too few segments, or whose filters would miss packets.
    async fn way_past(&self, tunnel: &Tunnel) -> Result<Option<Way>, rtnetlink::Error> {
        let Some(end) = tunnel.plain_end() else { return Ok(None) };
        let addresses = self.netlink.addresses().await?;
        let Some(own) = addresses.iter().find(|claim| claim.address == *end.ip()) else { return Ok(None) };
        let uplink = own.interface;
        let fits = |link: Link| link.mac.is_some() && link.segments >= Some(MOST_SEGMENTS.into());
        if !self.netlink.link_at(uplink).await?.is_some_and(fits) || self.netlink.allows_filters(uplink).await? {
            return Ok(None);
        }
        let to_router = self.netlink.link(&naming::router(&self.config.bridge)).await?;
        Ok(to_router.map(|link| Way { uplink, to_router: link.index, tunnel: tunnel.index(), end }))
    }
}
