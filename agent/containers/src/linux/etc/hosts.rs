//! Generates a container's `/etc/hosts` as Docker does. No I/O.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use roster_agent_network::NetworkEndpoint;
use roster_model::spec::{ExtraHost, HostAddress, Names};

/// The address for a host name that has no network address, following Debian's convention.
const OWN_NAME: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// The hosts file of a container with its own network namespace. `host` is the address of `host-gateway`.
pub(super) fn own(hostname: &str, names: &Names, addresses: &[Ipv4Addr], host: Ipv4Addr, list_ipv6: bool) -> String {
    // Having `::1` is no reason to list it. Programs that use only the first address of `localhost` would then miss
    // servers and clients that use IPv4.
    let ipv6 = match list_ipv6 {
        true => {
            "::1\tlocalhost ip6-localhost ip6-loopback\nfe00::0\tip6-localnet\nff02::1\tip6-allnodes\n\
             ff02::2\tip6-allrouters\n"
        }
        false => "",
    };
    let addresses = if addresses.is_empty() { &[OWN_NAME] } else { addresses };
    let own = own_names(hostname, names);
    let own: String = addresses.iter().map(|address| format!("{address}\t{own}\n")).collect();
    format!("127.0.0.1\tlocalhost\n{ipv6}{}{own}", extra(names, host))
}

/// The entries for the names of the container's own service. They follow those of [`own`], so that a reverse lookup
/// still gives the host name, and omit the host name, which would otherwise resolve to each address twice.
pub(super) fn service_entries(hostname: &str, names: &Names, endpoints: &[NetworkEndpoint]) -> String {
    let listed = own_names(hostname, names);
    let is_new = |name: &&String| !listed.split(' ').any(|listed| listed.eq_ignore_ascii_case(name));
    let mut entries = String::new();
    for NetworkEndpoint { address, own_names, .. } in endpoints {
        entries.extend(own_names.iter().filter(is_new).map(|name| format!("{address}\t{name}\n")));
    }
    entries
}

/// Removes entries that [`service_entries`] has added. The first line of an address stays: it has the host name, which
/// may equal the service's name.
pub(super) fn without_service_entries(hosts: &str, entries: &[(Ipv4Addr, String)]) -> String {
    let removed: Vec<String> = entries.iter().map(|(address, name)| format!("{address}\t{name}\n")).collect();
    let mut addresses = BTreeSet::new();
    let lines = hosts.split_inclusive('\n');
    lines
        .filter(|&line| addresses.insert(line.split('\t').next()) || !removed.iter().any(|entry| entry == line))
        .collect()
}

/// The hosts file of a host-network container: the host's file, plus the container's host name if it is missing.
pub(super) fn of_host(mut hosts: String, hostname: &str, names: &Names) -> String {
    let has_name = |line: &str| {
        let entry = line.split('#').next().unwrap_or_default();
        entry.split_whitespace().skip(1).any(|name| name.eq_ignore_ascii_case(hostname))
    };
    let own = match hosts.lines().any(has_name) {
        true => String::new(),
        false => format!("{OWN_NAME}\t{}\n", own_names(hostname, names)),
    };
    let more = extra(names, Ipv4Addr::LOCALHOST) + &own;
    if !more.is_empty() && !hosts.is_empty() && !hosts.ends_with('\n') {
        hosts.push('\n');
    }
    hosts + &more
}

/// The FQDN comes first, because `hostname -f` prints the first name.
fn own_names(hostname: &str, names: &Names) -> String {
    match &names.domainname {
        Some(domain) => format!("{hostname}.{domain} {hostname}"),
        None => hostname.to_owned(),
    }
}

fn extra(names: &Names, host: Ipv4Addr) -> String {
    let line = |ExtraHost { name, address }: &ExtraHost| {
        let address = match address {
            HostAddress::Gateway => IpAddr::V4(host),
            HostAddress::Ip(address) => *address,
        };
        format!("{address}\t{name}\n")
    };
    names.extra_hosts.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

    fn names() -> Names {
        let extra = |name: &str, address| ExtraHost { name: name.to_owned(), address };
        let address = HostAddress::Ip("192.0.2.7".parse().unwrap());
        Names {
            domainname: Some("shop.example".to_owned()),
            extra_hosts: vec![extra("host.docker.internal", HostAddress::Gateway), extra("legacy", address)],
            ..Names::default()
        }
    }

    #[test]
    fn a_container_finds_itself_and_what_its_spec_names() {
        let addresses = [Ipv4Addr::new(10, 0, 0, 2), Ipv4Addr::new(10, 1, 0, 2)];
        assert_eq!(
            own("web-1", &Names::default(), &addresses[..1], HOST, false),
            "127.0.0.1\tlocalhost\n10.0.0.2\tweb-1\n"
        );
        assert_eq!(
            own("web-1", &names(), &addresses, HOST, false),
            "127.0.0.1\tlocalhost\n10.0.0.1\thost.docker.internal\n192.0.2.7\tlegacy\n\
             10.0.0.2\tweb-1.shop.example web-1\n10.1.0.2\tweb-1.shop.example web-1\n"
        );
        let alone = own("web-1", &Names::default(), &[], HOST, true);
        assert!(alone.contains("::1\tlocalhost ") && alone.ends_with("127.0.1.1\tweb-1\n"), "{alone}");
    }

    #[test]
    fn on_the_hosts_network_its_own_file_goes_first() {
        let of_host = |hosts: &str, names: &Names| of_host(hosts.to_owned(), "Box", names);
        assert_eq!(of_host("1.2.3.4 a box # c", &Names::default()), "1.2.3.4 a box # c");
        assert_eq!(of_host("1.2.3.4 a # box", &Names::default()), "1.2.3.4 a # box\n127.0.1.1\tBox\n");
        assert_eq!(of_host("", &Names::default()), "127.0.1.1\tBox\n");
        let more = "127.0.0.1\thost.docker.internal\n192.0.2.7\tlegacy\n";
        assert_eq!(of_host("1.2.3.4 box", &names()), format!("1.2.3.4 box\n{more}"));
    }

    #[test]
    fn removing_service_entries_keeps_the_host_name_and_the_containers_own_lines() {
        let entries = ["db", "primary"].map(|name| (Ipv4Addr::new(10, 0, 0, 2), name.to_owned()));
        assert_eq!(
            without_service_entries("10.0.0.2\tdb\n10.0.0.2\tprimary\n10.0.0.2\tadded", &entries),
            "10.0.0.2\tdb\n10.0.0.2\tadded"
        );
    }
}
