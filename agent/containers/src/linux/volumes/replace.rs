//! Swaps a volume's whole content for a staged directory. The old content becomes a volume that only this node knows,
//! which users can export and remove, and which no prune deletes.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, fchown},
    path::Path,
    time::UNIX_EPOCH,
};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use roster_model::id::VolumeName;

use super::mark::kept_stem;
use crate::linux::disk::private_dir;

/// Gives the new root directory the old one's owner and mode, because an archive may have no entry for it.
pub(super) fn inherit_permissions(old: &Path, new: &File) -> io::Result<()> {
    let old = fs::metadata(old)?;
    fchown(new, Some(old.uid()), Some(old.gid()))?;
    new.set_permissions(old.permissions())
}

/// Returns the name of the old content. `volumes` is the directory of all volumes.
pub(super) fn swap(volumes: &Path, name: &VolumeName, staged: &Path) -> io::Result<String> {
    let old_name = unused_name(volumes, name);
    let (home, old_home) = (volumes.join(name.as_str()), volumes.join(&old_name));
    let old_data = old_home.join("data");
    let sync = |directory: &Path| File::open(directory)?.sync_all();
    private_dir(&old_home)?;
    sync(volumes)?;
    // The old content must never be in the staging directory, which is deleted after a crash.
    fs::rename(staged, &old_data)?;
    if let Err(errno) = renameat2(AT_FDCWD, &old_data, AT_FDCWD, &home.join("data"), RenameFlags::RENAME_EXCHANGE) {
        fs::rename(&old_data, staged)?;
        fs::remove_dir(&old_home)?;
        return Err(errno.into());
    }
    sync(&old_home)?;
    sync(&home)?;
    Ok(old_name)
}

/// Ends with the time, so that it differs from the names on other nodes.
fn unused_name(volumes: &Path, name: &VolumeName) -> String {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mut names = (now..).map(|number| format!("{}-replaced-{number}", kept_stem(name)));
    names.find(|name| !volumes.join(name).exists()).expect("the range is endless")
}
