//! The BPF programs of the [shortcut](crate::router::fast_path::shortcut), and the code that it adds to the
//! router's programs. Pure.
//!
//! Outbound: [`learn`] sees a packet a third time, at the uplink, and adds the tunnel's headers to its entry. With
//! these, the router [encapsulates](encapsulate) later packets itself. Inbound: at the uplink, [`decapsulate`] does all
//! of the router's work for a packet that has an entry.
//!
//! A program can redirect only to interfaces in its own namespace. So it hands the packet over to the other end of the
//! veth pair between host and router, where another program [takes it over](take_over) and forwards it.

use std::net::SocketAddrV4;

use roster_runtime::sys::Instruction;

use super::{
    DROP, ENDS_SIZE, ENTRY, GO_ON, HEADERS, INTERFACE, MARK, Maps, NEXT_INTERFACE, NUMBERS_SIZE, PACKET, PACKET_LENGTH,
    PRIORITY, begin, entry, find_entry, find_missed, forget_entry, header, jump_unless_plain, jump_unless_same,
    jump_unless_to_container, keep_entry, read_headers, take_entry, write_headers,
};
use crate::{
    netlink::NETWORK_ID,
    router::fast_path::assembler::{
        Assembler, FRAME, Helper, Label,
        Operation::{Add, And, Xor},
        Place, RESULT,
        Test::{Above, Differs, Equal, SharesBits},
        Value::{AddressOf, At, In, Map, Number, Wide},
        Width::{U8, U16, U32},
    },
};

/// Offsets in the tunnel's headers: Ethernet and IPv4 as in [`header`], UDP, VXLAN.
mod outer {
    pub(super) const SOURCE: i16 = 26;
    pub(super) const DESTINATION: i16 = 30;
    pub(super) const UDP: i16 = 34;
    pub(super) const PORT: i16 = 36;
    pub(super) const UDP_LENGTH: i16 = 38;
    pub(super) const UDP_CHECKSUM: i16 = 40;
    pub(super) const NETWORK_ID: i16 = 46;
    pub(super) const SIZE: i16 = 50;
}

/// Stack slots below all others. There is room for the inner Ethernet header after the outer headers.
const OUTER: Place = Place(FRAME, -162);
const UPLINK: Place = Place(FRAME, -168);
const OPPOSITE_KEY: Place = Place(FRAME, -192);

/// More fields of struct __sk_buff.
const ADDRESSED_TO: Place = Place(PACKET, 4);
const HAS_VLAN: Place = Place(PACKET, 20);
const SEGMENTS: Place = Place(PACKET, 164);

/// The number of GSO segments that an uplink must support. Before Linux 6.19, the uplink's limit is not checked for
/// packets that a BPF program has encapsulated.
pub(in super::super) const MAX_SEGMENTS: u16 = 64;

/// The priorities of a packet that is handed over; its mark is the output interface. No other sender can forge them,
/// because they are cleared when a packet is sent into a veth pair.
const FOR_SENDING: i32 = 0x7268_0001;
const FOR_CONTAINER: i32 = 0x7268_0002;

/// The ECN bits. Both set means that a router on the path was congested.
const ECN: i32 = 0b11;

/// BPF_ADJ_ROOM_MAC, and the flags BPF_F_ADJ_ROOM_* of linux/bpf.h.
const AFTER_ETHERNET: i32 = 1;
const FIXED_GSO: u64 = 1;
const ENCAP_IPV4_UDP_ETHERNET: u64 = 1 << 1 | 1 << 4 | 1 << 6 | (header::IP as u64) << 56;
const NO_CSUM_RESET: u64 = 1 << 5;
/// Without this flag, a GSO packet would still be treated as tunnelled and be segmented incorrectly.
const DECAP_L4_UDP: u64 = 1 << 10;

/// The interfaces that the shortcut connects, and the tunnel endpoint on the uplink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) struct Way {
    /// The host interface that has the address of `end`.
    pub(in super::super) uplink: u32,
    /// The host's end of the router's veth pair.
    pub(in super::super) to_router: u32,
    /// The VXLAN device in the router.
    pub(in super::super) tunnel: u32,
    pub(in super::super) end: SocketAddrV4,
}

/// The uplink's egress program.
pub(in super::super) fn learn(maps: Maps<'_>, way: Way) -> Vec<Instruction> {
    let (mut code, mut end) = (begin(), Label::default());
    find_missed(&mut code, maps, &mut end);
    code.jump_if(At(U32, ENTRY.plus(entry::OUT_INTERFACE)), Differs, Wide(way.tunnel.into()), &mut end);
    code.jump_if(At(U32, ENTRY.plus(entry::UPLINK)), Differs, Number(0), &mut end);
    // Skip packets that the host's rules have marked or prioritized, for example for traffic shaping.
    for place in [MARK, PRIORITY] {
        code.jump_if(At(U32, place), Differs, Number(0), &mut end);
    }
    read_both_headers(&mut code, way, outer::SOURCE, &mut end);
    jump_unless_same(&mut code, HEADERS.plus(header::ENDS), ENTRY.plus(entry::OUT_ENDS), ENDS_SIZE, &mut end);
    jump_unless_same(&mut code, HEADERS.plus(header::NUMBERS), ENTRY.plus(entry::NUMBERS), NUMBERS_SIZE, &mut end);

    code.store(U32, ENTRY.plus(entry::UPLINK), At(U32, INTERFACE));
    code.copy(ENTRY.plus(entry::OUTER), OUTER, outer::SIZE);
    keep_entry(&mut code, maps);
    code.place(end);
    code.end_with(GO_ON)
}

/// The uplink's ingress program.
pub(in super::super) fn decapsulate(maps: Maps<'_>, way: Way) -> Vec<Instruction> {
    /// BPF_CSUM_LEVEL_DEC.
    const ONE_LESS: i32 = 2;
    let (mut code, [mut outdated, mut lost, mut other, mut end]) = (begin(), <[Label; 4]>::default());
    code.jump_if(At(U32, ADDRESSED_TO), Differs, Number(nix::libc::PACKET_HOST.into()), &mut end);
    read_both_headers(&mut code, way, outer::DESTINATION, &mut end);
    // Entries exist only for hosts that the firewall allows, and are keyed by tunnel MAC address, so the outer source
    // must match it.
    for half in [0, 2] {
        let sender = At(U16, HEADERS.plus(header::SOURCE_MAC + 2 + half));
        code.jump_if(At(U16, OUTER.plus(outer::SOURCE + half)), Differs, sender, &mut end);
    }
    find_entry(&mut code, maps, Wide(way.tunnel.into()), &mut end, &mut outdated);
    // Leave congestion marks to the VXLAN device, which copies them to the inner packet.
    code.set(RESULT, At(U8, OUTER.plus(header::SERVICE)));
    code.compute(RESULT, And, Number(ECN));
    code.jump_if(In(RESULT), Equal, Number(ECN), &mut outdated);
    // The VXLAN device also splits packets that a NIC has coalesced.
    length_from(&mut code, outer::SIZE + header::IP);
    code.jump_if(In(RESULT), Differs, At(U16, HEADERS.plus(header::IP_LENGTH)), &mut outdated);
    super::read_entry(&mut code, &mut end);
    jump_unless_answered_here(&mut code, maps, &mut end);

    adjust_room(&mut code, -outer::SIZE, FIXED_GSO | NO_CSUM_RESET | DECAP_L4_UDP, &mut end);
    // If the NIC verified only the outer checksum, the inner one still has to be verified.
    code.call(Helper::ChecksumLevel, &[In(PACKET), Number(ONE_LESS)]);
    write_headers(&mut code, &mut lost);
    code.store(U32, MARK, In(NEXT_INTERFACE));
    jump_unless_to_container(&mut code, &mut other);
    hand_over(&mut code, FOR_CONTAINER, way.to_router);
    code.place(other);
    hand_over(&mut code, FOR_SENDING, way.to_router);

    code.place(lost);
    code.exit_with(DROP);
    code.place(outdated);
    forget_entry(&mut code, maps);
    code.place(end);
    code.end_with(GO_ON)
}

/// The host's ingress program for packets from the router.
pub(in super::super) fn relay() -> Vec<Instruction> {
    let mut code = begin();
    take_over(&mut code);
    code.end_with(GO_ON)
}

/// Redirects a packet that was handed over, and exits the program. Other packets continue.
pub(super) fn take_over(code: &mut Assembler) {
    for (priority, redirect) in [(FOR_SENDING, Helper::Redirect), (FOR_CONTAINER, Helper::RedirectToPeer)] {
        let mut other = Label::default();
        code.jump_if(At(U32, PRIORITY), Differs, Number(priority), &mut other);
        code.set(NEXT_INTERFACE, At(U32, MARK));
        code.store(U32, PRIORITY, Number(0));
        code.store(U32, MARK, Number(0));
        code.call(redirect, &[In(NEXT_INTERFACE), Number(0)]);
        code.exit();
        code.place(other);
    }
}

/// Jumps unless the connection's reverse direction leaves through this interface unmodified. Otherwise the hosts may be
/// using IPsec or a VPN, through which the packet that created the entry arrived.
fn jump_unless_answered_here(code: &mut Assembler, maps: Maps<'_>, to: &mut Label) {
    let (ends, opposite) = (HEADERS.plus(header::ENDS), OPPOSITE_KEY.plus(entry::IN_ENDS));
    code.store(U32, OPPOSITE_KEY.plus(entry::IN_INTERFACE), In(NEXT_INTERFACE));
    code.copy(OPPOSITE_KEY.plus(entry::IN_SENDER), HEADERS.plus(header::MACS + 2), 4);
    for (first, size) in [(0, 4), (8, 2)] {
        code.copy(opposite.plus(first), ends.plus(first + size), size);
        code.copy(opposite.plus(first + size), ends.plus(first), size);
    }
    code.call(Helper::MapLookup, &[Map(maps.flows), AddressOf(OPPOSITE_KEY)]);
    take_entry(code, to);
    code.jump_if(At(U32, ENTRY.plus(entry::UPLINK)), Differs, At(U32, INTERFACE), to);
}

/// Fills [`UPLINK`] and [`OUTER`] from the entry.
pub(super) fn read_entry(code: &mut Assembler, gone: &mut Label) {
    code.store(U32, UPLINK, At(U32, ENTRY.plus(entry::UPLINK)));
    // Copy two more bytes, to make whole words.
    code.copy(OUTER.plus(-2), ENTRY.plus(entry::OUTER - 2), outer::SIZE + 2);
    // A new entry may have reused this one's memory in the meantime, and starts without outer headers.
    code.jump_if(At(U32, UPLINK), Differs, At(U32, ENTRY.plus(entry::UPLINK)), gone);
}

/// Encapsulates and redirects the packet and exits the program, unless the packet must be sent as it is.
pub(super) fn encapsulate(code: &mut Assembler, to_host: u32) {
    const MAX_LENGTH: i32 = u16::MAX as i32 - outer::SIZE as i32;
    let [mut lost, mut untouched] = <[Label; 2]>::default();
    code.jump_if(At(U32, UPLINK), Equal, Number(0), &mut untouched);
    code.jump_if(At(U32, PACKET_LENGTH), Above, Number(MAX_LENGTH), &mut untouched);
    code.jump_if(At(U32, SEGMENTS), Above, Number(MAX_SEGMENTS.into()), &mut untouched);
    // The inner and outer ECN bits must match (RFC 6040).
    code.set(RESULT, At(U8, OUTER.plus(header::SERVICE)));
    code.compute(RESULT, Xor, At(U8, HEADERS.plus(header::SERVICE)));
    code.jump_if(In(RESULT), SharesBits, Number(ECN), &mut untouched);
    adjust_room(code, outer::SIZE, FIXED_GSO | ENCAP_IPV4_UDP_ETHERNET, &mut untouched);

    let (learnt, length) = (super::LENGTH, OUTER.plus(header::IP_LENGTH));
    code.set(learnt, At(U16, length));
    for (place, from) in [(length, header::IP), (OUTER.plus(outer::UDP_LENGTH), outer::UDP)] {
        length_from(code, from);
        code.store(U16, place, In(RESULT));
    }
    code.copy(OUTER.plus(outer::SIZE), HEADERS, header::IP);
    let size = Number((outer::SIZE + header::IP).into());
    code.call(Helper::StoreBytes, &[In(PACKET), Number(0), AddressOf(OUTER), size, Number(0)]);
    code.jump_if(In(RESULT), Differs, Number(0), &mut lost);
    let checksum = Number(header::IP_CHECKSUM);
    code.call(Helper::ReplaceInIpChecksum, &[In(PACKET), checksum, In(learnt), At(U16, length), Number(2)]);
    code.store(U32, MARK, At(U32, UPLINK));
    hand_over(code, FOR_SENDING, to_host);

    code.place(lost);
    code.exit_with(DROP);
    code.place(untouched);
}

/// Fills [`OUTER`] and calls [`read_headers`], for a packet of this tunnel that has the host's address at offset `own`.
fn read_both_headers(code: &mut Assembler, way: Way, own: i16, other: &mut Label) {
    let word = |bytes| Wide(u32::from_ne_bytes(bytes).into());
    code.jump_if(At(U32, HAS_VLAN), Differs, Number(0), other);
    code.call(Helper::LoadBytes, &[In(PACKET), Number(0), AddressOf(OUTER), Number(outer::SIZE.into())]);
    code.jump_if(In(RESULT), Differs, Number(0), other);
    jump_unless_plain(code, OUTER, nix::libc::IPPROTO_UDP, other);
    code.jump_if(At(U16, OUTER.plus(outer::PORT)), Differs, Number(way.end.port().to_be().into()), other);
    code.jump_if(At(U32, OUTER.plus(own)), Differs, word(way.end.ip().octets()), other);
    code.jump_if(At(U16, OUTER.plus(outer::UDP_CHECKSUM)), Differs, Number(0), other);
    code.jump_if(At(U32, OUTER.plus(outer::NETWORK_ID)), Differs, word((NETWORK_ID << 8).to_be_bytes()), other);
    read_headers(code, outer::SIZE.into(), other);
}

/// Puts the packet's length from `offset` on into [`RESULT`], in network byte order.
fn length_from(code: &mut Assembler, offset: i16) {
    code.set(RESULT, At(U32, PACKET_LENGTH));
    code.compute(RESULT, Add, Number((-offset).into()));
    code.put_in_network_order(RESULT);
}

fn adjust_room(code: &mut Assembler, bytes: i16, flags: u64, untouched: &mut Label) {
    code.call(Helper::AdjustRoom, &[In(PACKET), Number(bytes.into()), Number(AFTER_ETHERNET), Wide(flags)]);
    code.jump_if(In(RESULT), Differs, Number(0), untouched);
}

/// Hands the packet over to the veth's other end and exits the program.
fn hand_over(code: &mut Assembler, purpose: i32, by: u32) {
    code.store(U32, PRIORITY, Number(purpose));
    code.call(Helper::RedirectToPeer, &[Wide(by.into()), Number(0)]);
    code.exit();
}
