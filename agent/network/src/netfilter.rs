//! Requests to nftables and conntrack: netlink(7), family NETLINK_NETFILTER.
//!
//! Operates in the calling thread's network namespace. The kernel responds synchronously, so nothing waits here, but a
//! large dump still takes time.

use std::io;

use nix::libc::MSG_DONTWAIT;
use rtnetlink::{
    packet_core::{
        DefaultNla, Emitable, NLA_F_NESTED, NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NLMSG_DONE,
        NLMSG_ERROR, NlasIterator,
    },
    sys::{Socket, SocketAddr, protocols::NETLINK_NETFILTER},
};

/// NFPROTO_IPV4 and NFPROTO_IPV6 (linux/netfilter.h).
pub(super) const IPV4: u8 = 2;
pub(super) const IPV6: u8 = 10;

// linux/netfilter/nfnetlink.h.
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

/// Buffer size for discarding a non-dump response. Longer responses are truncated.
const MAX_RESPONSE_SIZE: usize = 256;

/// struct nlmsghdr.
const HEADER: usize = 16;
/// struct nlmsghdr plus struct nfgenmsg.
const HEADERS: usize = HEADER + 4;

/// A message type of one of the netfilter subsystems (linux/netfilter/nfnetlink.h).
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    pub(super) subsystem: u16,
    pub(super) message: u16,
}

#[derive(Debug)]
pub(super) struct Netfilter(Socket);

impl Netfilter {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self(Socket::new(NETLINK_NETFILTER)?))
    }

    /// Sends a request and returns the attributes of its single response; empty if the request is only acknowledged.
    pub(super) fn ask(&self, kind: Kind, flags: u16, family: u8, attributes: &[DefaultNla]) -> io::Result<Vec<u8>> {
        let mut answer = Vec::new();
        self.send_and_recv(kind, flags, family, attributes, |message| answer = message.to_vec())?;
        Ok(answer)
    }

    /// Calls `each` with the attributes of every entry of a table. `Interrupted`: the table changed during the dump.
    pub(super) fn dump(
        &self,
        kind: Kind,
        family: u8,
        attributes: &[DefaultNla],
        each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        self.send_and_recv(kind, NLM_F_DUMP, family, attributes, each)
    }

    /// Applies all changes atomically. `subsystem` is the subsystem of their message types.
    pub(super) fn change(&self, subsystem: u16, changes: &[Message]) -> io::Result<()> {
        let Some((last, before)) = changes.split_last() else { return Ok(()) };
        let mut batch = border(BATCH_BEGIN, subsystem);
        before.iter().for_each(|change| batch.extend(change.encoded(0)));
        batch.extend(last.encoded(NLM_F_ACK));
        batch.extend(border(BATCH_END, subsystem));
        self.0.send_to(&batch, &SocketAddr::new(0, 0), 0)?;
        // The error for any message arrives before the acknowledgement of the last one.
        let heard = self.recv_response(false, |_| {});
        // Drain further errors, which are all queued by now, so that they are not taken for the next response.
        while heard.is_err() && self.0.recv(&mut Vec::with_capacity(MAX_RESPONSE_SIZE), MSG_DONTWAIT).is_ok() {}
        heard
    }

    fn send_and_recv(
        &self,
        kind: Kind,
        flags: u16,
        family: u8,
        attributes: &[DefaultNla],
        each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let kind = kind.subsystem << 8 | kind.message;
        self.0.send_to(&encoded(kind, flags, [family, 0, 0, 0], attributes), &SocketAddr::new(0, 0), 0)?;
        self.recv_response(flags & NLM_F_DUMP == NLM_F_DUMP, each)
    }

    /// Receives a response. Its flags do not show whether more follows: conntrack sets NLM_F_MULTI even on a single
    /// entry.
    fn recv_response(&self, is_dump: bool, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        loop {
            let (reply, _) = self.0.recv_from_full()?;
            let mut rest = &reply[..];
            while !rest.is_empty() {
                let message =
                    Answer::first_of(rest).ok_or_else(|| io::Error::other("the netlink response is truncated"))?;
                if message.flags & NLM_F_DUMP_INTR != 0 {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                match message.kind {
                    // Both start with an errno, which is zero on success.
                    NLMSG_DONE | NLMSG_ERROR => return message.outcome(),
                    _ => each(message.body.get(HEADERS - HEADER..).unwrap_or_default()),
                }
                if !is_dump {
                    return Ok(());
                }
                rest = rest.get(message.length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

/// One change in a batch.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) kind: Kind,
    pub(super) flags: u16,
    pub(super) family: u8,
    pub(super) attributes: Vec<DefaultNla>,
}

impl Message {
    fn encoded(&self, flags: u16) -> Vec<u8> {
        let kind = self.kind.subsystem << 8 | self.kind.message;
        encoded(kind, self.flags | flags, [self.family, 0, 0, 0], &self.attributes)
    }
}

/// The message that begins or ends a batch.
fn border(kind: u16, subsystem: u16) -> Vec<u8> {
    let [high, low] = subsystem.to_be_bytes();
    encoded(kind, 0, [0, 0, high, low], &[])
}

/// `header` is struct nfgenmsg.
fn encoded(kind: u16, flags: u16, header: [u8; HEADERS - HEADER], attributes: &[DefaultNla]) -> Vec<u8> {
    let mut request = vec![0; HEADERS + attributes.buffer_len()];
    let length = request.len() as u32;
    request[..4].copy_from_slice(&length.to_ne_bytes());
    request[4..6].copy_from_slice(&kind.to_ne_bytes());
    request[6..8].copy_from_slice(&(NLM_F_REQUEST | flags).to_ne_bytes());
    request[HEADER..HEADERS].copy_from_slice(&header);
    attributes.emit(&mut request[HEADERS..]);
    request
}

struct Answer<'a> {
    length: usize,
    kind: u16,
    flags: u16,
    body: &'a [u8],
}

impl<'a> Answer<'a> {
    fn first_of(bytes: &'a [u8]) -> Option<Self> {
        let length = u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
        let kind = u16::from_ne_bytes(bytes.get(4..6)?.try_into().ok()?);
        let flags = u16::from_ne_bytes(bytes.get(6..8)?.try_into().ok()?);
        Some(Self { length, kind, flags, body: bytes.get(HEADER..length)? })
    }

    fn outcome(&self) -> io::Result<()> {
        let code = self.body.get(..4).and_then(|code| code.try_into().ok()).map_or(0, i32::from_ne_bytes);
        if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(-code)) }
    }
}

/// The value of the first attribute of this kind.
pub(super) fn attribute(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    let found = NlasIterator::new(attributes).map_while(Result::ok).find(|attribute| attribute.kind() == kind)?;
    let length = usize::from(found.length());
    found.into_inner().get(4..length)
}

/// The value of a nested attribute.
pub(super) fn nested<'a>(attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(attributes, |attributes, kind| attribute(attributes, *kind))
}

/// Builds an attribute that contains nested attributes.
pub(super) fn nest(kind: u16, inner: impl AsRef<[DefaultNla]>) -> DefaultNla {
    let inner = inner.as_ref();
    let mut value = vec![0; inner.buffer_len()];
    inner.emit(&mut value);
    DefaultNla::new(kind | NLA_F_NESTED, value)
}
