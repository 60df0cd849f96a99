//! The state records in a container's directory.
//!
//! Records are written to a temporary file and renamed, so that a reader never sees a partial one.

use std::{
    ffi::OsStr,
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::Duration,
};

use oci_spec::runtime::Spec;
use roster_model::{fault::Squeeze, time::Timestamp};
use roster_runtime::{
    config,
    error::{StartError, Step},
    identity::Identity,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    exit::Ended,
    external_runtime::{ExternalRuntime, Places},
};

const SQUEEZED: &str = "squeeze.json";

/// Written by the shim once the container's program is executing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    pub shim: Identity,
    /// The container's first process.
    pub init: Identity,
    pub address: Option<Ipv4Addr>,
    pub at: Timestamp,
}

/// The files of one container under the run directory.
#[derive(Clone, Debug)]
pub struct BundleDir(pub PathBuf);

impl BundleDir {
    pub fn config(&self) -> PathBuf {
        self.0.join("config.json")
    }

    /// The mount point, in the container's own mount namespace, of its root file system.
    pub fn rootfs(&self) -> PathBuf {
        self.0.join("rootfs")
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// A marker file that exists while the container waits for a client to attach.
    pub fn held(&self) -> PathBuf {
        self.0.join("held")
    }

    /// The container's id, which is its task's id.
    pub fn id(&self) -> &str {
        self.0.file_name().and_then(OsStr::to_str).unwrap_or_default()
    }

    pub fn spec(&self) -> Result<Spec, StartError> {
        let config = self.config();
        let text = fs::read(&config).step(|| format!("read {}", config.display()))?;
        config::parse(&text).step(|| format!("read {}", config.display()))
    }

    /// The external runtime that creates the container, if any.
    pub fn foreign(&self) -> io::Result<Option<ExternalRuntime>> {
        read(&self.0.join("runtime.json"))
    }

    pub fn write_foreign(&self, runtime: &ExternalRuntime) -> io::Result<()> {
        write(&self.0, "runtime.json", runtime)
    }

    /// The paths that the external runtime uses for the container.
    pub fn foreign_places(&self) -> Places {
        Places::of(&self.0, self.id())
    }

    pub fn running(&self) -> io::Result<Option<Running>> {
        read(&self.0.join("running.json"))
    }

    pub fn write_running(&self, record: &Running) -> io::Result<()> {
        write(&self.0, "running.json", record)
    }

    pub fn ended(&self) -> io::Result<Option<Ended>> {
        read(&self.0.join("exit.json"))
    }

    pub fn write_ended(&self, record: &Ended) -> io::Result<()> {
        write(&self.0, "exit.json", record)
    }

    pub fn squeezed(&self) -> io::Result<Option<Squeezed>> {
        read(&self.0.join(SQUEEZED))
    }

    pub(crate) fn write_squeezed(&self, record: &Squeezed) -> io::Result<()> {
        write(&self.0, SQUEEZED, record)
    }

    pub(crate) fn forget_squeezed(&self) -> io::Result<()> {
        fs::remove_file(self.0.join(SQUEEZED))
    }
}

/// An invalid record, for example one truncated by a power loss, is treated as missing: one container's record must not
/// stop the agent from managing the others.
pub fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)
            .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "ignored a damaged record"))
            .ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

pub fn write(dir: &Path, name: &str, record: &impl Serialize) -> io::Result<()> {
    let temporary = dir.join(format!(".{name}"));
    fs::write(&temporary, serde_json::to_vec(record)?)?;
    fs::rename(temporary, dir.join(name))
}

/// The active fault; it is recorded on disk for as long as it lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Squeezed {
    /// The fault's id.
    pub id: String,
    pub how: Squeeze,
    /// The container's cgroup, relative to the root of each hierarchy.
    pub group: PathBuf,
    /// When the fault expires, as time since the host's boot.
    pub until: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_come_back_as_written() {
        let dir = tempfile::tempdir().expect("tempdir");
        let bundle = BundleDir(dir.path().to_owned());
        assert_eq!(bundle.ended().expect("absent"), None);
        let ended = Ended::new(crate::exit::Exit::OutOfMemory { limit: Some(5) }, Timestamp(7));
        bundle.write_ended(&ended).expect("written");
        assert_eq!(bundle.ended().expect("read"), Some(ended));
    }
}
