//! The listening socket of a container's Docker API.
//!
//! A socket that is bound again is dead in existing mounts, so the shim holds it for as long as the container lives.
//! It never accepts connections: the agent duplicates the descriptor.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::{AsRawFd, RawFd},
        unix::{fs::PermissionsExt, net::UnixListener},
    },
    path::PathBuf,
};

use crate::record::{self, BundleDir};

const SOCKET: &str = "docker.sock";

/// Holds the number of the shim's descriptor. The agent creates it with `null` to request a socket.
const RECORD: &str = "docker.json";

/// The source for the container's bind mount.
pub fn path(bundle: &BundleDir) -> PathBuf {
    bundle.file(SOCKET)
}

pub fn request(bundle: &BundleDir) -> io::Result<()> {
    record::write(&bundle.0, RECORD, &None::<RawFd>)
}

/// The shim's descriptor, if the container has a socket.
pub fn descriptor(bundle: &BundleDir) -> io::Result<Option<RawFd>> {
    Ok(record::read(&bundle.file(RECORD))?.flatten())
}

/// Binds the socket if it was requested.
pub(crate) fn listen(bundle: &BundleDir) -> io::Result<Option<UnixListener>> {
    if !bundle.file(RECORD).try_exists()? {
        return Ok(None);
    }
    // A socket address holds only 107 bytes.
    let directory = File::open(&bundle.0)?;
    let listener = UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))?;
    // Any user in the container may connect. On the host, only root can enter the directory.
    fs::set_permissions(path(bundle), Permissions::from_mode(0o666))?;
    record::write(&bundle.0, RECORD, &listener.as_raw_fd())?;
    Ok(Some(listener))
}
