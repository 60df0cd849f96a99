//! The files generated for every container (`/etc/hosts`, `/etc/hostname`, `/etc/resolv.conf`), and the base layer that
//! provides their mount points.

mod hosts;

use std::{
    fs::{self, Permissions},
    io::{self, Read, Write},
    net::Ipv4Addr,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
};

use roster_agent_network::ResolvConf;
use roster_model::assignment::Assignment;

use super::bundle::{self, Network};

/// This file exists if the kernel supports IPv6 (proc_net(5)).
const IPV6_ADDRESSES: &str = "/proc/net/if_inet6";

/// Modes that are set explicitly, regardless of the agent's umask, because the container runs as other users.
const READABLE: u32 = 0o644;
pub(super) const ENTERABLE: u32 = 0o755;

/// The container can write to its hosts file. A larger one is left alone.
const MAX_HOSTS_BYTES: u64 = 1 << 20;

/// Creates the base layer. It holds only mount points and is below the image, so the image's own files always win.
pub(super) fn make_base_layer(dir: &Path) -> io::Result<()> {
    for name in ["dev", "etc", "proc", "sys"] {
        fs::create_dir_all(dir.join(name))?;
        fs::set_permissions(dir.join(name), Permissions::from_mode(ENTERABLE))?;
    }
    for name in ["etc/hosts", "etc/hostname", "etc/resolv.conf"] {
        let file = fs::OpenOptions::new().create(true).append(true).open(dir.join(name))?;
        file.set_permissions(Permissions::from_mode(READABLE))?;
    }
    // Programs that predate /proc/mounts read /etc/mtab: df, mkfs, mount.
    match symlink("/proc/mounts", dir.join("etc/mtab")) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

#[derive(Debug)]
pub(super) struct Files {
    hosts: String,
    hostname: String,
    resolv_conf: String,
}

impl Files {
    pub(super) fn of_host(assignment: &Assignment, network: &Network<'_>) -> io::Result<Self> {
        let (hostname, names) = (network.hostname(assignment), &assignment.spec.names);
        let resolv_conf = |whole: bool, ours: Option<Ipv4Addr>| -> io::Result<String> {
            let text = or_empty("/etc/resolv.conf")?;
            // Without DNS settings in the spec, the host's file is used unchanged.
            let is_plain = names.dns.is_empty() && names.dns_search.is_empty() && names.dns_options.is_empty();
            Ok(if is_plain && whole { text } else { ResolvConf::parse(&text).text(names, ours) })
        };
        let (hosts, resolv_conf) = match network {
            Network::Host { name_server } => (
                hosts::of_host(or_empty("/etc/hosts")?, &hostname, names),
                resolv_conf(name_server.is_none(), *name_server)?,
            ),
            // No DNS server is reachable here, so only names in the hosts file resolve.
            Network::None => {
                let list_ipv6 = Path::new(IPV6_ADDRESSES).exists();
                (hosts::own(&hostname, names, &[], Ipv4Addr::LOCALHOST, list_ipv6), resolv_conf(false, None)?)
            }
            Network::Path { addresses, endpoints, host, resolv_conf, .. } => {
                let list_ipv6 = bundle::turns_ipv6_on(&assignment.spec);
                let own = hosts::own(&hostname, names, addresses, *host, list_ipv6);
                (own + &hosts::service_entries(&hostname, names, endpoints), (*resolv_conf).to_owned())
            }
            Network::Shared { files, .. } => {
                (fs::read_to_string(files.join("hosts"))?, fs::read_to_string(files.join("resolv.conf"))?)
            }
        };
        Ok(Self { hosts, hostname: format!("{hostname}\n"), resolv_conf })
    }

    pub(super) fn with_hosts_entries(self, entries: &str) -> Self {
        Self { hosts: self.hosts + entries, ..self }
    }

    /// Writes the files into `dir`. That must be on a file system that the container may fill, because its root user
    /// can write to them.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let files = [("hosts", &self.hosts), ("hostname", &self.hostname), ("resolv.conf", &self.resolv_conf)];
        for (name, text) in files {
            let mut file = fs::File::create(dir.join(name))?;
            file.write_all(text.as_bytes())?;
            file.set_permissions(Permissions::from_mode(READABLE))?;
        }
        Ok(())
    }
}

/// Changes the hosts file of a running container.
pub(super) fn edit_hosts(path: &Path, edit: impl FnOnce(&str) -> String) -> io::Result<()> {
    let mut hosts = Vec::new();
    match fs::File::open(path) {
        // The container is stopped.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?.take(MAX_HOSTS_BYTES).read_to_end(&mut hosts)?,
    };
    if hosts.len() as u64 == MAX_HOSTS_BYTES {
        return Ok(());
    }
    let before = String::from_utf8_lossy(&hosts);
    let after = edit(&before);
    if after == before {
        return Ok(());
    }
    // In place, because the file is mounted in the container. Truncating it first would fail concurrent lookups.
    let mut file = fs::OpenOptions::new().write(true).open(path)?;
    file.write_all(after.as_bytes())?;
    file.set_len(after.len() as u64)
}

pub(super) fn remove_service_entries(path: &Path, entries: &[(Ipv4Addr, String)]) -> io::Result<()> {
    edit_hosts(path, |text| hosts::without_service_entries(text, entries))
}

fn or_empty(path: &str) -> io::Result<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error),
    }
}
