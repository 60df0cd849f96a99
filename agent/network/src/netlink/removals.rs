//! Detects from rtnetlink(7) notifications whether another program has deleted routes, rules or neighbours.

use std::io;

use nix::libc::{
    MSG_DONTWAIT, NETLINK_ROUTE, RTM_DELNEIGH, RTM_DELROUTE, RTM_DELRULE, RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV4_RULE,
    RTNLGRP_IPV6_ROUTE, RTNLGRP_IPV6_RULE, RTNLGRP_NEIGH,
};
use rtnetlink::sys::Socket;

use super::Netlink;

#[derive(Debug)]
pub(crate) struct Removals {
    socket: Socket,
    /// The port ID of the agent's own socket, whose deletions are ignored.
    own: u32,
}

impl Netlink {
    /// Starts watching for deletions. Must be called in this socket's namespace.
    pub(crate) fn removals(&self) -> io::Result<Removals> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        for group in [RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV6_ROUTE, RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_RULE, RTNLGRP_NEIGH] {
            socket.add_membership(group)?;
        }
        Ok(Removals { socket, own: self.2 })
    }
}

impl Removals {
    /// Whether anything was deleted since the last call. Also true if the notification queue overflowed.
    pub(crate) fn have_happened(&self) -> bool {
        let mut happened = false;
        loop {
            // Read only struct nlmsghdr; the rest is truncated.
            let mut header = [0; 16];
            match self.socket.recv(&mut header, MSG_DONTWAIT) {
                Ok(_) => {
                    let [_, _, _, _, kind0, kind1, _, _, _, _, _, _, sender @ ..] = header;
                    happened |= matches!(u16::from_ne_bytes([kind0, kind1]), RTM_DELROUTE | RTM_DELRULE | RTM_DELNEIGH)
                        && u32::from_ne_bytes(sender) != self.own;
                }
                Err(error) if error.raw_os_error() == Some(nix::libc::ENOBUFS) => happened = true,
                Err(error) => return happened || error.kind() != io::ErrorKind::WouldBlock,
            }
        }
    }
}
