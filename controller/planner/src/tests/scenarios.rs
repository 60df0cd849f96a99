//! Plays every file in `../scenarios`; the golden output is in `snapshots/`.

use std::{fs, path::Path, thread};

use super::scenario::play;

/// Each scenario runs on a thread with its name, so they run in parallel and one failure does not hide the others.
#[test]
fn every_scenario_matches_its_snapshot() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/scenarios");
    let mut threads = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "txt") {
            let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
            threads.push((
                name.clone(),
                thread::Builder::new().name(name.clone()).spawn(move || check(name, &path)).unwrap(),
            ));
        }
    }
    assert!(!threads.is_empty(), "no scenario was found");
    let failed: Vec<String> =
        threads.into_iter().filter_map(|(name, thread)| thread.join().err().map(|_| name)).collect();
    assert!(failed.is_empty(), "these scenarios failed: {failed:?}");
}

fn check(name: String, path: &Path) {
    let output = play(&fs::read_to_string(path).unwrap());
    insta::with_settings!({ omit_expression => true, prepend_module_to_snapshot => false }, {
        insta::assert_snapshot!(name, output);
    });
}
