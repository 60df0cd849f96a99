//! An experiment file is either read, or rejected with at least one error. Its patterns find only finite numbers; the
//! file's own lines serve as a tool's output.

#![no_main]

use std::{collections::BTreeMap, fs, sync::LazyLock};

use libfuzzer_sys::fuzz_target;
use roster_compose::Severity;
use roster_experiment_file::ExperimentFile;
use roster_fuzz::Place;

static PLACE: LazyLock<Place> = LazyLock::new(Place::new);

fuzz_target!(|text: &[u8]| {
    let path = PLACE.empty().join("fuzz.experiment.yaml");
    fs::write(&path, text).expect("written");
    let read = ExperimentFile::read(&path).and_then(|(file, _)| {
        assert!(!file.spec.is_empty());
        let mut variables = BTreeMap::from([("ROSTER_NODES".to_owned(), "2".to_owned())]);
        variables.extend(file.vary.iter().map(|(name, values)| (name.clone(), values[0].clone())));
        file.definition(&variables)
    });
    match read {
        Ok((definition, _)) => {
            for line in String::from_utf8_lossy(text).lines() {
                assert!(
                    definition
                        .metrics
                        .iter()
                        .filter_map(|pattern| pattern.read(line)?.ok())
                        .all(|reading| reading.value.is_finite())
                );
            }
        }
        Err(problems) => assert!(problems.found.iter().any(|problem| problem.severity == Severity::Error)),
    }
});
