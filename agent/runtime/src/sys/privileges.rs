//! Privileges and scheduling of a process: capget(2), prctl(2), sched_setattr(2), ioprio_set(2), seccomp(2).

use std::io;

use nix::libc;

use super::{check, prctl};

/// Three of a thread's capability sets; bit N is capability number N: capabilities(7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CapabilitySets {
    pub effective: u64,
    pub permitted: u64,
    pub inheritable: u64,
}

/// `_LINUX_CAPABILITY_VERSION_3`: two words per set, capget(2).
const CAPABILITY_VERSION: u32 = 0x2008_0522;

#[repr(C)]
struct CapabilityHeader {
    version: u32,
    /// 0 is the calling thread.
    pid: libc::c_int,
}

/// One half of the three sets; the low words come first.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct CapabilityWords {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

pub fn capabilities() -> io::Result<CapabilitySets> {
    let mut header = CapabilityHeader { version: CAPABILITY_VERSION, pid: 0 };
    let mut words = [CapabilityWords::default(); 2];
    // SAFETY: with this version the kernel fills exactly two such structs.
    check(unsafe { libc::syscall(libc::SYS_capget, &raw mut header, words.as_mut_ptr()) })?;
    let join = |of: fn(&CapabilityWords) -> u32| u64::from(of(&words[1])) << 32 | u64::from(of(&words[0]));
    Ok(CapabilitySets {
        effective: join(|half| half.effective),
        permitted: join(|half| half.permitted),
        inheritable: join(|half| half.inheritable),
    })
}

pub fn set_capabilities(sets: CapabilitySets) -> io::Result<()> {
    let mut header = CapabilityHeader { version: CAPABILITY_VERSION, pid: 0 };
    let half = |shift: u32| CapabilityWords {
        effective: (sets.effective >> shift) as u32,
        permitted: (sets.permitted >> shift) as u32,
        inheritable: (sets.inheritable >> shift) as u32,
    };
    let words = [half(0), half(32)];
    // SAFETY: with this version the kernel reads exactly two such structs.
    check(unsafe { libc::syscall(libc::SYS_capset, &raw mut header, words.as_ptr()) }).map(drop)
}

/// Fails with EINVAL for a capability number that the kernel does not know.
pub fn in_bounding_set(capability: u32) -> io::Result<bool> {
    // SAFETY: plain integers.
    let answer = unsafe { libc::prctl(libc::PR_CAPBSET_READ, libc::c_ulong::from(capability), 0, 0, 0) };
    check(answer.into()).map(|answer| answer == 1)
}

pub fn clear_ambient_set() -> io::Result<()> {
    prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL as libc::c_ulong)
}

pub fn raise_ambient(capability: u32) -> io::Result<()> {
    let (raise, capability) = (libc::PR_CAP_AMBIENT_RAISE as libc::c_ulong, libc::c_ulong::from(capability));
    // SAFETY: plain integers.
    check(unsafe { libc::prctl(libc::PR_CAP_AMBIENT, raise, capability, 0, 0) }.into()).map(drop)
}

/// Applies to the calling thread, like the next three functions.
pub fn set_scheduler(attributes: &libc::sched_attr) -> io::Result<()> {
    // SAFETY: the struct contains its own size and outlives the call.
    check(unsafe { libc::syscall(libc::SYS_sched_setattr, 0, std::ptr::from_ref(attributes), 0) }).map(drop)
}

pub fn set_io_priority(priority: libc::c_int) -> io::Result<()> {
    const WHO_PROCESS: libc::c_int = 1;
    // SAFETY: plain integers.
    check(unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_PROCESS, 0, priority) }).map(drop)
}

/// Bit N of the mask, counted across words, is CPU N. Unlike libc's `cpu_set_t`, it is not limited to 1024 CPUs.
pub fn set_cpu_affinity(mask: &[u64]) -> io::Result<()> {
    // SAFETY: the size is that of the slice, which outlives the call.
    check(unsafe { libc::syscall(libc::SYS_sched_setaffinity, 0, size_of_val(mask), mask.as_ptr()) }).map(drop)
}

pub fn set_personality(persona: libc::c_ulong) -> io::Result<()> {
    // SAFETY: a plain integer.
    check(unsafe { libc::personality(persona) }.into()).map(drop)
}

/// Permanently installs a seccomp filter for the calling thread and what it executes: seccomp(2). `flags` are
/// `SECCOMP_FILTER_FLAG_*` values that return neither a descriptor nor a thread id.
pub fn set_seccomp_filter(program: &[libc::sock_filter], flags: libc::c_ulong) -> io::Result<()> {
    let len = u16::try_from(program.len()).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let program = libc::sock_fprog { len, filter: program.as_ptr().cast_mut() };
    // SAFETY: `program` describes instructions that outlive the call; the kernel only reads them, and checks them.
    check(unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) })
        .map(drop)
}
