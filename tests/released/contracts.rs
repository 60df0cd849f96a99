//! Reads the contracts of the latest release's programs. Tests of several crates include this file as a module.

use std::{fs, path::Path};

/// Returns the text of this contract. Only the record of the latest release has contracts.
pub(crate) fn of_latest_release(file: &str) -> String {
    // Each of those crates is a directory at the top of the repository.
    let records = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released");
    let entries = fs::read_dir(records).expect("the records").map(|entry| entry.expect("an entry"));
    let paths: Vec<_> = entries.map(|entry| entry.path().join(file)).filter(|path| path.exists()).collect();
    let [path] = &paths[..] else { panic!("exactly one record must have {file}, but found {paths:?}") };
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
