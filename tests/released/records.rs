//! Reads the data that `make` recorded. Tests of several crates include this file as a module.

use std::{fs, path::Path};

/// This file of every release, with the release's name.
pub(crate) fn of_each_release(file: &str) -> Vec<(String, Vec<u8>)> {
    // Each of those crates is a directory at the top of the repository.
    let records = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released");
    let directories = fs::read_dir(records).expect("the records").map(|entry| entry.expect("an entry"));
    let releases = directories.filter(|entry| entry.path().join("commit").exists()).map(|entry| {
        let path = entry.path().join(file);
        let content = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        (entry.file_name().to_string_lossy().into_owned(), content)
    });
    let releases: Vec<_> = releases.collect();
    assert!(!releases.is_empty(), "no release is recorded");
    releases
}
