//! Hooks of every stage, and the state that they receive.

use std::{collections::HashSet, fs, os::unix::fs::PermissionsExt, process::Stdio};

use roster_runtime::seccomp::default_profile;
use serde_json::{Value, json};

use crate::harness::{Bundle, message, until};

#[test]
#[ignore = "needs root"]
fn hooks_of_every_stage_run_in_order_with_the_state() {
    let mut bundle = Bundle::new(&["/bin/sleep", "1000"]);
    let log = bundle.file("log");
    let hook = bundle.script("hook", &format!("read -r state; echo \"$1 $state\" >> {}", log.display()));
    let inside = bundle.path().join("rootfs/hook");
    fs::write(&inside, "#!/bin/sh\nread -r state; echo \"$1 $state\" >> /inside\n").expect("written");
    fs::set_permissions(&inside, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("made executable");
    let mut hooks = serde_json::Map::new();
    for stage in ["prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"] {
        let path = if stage == "startContainer" { "/hook".to_owned() } else { hook.display().to_string() };
        hooks.insert(stage.to_owned(), json!([{ "path": path, "args": ["hook", stage], "env": ["PATH=/bin"] }]));
    }
    bundle.set("/hooks", Value::Object(hooks));
    bundle.set("/annotations", json!({ "a": "b" }));
    let lines = |path: &std::path::Path| -> Vec<(String, Value)> {
        let text = fs::read_to_string(path).unwrap_or_default();
        let line = |line: &str| {
            let (stage, state) = line.split_once(' ').expect("two parts");
            (stage.to_owned(), serde_json::from_str(state).expect("JSON"))
        };
        text.lines().map(line).collect()
    };

    assert_eq!(bundle.detached(&["create", "one"]).code, 0);
    let stages = |lines: &[(String, Value)]| {
        let of = |(stage, state): &(String, Value)| format!("{stage} {}", state["status"].as_str().unwrap_or("?"));
        lines.iter().map(of).collect::<Vec<_>>()
    };
    let seen = lines(&log);
    assert_eq!(stages(&seen), ["prestart created", "createRuntime creating", "createContainer creating"]);
    for (_, state) in &seen {
        assert_eq!((&state["id"], &state["annotations"]["a"]), (&json!("one"), &json!("b")), "{state}");
        assert_eq!(state["bundle"], bundle.path().to_str().expect("text"));
    }
    let pid = seen[0].1["pid"].as_u64().expect("a pid");
    assert!(fs::exists(format!("/proc/{pid}/ns/net")).expect("looked"), "its namespaces can be reached");

    bundle.ok(&["start", "one"]);
    assert_eq!(stages(&lines(&bundle.path().join("rootfs/inside"))), ["startContainer created"]);
    until("poststart", || lines(&log).len() == 4);
    bundle.ok(&["delete", "--force", "one"]);
    assert_eq!(stages(&lines(&log))[3..], ["poststart running", "poststop stopped"]);
}

#[test]
#[ignore = "needs root"]
fn a_hook_that_fails_stops_what_is_not_yet_running() {
    let mut bundle = Bundle::new(&["/bin/true"]);
    let fails = bundle.script("fails", "echo no disk >&2; exit 7");
    for stage in ["prestart", "createRuntime", "createContainer"] {
        bundle.set("/hooks", json!({ stage: [{ "path": fails }] }));
        let message = bundle.refused(&["create", "one"]);
        assert!(message.contains(stage) && message.contains("no disk"), "{message}");
        assert!(bundle.ok(&["list", "-q"]).is_empty());
    }
    // Too late to stop it.
    bundle.set("/hooks", json!({ "poststart": [{ "path": fails }], "poststop": [{ "path": fails }] }));
    let message = bundle.call(&["run", "one"]);
    assert_eq!(message.code, 0, "{message:?}");
    assert!(message.err.contains("warning") && message.err.contains("poststop"), "{message:?}");
}

/// These hooks come from the image, so they must not get privileges that the container is denied.
#[test]
#[ignore = "needs root"]
fn start_container_hooks_are_confined_as_the_program_is() {
    let mut bundle = Bundle::new(&["/look"]);
    let script = "#!/bin/sh
while read -r line; do
    case $line in Uid*|Gid*|Groups*|Cap*|NoNewPrivs*|Seccomp:*) echo \"$line\" ;; esac
done < /proc/self/status
pwd
/bin/busybox env
[ \"$1\" != fail ]
";
    let look = bundle.image("look");
    fs::write(&look, script).expect("written");
    fs::set_permissions(&look, fs::Permissions::from_mode(0o755)).expect("made executable");
    bundle.set("/process/cwd", json!("/etc"));
    bundle.set("/process/env", json!(["PATH=/bin", "ONE=first", "ONE=two"]));
    bundle.set("/process/user", json!({ "uid": 1000, "gid": 1001, "additionalGids": [7] }));
    bundle.capabilities(&["CAP_KILL"]);
    bundle.set("/linux/seccomp", serde_json::to_value(default_profile(&HashSet::new())).expect("JSON"));
    let hook = json!([{ "path": "/bin/true" }, { "path": "/look", "args": ["look", "fail"] }]);
    for (no_new_privileges, annotations) in
        [(true, json!({})), (false, json!({})), (true, json!({ "org.roster.init": "" }))]
    {
        bundle.set("/process/noNewPrivileges", json!(no_new_privileges));
        bundle.set("/annotations", annotations);
        bundle.set("/hooks", json!({}));
        let program = bundle.ok(&["run", "one"]);
        let expected = ["Uid: 1000", "CapBnd: 0000000000000020", "Seccomp: 2", "/etc", "ONE=two", "HOME=/"];
        let program = program.replace('\t', " ");
        assert!(expected.iter().all(|line| program.lines().any(|seen| seen.starts_with(line))), "{program}");
        bundle.set("/hooks", json!({ "startContainer": hook }));
        let refused = bundle.refused(&["run", "one"]).replace('\t', " ");
        assert!(refused.contains("run the startContainer hook /look: it exited with code 1"), "{refused}");
        assert!(refused.contains(program.trim()), "{refused}\nbut the program: {program}");
        assert_eq!(bundle.detached(&["create", "one"]).code, 0);
        assert!(bundle.refused(&["start", "one"]).contains("Uid"));
        bundle.ok(&["delete", "--force", "one"]);
    }
}

/// As with runc, hooks can find programs in PATH and their files next to config.json.
#[test]
#[ignore = "needs root"]
fn hooks_without_an_environment_have_the_runtimes_and_begin_in_the_bundle() {
    let mut bundle = Bundle::new(&["/bin/true"]);
    let log = bundle.file("log");
    let hook = bundle.script("hook", &format!("echo \"$1 $GREETING $(pwd)\" >> {}", log.display()));
    let mut hooks = serde_json::Map::new();
    let stages = ["prestart", "createRuntime", "createContainer", "poststart", "poststop"];
    for stage in stages {
        hooks.insert(stage.to_owned(), json!([{ "path": hook, "args": ["hook", stage] }]));
    }
    bundle.set("/hooks", Value::Object(hooks));
    let mut call = bundle.command(&["run", "--bundle"]);
    call.arg(bundle.path()).arg("one").env("GREETING", "hello").current_dir("/").stdin(Stdio::null());
    let ended = message(call.output().expect("it runs"));
    assert_eq!((ended.code, ended.err.as_str()), (0, ""), "{ended:?}");
    let place = |stage: &str| if stage == "createContainer" { bundle.image("") } else { bundle.path() };
    let line = |stage: &&str| {
        let place = place(stage).components().collect::<std::path::PathBuf>();
        format!("{stage} hello {}\n", place.display())
    };
    assert_eq!(fs::read_to_string(&log).expect("written"), stages.iter().map(line).collect::<String>());
}
