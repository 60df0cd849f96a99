//! Gives up the agent's privileges. The supervisor passes in everything that the proxy needs.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use nix::{
    sys::prctl,
    unistd::{Gid, Uid, chdir, chroot, geteuid, setgroups, setresgid, setresuid},
};

/// The user `nobody`, and its group.
const NOBODY: u32 = 65_534;

/// A process that root has started becomes `nobody`, with an empty root directory. Any other keeps its user.
pub(super) fn enter(directory: &Path) -> io::Result<()> {
    if geteuid().is_root() {
        let root = directory.join("empty");
        fs::create_dir_all(&root)?;
        fs::set_permissions(&root, fs::Permissions::from_mode(0o555))?;
        chroot(&root)?;
        let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
        setgroups(&[])?;
        setresgid(group, group, group)?;
        // This also clears the capabilities.
        setresuid(user, user, user)?;
    }
    chdir("/")?;
    prctl::set_no_new_privs()?;
    // The memory holds private keys. This also keeps the user's other processes from tracing this one.
    prctl::set_dumpable(false)?;
    Ok(())
}
