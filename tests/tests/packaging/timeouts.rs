//! How `tests/run` ends a test or a run that takes too long.

use crate::prerequisites::run_with;

/// Replaces cargo. It builds at once, and runs a test program that hangs, with the runner that `tests/run` has set.
const HANGING_TEST: &str = r#"
    program=target/debug/build/roster-example/0123/out/example-0123
    mkdir -p "${program%/*}"
    stub "$program" 'echo running 3 tests
        echo test slow::ends has been running for over 60 seconds
        echo test slow::hangs has been running for over 60 seconds
        echo test slow::ends ... ok
        echo $$ > pid
        exec sleep 100'
    stub bin/cargo "case \$* in
        --version) echo cargo 1.999.0 ;;
        *--no-run* | *--package*) echo finished ;;
        *) \$(env | sed -n 's/^CARGO_TARGET_.*_RUNNER=//p') $program ;;
    esac"
"#;

/// Runs the step `unit`, which hangs, and then `portable`, which passes.
fn run_hanging_step(setting: &str) -> String {
    let script = format!(
        r#"{HANGING_TEST}
        {setting} CARGO_BUILD_JOBS=1 tests/run --step unit --step portable || echo "exit code $?"
        timeout 30 sh -c 'while grep -qs sleep "/proc/$(cat pid)/cmdline"; do sleep 0.1; done' && echo no process is left"#
    );
    let output = run_with(&["bash"], &script);
    assert!(output.contains("exit code 1\nno process is left\n"), "{output}");
    output
}

fn failures(output: &str) -> Vec<&str> {
    output.lines().filter_map(|line| line.strip_prefix("FAILED: ")).collect()
}

#[test]
fn the_deadline_ends_the_run_and_names_what_is_running() {
    let output = run_hanging_step("ROSTER_DEADLINE_SECONDS=10");
    let expected = ["the step unit", "roster-example example", "slow::hangs"]
        .map(|name| format!("still running at the deadline of 10 s: {name}"));
    assert_eq!(failures(&output), expected, "{output}");
    assert!(!output.contains("== portable"), "{output}");
}

#[test]
fn a_hanging_test_fails_its_step_and_the_run_continues() {
    let output = run_hanging_step("ROSTER_TEST_TIMEOUT_SECONDS=61");
    let expected = ["unit", "the test slow::hangs was ended after 61 s, with the rest of its step"];
    assert_eq!(failures(&output), expected, "{output}");
    assert!(output.contains("== portable: "), "{output}");
}
