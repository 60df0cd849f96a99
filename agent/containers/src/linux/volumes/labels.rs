//! The labels of an anonymous volume. They are stored next to its data, because the cluster has no record of such a
//! volume, and a prune filters by them after its container is gone.

use std::{collections::BTreeMap, fs, io, path::Path};

use roster_util::atomic::{self, Durability};

const FILE: &str = "labels";

pub(super) fn read(home: &Path) -> io::Result<BTreeMap<String, String>> {
    match fs::read(home.join(FILE)) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(error),
    }
}

/// A mount without labels leaves the stored ones, as when another container mounts the volume by its name.
pub(super) fn write(home: &Path, labels: &BTreeMap<String, String>) -> io::Result<()> {
    if labels.is_empty() || read(home).is_ok_and(|stored| stored == *labels) {
        return Ok(());
    }
    atomic::write(&home.join(FILE), &serde_json::to_vec(labels)?, 0o666, Durability::PowerCut)
}
