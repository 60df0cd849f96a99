//! The router's fast path: packets of busy TCP connections go directly from one interface to the next, skipping
//! routing, conntrack and filtering.
//!
//! The fast path makes no decisions. It caches what the kernel did with an earlier packet of the same connection, using
//! two BPF [`programs`] on every interface. The rules flag a packet as cacheable through its [priority](OFFERED), and
//! an entry is valid for 100 ms. So the agent's changes take effect at most that much later, conntrack entries stay
//! alive, and no running agent is needed.
//!
//! Packets to and from other hosts may also take a [`shortcut`] that bypasses the tunnel device and the host's network
//! stack.
//!
//! Netfilter's flowtable is not used, because it cannot distinguish connections by the host that they came through.
//!
//! If the kernel does not support any part of this, all packets take the normal path.

mod assembler;
mod programs;
mod shortcut;

use std::{
    fs, io,
    os::fd::{AsFd, OwnedFd},
};

use nix::sys::utsname::uname;
use roster_runtime::sys::{self, MapKind, ProgramKind};

use self::{
    programs::{Maps, Redirect},
    shortcut::Shortcut,
};
use super::{OpenRouter, Router};
use crate::{
    NetworkError, ifname,
    netlink::{Direction, LOOPBACK_INDEX},
    netns::{self, Netns},
};

/// The upper half of the priority of a cacheable packet. Forwarding overwrites any priority that a sender has set.
pub(super) const OFFERED: u16 = 0x726f;
/// Number of packets after which a connection becomes cacheable. Short connections would gain nothing.
pub(super) const BUSY: u32 = 16;

/// Cache size: two entries per concurrently busy connection, with LRU eviction.
const ENTRIES: u32 = 8192;

/// Conntrack timeouts in seconds for a connection that appears to have unacknowledged data: ours and the kernel's
/// default.
const TWO_DAYS: u32 = 2 * 24 * 60 * 60;
const FIVE_MINUTES: u32 = 300;

#[derive(Debug, thiserror::Error)]
pub(super) enum FastPathError {
    #[error("cannot load its BPF programs")]
    Load(#[source] io::Error),
    #[error("cannot adjust connection tracking (needs Linux 5.14 or newer)")]
    Tracking(#[source] io::Error),
    #[error("cannot attach its programs (the kernel needs the modules sch_ingress and cls_bpf)")]
    Attach(#[from] rtnetlink::Error),
    #[error("cannot remove the programs of an earlier agent")]
    Detach(#[source] rtnetlink::Error),
}

/// The installed fast path. It keeps working when this value is dropped, except for its shortcut.
#[derive(Debug)]
pub(super) struct FastPath {
    flows: OwnedFd,
    missed: OwnedFd,
    linux: Linux,
    shortcut: Option<Shortcut>,
}

impl FastPath {
    /// Installs the programs on all of the router's interfaces, replacing an earlier agent's. The router's rules must
    /// be loaded.
    async fn install(router: &Netns) -> Result<Self, FastPathError> {
        let links = router.netlink.links().await?;
        let to_host = links.iter().find(|link| link.name == ifname::CONTAINER_INTERFACE);
        let to_host = to_host.ok_or(rtnetlink::Error::RequestFailed)?.index;
        let path = Self::new().map_err(FastPathError::Load)?;
        let load = |program: Vec<_>| sys::load_program(ProgramKind::Packets, &program).map_err(FastPathError::Load);
        let loaded = [
            (Direction::Ingress, load(programs::forward(path.maps(), redirect_on(path.linux), to_host))?),
            (Direction::Egress, load(programs::learn(path.maps()))?),
        ];
        // Skip WireGuard, whose packets have no Ethernet header. Their payload arrives through the VXLAN device.
        for link in links.iter().filter(|link| link.mac.is_some() && link.index != LOOPBACK_INDEX) {
            router.netlink.share_filters(link.index).await?;
        }
        adjust_tracking(router).map_err(FastPathError::Tracking)?;
        for (direction, program) in loaded {
            router.netlink.set_shared_filter(direction, program.as_fd()).await?;
        }
        Ok(path)
    }

    async fn uninstall(router: &Netns) -> Result<(), FastPathError> {
        for direction in [Direction::Ingress, Direction::Egress] {
            router.netlink.delete_shared_filter(direction).await.map_err(FastPathError::Detach)?;
        }
        // Resets stay unchecked, because conntrack has missed the sequence numbers of open connections.
        let restore = || set_unacknowledged_timeouts(FIVE_MINUTES);
        netns::within(&router.file, restore).flatten().map_err(FastPathError::Tracking)
    }

    fn new() -> io::Result<Self> {
        Ok(Self {
            flows: sys::create_map(MapKind::LruHash, programs::KEY_SIZE, programs::ENTRY_SIZE, ENTRIES)?,
            missed: sys::create_map(MapKind::PerCpuArray, size_of::<u32>() as u32, programs::ENTRY_SIZE, 1)?,
            linux: Linux::of(&uname()?.release().to_string_lossy()),
            shortcut: None,
        })
    }

    fn maps(&self) -> Maps<'_> {
        Maps { flows: self.flows.as_fd(), missed: self.missed.as_fd() }
    }
}

/// Adjusts conntrack, which sees few packets of a fast-path connection. By default it would treat a reset as forged,
/// and data whose acknowledgement it missed as a sign of a dead peer, expiring an idle connection after five minutes.
///
/// Must be called periodically: connections to peers that really are dead stay just as long, and must not fill the
/// table.
fn adjust_tracking(router: &Netns) -> io::Result<()> {
    let read = |name| fs::read_to_string(conntrack_setting(name))?.trim().parse::<u64>().map_err(io::Error::other);
    netns::within(&router.file, || {
        fs::write(conntrack_setting("tcp_ignore_invalid_rst"), "1")?;
        set_unacknowledged_timeouts(if read("count")? > read("max")? / 2 { FIVE_MINUTES } else { TWO_DAYS })
    })?
}

fn set_unacknowledged_timeouts(seconds: u32) -> io::Result<()> {
    let names = ["tcp_timeout_unacknowledged", "tcp_timeout_max_retrans"];
    names.into_iter().try_for_each(|name| fs::write(conntrack_setting(name), seconds.to_string()))
}

fn conntrack_setting(name: &str) -> String {
    format!("/proc/sys/net/netfilter/nf_conntrack_{name}")
}

impl Router {
    /// Installs the fast path or, if it is turned off, removes that of an earlier agent.
    pub(super) async fn open_fast_path(&self, router: &Netns) -> Result<Option<FastPath>, FastPathError> {
        if !self.config.fast_path {
            return FastPath::uninstall(router).await.map(|()| None);
        }
        let path = FastPath::install(router).await?;
        self.prepare_shortcut(path.linux).await.map(|()| Some(path))
    }

    pub(crate) async fn reconcile_fast_path(&self) -> Result<(), NetworkError> {
        let mut routing = self.routing.lock().await;
        let Some(OpenRouter { netns, tunnel, fast_path: Some(path), .. }) = &mut routing.router else { return Ok(()) };
        adjust_tracking(netns)
            .map_err(NetworkError::file("adjust connection tracking in", self.config.router_directory()))?;
        self.reconcile_shortcut(path, tunnel.as_ref()).await
    }
}

/// The kernel's major and minor version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Linux(u32, u32);

impl Linux {
    fn of(release: &str) -> Self {
        let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
        Self(numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    }
}

/// Before Linux 6.7, packets redirected straight into a container are missing from its interface statistics.
fn redirect_on(linux: Linux) -> Redirect {
    if linux >= Linux(6, 7) { Redirect::ToPeer } else { Redirect::Transmit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kernels_that_count_them_hand_packets_straight_to_containers() {
        for release in ["5.15.0-91-generic", "6.1.0-18-amd64", "unknown"] {
            assert_eq!(redirect_on(Linux::of(release)), Redirect::Transmit, "{release}");
        }
        for release in ["6.7-rc3", "6.12.43+deb13-amd64", "7.0.0"] {
            assert_eq!(redirect_on(Linux::of(release)), Redirect::ToPeer, "{release}");
        }
    }
}
