//! Installation without a checkout: the Debian package, and rctl alone with `cargo install`.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::Command,
};

use roster_tests::{
    cluster::{Cluster, bin, repository},
    drive::Rctl,
    lab::run,
};
use serde_json::Value;

fn package(arguments: &[&str], out: &Path) -> String {
    let mut command = Command::new(repository().join("deploy/deb"));
    command.args(arguments).arg(out).env("ROSTER_BIN", bin("rctl").parent().expect("a directory"));
    // Compressing test builds would take most of the test's time.
    let built = run(command.env("DPKG_DEB_COMPRESSOR_TYPE", "none"));
    built.unwrap_or_else(|error| panic!("{error}")).trim().to_owned()
}

/// Runs a script of `tests/tests/packaging/package` in a temporary copy of the root file system, and returns its output.
fn on_a_host(job: &str) -> String {
    let place = Cluster::empty();
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().join("root");
    std::fs::create_dir(&root).expect("ours");
    let output = place
        .netns
        .command("unshare")
        .args(["--mount", "sh"])
        .arg(repository().join("tests/tests/packaging/package/host"))
        .arg(&root)
        .arg(package(&[], directory.path()))
        .arg(bin("rctl").parent().expect("a directory"))
        .args([&place.name, job])
        .output()
        .expect("util-linux is there");
    let [printed, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{printed}{errors}");
    printed.into_owned()
}

#[test]
#[ignore = "needs root"]
fn an_installed_package_does_the_main_job_and_goes_without_a_trace() {
    let printed = on_a_host("main-job");
    assert!(printed.contains("3 up") && printed.ends_with("installed, used and removed\n"), "{printed}");
}

#[test]
#[ignore = "needs root"]
fn volumes_survive_every_kind_of_purge_and_are_used_again() {
    let printed = on_a_host("purge");
    assert!(printed.ends_with("volumes survived 4 purges\n"), "{printed}");
}

/// A workstation needs no daemon.
#[test]
#[ignore = "needs root"]
fn rctl_alone_is_a_package() {
    let dir = tempfile::tempdir().expect("a directory");
    let package = package(&["--cli"], dir.path());
    let ask =
        |arguments: &[&str]| run(Command::new("dpkg-deb").args(arguments)).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(ask(&["-f", &package, "Package"]).trim(), "roster-cli");
    assert_eq!(ask(&["-f", &package, "Conflicts"]).trim(), "roster");
    let tree = dir.path().join("tree");
    ask(&["-x", &package, &tree.display().to_string()]);
    let programs = std::fs::read_dir(tree.join("usr/bin")).expect("programs").flatten();
    let programs: BTreeSet<_> = programs.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    assert_eq!(programs, ["rctl", "roster-load"].map(str::to_owned).into());
    for page in ["bash-completion/completions/rctl", "zsh/site-functions/_rctl", "fish/vendor_completions.d/rctl.fish"]
    {
        assert!(tree.join("usr/share").join(page).exists(), "{page} is missing");
    }

    apply_with(&tree.join("usr/bin/rctl"));
}

/// Applies a stack with the given rctl binary.
fn apply_with(rctl: &Path) -> Cluster {
    let cluster = Cluster::start();
    let spec = cluster.spec("name: i\nservices:\n  web: {image: roster-hello, init: true}\n");
    let mut rctl = cluster.netns.command(rctl);
    let printed = run(rctl.arg("--endpoint").arg(cluster.endpoint()).arg("apply").arg(spec));
    assert!(printed.as_ref().is_ok_and(|text| text.contains("1 up")), "{printed:?}");
    cluster
}

/// cargo refuses to build a crate that requires a newer Rust than the installed one.
#[test]
#[ignore = "needs root"]
fn the_oldest_rust_that_is_promised_builds_every_dependency() {
    let mut cargo = Command::new("cargo");
    cargo.current_dir(repository()).args(["metadata", "--locked", "--offline", "--format-version", "1"]);
    let text = run(cargo.args(["--filter-platform", "x86_64-unknown-linux-gnu"])).unwrap_or_else(|e| panic!("{e}"));
    let metadata: Value = serde_json::from_str(&text).expect("JSON");
    let packages = metadata["packages"].as_array().expect("a list");
    let minor = |package: &Value| -> Option<u32> {
        package["rust_version"].as_str()?.split('.').nth(1).map(|minor| minor.parse().expect("a number"))
    };
    let ours = packages.iter().find(|package| package["name"] == "rctl").and_then(minor).expect("it says so");
    let newer: Vec<_> = packages.iter().filter(|package| minor(package) > Some(ours)).map(|p| &p["name"]).collect();
    assert!(newer.is_empty(), "these want a newer Rust than 1.{ours}: {newer:?}");
    let readme = std::fs::read_to_string(repository().join("README.md")).expect("it is there");
    assert!(readme.contains(&format!("1.{ours} or newer")), "README.md names another Rust than 1.{ours}");
}

/// A separate target directory, because cargo moves the binary that it installs, which would break the other tests.
/// Built dependencies are reused. The workspace's own crates are rebuilt, because cargo would treat the output of an
/// earlier commit's build scripts as current.
fn separate_target_dir() -> PathBuf {
    let target = repository().join("target/install");
    let script = r#"[ -d "$1" ] || { mkdir -p "$1/debug" && cd "$2" && cp -al build "$1/debug"; }
rm -rf "$1"/debug/build/roster* "$1"/debug/build/rctl"#;
    let built = bin("rctl");
    let copied =
        run(Command::new("sh").args(["-c", script, "sh"]).arg(&target).arg(built.parent().expect("a directory")));
    copied.unwrap_or_else(|error| panic!("{error}"));
    target
}

/// `cargo install --git URL rctl`, with this checkout as the URL.
#[test]
#[ignore = "needs root"]
fn cargo_installs_rctl_from_the_repository() {
    let dir = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", repository().display());
    let mut cargo = Command::new("cargo");
    cargo.current_dir(dir.path()).args(["install", "--quiet", "--locked", "--debug", "--git", &url, "rctl"]);
    cargo.arg("--root").arg(dir.path()).env("CARGO_TARGET_DIR", separate_target_dir());
    run(&mut cargo).unwrap_or_else(|error| panic!("{error}"));

    let rctl = dir.path().join("bin/rctl");
    let cluster = apply_with(&rctl);

    // There is no load generator beside this rctl.
    let (file, results) = (cluster.path("i.experiment.yaml"), cluster.path("results"));
    let load = "vary: {web: [1]}\nload: {url: 'http://web:8080/', rate: [20]}\nrepetitions: 1\nwarm_up: 1s\nstep: 1s";
    std::fs::write(&file, format!("spec: {}\n{load}\n", cluster.spec_file().display())).expect("ours");
    let mut experiment = cluster.netns.command(rctl);
    experiment.args(["--endpoint", &cluster.endpoint(), "experiment", "run"]).arg(file).arg("-o").arg(&results);
    run(&mut experiment).unwrap_or_else(|error| panic!("{error}"));
    assert!(std::fs::read_to_string(results.join("steps.csv")).expect("a result").contains("\n1,1,"));
}
