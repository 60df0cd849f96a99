//! A netlink(7) socket for the protocols that rtnetlink does not cover.
//!
//! The kernel responds during the send, so nothing waits here, but a large dump still takes time.

use std::io;

use nix::{
    libc::{MSG_DONTWAIT, NLMSG_DONE, NLMSG_ERROR},
    sys::socket::{setsockopt, sockopt::SndBufForce},
};
use rtnetlink::{
    packet_core::{NLM_F_DUMP_INTR, NLM_F_REQUEST},
    sys::{self, SocketAddr},
};

/// The size of struct nlmsghdr.
const HEADER: usize = 16;
/// Buffer size for discarding a response. Longer responses are truncated.
const DISCARD_SIZE: usize = 256;
/// Requests up to this size fit in the default send buffer.
const SMALL_REQUEST: usize = 64 * 1024;

/// Operates in the network namespace of the thread that opened it. Only one request may be in progress.
#[derive(Debug)]
pub(crate) struct Socket(sys::Socket);

impl Socket {
    pub(crate) fn open(protocol: i32) -> io::Result<Self> {
        sys::Socket::new(protocol).map(Self)
    }

    pub(crate) fn send(&self, messages: &[u8]) -> io::Result<()> {
        if messages.len() > SMALL_REQUEST {
            setsockopt(&self.0, SndBufForce, &messages.len())?;
        }
        self.0.send_to(messages, &SocketAddr::new(0, 0), 0).map(drop)
    }

    /// Calls `each` with the payload of every message of a response. `Interrupted`: the data changed during the dump.
    ///
    /// The flags do not show whether more follows: conntrack sets NLM_F_MULTI even on a single entry.
    pub(crate) fn receive(&self, is_dump: bool, each: impl FnMut(&[u8])) -> io::Result<()> {
        let received = self.receive_messages(is_dump, each);
        // Further errors of a batch, or the rest of a dump, must not be taken for the next response.
        while received.is_err() && self.0.recv(&mut [0; DISCARD_SIZE], MSG_DONTWAIT).is_ok() {}
        received
    }

    fn receive_messages(&self, is_dump: bool, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        loop {
            let (reply, _) = self.0.recv_from_full()?;
            let mut rest = &reply[..];
            while !rest.is_empty() {
                let message =
                    Response::first_of(rest).ok_or_else(|| io::Error::other("the netlink response is truncated"))?;
                if message.flags & NLM_F_DUMP_INTR != 0 {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                match i32::from(message.kind) {
                    // Both start with an errno, which is zero on success.
                    NLMSG_DONE | NLMSG_ERROR => return message.outcome(),
                    _ => each(message.payload),
                }
                if !is_dump {
                    return Ok(());
                }
                rest = rest.get((HEADER + message.payload.len()).next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

pub(crate) fn request(kind: u16, flags: u16, payload: &[u8]) -> Vec<u8> {
    let length = (HEADER + payload.len()) as u32;
    let flags = NLM_F_REQUEST | flags;
    // The zeros are the sequence number and the port ID.
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], payload].concat()
}

struct Response<'a> {
    kind: u16,
    flags: u16,
    payload: &'a [u8],
}

impl<'a> Response<'a> {
    fn first_of(bytes: &'a [u8]) -> Option<Self> {
        let length = u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
        let kind = u16::from_ne_bytes(bytes.get(4..6)?.try_into().ok()?);
        let flags = u16::from_ne_bytes(bytes.get(6..8)?.try_into().ok()?);
        Some(Self { kind, flags, payload: bytes.get(HEADER..length)? })
    }

    fn outcome(&self) -> io::Result<()> {
        let code = self.payload.first_chunk().copied().map_or(0, i32::from_ne_bytes);
        if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(-code)) }
    }
}
