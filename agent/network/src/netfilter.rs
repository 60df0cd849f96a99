//! Requests to nftables and conntrack: netlink(7), family NETLINK_NETFILTER.

use std::io;

use nix::libc::NETLINK_NETFILTER;
use rtnetlink::packet_core::{DefaultNla, Emitable, NLA_F_NESTED, NLM_F_ACK, NLM_F_DUMP, NlaBuffer, NlasIterator};

use crate::netlink::synchronous::{Socket, request};

/// NFPROTO_IPV4 and NFPROTO_IPV6 (linux/netfilter.h).
pub(super) const IPV4: u8 = 2;
pub(super) const IPV6: u8 = 10;
/// The family of tables for both IP versions.
pub(super) const INET: u8 = 1;

// linux/netfilter/nfnetlink.h.
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

/// The size of struct nfgenmsg.
const HEADER: usize = 4;

/// A message type of one of the netfilter subsystems (linux/netfilter/nfnetlink.h).
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    pub(super) subsystem: u16,
    pub(super) message: u16,
}

/// Closing this socket soon after any deletion of rules blocks for an RCU grace period, so frequent users keep it open.
#[derive(Debug)]
pub(super) struct Netfilter(Socket);

impl Netfilter {
    pub(super) fn open() -> io::Result<Self> {
        Socket::open(NETLINK_NETFILTER).map(Self)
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
        self.0.send(&batch)?;
        // The error for any message arrives before the acknowledgement of the last one.
        self.0.receive(false, |_| {})
    }

    fn send_and_recv(
        &self,
        kind: Kind,
        flags: u16,
        family: u8,
        attributes: &[DefaultNla],
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let kind = kind.subsystem << 8 | kind.message;
        self.0.send(&encoded(kind, flags, [family, 0, 0, 0], attributes))?;
        self.0.receive(flags & NLM_F_DUMP == NLM_F_DUMP, |payload| each(payload.get(HEADER..).unwrap_or_default()))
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
fn encoded(kind: u16, flags: u16, header: [u8; HEADER], attributes: &[DefaultNla]) -> Vec<u8> {
    request(kind, flags, &[&header[..], &encode_attributes(attributes)].concat())
}

fn encode_attributes(attributes: &[DefaultNla]) -> Vec<u8> {
    let mut bytes = Vec::new();
    attributes.emit(&mut bytes).expect("long lists are split into attributes of less than 64 KiB");
    bytes
}

/// The attributes in a message or in a nested attribute. There are none if their lengths are invalid.
pub(super) fn parse_attributes(attributes: &[u8]) -> impl Iterator<Item = NlaBuffer<'_>> {
    NlasIterator::new(attributes).into_iter().flatten()
}

/// The value of the first attribute of this kind.
pub(super) fn attribute(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    parse_attributes(attributes).find(|attribute| attribute.kind_bare() == kind).map(|attribute| attribute.value())
}

/// The value of a nested attribute.
pub(super) fn nested<'a>(attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(attributes, |attributes, kind| attribute(attributes, *kind))
}

/// Builds an attribute that contains nested attributes.
pub(super) fn nest(kind: u16, inner: impl AsRef<[DefaultNla]>) -> DefaultNla {
    DefaultNla::new(kind | NLA_F_NESTED, encode_attributes(inner.as_ref()))
}
