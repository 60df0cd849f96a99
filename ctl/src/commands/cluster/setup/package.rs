//! The Debian package to install.

mod archive;

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};

use super::ssh::{Ssh, SshError};
use crate::error::Error;

/// Several times the size of a package with debug builds.
const MAX_BYTES: u64 = 2 << 30;
const UPLOADED: &str = "/var/cache/roster-setup.deb";

pub(super) struct Package {
    pub(super) path: PathBuf,
    data: Vec<u8>,
    /// The length of the part before the installed files.
    head: usize,
}

impl Package {
    /// The given file, or else the newest that `deploy/deb` has built, if there is one.
    pub(super) fn find(given: Option<PathBuf>) -> Result<Option<Self>, Error> {
        given.or_else(built).map(Self::read).transpose()
    }

    fn read(path: PathBuf) -> Result<Self, Error> {
        let unreadable = |error| Error::io(format!("cannot read the package {}", path.display()), error);
        let metadata = fs::metadata(&path).map_err(unreadable)?;
        let is_plausible = metadata.is_file() && metadata.len() <= MAX_BYTES;
        let data = if is_plausible { fs::read(&path).map_err(unreadable)? } else { Vec::new() };
        match archive::head_length(&data) {
            Some(head) => Ok(Self { path, data, head }),
            None => {
                Err(Error::Usage(format!("{} is not a complete Debian package: deploy/deb builds one", path.display())))
            }
        }
    }

    /// What a host's `dpkg-deb` needs to describe the package, in Base64. This machine may have no `dpkg`.
    pub(super) fn head(&self) -> String {
        STANDARD.encode(&self.data[..self.head])
    }

    pub(super) async fn install(&self, ssh: &Ssh) -> Result<(), SshError> {
        ssh.upload(UPLOADED, &self.data).await?;
        ssh.run(include_str!("scripts/install.sh"), &[("package", UPLOADED)]).await.map(drop)
    }
}

/// Looks below the working directory, and in the checkout that rctl was built in.
fn built() -> Option<PathBuf> {
    let target = env::current_exe().ok().and_then(|own| own.ancestors().nth(2).map(Path::to_owned));
    let directories = [PathBuf::from("target")].into_iter().chain(target).map(|target| target.join("debian"));
    let files = directories.flat_map(fs::read_dir).flatten().flatten();
    let is_package = |name: &str| name.starts_with("roster_") && name.ends_with(".deb");
    let packages = files.filter(|file| is_package(&file.file_name().to_string_lossy()));
    packages.max_by_key(|file| file.metadata().and_then(|it| it.modified()).ok()).map(|file| file.path())
}
