//! The labels of an anonymous volume. They are stored next to its data, because the cluster has no record of such a
//! volume, and a prune filters by them after its container is gone.

use std::{collections::BTreeMap, fs, io, path::Path};

use roster_model::spec::RESTORED_LABEL;
use roster_util::atomic::{self, Durability};

const FILE: &str = "labels";
/// An empty file, which stands for [`RESTORED_LABEL`].
const RESTORED: &str = "restored";

pub(super) fn mark_restored(home: &Path) -> io::Result<()> {
    atomic::write(&home.join(RESTORED), b"", 0o666, Durability::PowerCut)
}

pub(super) fn read(home: &Path) -> io::Result<BTreeMap<String, String>> {
    let mut labels = match fs::read(home.join(FILE)) {
        Ok(bytes) => serde_json::from_slice(&bytes)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
        Err(error) => return Err(error),
    };
    if home.join(RESTORED).exists() {
        labels.insert(RESTORED_LABEL.to_owned(), String::new());
    }
    Ok(labels)
}

/// Called for each mount. One without labels leaves the stored ones, as when another container mounts the volume by name.
pub(super) fn write(home: &Path, labels: &BTreeMap<String, String>) -> io::Result<()> {
    if home.join(RESTORED).exists() {
        fs::remove_file(home.join(RESTORED))?;
    }
    if labels.is_empty() || read(home).is_ok_and(|stored| stored == *labels) {
        return Ok(());
    }
    atomic::write(&home.join(FILE), &serde_json::to_vec(labels)?, 0o666, Durability::PowerCut)
}
