//! eBPF programs and maps: bpf(2), with the constants of linux/bpf.h.

use std::{
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
};

use nix::libc;

use super::{check, descriptor};

/// An instruction in the kernel's encoding: opcode, registers (target low, source high), jump offset, immediate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub struct Instruction {
    pub operation: u8,
    pub registers: u8,
    pub offset: i16,
    pub immediate: i32,
}

/// The eBPF program type.
#[derive(Clone, Copy, Debug)]
pub enum ProgramKind {
    /// `BPF_PROG_TYPE_SCHED_CLS`
    Packets = 3,
    /// `BPF_PROG_TYPE_CGROUP_DEVICE`
    Devices = 15,
}

#[derive(Clone, Copy, Debug)]
pub enum MapKind {
    PerCpuArray = 6,
    LruHash = 9,
}

/// Creates a map, which lives for as long as a program uses it.
pub fn create_map(kind: MapKind, key_size: u32, value_size: u32, entries: u32) -> io::Result<OwnedFd> {
    const BPF_MAP_CREATE: libc::c_int = 0;
    let create = [kind as u32, key_size, value_size, entries];
    // SAFETY: union bpf_attr begins with these four numbers, and their size is passed along.
    descriptor(unsafe { libc::syscall(libc::SYS_bpf, BPF_MAP_CREATE, create.as_ptr(), size_of_val(&create)) })
}

/// Loads a program into the kernel, which verifies it.
pub fn load_program(kind: ProgramKind, program: &[Instruction]) -> io::Result<OwnedFd> {
    /// The start of union bpf_attr for BPF_PROG_LOAD; the kernel treats the rest as zero.
    #[repr(C)]
    struct Load {
        program_type: u32,
        instructions: u32,
        program: u64,
        license: u64,
        log_level: u32,
        log_size: u32,
        log: u64,
        kernel_version: u32,
        flags: u32,
    }
    const BPF_PROG_LOAD: libc::c_int = 5;
    // None of the helpers that these programs call requires a particular license.
    let license = c"Apache-2.0";
    let load = Load {
        program_type: kind as u32,
        instructions: u32::try_from(program.len()).map_err(io::Error::other)?,
        program: program.as_ptr() as u64,
        license: license.as_ptr() as u64,
        log_level: 0,
        log_size: 0,
        log: 0,
        kernel_version: 0,
        flags: 0,
    };
    // SAFETY: `load` has the layout above and its size is passed along; its pointers outlive the call, and the program
    // has as many instructions as it says, each in the kernel's layout.
    descriptor(unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_LOAD, &raw const load, size_of::<Load>()) })
}

/// Attaches `program` to the cgroup v2 directory `group`, in addition to any existing programs.
pub fn attach_device_program(program: impl AsFd, group: impl AsFd) -> io::Result<()> {
    /// The beginning of union bpf_attr for BPF_PROG_ATTACH.
    #[repr(C)]
    struct Attach {
        target: i32,
        program: i32,
        attach_type: u32,
        flags: u32,
    }
    const BPF_PROG_ATTACH: libc::c_int = 8;
    const BPF_CGROUP_DEVICE: u32 = 6;
    const BPF_F_ALLOW_MULTI: u32 = 2;
    let attach = Attach {
        target: group.as_fd().as_raw_fd(),
        program: program.as_fd().as_raw_fd(),
        attach_type: BPF_CGROUP_DEVICE,
        flags: BPF_F_ALLOW_MULTI,
    };
    // SAFETY: `attach` has the layout above and its size is passed along.
    check(unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_ATTACH, &raw const attach, size_of::<Attach>()) }).map(drop)
}

/// The direction of the packets that a program sees.
#[derive(Clone, Copy, Debug)]
pub enum PacketHook {
    /// `BPF_TCX_INGRESS`
    Ingress = 46,
    /// `BPF_TCX_EGRESS`
    Egress = 47,
}

/// Attaches `program` to an interface in this thread's network namespace, after any existing programs, for as long as
/// the returned link is open. Needs Linux 6.6.
pub fn link_packet_program(program: impl AsFd, interface: u32, hook: PacketHook) -> io::Result<OwnedFd> {
    const BPF_LINK_CREATE: libc::c_int = 28;
    let link = [program.as_fd().as_raw_fd().cast_unsigned(), interface, hook as u32];
    // SAFETY: union bpf_attr begins with these three numbers, and their size is passed along.
    descriptor(unsafe { libc::syscall(libc::SYS_bpf, BPF_LINK_CREATE, link.as_ptr(), size_of_val(&link)) })
}

/// Detaches a link immediately. Closing it is not enough while another process has it open, as a child does until exec.
pub fn detach_link(link: impl AsFd) -> io::Result<()> {
    const BPF_LINK_DETACH: libc::c_int = 34;
    let link = link.as_fd().as_raw_fd().cast_unsigned();
    // SAFETY: union bpf_attr begins with this number, and its size is passed along.
    let result = unsafe { libc::syscall(libc::SYS_bpf, BPF_LINK_DETACH, &raw const link, size_of_val(&link)) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
