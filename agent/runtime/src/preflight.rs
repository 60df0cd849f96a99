//! Checks a container's program and user against its image, without creating the container.
//!
//! An error here keeps a replica from being replaced, so it must be certain: whatever a mount could provide passes.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Read},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::{Component, Path, PathBuf},
};

use nix::errno::Errno;

use crate::{
    error::StartError,
    process::user::{self, GROUP, PASSWD},
    program::{candidates, cannot_run, not_found},
};

/// The kernel's limits: path_resolution(7), and execve(2) on interpreter scripts.
const MAX_SYMLINKS: usize = 40;
const MAX_SHEBANG: u64 = 256;
const ALWAYS_MOUNTED: [&str; 3] = ["/proc", "/sys", "/dev"];

/// An image's files, which nothing modifies meanwhile.
#[derive(Debug)]
pub struct ImageRoot<'a> {
    directory: &'a Path,
    /// Without symlinks.
    mount_points: Vec<PathBuf>,
}

impl<'a> ImageRoot<'a> {
    pub fn new(directory: &'a Path, mount_points: &[PathBuf]) -> Self {
        let bare = Self { directory, mount_points: Vec::new() };
        let all = mount_points.iter().map(PathBuf::as_path).chain(ALWAYS_MOUNTED.map(Path::new));
        Self { directory, mount_points: all.filter_map(|path| bare.resolve(path)).collect() }
    }

    /// `user` is as in `process.user.username`.
    pub fn check_user(&self, user: &str) -> Result<(), StartError> {
        let read = |path: &str| {
            let file = self.resolve(path.as_ref())?;
            // Opening a device may have an effect on the host.
            if file.exists() && !file.is_file() { None } else { user::read_regular(file).ok() }
        };
        match (read(PASSWD), read(GROUP)) {
            (Some(passwd), Some(group)) => user::resolve(user, &passwd, &group).map(drop),
            _ => Ok(()),
        }
    }

    /// Fails if the image has a file at `path`, where the container needs a directory for `purpose`.
    pub fn check_directory(&self, path: &Path, purpose: &str) -> Result<(), StartError> {
        let found =
            path.parent().zip(path.file_name()).and_then(|(parent, name)| Some(self.resolve(parent)?.join(name)));
        match found.and_then(|file| file.symlink_metadata().ok()) {
            Some(file) if file.is_file() => {
                Err(StartError::impossible(purpose, format!("{} is a file in the image", path.display())))
            }
            _ => Ok(()),
        }
    }

    pub fn check_program(&self, name: &str, path_variable: &str, working_dir: &Path) -> Result<(), StartError> {
        let mut error = not_found(name, path_variable);
        for candidate in candidates(name, path_variable) {
            let Some(file) = self.resolve(&working_dir.join(&candidate)) else { return Ok(()) };
            match fs::symlink_metadata(&file) {
                Err(failure) if matches!(failure.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                Ok(found) if !found.is_file() || found.permissions().mode() & 0o111 == 0 => {
                    error = cannot_run(&candidate, Errno::EACCES)
                }
                Ok(_) if self.lacks_interpreter(&file, working_dir) => {
                    return Err(cannot_run(&candidate, Errno::ENOENT));
                }
                Ok(_) | Err(_) => return Ok(()),
            }
        }
        Err(error)
    }

    /// True also for a script with Windows line endings, whose interpreter's name ends in a carriage return.
    fn lacks_interpreter(&self, file: &Path, working_dir: &Path) -> bool {
        let mut head = Vec::new();
        if File::open(file).and_then(|file| file.take(MAX_SHEBANG).read_to_end(&mut head)).is_err() {
            return false;
        }
        let name = head
            .strip_prefix(b"#!")
            .and_then(|line| line.split(|byte| b" \t\n\0".contains(byte)).find(|word| !word.is_empty()));
        name.and_then(|name| self.resolve(&working_dir.join(OsStr::from_bytes(name))))
            .is_some_and(|interpreter| !interpreter.exists())
    }

    /// The file on the host that a path in the container leads to, whether or not it exists. `None` if the path passes
    /// through a mount, or through too many symlinks.
    fn resolve(&self, path: &Path) -> Option<PathBuf> {
        let (mut resolved, mut rest, mut symlinks) = (self.directory.to_owned(), path.to_owned(), 0);
        while symlinks <= MAX_SYMLINKS && !self.mount_points.contains(&resolved) {
            let mut components = rest.components();
            match components.next() {
                None => return Some(resolved),
                Some(Component::RootDir) => self.directory.clone_into(&mut resolved),
                Some(Component::ParentDir) if resolved != self.directory => _ = resolved.pop(),
                Some(Component::Normal(name)) => resolved.push(name),
                Some(_) => {}
            }
            rest = components.as_path().to_owned();
            if resolved != self.directory
                && let Ok(target) = fs::read_link(&resolved)
            {
                resolved.pop();
                rest = target.join(rest);
                symlinks += 1;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn image() -> tempfile::TempDir {
        let image = tempfile::tempdir().unwrap();
        let files = [
            ("usr/bin/sh", "", 0o755),
            ("usr/bin/plain", "", 0o644),
            ("app/run", "#! /bin/sh -e\n", 0o755),
            ("app/crlf", "#!/bin/sh\r\n", 0o755),
            ("etc/passwd", "www:x:33:33::/:\n", 0o644),
        ];
        for (path, content, mode) in files {
            let path = image.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        for (link, target) in
            [("bin", "/usr/bin"), ("usr/bin/tool", "../../data/tool"), ("usr/bin/host", "../../../../../usr/bin/env")]
        {
            symlink(target, image.path().join(link)).unwrap();
        }
        image
    }

    #[test]
    fn a_program_fails_the_check_only_if_it_certainly_cannot_run() {
        let image = image();
        let check = |name, mount: &str| {
            ImageRoot::new(image.path(), &[mount.into()]).check_program(name, "/sbin:/bin", "/app".as_ref())
        };
        for (name, mount) in [
            ("sh", "/x"),
            ("./run", "/x"),
            ("tool", "/data"),
            ("added", "/usr/bin/added"),
            ("/usr/bin/added", "/bin"),
            ("./crlf", "/app"),
        ] {
            assert!(check(name, mount).is_ok(), "{name}");
        }
        for (name, reason) in [
            ("srve", "not found in PATH=/sbin:/bin"),
            ("tool", "not found"),
            ("host", "not found"),
            ("plain", "not executable"),
            ("/app", "not executable"),
            ("./crlf", "interpreter"),
        ] {
            let error = check(name, "/x").unwrap_err().to_string();
            assert!(error.contains(reason), "{name}: {error}");
        }
    }

    #[test]
    fn a_user_is_looked_up_unless_the_accounts_are_mounted() {
        let image = image();
        let passes = |user, mount: &str| ImageRoot::new(image.path(), &[mount.into()]).check_user(user).is_ok();
        assert!(passes("www", "/x") && passes("1000:1000", "/x") && passes("ww", "/etc/passwd"));
        assert!(!passes("ww", "/x") && !passes("www:staff", "/x"));
    }
}
