//! `tests/rotation`, which lists what `.ci/run` runs for only some commits.

use std::fs;

use roster_tests::cluster::repository;

use crate::prerequisites::run_with;

#[test]
fn every_entry_is_a_step_or_a_module_and_runs_in_exactly_one_group() {
    let script = ". tests/rotation.sh; for rotation in \"${ROTATION_GROUPS[@]}\" all; do rotated_out; done";
    let left_out = run_with(&["bash"], script);
    let steps = run_with(&["bash"], "tests/run --ci --list");
    let list = fs::read_to_string(repository().join("tests/rotation")).unwrap();
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    for entry in lines.flat_map(|line| line.split(' ').skip(1)) {
        let exists = match entry.strip_suffix("::") {
            Some(module) => ["cluster", "node", "packaging"]
                .iter()
                .any(|program| repository().join(format!("tests/tests/{program}/{module}.rs")).exists()),
            None => steps.lines().any(|step| step == entry),
        };
        assert!(exists, "there is no {entry}");
        assert_eq!(left_out.lines().filter(|name| *name == entry).count(), 2, "{entry} in {left_out}");
    }
}
