//! Compares a published port with the sockets that a replica listens on. Pure.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
};

use roster_model::{assignment::PublishedPort, spec::Protocol};

/// The agent's DNS server listens on this address in every container.
const DNS_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Why connections to the port fail, as the rest of a sentence about the service.
pub(super) fn mismatch(port: &PublishedPort, sockets: &[SocketAddr], is_up: bool) -> Option<String> {
    let PublishedPort { published, target, .. } = *port;
    let on_target = || sockets.iter().filter(|socket| socket.port() == target);
    if port.protocol != Protocol::Tcp || on_target().any(|socket| !socket.ip().to_canonical().is_loopback()) {
        return None;
    }
    if let Some(socket) = on_target().next() {
        return Some(format!(
            "listens only on {socket}, so port {published} cannot reach it; make the program listen on 0.0.0.0"
        ));
    }
    let others: BTreeSet<u16> =
        sockets.iter().filter(|socket| socket.ip() != DNS_SERVER).map(SocketAddr::port).collect();
    if others.contains(&published) {
        return Some(format!(
            "listens on port {published}, not on {target}; the host's port comes first: write \"{target}:{published}\""
        ));
    }
    let yet = if is_up { "" } else { " yet" };
    match Vec::from_iter(others.iter().map(u16::to_string)).join(", ") {
        others if others.is_empty() => {
            is_up.then(|| format!("does not listen on port {target}; check its command and `ports`"))
        }
        others => Some(format!(
            "does not listen on port {target}{yet}, only on {others}; check the second number of \"{published}:{target}\""
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mismatch_is_named() {
        let port = PublishedPort {
            published: 8080,
            target: 80,
            protocol: Protocol::Tcp,
            host_ip: None,
            host_mode: false,
            affinity: false,
        };
        let text = |sockets: &[&str], is_up| {
            mismatch(&port, &Vec::from_iter(sockets.iter().map(|socket| socket.parse().unwrap())), is_up)
        };
        assert_eq!(text(&["127.0.0.1:80", "[::]:80"], true), None);
        assert_eq!(text(&["127.0.0.11:53"], false), None, "it may still be starting");
        for (socket, start) in [
            ("[::1]:80", "listens only on [::1]:80"),
            ("0.0.0.0:8080", "listens on port 8080, not on 80"),
            ("0.0.0.0:5000", "does not listen on port 80, only on 5000"),
            ("127.0.0.11:53", "does not listen on port 80;"),
        ] {
            assert!(text(&[socket], true).unwrap().starts_with(start), "{socket}");
        }
    }
}
