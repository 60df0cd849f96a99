//! Encodes changes to rules as netlink messages (linux/netfilter/nf_tables.h).
//!
//! Replicas may start and stop many times per second. A batch takes a fraction of a millisecond, whereas running nft
//! takes 5 to 15 ms. The encoding is the same as nft's, so that nft can list the result.

use std::{io, net::IpAddr};

use nix::libc::{IPPROTO_TCP, IPPROTO_UDP};
use rtnetlink::packet_core::{DefaultNla, NLM_F_APPEND, NLM_F_CREATE};

use super::{SUBSYSTEM, kind};
use crate::netfilter::{IPV4, Message, Netfilter, nest};

/// A fixed hash seed, so that all hosts send a client to the same container.
pub(super) const AFFINITY_SEED: u32 = 0x726f_7374;

/// The elements of one message form one attribute, which is limited to 64 KiB.
const ELEMENTS_PER_MESSAGE: usize = 500;

// Message types.
const NEWCHAIN: u16 = 3;
const DELCHAIN: u16 = 5;
const NEWRULE: u16 = 6;
const DELRULE: u16 = 8;
const NEWSET: u16 = 9;
const NEWSETELEM: u16 = 12;
const DELSETELEM: u16 = 14;
/// Attribute 1 is the table name in most messages, and an element in most lists.
const TABLE_NAME: u16 = 1;
const LIST_ELEMENT: u16 = 1;

/// The name template of an anonymous map in the same batch.
const MAP: &str = "__map%d";
const ANONYMOUS_CONSTANT_MAP: u32 = 1 | 2 | 8;
/// nft's data type IDs, which it uses when listing rules. A concatenation has six bits for each part.
const TYPE_INTEGER: u32 = 4;
const TYPE_IPV4: u32 = 7;
const TYPE_IPV6: u32 = 8;
const TYPE_PORT: u32 = 13;
/// Byte orders in nft's user data.
const ORDER_MIXED: u32 = 0;
const ORDER_HOST: u32 = 1;
const ORDER_NETWORK: u32 = 2;

/// Registers of 16 bytes, and the second 4 bytes of the first one.
const REGISTER: u32 = 1;
const SECOND_REGISTER: u32 = 2;
const SECOND_WORD: u32 = 9;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const META_L4PROTO: u32 = 16;
const DESTINATION_NAT: u32 = 1;
const NAT_HAS_PORT: u32 = 2;
const VERDICT_REGISTER: u32 = 0;
const DROP: u32 = 0;
const GOTO: i32 = -4;

/// Changes that the kernel applies atomically.
#[derive(Debug, Default)]
pub(crate) struct Batch(Vec<Message>);

/// Adds changes of one table to a batch.
#[derive(Debug)]
pub(crate) struct Table<'a> {
    batch: &'a mut Batch,
    family: u8,
    name: &'a str,
}

/// A part of a rule.
pub(crate) type Expressions = Vec<DefaultNla>;

impl Batch {
    pub(crate) fn table<'a>(&'a mut self, family: u8, name: &'a str) -> Table<'a> {
        Table { batch: self, family, name }
    }

    pub(crate) fn commit(&self, netfilter: &Netfilter) -> io::Result<()> {
        netfilter.change(SUBSYSTEM, &self.0)
    }
}

impl Table<'_> {
    pub(crate) fn add_chain(&mut self, chain: &str) {
        self.push(NEWCHAIN, NLM_F_CREATE, vec![text(3, chain)]);
    }

    pub(crate) fn flush_chain(&mut self, chain: &str) {
        self.push(DELRULE, 0, vec![text(2, chain)]);
    }

    pub(crate) fn delete_chain(&mut self, chain: &str) {
        self.flush_chain(chain);
        self.push(DELCHAIN, 0, vec![text(3, chain)]);
    }

    pub(crate) fn add_rule(&mut self, chain: &str, rule: Expressions) {
        self.push(NEWRULE, NLM_F_CREATE | NLM_F_APPEND, vec![text(2, chain), nest(4, rule)]);
    }

    pub(crate) fn add_elements(&mut self, set: &str, elements: &[DefaultNla]) {
        self.elements(NEWSETELEM, set, elements, None);
    }

    pub(crate) fn delete_elements(&mut self, set: &str, elements: &[DefaultNla]) {
        self.elements(DELSETELEM, set, elements, None);
    }

    /// `dnat to ... map { ... }`: load balancing, round robin or by client address. Either all backends have a port or
    /// none has. Adds the map to the batch.
    pub(crate) fn balance(&mut self, backends: &[(IpAddr, Option<u16>)], affinity: bool) -> Expressions {
        let (kind, length, source, port_register) =
            if self.family == IPV4 { (TYPE_IPV4, 4, 12, SECOND_WORD) } else { (TYPE_IPV6, 16, 8, SECOND_REGISTER) };
        let has_ports = backends.iter().any(|(_, port)| port.is_some());
        let (value_kind, value_length, order) =
            if has_ports { (kind << 6 | TYPE_PORT, length + 4, ORDER_MIXED) } else { (kind, length, ORDER_NETWORK) };
        let (id, count) = (self.batch.0.len() as u32 + 1, backends.len() as u32);
        let user_data = |kind: u8, value: u32| [&[kind, 4], &value.to_ne_bytes()[..]].concat();
        let map = vec![
            text(2, MAP),
            number(3, ANONYMOUS_CONSTANT_MAP),
            number(4, TYPE_INTEGER),
            number(5, 4),
            number(6, value_kind),
            number(7, value_length),
            nest(9, [number(1, count)]),
            number(10, id),
            DefaultNla::new(13, [user_data(0, ORDER_HOST), user_data(1, order)].concat()),
        ];
        self.push(NEWSET, NLM_F_CREATE, map);
        let entry = |(index, (address, port)): (u32, &(IpAddr, Option<u16>))| {
            let padded_port = port.iter().flat_map(|port| (u32::from(*port) << 16).to_be_bytes());
            mapping(index.to_ne_bytes().to_vec(), bytes(*address).into_iter().chain(padded_port).collect())
        };
        self.elements(NEWSETELEM, MAP, &(0..).zip(backends).map(entry).collect::<Vec<_>>(), Some(id));

        let mut rule = match affinity {
            true => {
                // The last attribute selects the Jenkins hash.
                let hash = [(1, REGISTER), (2, REGISTER), (3, length), (4, count), (5, AFFINITY_SEED), (7, 0)];
                vec![payload(NETWORK_HEADER, source, length), numeric("hash", hash)]
            }
            false => vec![numeric("numgen", [(1, REGISTER), (2, count), (3, 0), (4, 0)])],
        };
        rule.push(expression("lookup", [text(1, MAP), number(2, REGISTER), number(3, REGISTER), number(4, id)]));
        let nat = [(1, DESTINATION_NAT), (2, self.family.into()), (3, REGISTER)];
        rule.push(numeric("nat", nat.into_iter().chain(has_ports.then_some((5, port_register)))));
        rule
    }

    /// `dnat to ADDRESS[:PORT]`
    pub(crate) fn dnat(&self, address: IpAddr, port: Option<u16>) -> Expressions {
        let mut rule = vec![immediate(REGISTER, bytes(address))];
        let mut nat = vec![(1, DESTINATION_NAT), (2, self.family.into()), (3, REGISTER)];
        if let Some(port) = port {
            rule.push(immediate(SECOND_REGISTER, port.to_be_bytes().to_vec()));
            nat.extend([(5, SECOND_REGISTER), (7, NAT_HAS_PORT)]);
        }
        rule.push(numeric("nat", nat));
        rule
    }

    fn elements(&mut self, message: u16, set: &str, elements: &[DefaultNla], anonymous_id: Option<u32>) {
        for elements in elements.chunks(ELEMENTS_PER_MESSAGE) {
            let attributes = [text(2, set), nest(3, elements)].into_iter().chain(anonymous_id.map(|id| number(4, id)));
            self.push(message, NLM_F_CREATE, attributes.collect());
        }
    }

    fn push(&mut self, message: u16, flags: u16, mut attributes: Vec<DefaultNla>) {
        attributes.insert(0, text(TABLE_NAME, self.name));
        self.batch.0.push(Message { kind: kind(message), flags, family: self.family, attributes });
    }
}

/// `ip daddr ADDRESS tcp dport PORT`
pub(crate) fn destination(address: Option<IpAddr>, udp: bool, port: u16) -> Expressions {
    let equals = |data| expression("cmp", [number(1, REGISTER), number(2, 0), value(3, data)]);
    let address = address.into_iter().flat_map(|address| {
        let (offset, length) = if address.is_ipv4() { (16, 4) } else { (24, 16) };
        [payload(NETWORK_HEADER, offset, length), equals(bytes(address))]
    });
    let protocol = if udp { IPPROTO_UDP } else { IPPROTO_TCP };
    let protocol = [numeric("meta", [(2, META_L4PROTO), (1, REGISTER)]), equals(vec![protocol as u8])];
    address.chain(protocol).chain([payload(TRANSPORT_HEADER, 2, 2), equals(port.to_be_bytes().to_vec())]).collect()
}

/// `redirect to :PORT`
pub(crate) fn redirect(port: u16) -> Expressions {
    vec![immediate(REGISTER, port.to_be_bytes().to_vec()), numeric("redir", [(1, REGISTER), (3, NAT_HAS_PORT)])]
}

/// `drop`
pub(crate) fn drop_packet() -> Expressions {
    let verdict = nest(2, [number(1, DROP)]);
    vec![expression("immediate", [number(1, VERDICT_REGISTER), nest(2, [verdict])])]
}

/// An element of a set, or the key of one in a map.
pub(crate) fn element(key: Vec<u8>) -> DefaultNla {
    nest(LIST_ELEMENT, [value(1, key)])
}

/// An element of a set of concatenated intervals.
pub(crate) fn interval(first: Vec<u8>, last: Vec<u8>) -> DefaultNla {
    nest(LIST_ELEMENT, [value(1, first), value(10, last)])
}

/// An element of a map.
pub(crate) fn mapping(key: Vec<u8>, data: Vec<u8>) -> DefaultNla {
    nest(LIST_ELEMENT, [value(1, key), value(2, data)])
}

/// An element of a verdict map.
pub(crate) fn goto(key: Vec<u8>, chain: &str) -> DefaultNla {
    let verdict = nest(2, [number(1, GOTO.cast_unsigned()), text(2, chain)]);
    nest(LIST_ELEMENT, [value(1, key), nest(2, [verdict])])
}

pub(crate) fn bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn payload(header: u32, offset: u32, length: u32) -> DefaultNla {
    numeric("payload", [(1, REGISTER), (2, header), (3, offset), (4, length)])
}

fn immediate(register: u32, data: Vec<u8>) -> DefaultNla {
    expression("immediate", [number(1, register), value(2, data)])
}

/// An expression whose attributes are all numbers.
fn numeric(name: &str, attributes: impl IntoIterator<Item = (u16, u32)>) -> DefaultNla {
    expression(name, attributes.into_iter().map(|(kind, value)| number(kind, value)).collect::<Vec<_>>())
}

fn expression(name: &str, attributes: impl AsRef<[DefaultNla]>) -> DefaultNla {
    nest(LIST_ELEMENT, [text(1, name), nest(2, attributes)])
}

fn value(kind: u16, bytes: Vec<u8>) -> DefaultNla {
    nest(kind, [DefaultNla::new(1, bytes)])
}

pub(super) fn text(kind: u16, text: &str) -> DefaultNla {
    DefaultNla::new(kind, [text.as_bytes(), &[0]].concat())
}

fn number(kind: u16, number: u32) -> DefaultNla {
    DefaultNla::new(kind, number.to_be_bytes().to_vec())
}
