//! `rctl` without a cluster: invalid files, usage errors and help.

use std::{
    fs,
    os::unix::{net::UnixListener, process::ExitStatusExt},
    path::Path,
    process::{Command, Stdio},
};

const RCTL: &str = env!("CARGO_BIN_EXE_rctl");

fn rctl(arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = Command::new(RCTL)
        .args(arguments)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env_clear()
        .env("HOME", "/no/such/home")
        .env("COLUMNS", "100")
        .env("ROSTER_ENDPOINT", "unix:///no/such/controller.sock")
        .stdin(Stdio::null())
        .output()
        .expect("rctl starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

/// Uses the files whose errors the Compose reader's snapshots cover: the binary prints those errors and exits with 1.
#[test]
fn each_wrong_spec_is_refused_whole_by_the_binary() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("compose/tests/bad");
    let mut specs: Vec<_> = fs::read_dir(&directory)
        .expect("the wrong specs")
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .filter(|name| name.ends_with(".yaml"))
        .collect();
    specs.sort();
    assert!(specs.len() >= 30, "{} wrong specs", specs.len());
    for name in specs {
        let file = directory.join(name).to_string_lossy().into_owned();
        for command in ["plan", "apply"] {
            let (code, stdout, stderr) = rctl(&[command, &file]);
            assert_eq!((code, stdout.as_str()), (Some(1), ""), "{command} {file}: {stderr}");
            assert!(stderr.contains("nothing was changed"), "{command} {file}: {stderr}");
            assert!(!stderr.contains("error: error:") && !stderr.contains('\u{1b}'), "{command} {file}: {stderr}");
        }
    }
}

#[test]
fn without_a_controller_it_says_where_it_looked_and_what_to_do() {
    let (code, _, stderr) = rctl(&["ps"]);
    assert_eq!(code, Some(1));
    insta::assert_snapshot!("no_controller", stderr);
    let (code, _, stderr) = rctl(&["ps", "--endpoint", "https://example.com"]);
    assert_eq!(code, Some(1));
    insta::assert_snapshot!("wrong_endpoint", stderr);
}

#[test]
fn wrong_usage_never_looks_like_a_plan_with_changes() {
    for arguments in
        [&["plan", "--no-such-flag"][..], &["scale"], &["scale", "web"], &["logs", "--since", "soon", "web"]]
    {
        let (code, _, stderr) = rctl(arguments);
        assert_eq!(code, Some(1), "{arguments:?}: {stderr}");
        assert!(stderr.contains("--help") || stderr.contains("For more information"), "{stderr}");
    }
}

#[test]
fn prunes_accept_the_same_confirmation_flags() {
    for object in ["container", "image", "system", "volume"] {
        for flag in ["-f", "--force", "-y", "--yes"] {
            let (code, _, stderr) = rctl(&[object, "prune", flag, "--help"]);
            assert_eq!(code, Some(0), "{object} prune {flag}: {stderr}");
        }
    }
}

#[test]
fn help_of_every_command() {
    let mut left = vec![Vec::new()];
    let mut reported = 0;
    while let Some(command) = left.pop() {
        let arguments: Vec<&str> = command.iter().map(String::as_str).chain(["--help"]).collect();
        let (code, text, _) = rctl(&arguments);
        assert_eq!(code, Some(0), "{arguments:?}");
        let is_usage = |line: &&str| line.starts_with("Usage:");
        let ends = |line: &&str| ["Arguments:", "Options"].iter().any(|heading| line.starts_with(heading));
        let below = text.lines().skip_while(|line| !is_usage(line)).skip(1).take_while(|line| !ends(line));
        // Continuation lines are indented further.
        let names = below.filter_map(|line| line.strip_prefix("  ")?.split(' ').next().filter(|name| !name.is_empty()));
        left.extend(names.map(|name| [&command[..], &[name.to_owned()]].concat()));
        let name: Vec<&str> = ["help"].into_iter().chain(command.iter().map(String::as_str)).collect();
        insta::assert_snapshot!(name.join("_"), text);
        reported += 1;
    }
    assert!(reported > 40, "{reported} commands");
}

#[test]
fn the_short_help_fits_on_a_screen() {
    let (code, text, _) = rctl(&["-h"]);
    assert_eq!(code, Some(0));
    let rows: usize = text.lines().map(|line| line.chars().count().div_ceil(80).max(1)).sum();
    assert!(rows <= 40, "{rows} rows of 80 columns: {text}");
    assert_eq!(rctl(&[]), (Some(0), text.clone(), String::new()));
    assert_eq!(rctl(&["help"]), rctl(&["--help"]));
    insta::assert_snapshot!("short_help", text);
}

/// Each completion script calls rctl with the variable and arguments used here. Without a controller, rctl completes
/// what it knows locally.
#[test]
fn shells_complete_words_without_a_controller() {
    let complete = |shell: &str, words: &[&str]| {
        let output = Command::new(RCTL)
            .env_clear()
            .env("HOME", "/no/such/home")
            .env("ROSTER_ENDPOINT", "unix:///no/such/controller.sock")
            .env("ROSTER_COMPLETE", shell)
            .env("_CLAP_COMPLETE_INDEX", words.len().to_string())
            .env("_CLAP_IFS", "\n")
            .args(["--", "rctl"])
            .args(words)
            .output()
            .expect("rctl starts");
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    for shell in ["bash", "zsh", "fish"] {
        let (code, script, _) = rctl(&["completion", shell]);
        assert!(code == Some(0) && script.contains("ROSTER_COMPLETE") && script.contains("rctl"), "{shell}: {script}");
        assert!(complete(shell, &["appl"]).starts_with("apply"), "{shell}");
        assert!(complete(shell, &["cluster", "status", "--outp"]).starts_with("--output"), "{shell}");
        assert!(complete(shell, &["context", "use", ""]).starts_with("local"), "{shell}");
        assert_eq!(complete(shell, &["logs", "w"]), "", "{shell}");
    }
}

#[test]
fn each_command_has_a_manual_page() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let pages = directory.path().join("man1");
    let (code, _, stderr) = rctl(&["man", &pages.to_string_lossy()]);
    assert_eq!(code, Some(0), "{stderr}");
    for (page, part) in [
        ("rctl.1", "ROSTER_ENDPOINT"),
        ("rctl-apply.1", "Make the cluster match a Compose file"),
        ("rctl-node-drain.1", "Move all tasks off nodes"),
    ] {
        let text = fs::read_to_string(pages.join(page)).unwrap_or_else(|error| panic!("{page}: {error}"));
        assert!(text.contains(part), "{page}: {text}");
    }
}

/// A variable never overrides an option that names a cluster, and a variable that overrides a context causes a warning.
#[test]
fn another_cluster_than_the_one_that_was_named_is_never_spoken_to() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let at = |name: &str| format!("unix://{}/{name}.sock", directory.path().display());
    let run = |variable: &str, arguments: &[&str]| {
        let output = Command::new(RCTL)
            .args(arguments)
            .args(["--request-timeout", "0"])
            .env_clear()
            .env("ROSTER_CONFIG", directory.path().join("config.yaml"))
            .env("ROSTER_ENDPOINT", variable)
            .output()
            .expect("rctl starts");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let (lab, shop, variable) = (at("lab"), at("shop"), at("variable"));
    assert_eq!(run("", &["context", "set", "lab", "--at", &lab]), "");
    assert_eq!(run("", &["context", "set", "shop", "--at", &shop]), "");
    assert!(run(&variable, &["--context", "lab", "ps"]).contains(&lab));
    assert!(run(&variable, &["--endpoint", &shop, "ps"]).contains(&shop));
    let printed = run(&variable, &["context", "use", "lab"]);
    assert!(printed.contains(&format!("ROSTER_ENDPOINT={variable} is set and overrides the context lab")), "{printed}");
    let printed = run(&variable, &["ps"]);
    assert!(
        printed.contains("overrides the context lab") && printed.contains(&format!("controller at {variable}")),
        "{printed}"
    );
    let printed = run("", &["ps"]);
    assert!(!printed.contains("warning") && printed.contains(&format!("controller at {lab}")), "{printed}");
    let printed = run("", &["--endpoint", &shop, "--context", "lab", "rm", "web"]);
    assert!(printed.contains("--context lab has no effect"), "{printed}");
}

/// As when the output is redirected to a file on a full disk.
#[test]
fn output_that_cannot_be_written_is_an_error_not_a_panic() {
    for arguments in [&["completion", "bash"][..], &["version", "--client"]] {
        let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("/dev/full");
        let output = Command::new(RCTL).args(arguments).stdout(full).output().expect("rctl starts");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("cannot print: No space left on device"), "{stderr}");
    }
}

#[test]
fn a_reader_that_goes_away_ends_rctl_quietly_and_a_controller_that_does_is_an_error() {
    let mut command = Command::new(RCTL);
    command.arg("--help").stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("rctl starts");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("rctl ends");
    let quietly = output.stderr.is_empty();
    assert!(output.status.signal() == Some(13) && quietly, "{output:?}");

    let directory = tempfile::tempdir().expect("a temporary directory");
    let socket = directory.path().join("controller.sock");
    let listener = UnixListener::bind(&socket).expect("a socket of ours");
    // The thread runs until the test process exits.
    std::thread::spawn(move || listener.incoming().for_each(drop));
    let endpoint = format!("unix://{}", socket.display());
    let (code, _, stderr) = rctl(&["--endpoint", &endpoint, "--request-timeout", "1s", "ps"]);
    assert!(code == Some(1) && stderr.contains("error: "), "{code:?} {stderr}");
}
