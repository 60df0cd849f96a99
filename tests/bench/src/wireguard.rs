//! The baseline for the encrypted overlay network: a plain WireGuard tunnel between two lab hosts.

use std::{fs, net::Ipv4Addr, process::Command};

use roster_tests::{lab::Host, netns::Netns, processes::run};
use tempfile::NamedTempFile;

use super::overlay::NetworkPath;

const DEVICE: &str = "wg0";
const LISTEN_PORT: &str = "51820";
/// What `wg-quick` chooses on the lab's links: their MTU of 1500, minus 80.
const MTU: &str = "1420";
const ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(192, 168, 77, 1), Ipv4Addr::new(192, 168, 77, 2)];
/// Differs from the overlay benchmark's published port, which Roster redirects on every address of a host.
const SERVER_PORT: u16 = 9001;

pub fn is_installed() -> bool {
    run(Command::new("wg").arg("--version")).is_ok()
}

/// Connects the two hosts. The tunnel is removed with their network namespaces.
pub fn connect(hosts: [&Host; 2]) -> Result<NetworkPath, String> {
    let [from, to] = hosts.map(|host| host.here().map_err(|error| error.to_string()));
    let ends = [from?, to?];
    let keys = [add_device(&ends[0], ADDRESSES[0])?, add_device(&ends[1], ADDRESSES[1])?];
    for (own, peer) in [(0, 1), (1, 0)] {
        let (endpoint, allowed) =
            (format!("{}:{LISTEN_PORT}", hosts[peer].address()), format!("{}/32", ADDRESSES[peer]));
        let settings = ["peer", &keys[peer], "endpoint", &endpoint, "allowed-ips", &allowed];
        run(ends[own].command("wg").args(["set", DEVICE]).args(settings))?;
    }
    let [from, to] = ends;
    Ok(NetworkPath { from, to, address: (ADDRESSES[1], SERVER_PORT).into() })
}

/// Creates the device with a new key, and returns the public key.
fn add_device(netns: &Netns, address: Ipv4Addr) -> Result<String, String> {
    let key = NamedTempFile::new().map_err(|error| format!("cannot create a key file: {error}"))?;
    fs::write(&key, run(Command::new("wg").arg("genkey"))?).map_err(|error| format!("cannot write a key: {error}"))?;
    run(netns.command("ip").args(["link", "add", DEVICE, "type", "wireguard"]))?;
    run(netns.command("wg").args(["set", DEVICE, "listen-port", LISTEN_PORT, "private-key"]).arg(key.path()))?;
    run(netns.command("ip").args(["address", "add", &format!("{address}/24"), "dev", DEVICE]))?;
    run(netns.command("ip").args(["link", "set", DEVICE, "mtu", MTU, "up"]))?;
    Ok(run(netns.command("wg").args(["show", DEVICE, "public-key"]))?.trim().to_owned())
}
