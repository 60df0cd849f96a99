//! Creates the mount points of other mounts in the read-only copy of sent files, where the runtime cannot create them.
//!
//! For example, `.:/app:ro` has no `/app/.env`, because that file is never sent, and projects mount a secret there.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Component, Path},
};

use oci_spec::runtime::Mount;

/// `copy` will be mounted at `target`. No process uses it yet. `mounts` are all of the container's, in order.
pub(super) fn create_below(copy: &Path, target: &Path, mounts: &[Mount]) -> io::Result<()> {
    // The copy hides the mounts that precede it, such as `/etc/hosts` for a copy at `/etc`.
    for mount in mounts.iter().skip_while(|mount| mount.destination() != target) {
        let Ok(inner) = mount.destination().strip_prefix(target) else { continue };
        let is_file = mount.source().as_ref().is_some_and(|source| source.is_absolute() && !source.is_dir());
        create(copy, inner, is_file)?;
    }
    Ok(())
}

/// Leaves a path through a symlink or a file to the runtime, which resolves it in the container or reports it.
fn create(copy: &Path, inner: &Path, is_file: bool) -> io::Result<()> {
    let mut path = copy.to_owned();
    let mut components = inner.components().peekable();
    while let Some(Component::Normal(name)) = components.next()
        && super::is_directory(&path)
    {
        path.push(name);
        let created = match is_file && components.peek().is_none() {
            true => File::create_new(&path).map(drop),
            false => fs::create_dir(&path).and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o755))),
        };
        match created {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_mount_point_is_created_outside_the_copy() {
        let copy = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        symlink(outside.path(), copy.path().join("link")).unwrap();
        symlink(outside.path().join("file"), copy.path().join("dangling")).unwrap();
        let escape = Path::new("..").join(outside.path().file_name().unwrap()).join("new");
        for inner in [Path::new("link/new"), Path::new("dangling"), &escape] {
            create(copy.path(), inner, true).unwrap();
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
