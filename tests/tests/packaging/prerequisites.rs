//! What `deploy/quickstart` and `tests/run` check before they build.

use std::{fs, process::Command};

use roster_tests::{cluster::repository, drive::Output};
use roster_util::testing::{busybox, skip_without};

/// Copies the scripts, and replaces the host's cargo, apt and home directories. `stub FILE SCRIPT` writes a program.
const SETUP: &str = r#"
    mkdir -p bin tests home/.cargo/bin
    cp -r "$0/deploy" "$0/Cargo.toml" . && cp "$0"/tests/{run,measure,rotation,*.sh} tests
    unset SUDO_USER CARGO_HOME CARGO_BUILD_JOBS ROSTER_BIN ROSTER_DEADLINE_SECONDS
    export PATH=$PWD/bin:$PATH ROSTER_ROOT=$PWD/root ROSTER_TEST_RUN=nested
    stub() { printf '#!/bin/sh\n%s\n' "$2" > "$1" && chmod +x "$1"; }
    stub_cargo() { stub "$1/cargo" "[ \$1 != --version ] || exec echo cargo $2; echo building with $2; exit 1"; }
    stub_cargo bin 1.999.0
    stub bin/getent "echo user:x:1:1::$PWD/home:"
    stub bin/apt-get 'exit 1'
    free_space() { stub bin/df "echo; echo disk 0 0 $1"; }
    free_space 100000
    die() { echo "$*" >&2; exit 1; }
"#;

/// Returns all output. `shell` is the command line that starts Bash.
pub(crate) fn run_with(shell: &[&str], script: &str) -> String {
    let checkout = tempfile::tempdir().unwrap();
    let mut command = Command::new(shell[0]);
    command.args(&shell[1..]).arg("-ec").arg(format!("{SETUP}{script}")).arg(repository());
    let output = Output::from(command.current_dir(&checkout).output().unwrap());
    output.stdout + &output.stderr
}

fn run_tests_after(script: &str) -> String {
    run_with(&["bash"], &format!("{script}; CARGO_BUILD_JOBS=1 tests/run --step build"))
}

#[track_caller]
fn assert_refused(output: &str, reason: &str) {
    assert!(output.contains(reason) && !output.contains("building with"), "{output}");
}

#[test]
fn rustup_is_used_beside_an_old_or_broken_cargo() {
    for distribution in ["stub_cargo bin 1.65.0", "stub bin/cargo 'exit 1'"] {
        let output = run_tests_after(&format!("{distribution}; stub_cargo home/.cargo/bin 1.200.0-nightly"));
        assert!(output.contains("building with 1.200.0"), "{output}");
    }
    let output = run_tests_after("stub_cargo home/.cargo/bin 1.65.0");
    assert!(output.contains("building with 1.999.0"), "{output}");
}

#[test]
fn an_old_or_broken_rust_is_refused() {
    assert_refused(&run_tests_after("stub_cargo bin 1.65.0"), "bin/cargo is 1.65.0");
    assert_refused(&run_tests_after("stub bin/cargo 'echo no toolchain >&2; exit 1'"), "does not work: no toolchain");
}

#[test]
fn a_small_disk_is_refused_unless_the_build_exists() {
    assert_refused(&run_tests_after("free_space 900"), "but 900 MiB are available");
    let output = run_tests_after("free_space 900; mkdir -p target/debug; stub bin/du 'echo 50000'");
    assert!(output.contains("building with"), "{output}");
}

#[test]
#[ignore = "needs root"]
fn the_quick_start_checks_the_host_before_it_builds() {
    // The server listens before it forks, and ends with the PID namespace.
    let shell = ["unshare", "--net", "--pid", "--fork", "--mount-proc", "bash"];
    for (script, reason) in [
        ("busybox httpd -p 8080", "port 8080 is in use by busybox"),
        ("busybox httpd -p 9641; export ROSTER_AGENT_METRICS=127.0.0.1:9641", "ROSTER_AGENT_METRICS=none"),
        ("export ROSTER_PORT=80800", "ROSTER_PORT has the invalid port"),
        ("stub_cargo bin 1.65.0", "bin/cargo is 1.65.0"),
        ("free_space 900", "MiB of disk space"),
        ("echo MemAvailable: 500000 kB > meminfo; mount --bind meminfo /proc/meminfo", "MiB of memory"),
    ] {
        assert_refused(&run_with(&shell, &format!("{script}; deploy/quickstart")), reason);
    }
}

/// Like Debian's ordinary package, this one has httpd.
const DYNAMIC_BUSYBOX: &str =
    r#"printf '#include <stdio.h>\nint main(void) { puts("httpd"); }' | cc -x c -o bin/busybox -"#;

#[test]
fn the_example_is_not_built_from_a_dynamic_busybox() {
    let output = run_with(&["bash"], &format!("{DYNAMIC_BUSYBOX}; deploy/hello/build hello.tar || echo refused"));
    assert!(output.contains("refused") && output.contains("is dynamically linked"), "{output}");
}

#[test]
#[ignore = "needs a static BusyBox"]
fn a_static_busybox_is_unpacked_once_beside_a_dynamic_one() {
    if skip_without(&["dpkg-deb"]) {
        return;
    }
    // Debian 13 has moved the program.
    for directory in ["bin", "usr/bin"] {
        let script = format!(
            r#"mkdir -p package/DEBIAN package/{directory}
            cp "$(command -v busybox)" package/{directory}
            printf '%s: 11\n' Package Version Architecture Maintainer Description > package/DEBIAN/control
            dpkg-deb -Znone --build package busybox-static_1.deb > /dev/null
            stub bin/apt-get "echo \$1 >> $PWD/calls; cp $PWD/*.deb ."
            {DYNAMIC_BUSYBOX}
            for round in 1 2; do (. deploy/common.sh; need_busybox; install_missing > /dev/null); done
            cat calls
            deploy/hello/build hello.tar
            tar -xOf hello.tar --wildcards '*.tar' | tar -xO ./bin/busybox | wc -c"#
        );
        assert_eq!(run_with(&["bash"], &script), format!("download\n{}\n", fs::metadata(busybox()).unwrap().len()));
    }
}

#[test]
fn qemu_is_unpacked_once_if_installing_it_would_remove_a_package() {
    if skip_without(&["dpkg-deb"]) {
        return;
    }
    let script = r#"mkdir -p package/DEBIAN package/usr/bin
        stub package/usr/bin/qemu-system-test 'shift $(($# - 1)); echo "unpacked $1"'
        printf '%s: 11\n' Package Version Architecture Maintainer Description > package/DEBIAN/control
        dpkg-deb -Znone --build package qemu-system-test_1.deb > /dev/null
        stub bin/id 'echo 0'
        stub bin/apt-get "case \$* in
            *--simulate*) echo Remv qemu-utils; echo Inst qemu-system-test ;;
            download*) echo download >> $PWD/calls; cp $PWD/*.deb . ;;
            install*) echo install >> $PWD/calls ;;
        esac"
        . deploy/common.sh
        for round in 1 2; do need qemu-system-test qemu-system-test; install_missing > /dev/null; done
        cat calls
        qemu-system-test --version"#;
    assert_eq!(run_with(&["bash"], script), "download\nunpacked --version\n");
}
