//! The BPF programs of the fast path. Pure.
//!
//! [`forward`] sees every packet that arrives at the router. On a cache miss it records the packet's headers and leaves
//! the packet to the kernel. [`learn`] sees the packet again on egress, on the same CPU, and stores the difference as a
//! cache entry. The programs of the [`shortcut`] do the same for the tunnel's headers.
//!
//! The router's nftables rules, which run between the two programs, decide which packets are cacheable. They mark a
//! packet of a busy, established TCP connection by setting the upper half of its priority to [`OFFERED`]. [`learn`]
//! ignores packets without that priority.

pub(super) mod shortcut;

use std::os::fd::BorrowedFd;

use roster_runtime::sys::Instruction;

use super::{
    OFFERED,
    assembler::{
        Assembler, FRAME, Helper, Label,
        Operation::{Add, And, ShiftRight},
        Place, RESULT, Register,
        Test::{Above, AtMost, Differs, Equal, SharesBits},
        Value::{self, AddressOf, At, In, Map, Number},
        Width::{U8, U16, U32, U64},
    },
};
use crate::ifname::HOST_MAC;

/// Lifetime of a cache entry in nanoseconds: shorter than TCP's retransmission timeout.
const LIFETIME: i32 = 100_000_000;

/// Offsets in a packet: Ethernet, IPv4 without options, TCP.
mod header {
    pub(super) const MACS: i16 = 0;
    pub(super) const SOURCE_MAC: i16 = 6;
    pub(super) const KIND: i16 = 12;
    pub(super) const IP: i16 = 14;
    /// The TOS byte. Its lowest two bits are the ECN field.
    pub(super) const SERVICE: i16 = 15;
    pub(super) const IP_LENGTH: i16 = 16;
    pub(super) const FRAGMENT: i16 = 20;
    pub(super) const TTL: i16 = 22;
    pub(super) const PROTOCOL: i16 = 23;
    pub(super) const IP_CHECKSUM: i32 = 24;
    /// Both addresses, then both ports.
    pub(super) const ENDS: i16 = 26;
    pub(super) const TCP: i16 = 34;
    /// The sequence and acknowledgement numbers.
    pub(super) const NUMBERS: i16 = 38;
    pub(super) const DATA_OFFSET: i16 = 46;
    pub(super) const FLAGS: i16 = 47;
    pub(super) const TCP_CHECKSUM: i32 = 50;
    pub(super) const SIZE: i32 = 54;
}

/// Offsets in a cache entry. It starts with its key, which describes the packet as it arrives.
mod entry {
    pub(super) const IN_INTERFACE: i16 = 0;
    /// The last four bytes of the source MAC address. In the tunnel, they identify the host that the packet came
    /// through.
    pub(super) const IN_SENDER: i16 = 4;
    pub(super) const IN_ENDS: i16 = 8;
    pub(super) const OUT_INTERFACE: i16 = 20;
    pub(super) const OUT_MACS: i16 = 24;
    pub(super) const OUT_ENDS: i16 = 36;
    pub(super) const EXPIRES: i16 = 48;
    /// The TCP sequence and acknowledgement numbers, which identify the packet on egress.
    pub(super) const NUMBERS: i16 = 56;
    /// The packet's length on the wire. Larger packets must go through the kernel, because they may exceed the path
    /// MTU.
    pub(super) const LENGTH: i16 = 64;
    /// The host interface through which the tunnelled packet left, or 0. `OUTER` holds the outer headers that it had
    /// there.
    pub(super) const UPLINK: i16 = 68;
    pub(super) const OUTER: i16 = 74;
}

pub(super) const KEY_SIZE: u32 = entry::OUT_INTERFACE as u32;
pub(super) const ENTRY_SIZE: u32 = 128;
const MACS_SIZE: i16 = 12;
const ENDS_SIZE: i16 = 12;
const NUMBERS_SIZE: i16 = 8;

/// struct __sk_buff of linux/bpf.h, and its fields.
const PACKET: Register = Register(6);
const PACKET_LENGTH: Place = Place(PACKET, 0);
const MARK: Place = Place(PACKET, 8);
const PRIORITY: Place = Place(PACKET, 32);
const ARRIVED_BY: Place = Place(PACKET, 36);
const INTERFACE: Place = Place(PACKET, 40);
const SEGMENT_SIZE: Place = Place(PACKET, 176);

/// The value that the last successful map lookup found: in [`Maps::flows`] after [`find_entry`], and in
/// [`Maps::missed`] after [`find_missed`].
const ENTRY: Place = Place(Register(7), 0);
const LENGTH: Register = Register(8);
const NEXT_INTERFACE: Register = Register(9);

/// Stack slots. The headers are placed so that their IP addresses are aligned.
const HEADERS: Place = Place(FRAME, -62);
const KEY: Place = Place(FRAME, -88);
const INDEX: Place = Place(FRAME, -96);

const FIN_SYN_RST: i32 = 0b111;
/// TC_ACT_UNSPEC and TC_ACT_SHOT of linux/pkt_cls.h. With TC_ACT_UNSPEC, other filters still run.
const GO_ON: i32 = -1;
const DROP: i32 = 2;
/// BPF_ANY: a map update creates the entry or replaces an existing one.
const CREATE_OR_REPLACE: i32 = 0;
/// The `flags` argument of a helper, with no flag set.
const NO_FLAGS: i32 = 0;
/// The width in bytes of the changed field, which the checksum helpers take in the lowest bits of their flags.
const FIELD_WIDTH_U16: i32 = 2;
const FIELD_WIDTH_U32: i32 = 4;
/// BPF_F_PSEUDO_HDR: the changed field is part of TCP's pseudo-header, as the IP addresses are.
const IN_PSEUDO_HEADER: i32 = 0x10;

#[derive(Clone, Copy, Debug)]
pub(super) struct Maps<'a> {
    /// The cache entries, by key.
    pub(super) flows: BorrowedFd<'a>,
    /// Per CPU, the partial entry for the last packet that missed the cache.
    pub(super) missed: BorrowedFd<'a>,
}

/// How a packet is redirected into a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Redirect {
    Transmit,
    /// Skips the queue between the two ends of the veth pair.
    ToPeer,
}

/// The ingress program. `to_host`: the router's interface toward the host.
pub(super) fn forward(maps: Maps<'_>, redirect: Redirect, to_host: u32) -> Vec<Instruction> {
    let (mut code, [mut outdated, mut missed, mut end]) = (begin(), <[Label; 3]>::default());
    // The steps pass their results to each other in shared registers and stack slots, so their order matters.
    // A packet that the shortcut has handed over is already rewritten, and leaves the program in the first step.
    shortcut::take_over(&mut code);
    // `read_headers` fills HEADERS and LENGTH. `find_entry` reads both, fills KEY and sets ENTRY.
    read_headers(&mut code, 0, &mut end);
    find_entry(&mut code, maps, At(U32, INTERFACE), &mut missed, &mut outdated);
    // Both steps copy from ENTRY. `read_entry` must be the second, because it ends by checking that the entry still
    // belongs to KEY. It puts the outgoing addresses and ports into HEADERS, and sets NEXT_INTERFACE.
    shortcut::read_entry(&mut code, &mut end);
    read_entry(&mut code, &mut end);
    // `write_headers` takes the old addresses and ports from KEY, and the new ones from HEADERS.
    write_headers(&mut code, &mut end);
    // `encapsulate` wraps the rewritten packet in the outer headers that `shortcut::read_entry` copied, and exits. If
    // it leaves the packet as it is, `send` redirects the packet to NEXT_INTERFACE.
    shortcut::encapsulate(&mut code, to_host);
    send(&mut code, redirect);

    code.place(outdated);
    forget_entry(&mut code, maps);
    code.place(missed);
    // From here on, ENTRY points to this CPU's partial entry in `maps.missed`, no longer into `maps.flows`.
    find_missed(&mut code, maps, &mut end);
    code.copy(ENTRY, KEY, KEY_SIZE as i16);
    // `shortcut::learn` adds outer headers to the partial entry only if its output interface is the tunnel. Zero is no
    // interface, so that program skips the entry until `learn` has replaced the previous packet's remaining fields.
    code.store(U32, ENTRY.plus(entry::OUT_INTERFACE), Number(0));
    code.copy(ENTRY.plus(entry::NUMBERS), HEADERS.plus(header::NUMBERS), NUMBERS_SIZE);
    code.place(end);
    code.end_with(GO_ON)
}

pub(super) fn learn(maps: Maps<'_>) -> Vec<Instruction> {
    let (mut code, mut end) = (begin(), Label::default());
    code.jump_if(At(U32, PRIORITY), Differs, Number(i32::from(OFFERED) << 16), &mut end);
    code.store(U32, PRIORITY, Number(0));
    read_headers(&mut code, 0, &mut end);
    code.jump_if(At(U8, HEADERS.plus(header::FLAGS)), SharesBits, Number(FIN_SYN_RST), &mut end);
    find_missed(&mut code, maps, &mut end);
    // Of packets that arrive in one batch, only the last is recorded.
    code.jump_if(At(U32, ARRIVED_BY), Differs, At(U32, ENTRY.plus(entry::IN_INTERFACE)), &mut end);
    jump_unless_same(&mut code, HEADERS.plus(header::NUMBERS), ENTRY.plus(entry::NUMBERS), NUMBERS_SIZE, &mut end);

    code.store(U32, ENTRY.plus(entry::OUT_INTERFACE), At(U32, INTERFACE));
    code.copy(ENTRY.plus(entry::OUT_MACS), HEADERS.plus(header::MACS), MACS_SIZE);
    code.copy(ENTRY.plus(entry::OUT_ENDS), HEADERS.plus(header::ENDS), ENDS_SIZE);
    code.store(U32, ENTRY.plus(entry::LENGTH), In(LENGTH));
    code.store(U32, ENTRY.plus(entry::UPLINK), Number(0));
    code.call(Helper::CoarseNanoseconds, &[]);
    code.compute(RESULT, Add, Number(LIFETIME));
    code.store(U64, ENTRY.plus(entry::EXPIRES), In(RESULT));
    keep_entry(&mut code, maps);
    code.place(end);
    code.end_with(GO_ON)
}

fn begin() -> Assembler {
    let mut code = Assembler::default();
    code.set(PACKET, In(Register(1)));
    code
}

/// Fills [`HEADERS`] and [`LENGTH`] from the frame that starts `offset` bytes into the packet.
fn read_headers(code: &mut Assembler, offset: i32, unusual: &mut Label) {
    code.call(Helper::LoadBytes, &[In(PACKET), Number(offset), AddressOf(HEADERS), Number(header::SIZE)]);
    code.jump_if(In(RESULT), Differs, Number(0), unusual);
    jump_unless_plain(code, HEADERS, nix::libc::IPPROTO_TCP, unusual);
    code.jump_if(At(U8, HEADERS.plus(header::TTL)), AtMost, Number(1), unusual);

    // For a GSO packet, use the length of one segment.
    let mut whole = Label::default();
    code.set(LENGTH, At(U32, PACKET_LENGTH));
    code.compute(LENGTH, Add, Number(-offset));
    code.jump_if(At(U32, SEGMENT_SIZE), Equal, Number(0), &mut whole);
    code.set(LENGTH, At(U8, HEADERS.plus(header::DATA_OFFSET)));
    code.compute(LENGTH, And, Number(0xf0));
    code.compute(LENGTH, ShiftRight, Number(2));
    code.compute(LENGTH, Add, Number(header::TCP.into()));
    code.compute(LENGTH, Add, At(U32, SEGMENT_SIZE));
    code.place(whole);
}

/// Jumps unless the headers are those of an unfragmented IPv4 packet without options.
fn jump_unless_plain(code: &mut Assembler, headers: Place, protocol: i32, to: &mut Label) {
    const IPV4: u16 = (nix::libc::ETH_P_IP as u16).to_be();
    const WITHOUT_OPTIONS: i32 = 0x45;
    const IS_FRAGMENT: u16 = 0x3fff_u16.to_be();
    code.jump_if(At(U8, headers.plus(header::PROTOCOL)), Differs, Number(protocol), to);
    code.jump_if(At(U16, headers.plus(header::KIND)), Differs, Number(IPV4.into()), to);
    code.jump_if(At(U8, headers.plus(header::IP)), Differs, Number(WITHOUT_OPTIONS), to);
    code.jump_if(At(U16, headers.plus(header::FRAGMENT)), SharesBits, Number(IS_FRAGMENT.into()), to);
}

/// Fills [`KEY`] from [`HEADERS`], and finds its [`ENTRY`].
fn find_entry(code: &mut Assembler, maps: Maps<'_>, arrived_by: Value<'_>, none: &mut Label, outdated: &mut Label) {
    code.store(U32, KEY.plus(entry::IN_INTERFACE), arrived_by);
    code.copy(KEY.plus(entry::IN_SENDER), HEADERS.plus(header::SOURCE_MAC + 2), 4);
    code.copy(KEY.plus(entry::IN_ENDS), HEADERS.plus(header::ENDS), ENDS_SIZE);
    code.call(Helper::MapLookup, &[Map(maps.flows), AddressOf(KEY)]);
    take_entry(code, none);

    code.jump_if(At(U8, HEADERS.plus(header::FLAGS)), SharesBits, Number(FIN_SYN_RST), outdated);
    code.jump_if(In(LENGTH), Above, At(U32, ENTRY.plus(entry::LENGTH)), outdated);
    code.call(Helper::CoarseNanoseconds, &[]);
    code.jump_if(In(RESULT), Above, At(U64, ENTRY.plus(entry::EXPIRES)), outdated);
}

/// Copies the entry into [`HEADERS`] and [`NEXT_INTERFACE`]. The entry is not read after this.
fn read_entry(code: &mut Assembler, gone: &mut Label) {
    code.copy(HEADERS.plus(header::MACS), ENTRY.plus(entry::OUT_MACS), MACS_SIZE);
    code.copy(HEADERS.plus(header::ENDS), ENTRY.plus(entry::OUT_ENDS), ENDS_SIZE);
    code.set(NEXT_INTERFACE, At(U32, ENTRY.plus(entry::OUT_INTERFACE)));
    // The LRU map may have reused the entry's memory for another connection in the meantime.
    jump_unless_same(code, KEY, ENTRY, KEY_SIZE as i16, gone);
}

/// Stores [`ENTRY`] in the cache. An entry starts with its key, so its address serves as both the key and the value.
fn keep_entry(code: &mut Assembler, maps: Maps<'_>) {
    code.call(Helper::MapUpdate, &[Map(maps.flows), AddressOf(ENTRY), AddressOf(ENTRY), Number(CREATE_OR_REPLACE)]);
}

/// Deletes the entry when a packet takes the normal path. Otherwise later packets would overtake it, and a new
/// connection would follow the entry of an old one with the same ports.
fn forget_entry(code: &mut Assembler, maps: Maps<'_>) {
    code.call(Helper::MapDelete, &[Map(maps.flows), AddressOf(KEY)]);
}

/// Writes [`HEADERS`] into the packet with a decremented TTL, and updates the checksums for the differences from
/// [`KEY`]. Only the first write can fail, when memory is short.
fn write_headers(code: &mut Assembler, untouched: &mut Label) {
    /// A TTL of 1 in the 16-bit word that the TTL shares with the protocol.
    const ONE_HOP: u16 = 0x0100_u16.to_be();
    /// The offset of the word with both ports, which follows the two addresses.
    const PORTS: i16 = header::TCP - header::ENDS;
    const PACKET_START: i32 = 0;
    code.set(RESULT, At(U8, HEADERS.plus(header::TTL)));
    code.compute(RESULT, Add, Number(-1));
    code.store(U8, HEADERS.plus(header::TTL), In(RESULT));
    code.call(
        Helper::StoreBytes,
        &[In(PACKET), Number(PACKET_START), AddressOf(HEADERS), Number(header::SIZE), Number(NO_FLAGS)],
    );
    code.jump_if(In(RESULT), Differs, Number(0), untouched);

    let (ip, tcp) = (Number(header::IP_CHECKSUM), Number(header::TCP_CHECKSUM));
    // The checksum helpers take a field's old and new value, but only the difference matters. So a change of the TTL
    // from 1 to 0 stands for any decrement.
    code.call(
        Helper::ReplaceInIpChecksum,
        &[In(PACKET), ip, Number(ONE_HOP.into()), Number(0), Number(FIELD_WIDTH_U16)],
    );
    for word in (0..ENDS_SIZE).step_by(4) {
        let (old, new) = (At(U32, KEY.plus(entry::IN_ENDS + word)), At(U32, HEADERS.plus(header::ENDS + word)));
        let mut same = Label::default();
        code.jump_if(old, Equal, new, &mut same);
        if word == PORTS {
            code.call(Helper::ReplaceInTcpChecksum, &[In(PACKET), tcp, old, new, Number(FIELD_WIDTH_U32)]);
        } else {
            code.call(
                Helper::ReplaceInTcpChecksum,
                &[In(PACKET), tcp, old, new, Number(FIELD_WIDTH_U32 | IN_PSEUDO_HEADER)],
            );
            code.call(Helper::ReplaceInIpChecksum, &[In(PACKET), ip, old, new, Number(FIELD_WIDTH_U32)]);
        }
        code.place(same);
    }
}

/// Jumps unless the output interface leads to a container, which its MAC address shows.
fn jump_unless_to_container(code: &mut Assembler, to: &mut Label) {
    code.jump_if(At(U8, HEADERS.plus(header::SOURCE_MAC)), Differs, Number(HOST_MAC[0].into()), to);
}

/// Redirects the packet and exits the program.
fn send(code: &mut Assembler, redirect: Redirect) {
    if redirect == Redirect::ToPeer {
        let mut other = Label::default();
        jump_unless_to_container(code, &mut other);
        code.call(Helper::RedirectToPeer, &[In(NEXT_INTERFACE), Number(NO_FLAGS)]);
        code.exit();
        code.place(other);
    }
    code.call(Helper::Redirect, &[In(NEXT_INTERFACE), Number(NO_FLAGS)]);
    code.exit();
}

fn find_missed(code: &mut Assembler, maps: Maps<'_>, none: &mut Label) {
    code.store(U32, INDEX, Number(0));
    code.call(Helper::MapLookup, &[Map(maps.missed), AddressOf(INDEX)]);
    take_entry(code, none);
}

/// Makes the result of a map lookup the [`ENTRY`].
fn take_entry(code: &mut Assembler, none: &mut Label) {
    code.jump_if(In(RESULT), Equal, Number(0), none);
    code.set(ENTRY.0, In(RESULT));
}

fn jump_unless_same(code: &mut Assembler, one: Place, other: Place, bytes: i16, to: &mut Label) {
    for word in (0..bytes).step_by(4) {
        code.jump_if(At(U32, one.plus(word)), Differs, At(U32, other.plus(word)), to);
    }
}
