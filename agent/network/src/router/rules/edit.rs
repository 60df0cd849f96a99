//! Incremental rule changes for replicas that start and stop, as data. They can be rendered as text for nft(8) or sent
//! to the kernel as netlink messages (linux/netfilter/nf_tables.h). There may be many per second, and running nft takes
//! about 5 ms, or three times that until its socket is closed.

use std::{
    fmt::{self, Write},
    io,
    net::{IpAddr, Ipv4Addr},
};

use rtnetlink::packet_core::{DefaultNla, NLM_F_APPEND, NLM_F_CREATE};

use super::family::{IpFamily, TABLE};
use crate::{
    ifname,
    netfilter::{Message, Netfilter, nest},
    nft::{self, kind},
    rules::AFFINITY_SEED,
};

/// Larger changes are left to nft: they are slow anyway and would not fit in the socket buffer.
const MAX_ELEMENTS: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Edit {
    pub(super) spelling: &'static IpFamily,
    pub(super) what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    Add(&'static str, Vec<Element>),
    Delete(&'static str, Vec<Element>),
    /// A chain that load-balances across several containers.
    Spread {
        chain: String,
        containers: Vec<IpAddr>,
        affinity: bool,
    },
    DeleteChain(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Element {
    One(IpAddr),
    /// An address concatenated with itself, to match hairpin traffic.
    Twice(IpAddr),
    To(IpAddr, IpAddr),
    Goto(IpAddr, String),
    /// Maps the MAC address that a host has in the tunnel to its mark.
    Mark(Ipv4Addr),
}

/// Applies the edits over netlink and returns whether it did. If not, nft can apply them or explain the error.
pub(crate) fn apply(netfilter: &Netfilter, edits: &[Edit]) -> io::Result<bool> {
    let sizes = edits.iter().map(|edit| match &edit.what {
        What::Add(_, elements) | What::Delete(_, elements) => elements.len(),
        What::Spread { containers, .. } => containers.len(),
        What::DeleteChain(_) => 1,
    });
    if sizes.sum::<usize>() > MAX_ELEMENTS {
        return Ok(false);
    }
    let messages = edits.iter().zip(1..).flat_map(|(edit, number)| edit.messages(number)).collect::<Vec<_>>();
    netfilter.change(nft::SUBSYSTEM, &messages).map(|()| true)
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ip = self.spelling.ip;
        let elements = |elements: &[Element]| elements.iter().map(Element::to_string).collect::<Vec<_>>().join(", ");
        match &self.what {
            What::Add(set, all) => writeln!(f, "add element {ip} {TABLE} {set} {{ {} }}", elements(all)),
            What::Delete(set, all) => writeln!(f, "delete element {ip} {TABLE} {set} {{ {} }}", elements(all)),
            What::Spread { chain, containers, affinity } => {
                let count = containers.len();
                let mut turns = String::new();
                for (turn, container) in containers.iter().enumerate() {
                    write!(turns, "{}{turn} : {container}", if turn == 0 { "" } else { ", " })?;
                }
                let spread = match affinity {
                    true => format!("jhash {ip} saddr mod {count} seed {AFFINITY_SEED:#x}"),
                    false => format!("numgen inc mod {count}"),
                };
                writeln!(f, "add chain {ip} {TABLE} {chain}")?;
                writeln!(f, "add rule {ip} {TABLE} {chain} dnat to {spread} map {{ {turns} }}")
            }
            What::DeleteChain(chain) => {
                writeln!(f, "flush chain {ip} {TABLE} {chain}\ndelete chain {ip} {TABLE} {chain}")
            }
        }
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(address) => write!(f, "{address}"),
            Self::Twice(address) => write!(f, "{address} . {address}"),
            Self::To(address, container) => write!(f, "{address} : {container}"),
            Self::Goto(address, chain) => write!(f, "{address} : goto {chain}"),
            Self::Mark(host) => {
                let mac = ifname::tunnel_mac(*host).map(|byte| format!("{byte:02x}")).join(":");
                write!(f, "{mac} : {:#x}", ifname::mark(*host))
            }
        }
    }
}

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
/// nft's data type IDs, which it uses when listing rules.
const TYPE_INTEGER: u32 = 4;
const TYPE_IPV4: u32 = 7;
const TYPE_IPV6: u32 = 8;
/// Byte orders in nft's user data: the map's keys are in host byte order, its values in network byte order.
const ORDER_HOST: u32 = 1;
const ORDER_NETWORK: u32 = 2;

const REGISTER: u32 = 1;
const NETWORK_HEADER: u32 = 1;
const GOTO: i32 = -4;

impl Edit {
    /// `number` identifies this edit's anonymous map within the batch.
    fn messages(&self, number: u32) -> Vec<Message> {
        let message = |message, flags, mut attributes: Vec<DefaultNla>| {
            attributes.insert(0, text(TABLE_NAME, TABLE));
            Message { kind: kind(message), flags, family: self.spelling.family, attributes }
        };
        let elements = |verb, set: &str, elements: Vec<DefaultNla>, further: Option<DefaultNla>| {
            let attributes = [text(2, set), nest(3, elements)].into_iter().chain(further).collect();
            message(verb, NLM_F_CREATE, attributes)
        };
        match &self.what {
            What::Add(set, all) => {
                vec![elements(NEWSETELEM, set, all.iter().map(|element| element.encoded(true)).collect(), None)]
            }
            What::Delete(set, all) => {
                vec![elements(DELSETELEM, set, all.iter().map(|element| element.encoded(false)).collect(), None)]
            }
            What::DeleteChain(chain) => {
                vec![message(DELRULE, 0, vec![text(2, chain)]), message(DELCHAIN, 0, vec![text(3, chain)])]
            }
            What::Spread { chain, containers, affinity } => {
                let (address, length) = if self.spelling.is_four() { (TYPE_IPV4, 4) } else { (TYPE_IPV6, 16) };
                let note = |kind: u8, value: u32| [&[kind, 4], &value.to_ne_bytes()[..]].concat();
                let map = vec![
                    text(2, MAP),
                    number_of(3, ANONYMOUS_CONSTANT_MAP),
                    number_of(4, TYPE_INTEGER),
                    number_of(5, 4),
                    number_of(6, address),
                    number_of(7, length),
                    nest(9, vec![number_of(1, containers.len() as u32)]),
                    number_of(10, number),
                    DefaultNla::new(13, [note(0, ORDER_HOST), note(1, ORDER_NETWORK)].concat()),
                ];
                let turn = |(turn, container): (u32, &IpAddr)| {
                    element(turn.to_ne_bytes().to_vec(), Some(value(bytes(*container))))
                };
                let turns = (0..).zip(containers).map(turn).collect();
                vec![
                    message(NEWCHAIN, NLM_F_CREATE, vec![text(3, chain)]),
                    message(NEWSET, NLM_F_CREATE, map),
                    elements(NEWSETELEM, MAP, turns, Some(number_of(4, number))),
                    message(
                        NEWRULE,
                        NLM_F_CREATE | NLM_F_APPEND,
                        vec![text(2, chain), nest(4, self.spread(containers.len() as u32, *affinity, number))],
                    ),
                ]
            }
        }
    }

    /// The rule's expressions.
    fn spread(&self, count: u32, affinity: bool, map: u32) -> Vec<DefaultNla> {
        let (source, length) = if self.spelling.is_four() { (12, 4) } else { (8, 16) };
        let turn = match affinity {
            true => vec![
                expression(
                    "payload",
                    [number_of(1, REGISTER), number_of(2, NETWORK_HEADER), number_of(3, source), number_of(4, length)],
                ),
                expression(
                    "hash",
                    [
                        number_of(1, REGISTER),
                        number_of(2, REGISTER),
                        number_of(3, length),
                        number_of(4, count),
                        number_of(5, AFFINITY_SEED),
                        // Jenkins hash.
                        number_of(7, 0),
                    ],
                ),
            ],
            false => {
                vec![expression(
                    "numgen",
                    [number_of(1, REGISTER), number_of(2, count), number_of(3, 0), number_of(4, 0)],
                )]
            }
        };
        let lookup = [text(1, MAP), number_of(2, REGISTER), number_of(3, REGISTER), number_of(4, map)];
        // Destination NAT.
        let nat = [number_of(1, 1), number_of(2, self.spelling.family.into()), number_of(3, REGISTER)];
        turn.into_iter().chain([expression("lookup", lookup), expression("nat", nat)]).collect()
    }
}

impl Element {
    fn encoded(&self, with_value: bool) -> DefaultNla {
        let (key, data) = match self {
            Self::One(address) => (bytes(*address), None),
            Self::Twice(address) => (bytes(*address).repeat(2), None),
            Self::To(address, container) => (bytes(*address), Some(value(bytes(*container)))),
            Self::Goto(address, chain) => {
                let verdict = vec![DefaultNla::new(1, GOTO.to_be_bytes().to_vec()), text(2, chain)];
                (bytes(*address), Some(nest(2, verdict)))
            }
            Self::Mark(host) => {
                (ifname::tunnel_mac(*host).to_vec(), Some(value(ifname::mark(*host).to_ne_bytes().to_vec())))
            }
        };
        element(key, data.filter(|_| with_value))
    }
}

fn element(key: Vec<u8>, data: Option<DefaultNla>) -> DefaultNla {
    let data = data.map(|data| nest(2, vec![data]));
    nest(LIST_ELEMENT, [nest(1, vec![value(key)])].into_iter().chain(data).collect::<Vec<_>>())
}

fn value(bytes: Vec<u8>) -> DefaultNla {
    DefaultNla::new(1, bytes)
}

fn expression<const N: usize>(name: &str, data: [DefaultNla; N]) -> DefaultNla {
    nest(LIST_ELEMENT, vec![text(1, name), nest(2, data)])
}

fn text(kind: u16, text: &str) -> DefaultNla {
    DefaultNla::new(kind, [text.as_bytes(), &[0]].concat())
}

fn number_of(kind: u16, number: u32) -> DefaultNla {
    DefaultNla::new(kind, number.to_be_bytes().to_vec())
}

fn bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}
