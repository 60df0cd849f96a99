//! `deploy/install` and `deploy/deb`, installing into directories. Tests that need systemd as PID 1 are elsewhere.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use roster_tests::{
    cluster::{bin, repository},
    lab::run,
};

const PROGRAMS: [&str; 6] = ["roster-controller", "roster-agent", "roster-shim", "roster-probe", "roster-load", "rctl"];
/// These are set by the systemd units, or manually for experiments, so they are in no configuration file.
const NOT_CONFIGURED: [&str; 4] =
    ["ROSTER_CGROUP_PARENT", "ROSTER_SHIM", "ROSTER_CONTROLLER", "ROSTER_CONTROLLER_WAIT"];

fn script(name: &str) -> Command {
    let mut command = Command::new(repository().join("deploy").join(name));
    command.env("ROSTER_BIN", bin("rctl").parent().expect("a directory"));
    command
}

fn install(destdir: &Path, more: &[&str]) -> String {
    run(script("install").arg("--destdir").arg(destdir).args(more)).unwrap_or_else(|error| panic!("{error}"))
}

/// The modes of the files below a directory, by relative path.
fn files(root: &Path) -> BTreeMap<String, u32> {
    let mut found = BTreeMap::new();
    let mut directories = vec![root.to_owned()];
    while let Some(dir) = directories.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let metadata = entry.metadata().expect("it is there");
            if metadata.is_dir() {
                directories.push(entry.path());
            } else {
                let path = entry.path().strip_prefix(root).expect("it is below").display().to_string();
                found.insert(path, metadata.permissions().mode() & 0o7777);
            }
        }
    }
    found
}

#[test]
#[ignore = "needs root"]
fn everything_is_put_in_its_place_and_taken_away_again() {
    let dir = tempfile::tempdir().expect("a directory");
    install(dir.path(), &[]);
    let installed = files(dir.path());
    for program in PROGRAMS {
        assert_eq!(installed.get(&format!("usr/local/bin/{program}")), Some(&0o755), "{installed:#?}");
    }
    assert!(!installed.contains_key("usr/local/bin/roster-runtime"), "{installed:#?}");
    for unit in ["roster-controller", "roster-agent", "roster-containers", "roster-join"] {
        assert_eq!(installed.get(&format!("etc/systemd/system/{unit}.service")), Some(&0o644), "{installed:#?}");
    }
    assert_eq!(installed.get("etc/roster/roster.env"), Some(&0o644));
    for page in files(&repository().join("docs")).keys() {
        assert!(installed.contains_key(&format!("usr/local/share/doc/roster/docs/{page}")), "{page} is missing");
    }
    assert_eq!(installed.get("usr/local/share/doc/roster/CHANGELOG.md"), Some(&0o644), "{installed:#?}");
    for page in installed.keys().filter(|path| path.ends_with(".md")) {
        let text = fs::read_to_string(dir.path().join(page)).expect("it is there");
        let mut targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let source_link = targets.find(|target| target.ends_with(".rs") && !target.contains("://"));
        assert_eq!(source_link, None, "{page} links to the source");
    }
    assert_eq!(installed.get("usr/local/share/doc/roster/examples/hello-image"), Some(&0o755), "{installed:#?}");
    assert_eq!(installed.get("etc/needrestart/conf.d/roster.conf"), Some(&0o644), "{installed:#?}");
    let example = fs::read_to_string(dir.path().join("usr/local/share/doc/roster/examples/hello.yaml"));
    assert!(!example.expect("it is there").contains("deploy/"), "it names a file of the checkout");
    let examples = dir.path().join("usr/local/share/doc/roster/examples");
    assert_eq!(files(&examples.join("guestbook")).get("images"), Some(&0o755), "{installed:#?}");
    // `config` also reads the files that they name.
    for example in ["autoscale.yaml", "guestbook/compose.yaml"] {
        run(Command::new(bin("rctl")).args(["config", "-q"]).arg(examples.join(example))).expect("it is complete");
    }

    // An upgrade keeps the administrator's configuration.
    let config = dir.path().join("etc/roster/roster.env");
    fs::write(&config, "ROSTER_LOG=debug\n").expect("ours");
    install(dir.path(), &[]);
    assert_eq!(files(dir.path()), installed);
    assert_eq!(fs::read_to_string(&config).expect("it is there"), "ROSTER_LOG=debug\n");

    install(dir.path(), &["uninstall"]);
    assert_eq!(files(dir.path()).into_keys().collect::<Vec<_>>(), ["etc/roster/roster.env"]);
    install(dir.path(), &["uninstall", "--purge"]);
    assert_eq!(files(dir.path()), BTreeMap::new());
}

/// `tests/tests/packaging/package/purge` covers a real agent's volumes in the default directory. This test covers the other
/// layouts.
#[test]
#[ignore = "needs root"]
fn a_purge_deletes_only_what_the_daemons_stored() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().join("a rööt");
    let deleted = ["var/lib/roster/controller/log/db", "disk/agent/images/index", "disk/agent/identity/key.pem"];
    let kept = [
        "disk/agent/lost+found/1234",
        "disk/agent/volumes/shop_data/data/rows",
        "srv/photos/1.jpg",
        "var/lib/roster/cluster.backup",
        // A second agent's data, as described in `roster-agent --help`.
        "var/lib/roster/two/volumes/shop_data/data/rows",
        "var/lib/roster/volumes/shop_data/data/rows",
    ];
    for file in deleted.iter().chain(&kept).map(|file| root.join(file)) {
        fs::create_dir_all(file.parent().expect("a directory")).expect("ours");
        fs::write(file, "").expect("ours");
    }
    let agent = root.join("var/lib/roster/agent");
    std::os::unix::fs::symlink(root.join("disk/agent"), &agent).expect("ours");
    // The extra mounts make the mount table as long as on a host with many containers.
    let script = r#"for place in disk/agent/trash/1/photos etc/roster/photos run/roster/agent/volumes/0; do
            mkdir -p "$1/$place"
            mount --bind "$1/srv/photos" "$1/$place"
        done
        for number in $(seq 400); do mkdir -p "$1/many/$number"; mount -t tmpfs tmpfs "$1/many/$number"; done
        LC_ALL=C "$2" uninstall --purge --destdir "$1""#;
    let mut purge = Command::new("unshare");
    purge.args(["--mount", "sh", "-ec", script, "sh"]).arg(&root).arg(repository().join("deploy/install"));
    let printed = run(&mut purge).unwrap_or_else(|error| panic!("{error}"));

    assert!(agent.join("volumes/shop_data/data/rows").exists());
    assert_eq!(files(&root).into_keys().filter(|file| file != "var/lib/roster/agent").collect::<Vec<_>>(), kept);
    let printed = printed.replace(&format!("{}/var/lib/roster/", root.display()), "");
    for line in [
        "Not deleted: agent/trash, because a file system is mounted there or below it",
        "Kept: agent/volumes, which has the data of volumes",
        "Kept: cluster.backup",
        "Kept: two",
    ] {
        assert!(printed.lines().any(|one| one == line), "{line:?} is missing:\n{printed}");
    }
}

#[test]
#[ignore = "needs root"]
fn wrong_usage_is_told() {
    for (words, code, printed) in [
        (&["--prefix", "here"][..], 1, "must be an absolute path"),
        (&["--purge"], 1, "--purge goes with uninstall"),
        (&["everything"], 2, "Usage: deploy/install"),
    ] {
        let output = script("install").args(words).output().expect("bash runs it");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && stderr.contains(printed), "{words:?}: {stderr}");
    }
}

/// A program's environment variables and their defaults, from its help.
fn variables(program: &str) -> BTreeMap<String, Option<String>> {
    let mut command = Command::new(bin(program));
    // A variable that is set would be shown with its value.
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ROSTER_")) {
        command.env_remove(name);
    }
    let help = run(command.arg("--help")).unwrap_or_else(|error| panic!("{error}"));
    let inside = |line: &str, word: &str| Some(line.trim().strip_prefix(word)?.strip_suffix(']')?.to_owned());
    let mut found = BTreeMap::new();
    let mut last = None;
    for line in help.lines() {
        if let Some(variable) = inside(line, "[env: ") {
            let name = variable.trim_end_matches('=').to_owned();
            found.insert(name.clone(), None);
            last = Some(name);
        } else if let (Some(default), Some(name)) = (inside(line, "[default: "), &last) {
            found.insert(name.clone(), Some(default));
        }
    }
    found
}

/// Each variable's value in `deploy/roster.env`, and whether it is marked as an example.
fn configured() -> BTreeMap<String, (String, bool)> {
    let text = fs::read_to_string(repository().join("deploy/roster.env")).expect("it is there");
    let lines = text.lines().zip(text.lines().skip(1));
    let written = lines.filter_map(|(above, line)| {
        let (name, value) = line.strip_prefix('#')?.split_once('=')?;
        name.starts_with("ROSTER_").then(|| (name.to_owned(), (value.to_owned(), above.starts_with("# Example"))))
    });
    written.collect()
}

#[test]
#[ignore = "needs root"]
fn the_configuration_file_knows_every_variable_and_its_default() {
    let mut known = variables("roster-controller");
    known.extend(variables("roster-agent"));
    known.retain(|name, _| !NOT_CONFIGURED.contains(&name.as_str()));
    let written = configured();
    let names = |names: Vec<&String>| names.into_iter().cloned().collect::<BTreeSet<_>>();
    assert_eq!(
        names(written.keys().collect()),
        names(known.keys().collect()),
        "on the left deploy/roster.env, on the right --help"
    );
    for (name, default) in &known {
        let (value, example) = &written[name];
        assert_eq!(*example, default.is_none(), "{name} is a default or an example");
        if let Some(default) = default {
            assert_eq!(default, value, "the default of {name}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn every_line_of_the_configuration_file_can_be_used_as_it_stands() {
    for program in ["roster-controller", "roster-agent"] {
        let mut command = Command::new(bin(program));
        command.envs(configured().into_iter().map(|(name, (value, _))| (name, value)));
        // The daemons record their error in these paths, which by default are those of this host's own daemons.
        let run = tempfile::tempdir().expect("a directory");
        command.env("ROSTER_RUN_DIR", run.path()).env("ROSTER_CONTROLLER_SOCKET", run.path().join("controller.sock"));
        // The log filter is checked first after the configuration is parsed, so an invalid one stops the program before
        // it starts anything.
        let output = command.env("ROSTER_LOG", "[").output().expect("it is built");
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && printed.contains("--log") && !printed.contains("invalid value"),
            "{printed}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn the_units_are_right() {
    let dir = tempfile::tempdir().expect("a directory");
    install(dir.path(), &[]);
    let units = dir.path().join("etc/systemd/system");
    let paths: Vec<PathBuf> = fs::read_dir(&units).expect("units").flatten().map(|entry| entry.path()).collect();
    assert_eq!(paths.len(), 4);
    for path in &paths {
        let text = fs::read_to_string(path).expect("a unit");
        assert!(!text.contains('@'), "a place was not filled in:\n{text}");
        // The programs must exist at the paths in the unit, which here are below the test directory.
        let there = dir.path().join("usr/local").display().to_string();
        fs::write(path, text.replace("/usr/local", &there)).expect("ours");
    }
    let output = Command::new("systemd-analyze")
        .args(["verify", "--man=no"])
        .args(&paths)
        .output()
        .expect("systemd is installed");
    let printed = String::from_utf8_lossy(&output.stderr);
    let ours: Vec<&str> = printed.lines().filter(|line| line.contains("roster")).collect();
    assert!(output.status.success() && ours.is_empty(), "{printed}");
}

/// Checks the limits that containers inherit, and the setting that keeps them from being stopped. No other test would
/// notice their removal.
#[test]
#[ignore = "needs root"]
fn containers_have_room_and_outlive_updates_of_the_host() {
    let read = |name: &str| fs::read_to_string(repository().join("deploy").join(name)).expect("it is there");
    let agent = read("systemd/roster-agent.service");
    for line in ["LimitNOFILE=1048576", "LimitNPROC=infinity", "LimitCORE=infinity", "TasksMax=infinity"] {
        assert!(agent.lines().any(|one| one == line), "{line}:\n{agent}");
    }
    // Evaluate the file as needrestart does: the first pattern that matches a unit's name decides, and 0 means never.
    let script = "our %nrconf; defined do $ARGV[0] or die; for my $unit (@ARGV[1..$#ARGV]) { \
                  my ($found) = grep { $unit =~ /$_/ } keys %{$nrconf{override_rc}}; \
                  print defined $found ? $nrconf{override_rc}{$found} : 'as usual', qq(\\n) }";
    let file = repository().join("deploy/needrestart/roster.conf");
    let mut perl = Command::new("perl");
    perl.args(["-e", script]).arg(&file).args(["roster-containers.service", "roster-agent.service"]);
    assert_eq!(run(&mut perl).unwrap_or_else(|error| panic!("{error}")), "0\nas usual\n");
}

#[test]
#[ignore = "needs root"]
fn the_package_is_whole() {
    let dir = tempfile::tempdir().expect("a directory");
    // Compressing test builds would take most of the test's time.
    let built = run(script("deb").arg(dir.path()).env("DPKG_DEB_COMPRESSOR_TYPE", "none"));
    let package = built.unwrap_or_else(|error| panic!("{error}")).trim().to_owned();
    let ask = |arguments: &[&str]| {
        run(Command::new("dpkg-deb").args(arguments)).unwrap_or_else(|error| panic!("{error}")).trim().to_owned()
    };
    assert_eq!(ask(&["-f", &package, "Package"]), "roster");
    assert_eq!(ask(&["-f", &package, "Version"]), env!("CARGO_PKG_VERSION"));
    let depends = ask(&["-f", &package, "Depends"]);
    assert!(depends.contains("libc6 (>= ") && depends.contains("nftables"), "{depends}");
    assert_eq!(ask(&["-I", &package, "conffiles"]), "/etc/needrestart/conf.d/roster.conf\n/etc/roster/roster.env");

    let tree = dir.path().join("tree");
    ask(&["-x", &package, &tree.display().to_string()]);
    let unpacked = files(&tree);
    for program in PROGRAMS {
        assert_eq!(unpacked.get(&format!("usr/bin/{program}")), Some(&0o755), "{unpacked:#?}");
    }
    assert!(unpacked.contains_key("usr/lib/systemd/system/roster-agent.service"), "{unpacked:#?}");
    let version = run(Command::new(tree.join("usr/bin/roster-controller")).arg("--version"));
    assert_eq!(version.unwrap_or_else(|error| panic!("{error}")).split(' ').next(), Some("roster-controller"));
    let agent = fs::read_to_string(tree.join("usr/lib/systemd/system/roster-agent.service")).expect("a unit");
    assert!(agent.contains("ExecStart=/usr/bin/roster-agent ") && agent.contains("KillMode=process"), "{agent}");
}
