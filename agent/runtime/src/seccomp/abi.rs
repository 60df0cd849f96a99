//! The syscall ABIs of this machine, and the syscall numbers in each.
//!
//! Besides the native ABI there is the 32-bit one, whose syscalls carry their own audit architecture. x86-64 also has
//! x32, whose syscalls carry the native architecture and an extra bit in the number. Without that bit the numbers are
//! the native ones, except for some x32-specific syscalls.
//!
//! Sources: the tables of system calls in the kernel's arch/x86/entry/syscalls and arch/arm/tools.

use std::str::FromStr;

use oci_spec::runtime::Arch;
use seccompiler::SeccompCmpArgLen;
use syscalls::Sysno;

#[derive(Debug)]
pub(super) struct Abi {
    /// The architecture's name in profiles.
    pub(super) arch: Arch,
    /// The kernel's `AUDIT_ARCH_*` value for syscalls of this ABI.
    pub(super) audit: u32,
    /// Numbers from here on are ABI-specific; lower ones are assigned to new syscalls sequentially.
    pub(super) own: u32,
    /// The width of an argument.
    pub(super) width: SeccompCmpArgLen,
    find: fn(&str) -> Option<u32>,
}

#[cfg(target_arch = "x86_64")]
pub(super) const NATIVE: Abi = native(Arch::ScmpArchX86_64);
#[cfg(target_arch = "aarch64")]
pub(super) const NATIVE: Abi = native(Arch::ScmpArchAarch64);

const fn native(arch: Arch) -> Abi {
    // The enum's discriminant is also the kernel's audit value.
    Abi { arch, audit: arch as u32, own: X32_OWN, width: SeccompCmpArgLen::Qword, find: find_native }
}

#[cfg(target_arch = "x86_64")]
pub(super) const OTHER: Abi = Abi {
    arch: Arch::ScmpArchX86,
    audit: Arch::ScmpArchX86 as u32,
    own: u32::MAX,
    width: SeccompCmpArgLen::Dword,
    find: |name| number(syscalls::x86::Sysno::from_str(name).map(|call| call.id())),
};
#[cfg(target_arch = "aarch64")]
pub(super) const OTHER: Abi = Abi {
    arch: Arch::ScmpArchArm,
    audit: Arch::ScmpArchArm as u32,
    own: 0xf_0000,
    width: SeccompCmpArgLen::Dword,
    find: |name| {
        let own = ARM.iter().find(|(own, _)| *own == name).map(|(_, number)| *number);
        own.or_else(|| number(syscalls::arm::Sysno::from_str(name).map(|call| call.id())))
    },
};

pub(super) const X32_BIT: u32 = 0x4000_0000;
const X32_OWN: u32 = 512;
/// The native numbers of the syscalls whose argument layout differs on x32, in the order of their x32 numbers: from
/// `rt_sigaction` to `pwritev2`.
const X32: [u32; 36] = [
    13, 15, 16, 19, 20, 45, 46, 47, 59, 101, 127, 128, 129, 131, 222, 244, 246, 247, 273, 274, 278, 279, 295, 296, 297,
    299, 307, 310, 311, 54, 55, 206, 209, 322, 327, 328,
];

/// 32-bit ARM syscalls that the `syscalls` crate lacks: ARM-private ones, and one alias.
#[cfg(target_arch = "aarch64")]
const ARM: [(&str, u32); 4] =
    [("sync_file_range2", 341), ("breakpoint", 0xf_0001), ("cacheflush", 0xf_0002), ("set_tls", 0xf_0005)];

/// The native syscalls that the `syscalls` crate names differently from the kernel.
pub(super) const UNLISTED: &[(&str, u32)] = &[
    #[cfg(target_arch = "aarch64")]
    ("newfstatat", 79),
];

impl Abi {
    /// The syscall's number, without the x32 bit.
    pub(super) fn number(&self, name: &str) -> Option<u32> {
        (self.find)(name)
    }
}

/// The x32-specific number of a native syscall, if it has one, without the x32 bit.
pub(super) fn x32_number(native: u32) -> Option<u32> {
    X32.iter().zip(X32_OWN..).find(|(of, _)| **of == native).map(|(_, number)| number)
}

fn find_native(name: &str) -> Option<u32> {
    let unlisted = || UNLISTED.iter().find(|(unlisted, _)| *unlisted == name).map(|(_, number)| *number);
    number(Sysno::from_str(name).map(|call| call.id())).or_else(unlisted)
}

fn number(id: Result<i32, ()>) -> Option<u32> {
    id.ok().and_then(|id| u32::try_from(id).ok())
}
