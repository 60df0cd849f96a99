//! The reader of `roster.env`, and the manual's examples for that file.

use std::{fs, process::Command};

use roster_tests::{
    cluster::{bin, repository},
    lab::run,
};

/// The variables that a file with this text sets.
fn load(text: &str) -> Vec<(String, String)> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, text).expect("it is writable");
    let mut shell = Command::new("/bin/sh");
    shell.env_clear().env("PATH", "/usr/bin:/bin").args(["-euc", r#". "$0"; load_settings "$1"; env -0"#]);
    shell.arg(repository().join("deploy/systemd/settings.sh")).arg(file.path());
    let printed = run(&mut shell).unwrap_or_else(|error| panic!("{error}"));
    let variables = printed
        .split('\0')
        .filter(|it| it.starts_with("ROSTER_") || it.contains("_PROXY="))
        .filter_map(|it| it.split_once('='));
    variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn daemons_accept(text: &str) -> bool {
    ["roster-controller", "roster-agent"].into_iter().all(|program| {
        // An invalid log filter stops a daemon right after it has parsed its arguments.
        let mut command = Command::new(bin(program));
        command.envs(load(text)).env("ROSTER_LOG", "[");
        // The daemons record their error there.
        let run = tempfile::tempdir().expect("a directory");
        command.env("ROSTER_RUN_DIR", run.path()).env("ROSTER_CONTROLLER_SOCKET", run.path().join("controller.sock"));
        let output = command.output().expect("it is built");
        let printed = String::from_utf8_lossy(&output.stderr);
        printed.contains("--log") && !printed.contains("invalid value")
    })
}

#[test]
fn settings_are_read_by_the_rules_of_systemd() {
    for (text, value) in [
        ("ROSTER_A=x y \t\n", "x y"),
        ("# comment\r\nROSTER_A=x\r\n", "x"),
        ("  ROSTER_A=x", "x"),
        ("ROSTER_A = x\n", "x"),
        ("ROSTER_A=\n", ""),
        ("ROSTER_A=x # text\n", "x # text"),
        ("ROSTER_A=\" x \" \r\n", " x "),
        ("ROSTER_A='x\\y' \"z\"\n", "x\\yz"),
        ("ROSTER_A=\"\\\"\\$\\n\\\\\"\n", "\"$\\n\\"),
        ("ROSTER_A=it's \"$(echo x)\"\n", "it's \"$(echo x)\""),
        ("ROSTER_A=x,\\\ny\\ \n", "x,y "),
        ("ROSTER_A='x\nROSTER_B=y'\n", "x\nROSTER_B=y"),
        ("ROSTER_A=x\n;ROSTER_B='\nROSTER_C\nexport ROSTER_D=x\nROSTER_A=y=z\n", "y=z"),
    ] {
        assert_eq!(load(text), [("ROSTER_A".to_owned(), value.to_owned())], "{text:?}");
    }
}

#[test]
fn the_daemons_accept_every_setting_in_the_manual() {
    let template = fs::read_to_string(repository().join("deploy/roster.env")).expect("it exists");
    let is_setting =
        |text: &&str| text.split_once('=').is_some_and(|it| template.contains(&format!("#{}=", it.0.trim())));
    let entries = |directory: &str| fs::read_dir(repository().join(directory)).expect("it exists");
    let pages = entries("docs").chain(entries("docs/contributing")).map(|it| it.expect("an entry").path());
    let pages = pages.chain([repository().join("CONTRIBUTING.md")]);
    let mut count = 0;
    for page in pages.filter(|path| path.extension().is_some_and(|it| it == "md")) {
        for example in fs::read_to_string(&page).expect("a page").split(['\n', '`']).filter(is_setting) {
            let has_no_comment = matches!(&load(example)[..], [(_, value)] if !value.contains('#'));
            assert!(has_no_comment && daemons_accept(example), "{}: {example}", page.display());
            count += 1;
        }
    }
    assert!(count >= 4, "only {count} examples were found");
    assert!(daemons_accept(" ROSTER_ADVERTISE = \"203.0.113.7\" \r\n"));
    assert!(!daemons_accept("ROSTER_ADVERTISE=203.0.113.7 # comment\n"));
}
