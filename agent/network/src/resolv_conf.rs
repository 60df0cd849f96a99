//! Selects the DNS servers and generates `/etc/resolv.conf` for a container that has its own address.
//!
//! The host's file often lists a local resolver on loopback, which containers cannot reach. In that case the resolver's
//! upstream servers are used, read from their usual locations; failing that, the resolver itself, if it also listens on
//! the container bridge. Only IPv4 addresses are usable, because containers on the bridge have no IPv6.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use roster_model::spec::{Names, Protocol};

use super::{dns, listening::HostListeners};

const RESOLV_CONF: &str = "etc/resolv.conf";

/// The files in which systemd-resolved, NetworkManager and dnsmasq (with resolvconf) list their upstream servers.
const UPSTREAMS: [&str; 3] =
    ["run/systemd/resolve/resolv.conf", "run/NetworkManager/no-stub-resolv.conf", "run/dnsmasq/resolv.conf"];

const PORT: u16 = 53;

/// The lines of resolv.conf(5) that are relevant to a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvConf {
    pub servers: Vec<Ipv4Addr>,
    /// `search`, `options` and similar lines, verbatim.
    others: Vec<String>,
}

impl ResolvConf {
    /// The settings for containers behind `gateway`. Servers in `given` override the host's.
    pub(super) fn of_host(given: &[Ipv4Addr], gateway: Ipv4Addr) -> io::Result<Self> {
        let mut found = Self::find(Path::new("/"), given)?;
        if found.servers.is_empty()
            && HostListeners::read(Protocol::Udp)?.conflict(Some(gateway.into()), PORT).is_some()
        {
            found.servers.push(gateway);
        }
        Ok(found)
    }

    /// The servers in all of the host's files, including those behind a local resolver.
    pub(super) fn all_servers() -> io::Result<Vec<Ipv4Addr>> {
        let mut servers = Vec::new();
        for file in UPSTREAMS.into_iter().chain([RESOLV_CONF]) {
            servers.extend(Self::read(&Path::new("/").join(file))?.servers);
        }
        Ok(servers)
    }

    fn find(root: &Path, given: &[Ipv4Addr]) -> io::Result<Self> {
        let mut found = Self::read(&root.join(RESOLV_CONF))?;
        if !given.is_empty() {
            found.servers = given.to_vec();
        }
        for upstream in UPSTREAMS {
            if found.servers.is_empty() {
                found.servers = Self::read(&root.join(upstream))?.servers;
            }
        }
        Ok(found)
    }

    fn read(path: &Path) -> io::Result<Self> {
        match fs::read(path) {
            Ok(bytes) => Ok(Self::parse(&String::from_utf8_lossy(&bytes))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Renders a container's file. `ours`: the address of its networks' DNS server, which forwards to the other
    /// servers.
    pub fn text(&self, names: &Names, ours: Option<Ipv4Addr>) -> String {
        // A loopback address refers to the container itself, so it runs its own DNS server.
        let has_own = names.dns.iter().any(IpAddr::is_loopback);
        let servers: Vec<IpAddr> = match ours {
            Some(ours) if !has_own => vec![ours.into()],
            _ if names.dns.is_empty() => self.servers.iter().copied().map(IpAddr::V4).collect(),
            _ => names.dns.clone(),
        };
        let of_host = |key: &'static str| self.others.iter().filter(move |line| line.starts_with(key));
        let mut lines: Vec<String> = servers.iter().map(|server| format!("nameserver {server}")).collect();
        match names.dns_search.as_slice() {
            [] => lines.extend(of_host("search").chain(of_host("domain")).cloned()),
            [none] if none == "." => {}
            domains => lines.push(format!("search {}", domains.join(" "))),
        }
        lines.extend(of_host("sortlist").cloned());
        let mut options: Vec<&str> = match names.dns_options.is_empty() {
            true => of_host("options").flat_map(|line| line.split_whitespace().skip(1)).collect(),
            false => names.dns_options.iter().map(String::as_str).collect(),
        };
        // A name without a dot is most likely a service name, not a name in the host's domain. Skip this on the host
        // network, where musl would no longer resolve short host names.
        if ours == Some(dns::ADDRESS) && !options.iter().any(|option| option.starts_with("ndots:")) {
            options.push("ndots:0");
        }
        lines.extend((!options.is_empty()).then(|| format!("options {}", options.join(" "))));
        lines.iter().map(|line| format!("{line}\n")).collect()
    }

    /// Parses resolv.conf(5). Comments are dropped, because they describe the host.
    pub fn parse(text: &str) -> Self {
        // The C library also skips the lines that it does not understand.
        let (config, _) = ::resolv_conf::Config::parse_with_errors(text.as_bytes());
        // These lines are copied, because the parser drops the options that it does not know.
        let is_copied =
            |line: &&str| matches!(line.split_whitespace().next(), Some("search" | "domain" | "options" | "sortlist"));
        Self {
            servers: config.nameservers.iter().filter_map(|server| reachable(server.into())).collect(),
            others: text.lines().filter(is_copied).map(|line| line.trim().to_owned()).collect(),
        }
    }
}

/// The IPv4 address of a server, unless it refers to the host itself.
fn reachable(server: IpAddr) -> Option<Ipv4Addr> {
    let IpAddr::V4(address) = server.to_canonical() else { return None };
    (!address.is_loopback() && !address.is_unspecified()).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(&str, &str)], given: &[Ipv4Addr]) -> String {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        ResolvConf::find(root.path(), given).unwrap().text(&Names::default(), None)
    }

    #[test]
    fn only_servers_that_a_container_reaches_are_named() {
        let host = "# nameserver 192.0.2.9\nnameserver 127.0.0.53\nnameserver fd00::1\nnameserver fe80::1%eth0\n\
                    nameserver 0.0.0.0\n nameserver\t192.0.2.2 \nsearch lan\noptions edns0 trust-ad\nnameserver\n";
        assert_eq!(found(&[(RESOLV_CONF, host)], &[]), "nameserver 192.0.2.2\nsearch lan\noptions edns0 trust-ad\n");
    }

    #[test]
    fn a_local_resolvers_own_servers_take_its_place() {
        let comment = "# resolvconf: 127.0.0.53 is the stub, nameservers follow\nnameserver 127.0.0.53\nsearch lan\n";
        for upstream in UPSTREAMS {
            for stub in [comment, "nameserver 127.0.0.1\nsearch lan\n", "nameserver fd00::1\nsearch lan\n"] {
                let files = [(RESOLV_CONF, stub), (upstream, "nameserver ::1\nnameserver 192.0.2.7\nsearch other\n")];
                assert_eq!(found(&files, &[]), "nameserver 192.0.2.7\nsearch lan\n", "{upstream}");
            }
        }
    }

    #[test]
    fn what_the_operator_gives_goes_first() {
        let given = [Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 3)];
        let host = [(RESOLV_CONF, "nameserver 192.0.2.9\nsearch lan\n")];
        assert_eq!(found(&host, &given), "nameserver 192.0.2.1\nnameserver 192.0.2.3\nsearch lan\n");
        assert_eq!(found(&[], &[]), "");
    }

    #[test]
    fn a_spec_overrides_the_host_and_networks_have_their_own_server() {
        let host = ResolvConf::parse("nameserver 192.0.2.9\nsearch lan\noptions edns0 trust-ad\n");
        let text = |names: &Names| host.text(names, Some(dns::ADDRESS));
        assert_eq!(text(&Names::default()), "nameserver 127.0.0.11\nsearch lan\noptions edns0 trust-ad ndots:0\n");
        let mut names = Names {
            dns: vec!["192.0.2.1".parse().unwrap()],
            dns_search: vec!["a.example".to_owned(), "b.example".to_owned()],
            dns_options: vec!["ndots:2".to_owned()],
            ..Names::default()
        };
        let rest = "search a.example b.example\noptions ndots:2\n";
        assert_eq!(text(&names), format!("nameserver 127.0.0.11\n{rest}"));
        assert_eq!(host.text(&names, None), format!("nameserver 192.0.2.1\n{rest}"));
        names.dns = vec!["127.0.0.1".parse().unwrap()];
        names.dns_search = vec![".".to_owned()];
        assert_eq!(text(&names), "nameserver 127.0.0.1\noptions ndots:2\n");
    }
}
