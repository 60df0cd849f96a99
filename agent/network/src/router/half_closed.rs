//! Keeps half-closed TCP connections in conntrack. A client may shut down its sending side and then wait a long time for the
//! response, which cannot be translated back once the entry has expired.

use std::{fs, io};

use tracing::warn;

use crate::netns::{self, Netns};

/// In seconds. kube-proxy uses the same value.
const TIMEOUT: &str = "3600";
/// Conntrack states, each with the kernel's default timeout.
const CLOSE_WAIT: (&str, &str) = ("close_wait", "60");
/// A connection stays in this state if the acknowledgement of its FIN took the fast path.
const FIN_WAIT: (&str, &str) = ("fin_wait", "120");

/// Extends the timeouts in the router, and on the host, which NATs published ports. Both must have their rules loaded.
pub(super) fn extend_timeouts(router: &Netns) {
    let in_router = netns::within(&router.file, || extend(CLOSE_WAIT).and(extend(FIN_WAIT))).and_then(|result| result);
    if let Err(error) = in_router.and(extend(CLOSE_WAIT)) {
        warn!("cannot set conntrack's timeouts: {error}; half-closed TCP connections may hang after 60 idle seconds");
    }
}

/// Extends one timeout, unless the host's administrator has changed it.
fn extend((state, default): (&str, &str)) -> io::Result<()> {
    let path = format!("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_{state}");
    if fs::read_to_string(&path)?.trim() == default { fs::write(path, TIMEOUT) } else { Ok(()) }
}
