//! What a hypervisor does to its guests: new addresses, wrong clocks, suspension and disk snapshots.

use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
};

use nix::sys::signal::Signal;

use super::{Daemon, Error, Host, LINK, Lab, OPERATOR, Offset, Result, remove_tree, run, switch::Switch};

impl Lab {
    /// Changes the host's address, at once if it is on. Hosts that are off may share an address, to allow swaps.
    pub fn set_address(&self, host: &Host, address: Ipv4Addr) -> Result<()> {
        if !matches!(address.octets(), [10, 77, 0, 1..=253]) {
            return Err(Error::AddressRange(address));
        }
        if host.is_on()? {
            self.check_unused(host, address)?;
            let script = format!(
                "ip -4 address flush dev {LINK}; ip address add {address}/24 dev {LINK}; \
                 ip route replace default via {OPERATOR}"
            );
            run(host.command("sh")?.args(["-ec", &script]))?;
        }
        host.address.set(address)?;
        self.flush_arp_entries(address)
    }

    /// Has the effect of a DHCP client's ARP announcement: nobody keeps sending to the address's previous owner.
    fn flush_arp_entries(&self, address: Ipv4Addr) -> Result<()> {
        let flush = |mut ip: Command| run(ip.args(["neigh", "flush", "to", &address.to_string()])).map(drop);
        for host in &self.hosts {
            if host.is_on()? {
                flush(host.command("ip")?)?;
            }
        }
        Switch::open(&self.place.switch_file())?.map_or(Ok(()), |switch| flush(switch.netns.command("ip")))
    }

    pub(super) fn check_unused(&self, host: &Host, address: Ipv4Addr) -> Result<()> {
        for other in &self.hosts {
            if other.name != host.name && other.address() == address && other.is_on()? {
                return Err(Error::AddressInUse { host: other.name.clone(), address });
            }
        }
        Ok(())
    }

    /// Sets the host's wall clock. The first call restarts its running daemons, which have not loaded libfaketime.
    pub fn set_clock(&self, host: &Host, offset: Offset) -> Result<()> {
        if self.size.machines {
            return Err(Error::NeedsNamespaces("a clock offset"));
        }
        if host.clock.offset()?.is_some() {
            return host.clock.set(offset);
        }
        self.check_not_suspended(host)?;
        host.clock.set(offset)?;
        for daemon in [Daemon::Controller, Daemon::Agent] {
            if host.pid(daemon)?.is_some() {
                host.signal(daemon, Signal::SIGTERM)?;
                self.start_daemon(host, daemon)?;
            }
        }
        Ok(())
    }

    /// Sets the clocks of all hosts and of the operator.
    pub fn set_all_clocks(&self, offset: Offset) -> Result<()> {
        self.hosts.iter().try_for_each(|host| self.set_clock(host, offset))?;
        self.operator_clock().set(offset)
    }

    /// Stops the host's processes. It is also disconnected, because its kernel would still answer and forward packets.
    pub fn suspend(&self, host: &Host) -> Result<()> {
        self.check_suspendable(host)?;
        self.switch()?.detach(&host.name)?;
        host.signal_all(Signal::SIGSTOP)
    }

    pub fn resume(&self, host: &Host) -> Result<()> {
        self.check_suspendable(host)?;
        self.switch()?.attach(&host.name)?;
        host.signal_all(Signal::SIGCONT)
    }

    fn check_suspendable(&self, host: &Host) -> Result<()> {
        if self.size.machines { Err(Error::NeedsNamespaces("suspending a host")) } else { host.here().map(drop) }
    }

    pub fn is_suspended(&self, host: &Host) -> Result<bool> {
        Ok(host.is_on()? && self.switch()?.is_detached(&host.name)?)
    }

    pub fn check_not_suspended(&self, host: &Host) -> Result<()> {
        if self.is_suspended(host)? { Err(Error::Suspended(host.name.clone())) } else { Ok(()) }
    }

    /// Copies the disk of a host that is off, replacing its previous snapshot.
    pub fn snapshot(&self, host: &Host) -> Result<()> {
        let (disk, snapshot) = disk_and_snapshot(host)?;
        replace_tree(disk, &snapshot)
    }

    /// Replaces the disk of a host that is off with a copy of its snapshot.
    pub fn revert(&self, host: &Host) -> Result<()> {
        let (disk, snapshot) = disk_and_snapshot(host)?;
        if snapshot.exists() { replace_tree(&snapshot, disk) } else { Err(Error::NoSnapshot(host.name.clone())) }
    }
}

/// The two directories on this machine. Fails if the host is on.
fn disk_and_snapshot(host: &Host) -> Result<(&Path, PathBuf)> {
    let disk = host.machine.as_ref().map_or(&host.data, |machine| &machine.directory);
    if host.is_on()? { Err(Error::On(host.name.clone())) } else { Ok((disk, disk.with_extension("snapshot"))) }
}

/// Keeps `target` until the copy is complete.
fn replace_tree(source: &Path, target: &Path) -> Result<()> {
    let copy = target.with_extension("partial");
    remove_tree(&copy)?;
    run(Command::new("cp").args(["--archive", "--reflink=auto", "--"]).arg(source).arg(&copy))?;
    remove_tree(target)?;
    fs::rename(&copy, target).map_err(Error::io("replace", target))
}
