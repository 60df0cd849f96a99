//! The lab's own network namespace: a bridge that connects all hosts, and the faults of that network.
//!
//! Partitions and packet loss are rules in one nftables table of the bridge family. The active partitions are read from
//! the kernel, never stored. A partition drops packets silently, like a broken switch: no host sees its carrier go
//! down. Deliberately absent: any link to the machine's own network, so broadcasts stay inside the lab too.

use std::{
    io::Write,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use serde_json::Value;

use super::{Error, Result, describe, run};
use crate::netns::{Netns, unpin};

/// The lab's operator is also on the network, at its last address.
pub const OPERATOR: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);
const BRIDGE: &str = "lab0";
/// The management bridge, over which the lab reaches virtual machines. Faults do not affect it.
const BACK: &str = "back0";
const BACK_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 254);
pub(crate) const TABLE: &str = "roster_lab";
const CALLS_IPTABLES: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
/// The interface name inside every host.
pub const LINK: &str = "eth0";

const RULES: &str = "
table bridge roster_lab {
    set alone { type ifname; }
    set pairs { type ifname . ifname; }
    chain lossy { }
    chain forward {
        type filter hook forward priority 0; policy accept;
        iifname @alone drop
        oifname @alone drop
        iifname . oifname @pairs drop
        jump lossy
    }
    chain input {
        type filter hook input priority 0; policy accept;
        iifname @alone drop
    }
    chain output {
        type filter hook output priority 0; policy accept;
        oifname @alone drop
    }
}
";

#[derive(Debug)]
pub(super) struct Switch {
    pub(super) netns: Netns,
    file: PathBuf,
}

/// A network partition of one host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cut {
    FromAll(String),
    Between(String, String),
}

impl Switch {
    /// Opens the namespace that is pinned at `file`, or creates it.
    pub(super) fn ensure(file: &Path) -> Result<Self> {
        if let Some(switch) = Self::open(file)? {
            return Ok(switch);
        }
        let failed = Error::io("make the lab's network namespace at", file);
        let switch = Self { netns: Netns::pin(file).map_err(failed)?, file: file.to_owned() };
        switch.ip(&[
            "link",
            "add",
            BRIDGE,
            "address",
            &mac_address(OPERATOR.octets()[3]),
            "type",
            "bridge",
            "forward_delay",
            "0",
        ])?;
        switch.ip(&["address", "add", &format!("{OPERATOR}/24"), "dev", BRIDGE])?;
        switch.ip(&["link", "set", BRIDGE, "up"])?;
        switch.nft(RULES)?;
        // A switch does not inspect IP. If br_netfilter is loaded, doing so costs 5% of the throughput between hosts.
        match switch.netns.within(|| std::fs::write(CALLS_IPTABLES, "0")) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            written => written.map_err(Error::io("turn off", Path::new(CALLS_IPTABLES)))?,
        }
        Ok(switch)
    }

    pub(super) fn open(file: &Path) -> Result<Option<Self>> {
        let netns = Netns::open(file).map_err(Error::io("open", file))?;
        Ok(netns.map(|netns| Self { netns, file: file.to_owned() }))
    }

    pub(super) fn remove(self) -> Result<()> {
        unpin(&self.file).map_err(Error::io("remove", &self.file))
    }

    /// Connects a host's namespace to the bridge, through a port named after the host.
    pub(super) fn plug(&self, host: &str, number: u8, address: Ipv4Addr, netns: &Netns, file: &Path) -> Result<()> {
        let file = file.display().to_string();
        self.ip(&["link", "add", host, "type", "veth", "peer", "name", LINK, "netns", &file])?;
        self.ip(&["link", "set", host, "master", BRIDGE, "up"])?;
        run(netns.command("ip").args(["address", "add", &format!("{address}/24"), "dev", LINK]))?;
        run(netns.command("ip").args(["link", "set", LINK, "address", &mac_address(number), "up"]))?;
        run(netns.command("ip").args(["route", "add", "default", "via", &OPERATOR.to_string()])).map(drop)
    }

    /// Creates two tap devices for qemu: one for the lab's network and one for management.
    pub(super) fn plug_machine(&self, name: &str, back: &str) -> Result<()> {
        if !self.has_port(BACK)? {
            self.ip(&["link", "add", BACK, "type", "bridge", "forward_delay", "0"])?;
            self.ip(&["address", "add", &format!("{BACK_ADDRESS}/24"), "dev", BACK])?;
            self.ip(&["link", "set", BACK, "up"])?;
        }
        for (link, bridge) in [(name, BRIDGE), (back, BACK)] {
            self.unplug(link)?;
            self.ip(&["tuntap", "add", "dev", link, "mode", "tap"])?;
            self.ip(&["link", "set", link, "master", bridge, "up"])?;
        }
        Ok(())
    }

    /// Deletes the host's link, with both of its ends.
    pub(super) fn unplug(&self, host: &str) -> Result<()> {
        if self.has_port(host)? { self.ip(&["link", "delete", host]) } else { Ok(()) }
    }

    /// Removes the host's port from the bridge. The host's link keeps its carrier.
    pub(super) fn detach(&self, host: &str) -> Result<()> {
        self.ip(&["link", "set", host, "nomaster"])
    }

    pub(super) fn attach(&self, host: &str) -> Result<()> {
        self.ip(&["link", "set", host, "master", BRIDGE])
    }

    pub(super) fn is_detached(&self, host: &str) -> Result<bool> {
        Ok(self.port(host)?.is_some_and(|port| port["master"].is_null()))
    }

    fn has_port(&self, host: &str) -> Result<bool> {
        Ok(self.port(host)?.is_some())
    }

    fn port(&self, host: &str) -> Result<Option<Value>> {
        let links = run(self.netns.command("ip").args(["-j", "link", "show"]))?;
        let links: Vec<Value> = serde_json::from_str(&links).map_err(|error| Error::unreadable("ip", error))?;
        Ok(links.into_iter().find(|link| link["ifname"] == host))
    }

    pub(super) fn cut(&self, cut: &Cut) -> Result<()> {
        self.nft(&match cut {
            Cut::FromAll(host) => format!("add element bridge {TABLE} alone {{ \"{host}\" }}\n"),
            Cut::Between(a, b) => {
                format!("add element bridge {TABLE} pairs {{ \"{a}\" . \"{b}\", \"{b}\" . \"{a}\" }}\n")
            }
        })
    }

    /// Removes all partitions and packet loss. [`hasten`](Self::remove_shaping) removes delays and rate limits.
    pub(super) fn heal(&self) -> Result<()> {
        self.nft(&format!(
            "flush set bridge {TABLE} alone\nflush set bridge {TABLE} pairs\nflush chain bridge {TABLE} lossy\n"
        ))
    }

    pub(super) fn cuts(&self) -> Result<Vec<Cut>> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let alone = self.elements("alone")?.iter().map(|element| Cut::FromAll(text(element))).collect::<Vec<_>>();
        let pairs = self.elements("pairs")?;
        let pairs = pairs.iter().map(|element| (text(&element["concat"][0]), text(&element["concat"][1])));
        // Each pair is listed in both directions.
        Ok(alone.into_iter().chain(pairs.filter(|(a, b)| a < b).map(|(a, b)| Cut::Between(a, b))).collect())
    }

    fn elements(&self, set: &str) -> Result<Vec<Value>> {
        let text = run(self.netns.command("nft").args(["-j", "list", "set", "bridge", TABLE, set]))?;
        let whole: Value = serde_json::from_str(&text).map_err(|error| Error::unreadable("nft", error))?;
        let sets = whole["nftables"].as_array().into_iter().flatten();
        Ok(sets.filter_map(|entry| entry["set"]["elem"].as_array()).flatten().cloned().collect())
    }

    fn ip(&self, arguments: &[&str]) -> Result<()> {
        run(self.netns.command("ip").args(arguments)).map(drop)
    }

    pub(crate) fn nft(&self, rules: &str) -> Result<()> {
        run_with(self.netns.command("nft").args(["-f", "-"]), rules)
    }
}

/// A MAC address never changes, like a real card's, because the other hosts cache it.
fn mac_address(number: u8) -> String {
    format!("02:00:00:4d:00:{number:02x}")
}

fn run_with(command: &mut Command, input: &str) -> Result<()> {
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let name = describe(command);
    let failed = |source| Error::Start { command: name.clone(), source };
    let mut child = command.spawn().map_err(failed)?;
    let mut stdin = child.stdin.take().expect("it was asked for as a pipe");
    // A command that rejects its input explains why, which is more useful than a broken pipe error.
    let written = stdin.write_all(input.as_bytes());
    drop(stdin);
    let output = child.wait_with_output().map_err(failed)?;
    if output.status.success() { written.map_err(failed) } else { Err(Error::failed(command, &output)) }
}
