//! System calls that neither std nor nix wraps.
//!
//! Every function here is one typed syscall: no policy, no retries. File descriptors are always close-on-exec.

mod bpf;
mod loops;
mod mounts;
mod privileges;
mod processes;
mod terminals;

use std::{
    ffi::CString,
    io,
    os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
    path::Path,
};

use nix::libc;
use oci_spec::runtime::LinuxNamespaceType;

pub use self::{bpf::*, loops::*, mounts::*, privileges::*, processes::*, terminals::*};

fn check(result: libc::c_long) -> io::Result<libc::c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn descriptor(result: libc::c_long) -> io::Result<OwnedFd> {
    let fd = check(result)?;
    let fd = RawFd::try_from(fd).map_err(io::Error::other)?;
    // SAFETY: the kernel just created this descriptor for us, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn c_string(text: &str) -> io::Result<CString> {
    CString::new(text).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

/// Brings loopback up in the calling process's network namespace: netdevice(7).
pub fn raise_loopback() -> io::Result<()> {
    // SAFETY: plain integers.
    let socket = descriptor(unsafe { libc::socket(libc::AF_INET, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0) }.into())?;
    // SAFETY: ifreq is a C struct of integers, for which zero is a value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = *from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
    // SAFETY: SIOCSIFFLAGS reads an ifreq, which outlives the call.
    check(unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) }.into()).map(drop)
}

/// Sets the NIS domain name, setdomainname(2).
pub fn set_domain_name(name: &str) -> io::Result<()> {
    // SAFETY: the pointer and the length belong to the same string.
    check(unsafe { libc::setdomainname(name.as_ptr().cast(), name.len()) }.into()).map(drop)
}

/// Whether the calling process is in the namespace behind a path.
pub(crate) fn is_ours(kind: LinuxNamespaceType, path: &Path) -> io::Result<bool> {
    let ours = nix::sys::stat::stat(&*format!("/proc/self/ns/{kind}"))?;
    let theirs = nix::sys::stat::stat(path)?;
    Ok((ours.st_dev, ours.st_ino) == (theirs.st_dev, theirs.st_ino))
}
