//! The copy of the current key that survives a reboot.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use roster_util::atomic::{self, Durability};
use tracing::warn;

use super::Key;
use crate::host::firmware_uuid;

/// Failures are only logged, because the key is needed only after a boot without a leader.
#[derive(Debug)]
pub(super) struct SavedKey {
    path: PathBuf,
    /// Stored after the key. A cloned virtual machine that used the original's key would divert its traffic.
    machine: String,
}

impl SavedKey {
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), machine: firmware_uuid().unwrap_or_default() }
    }

    pub(super) fn load(&self) -> Option<Key> {
        match fs::read(&self.path) {
            Ok(bytes) => {
                let (key, machine) = bytes.split_first_chunk()?;
                machine.eq_ignore_ascii_case(self.machine.as_bytes()).then(|| Key::from(*key))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                warn!("cannot read {}: {error}; reaching other hosts needs a leader", self.path.display());
                None
            }
        }
    }

    pub(super) fn store(&self, key: &Key) {
        if let Err(error) = self.write(key) {
            warn!("cannot write {}: {error}; after a reboot, reaching other hosts needs a leader", self.path.display());
        }
    }

    fn write(&self, key: &Key) -> io::Result<()> {
        if let Some(directory) = self.path.parent() {
            fs::create_dir_all(directory)?;
        }
        atomic::write(&self.path, &[&key.private, self.machine.as_bytes()].concat(), 0o600, Durability::PowerCut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_machine_loads_the_key() {
        let (directory, key) = (tempfile::tempdir().unwrap(), Key::from([7; 32]));
        let saved = |machine: &str| SavedKey { path: directory.path().join("ledger/key"), machine: machine.to_owned() };
        assert!(saved("original").load().is_none());
        saved("original").store(&key);
        assert_eq!(saved("original").load().unwrap().public, key.public);
        assert!(saved("clone").load().is_none());
    }
}
