//! Accepts JSON that is not percent-encoded in a query, as `curl -g` sends it and Docker accepts it.
//!
//! The HTTP parser refuses quotes in a URL. They are encoded in a connection's first request only, because finding the
//! later ones would take a second parser.

use std::{io, os::fd::AsRawFd};

use nix::sys::socket::{MsgFlags, recv};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest, copy_bidirectional},
    net::UnixStream,
};

const MAX_LINE: usize = 8 << 10;

/// Waits for the first request. Returns the connection itself, or a relay to it if the request needs encoding.
pub(crate) async fn with_encoded_quotes(mut client: UnixStream) -> io::Result<UnixStream> {
    let mut start = vec![0; MAX_LINE];
    let peek = || Ok(recv(client.as_raw_fd(), &mut start, MsgFlags::MSG_PEEK)?);
    let received = client.async_io(Interest::READABLE, peek).await?;
    start.truncate(start[..received].iter().position(|byte| *byte == b'\n').unwrap_or(received));
    if !start.contains(&b'"') {
        return Ok(client);
    }
    client.read_exact(&mut start).await?;
    let (mut relay, server) = UnixStream::pair()?;
    let encoded = start.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"%22"[..]);
    relay.write_all(&encoded).await?;
    // An error closes both sides, which the client and the server notice.
    tokio::spawn(async move { copy_bidirectional(&mut client, &mut relay).await });
    Ok(server)
}
