//! Finds what uses the most space in the agent's data directory.

use std::{fs, io, path::Path};

use roster_model::{assignment::AssignmentSet, units::Bytes};
use roster_util::error::Chain;
use tracing::warn;

use crate::reconcile::container_name;

/// The directories with one entry for each container or volume, and what such an entry is called.
const ITEMIZED: [(&str, &str); 4] =
    [("containers", "container"), ("plain", "container"), ("kept", "the failed container"), ("volumes", "volume")];
/// The directories that count as a whole.
const SUMMED: [(&str, &str); 2] = [("images", "the images"), ("logs", "the logs")];

/// Returns a text such as `volume shop_data (3 GiB)`. Blocks while it reads all directories.
pub(super) fn largest(data_dir: &Path, set: &AssignmentSet) -> Option<String> {
    let mut users = Vec::from(SUMMED.map(|(directory, name)| (data_dir.join(directory), name.to_owned())));
    for (directory, kind) in ITEMIZED {
        let directory = data_dir.join(directory);
        match entry_names(&directory) {
            Ok(names) => {
                for name in names {
                    users.push((directory.join(&name), format!("{kind} {}", container_name(set, &name))));
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => warn!("cannot list {}: {error}", directory.display()),
        }
    }
    let mut largest = None;
    for (path, name) in users {
        match roster_sync::disk_usage(&path) {
            Ok(bytes) => largest = largest.max(Some((bytes, name))),
            Err(_) if !path.exists() => {}
            Err(error) => warn!("cannot measure {name}: {}", Chain(&error)),
        }
    }
    largest.map(|(bytes, name)| format!("{name} ({})", Bytes(bytes)))
}

fn entry_names(directory: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_user_is_named_whatever_its_kind() {
        let data_dir = tempfile::tempdir().unwrap();
        let largest = || largest(data_dir.path(), &AssignmentSet::default());
        assert_eq!(largest(), None);
        for (mebibytes, directory, expected) in [
            (1, "volumes/shop_data/data", "volume shop_data (1"),
            (2, "plain/3fa9/files", "container 3fa9 (2"),
            (3, "images/layers", "the images (3"),
            (1, "containers/a/upper", "the images (3"),
        ] {
            let directory = data_dir.path().join(directory);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("file"), vec![1; mebibytes << 20]).unwrap();
            assert!(largest().unwrap().starts_with(expected), "{:?}", largest());
        }
    }
}
