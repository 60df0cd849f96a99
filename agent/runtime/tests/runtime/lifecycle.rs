//! The container lifecycle: states, and the commands allowed in each.

use std::{
    fs,
    io::IoSliceMut,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
        unix::{
            net::UnixListener,
            process::{CommandExt, ExitStatusExt},
        },
    },
    process::Stdio,
};

use nix::{
    libc,
    sys::socket::{ControlMessageOwned, MsgFlags, recvmsg},
};
use roster_runtime::sys;
use serde_json::{Value, json};

use crate::harness::{Bundle, message, until};

#[test]
#[ignore = "needs root"]
fn a_container_goes_from_created_to_running_to_stopped() {
    let mut bundle = Bundle::new(&[]);
    bundle.shell("trap 'exit 3' TERM; echo up > /up; while :; do sleep 0.01; done");
    let pid_file = bundle.file("pid");
    let created = bundle.detached(&["create", "--pid-file", pid_file.to_str().expect("text"), "one"]);
    assert_eq!(created.code, 0, "{created:?}");
    assert_eq!(bundle.status("one"), "created");
    let pid: u32 = fs::read_to_string(&pid_file).expect("written").parse().expect("a number");
    assert!(fs::exists(format!("/proc/{pid}")).expect("looked"));
    assert!(!bundle.path().join("rootfs/up").exists(), "the program does not run yet");
    assert!(bundle.refused(&["create", "one"]).contains("container with id one exists already"));
    assert!(bundle.refused(&["resume", "one"]).contains("cannot resume container one: it is created"));
    assert!(bundle.refused(&["delete", "one"]).contains("that is not stopped: it is created"));

    bundle.ok(&["start", "one"]);
    assert_eq!(bundle.status("one"), "running");
    until("the program to run", || bundle.path().join("rootfs/up").exists());
    assert!(bundle.refused(&["start", "one"]).contains("cannot start container one: it is running"));
    assert!(bundle.refused(&["delete", "one"]).contains("that is not stopped: it is running"));
    let state: Value = serde_json::from_str(&bundle.ok(&["state", "one"])).expect("JSON");
    assert_eq!((&state["id"], &state["pid"], &state["ociVersion"]), (&json!("one"), &json!(pid), &json!("1.0.2")));
    assert_eq!(state["bundle"], bundle.path().to_str().expect("text"));
    let listed = bundle.ok(&["list"]);
    assert!(listed.starts_with("ID") && listed.contains("one") && listed.contains("running"), "{listed}");

    bundle.ok(&["kill", "one", "0"]);
    assert_eq!(bundle.status("one"), "running");
    bundle.ok(&["kill", "one", "TERM"]);
    bundle.until("one", "stopped");
    for signal in ["TERM", "KILL", "0"] {
        assert!(bundle.refused(&["kill", "one", signal]).contains("container not running"));
    }
    assert_eq!(bundle.ok(&["ps", "-f", "json", "one"]), "[]\n");
    assert_eq!(bundle.ok(&["ps", "one"]).lines().count(), 1, "its heading");
    assert!(bundle.refused(&["exec", "one", "true"]).contains("container not running"));
    bundle.ok(&["delete", "one"]);
    assert!(bundle.refused(&["state", "one"]).contains("container one does not exist"));
    assert!(bundle.refused(&["delete", "one"]).contains("does not exist"));
    bundle.ok(&["delete", "--force", "one"]);
}

#[test]
#[ignore = "needs root"]
fn run_passes_on_streams_signals_and_the_exit_code() {
    let mut bundle = Bundle::new(&[]);
    bundle.shell("cat; echo to-err >&2; exit 42");
    let mut child = bundle.spawn(&["run", "one"]);
    std::io::Write::write_all(&mut child.stdin.take().expect("piped"), b"through\n").expect("written");
    let ended = message(child.wait_with_output().expect("it ends"));
    assert_eq!((ended.code, ended.out.as_str(), ended.err.as_str()), (42, "through\n", "to-err\n"));
    assert!(bundle.ok(&["list", "-q"]).is_empty(), "it is gone");

    bundle.shell("trap 'exit 9' USR1; echo up > /up; while :; do sleep 0.01; done");
    let child = bundle.spawn(&["run", "two"]);
    until("the program to run", || bundle.path().join("rootfs/up").exists());
    // SAFETY: plain integers; the child is not reaped yet.
    unsafe { nix::libc::kill(child.id() as i32, nix::libc::SIGUSR1) };
    assert_eq!(message(child.wait_with_output().expect("it ends")).code, 9);

    bundle.shell("kill -9 $$; kill -9 -1; sleep 9");
    bundle.set("/linux/namespaces", json!([{ "type": "mount" }, { "type": "uts" }]));
    let ended = bundle.call(&["run", "three"]);
    assert_eq!(ended.code, 137, "as a shell says for SIGKILL: {ended:?}");
}

/// The killed process is not the init of a pid namespace, so the kernel does not kill the others.
#[test]
#[ignore = "needs root"]
fn sigkill_ends_all_where_the_pid_namespace_is_the_hosts() {
    let mut bundle = Bundle::new(&["/bin/sleep", "1000"]);
    bundle.set("/linux/namespaces", json!(["mount", "uts"].map(|kind| json!({ "type": kind }))));
    for first_is_gone in [false, true] {
        assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
        assert_eq!(bundle.detached(&["exec", "-d", "one", "sleep", "999"]).code, 0);
        if first_is_gone {
            let first = i32::try_from(bundle.pid("one")).expect("a pid");
            // SAFETY: plain integers.
            assert_eq!(unsafe { libc::kill(first, libc::SIGKILL) }, 0);
            bundle.until("one", "stopped");
            assert_eq!(bundle.processes("one"), 1);
        }
        bundle.ok(&["kill", "one", "KILL"]);
        assert_eq!(bundle.processes("one"), 0);
        bundle.until("one", "stopped");
        assert!(bundle.refused(&["kill", "one", "KILL"]).contains("container not running"));
        bundle.ok(&["delete", "one"]);
    }
}

/// Otherwise the next file that the runtime opens would become its standard output, and the container's.
#[test]
#[ignore = "needs root"]
fn closed_standard_streams_become_dev_null() {
    let mut bundle = Bundle::new(&[]);
    bundle.shell("for fd in 0 1 2; do leads=$(readlink /proc/$$/fd/$fd); echo $leads >> /streams; done");
    let runtime = bundle.command(&["run", "one"]);
    let mut closing = std::process::Command::new("sh");
    closing.args(["-c", "exec \"$@\" <&- >&- 2>&-", "sh"]).arg(runtime.get_program()).args(runtime.get_args());
    let status = closing.current_dir(bundle.path()).status().expect("it runs");
    assert_eq!(status.code(), Some(0));
    let streams = std::fs::read_to_string(bundle.image("streams")).expect("written");
    assert_eq!(streams, "/dev/null\n".repeat(3));
}

#[test]
#[ignore = "needs root"]
fn a_container_is_paused_and_goes_on() {
    let mut bundle = Bundle::new(&[]);
    bundle.shell("while :; do echo . >> /dots; sleep 0.01; done");
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    let dots = || fs::metadata(bundle.path().join("rootfs/dots")).map_or(0, |file| file.len());
    until("dots", || dots() > 2);
    bundle.ok(&["pause", "one"]);
    assert_eq!(bundle.status("one"), "paused");
    let before = dots();
    let listed: Vec<i32> = serde_json::from_str(&bundle.ok(&["ps", "-f", "json", "one"])).expect("JSON");
    assert!(!listed.is_empty());
    assert!(bundle.refused(&["exec", "one", "true"]).contains("it is paused"));
    assert_eq!(dots(), before);
    bundle.ok(&["resume", "one"]);
    until("more dots", || dots() > before);
    bundle.ok(&["pause", "one"]);
    let still = bundle.processes("one");
    // Use a file: the frozen process would keep a pipe open.
    let err = bundle.file("err");
    let mut call = bundle.command(&["exec", "--ignore-paused", "one", "true"]);
    let call = call.stdin(Stdio::null()).stderr(fs::File::create(&err).expect("a file"));
    let mut waiting = call.spawn().expect("it runs");
    until("exec to wait for the container", || bundle.processes("one") > still);
    // SAFETY: the pid of a child that has not been reaped.
    assert_eq!(unsafe { libc::kill(waiting.id() as i32, libc::SIGTERM) }, 0);
    assert_eq!(waiting.wait().expect("it ends").code(), Some(255));
    let err = fs::read_to_string(&err).expect("written");
    assert!(err.contains("interrupted by signal SIGTERM before the program ran"), "{err}");
    bundle.ok(&["delete", "--force", "one"]);
}

#[test]
#[ignore = "needs root"]
fn a_created_container_is_paused_and_is_created_still() {
    let bundle = Bundle::new(&["/bin/true"]);
    assert_eq!(bundle.detached(&["create", "one"]).code, 0);
    bundle.ok(&["pause", "one"]);
    assert_eq!(bundle.status("one"), "paused");
    assert!(bundle.refused(&["start", "one"]).contains("it is paused"));
    bundle.ok(&["resume", "one"]);
    assert_eq!(bundle.status("one"), "created");
    bundle.ok(&["start", "one"]);
    bundle.until("one", "stopped");
    bundle.ok(&["delete", "one"]);
}

#[test]
#[ignore = "needs root"]
fn a_created_container_ends_by_sigterm() {
    let mut bundle = Bundle::new(&["/bin/true"]);
    for annotations in [json!({}), json!({ "org.roster.init": "" })] {
        bundle.set("/annotations", annotations);
        assert_eq!(bundle.detached(&["create", "one"]).code, 0);
        bundle.ok(&["kill", "one", "TERM"]);
        bundle.until("one", "stopped");
        bundle.ok(&["delete", "one"]);
    }
}

#[test]
#[ignore = "needs root"]
fn a_signal_aborts_creation_and_leaves_nothing() {
    let mut bundle = Bundle::new(&["/bin/true"]);
    let held = bundle.file("held");
    let hook = bundle.script("hook", &format!("touch {}; exec sleep 1000", held.display()));
    // The container's process runs this hook while its parent waits.
    bundle.set("/hooks", json!({ "createContainer": [{ "path": hook }] }));
    let mut call = bundle.command(&["run", "one"]);
    let making = call.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it runs");
    until("the hook", || held.exists());
    // SAFETY: as above.
    assert_eq!(unsafe { libc::kill(making.id() as i32, libc::SIGINT) }, 0);
    let ended = message(making.wait_with_output().expect("it ends"));
    assert!(ended.code == 1 && ended.err.contains("interrupted by signal SIGINT before the program ran"), "{ended:?}");
    assert!(bundle.ok(&["list", "-q"]).is_empty());
    assert_eq!(bundle.processes("one"), 0);
}

#[test]
#[ignore = "needs root"]
fn start_failures_are_reported_and_leave_nothing() {
    let mut bundle = Bundle::new(&["/bin/none"]);
    for verb in ["create", "run"] {
        let message = bundle.refused(&[verb, "one"]);
        assert!(message.contains("running \"/bin/none\": executable file not found"), "{message}");
    }
    bundle.set("/process/args", json!(["none"]));
    assert!(bundle.refused(&["create", "one"]).contains("executable file not found in PATH=/bin"));
    bundle.set("/process/args", json!(["/etc/passwd"]));
    assert!(bundle.refused(&["run", "one"]).contains("permission denied"));
    bundle.set("/process/cwd", json!("/bin/sh"));
    bundle.set("/process/args", json!(["/bin/true"]));
    assert!(bundle.refused(&["run", "one"]).contains("working directory /bin/sh"));
    bundle.set("/process/cwd", json!("bin"));
    assert!(bundle.refused(&["run", "one"]).contains("process.cwd: \"bin\" is not an absolute path"));
    bundle.set("/process/cwd", json!("/"));
    bundle.set("/process/env", json!(["PATH=/bin", "ab"]));
    assert!(bundle.refused(&["run", "one"]).contains("process.env: \"ab\" is not a valid variable: use NAME=VALUE"));
    bundle.set("/process/env", json!(["PATH=/bin"]));
    bundle.set("/linux/resources/memory", json!({ "limit": 4096 }));
    let message = bundle.refused(&["run", "one"]);
    assert!(message.contains("it ran out of memory: linux.resources.memory.limit is 4096 bytes"), "{message}");
    bundle.set("/linux/resources/memory", json!({}));
    bundle.set("/linux/resources/rdma", json!({ "mlx": { "hcaHandles": 3 } }));
    assert!(bundle.refused(&["run", "one"]).contains("rdma"));
    assert!(bundle.ok(&["list", "-q"]).is_empty());
    fs::write(bundle.path().join("config.json"), "{").expect("written");
    let mut call = std::process::Command::new(env!("CARGO_BIN_EXE_roster-runtime"));
    let output = call.args(["run", "-b"]).arg(bundle.path()).arg("one").output().expect("it runs");
    assert!(output.status.signal().is_none() && !output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("config.json: EOF while parsing"));
}

/// By then the parent has sent the seccomp filter, which the process has not read.
#[test]
#[ignore = "needs root"]
fn init_failures_are_reported_with_a_seccomp_filter_too() {
    let mut bundle = Bundle::new(&["/bin/true"]);
    let hook = bundle.script("hook", "exit 0");
    bundle.set("/linux/seccomp", json!({ "defaultAction": "SCMP_ACT_ALLOW" }));
    bundle.set("/hostname", json!("h".repeat(65)));
    let range = json!([{ "containerID": 0, "hostID": 200_000, "size": 65536 }]);
    bundle.set("/linux/uidMappings", range.clone());
    bundle.set("/linux/gidMappings", range);
    let namespaces = ["pid", "network", "ipc", "uts", "mount", "user"].map(|kind| json!({ "type": kind }));
    for (namespaces, hooks) in [
        (&namespaces[..5], json!({})),
        (&namespaces[..], json!({})),
        (&namespaces[..5], json!({ "createRuntime": [{ "path": hook }] })),
        (&namespaces[..], json!({ "createRuntime": [{ "path": hook }] })),
    ] {
        bundle.set("/linux/namespaces", json!(namespaces));
        bundle.set("/hooks", hooks);
        for verb in ["create", "run"] {
            let message = bundle.refused(&[verb, "one"]);
            assert!(message.contains("set the host name"), "{verb}: {message}");
        }
    }
    assert!(bundle.ok(&["list", "-q"]).is_empty());
}

#[test]
#[ignore = "needs root"]
fn without_a_process_it_can_be_created_but_not_started() {
    let mut bundle = Bundle::new(&[]);
    bundle.config.as_object_mut().expect("an object").remove("process");
    assert!(bundle.refused(&["run", "one"]).contains("process: it is missing"));
    assert_eq!(bundle.detached(&["create", "one"]).code, 0);
    assert_eq!(bundle.status("one"), "created");
    assert!(bundle.refused(&["start", "one"]).contains("config.json, process: it is missing"));
    bundle.until("one", "stopped");
    bundle.ok(&["delete", "one"]);
}

#[test]
#[ignore = "needs root"]
fn errors_are_logged_as_containerd_reads_them() {
    let bundle = Bundle::new(&["/bin/true"]);
    let log = bundle.file("log.json");
    bundle.refused(&["--log", log.to_str().expect("text"), "--log-format", "json", "state", "none"]);
    let line: Value = serde_json::from_str(&fs::read_to_string(log).expect("written")).expect("JSON");
    assert_eq!((&line["level"], &line["msg"]), (&json!("error"), &json!("container none does not exist")));
    let refused = bundle.refused(&["--systemd-cgroup", "list"]);
    assert!(refused.contains("native.cgroupdriver=cgroupfs"), "{refused}");
    assert!(bundle.ok(&["--version"]).starts_with("roster-runtime version "));
}

/// `create` rolls back what it has done, and `delete` waits for that.
#[test]
#[ignore = "needs root"]
fn a_container_is_deleted_while_it_is_being_made() {
    let mut bundle = Bundle::new(&["/bin/sleep", "1000"]);
    let state = bundle.file("state/one");
    let create = |bundle: &Bundle| {
        let mut call = bundle.command(&["create", "one"]);
        call.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs")
    };
    for delay in 0..30 {
        let mut making = create(&bundle);
        until("the container to be known", || state.join("config.json").exists());
        // Vary the timing on each iteration.
        (0..delay * 20).for_each(|_| drop(fs::metadata(&state)));
        bundle.ok(&["delete", "--force", "one"]);
        making.wait().expect("it ends");
        assert!(!state.exists() && bundle.processes("one") == 0, "after delay {delay}");
    }
    // Independent of machine speed: a hook blocks the creation until the init process is dead.
    let held = bundle.file("held");
    let script = format!(
        "state=$(cat); pid=${{state#*\\\"pid\\\":}}; pid=${{pid%%[!0-9]*}}; echo > {}; tries=0\n\
         while grep -qs '^State:.[^XZ]' /proc/$pid/status && [ $tries -lt 400 ]; do sleep 0.05; tries=$((tries + 1)); done",
        held.display()
    );
    let hook = bundle.script("holds", &script);
    bundle.set("/hooks", json!({ "createRuntime": [{ "path": hook }] }));
    let mut making = create(&bundle);
    until("the hook to run", || held.exists());
    bundle.ok(&["delete", "--force", "one"]);
    assert!(!making.wait().expect("it ends").success() && !state.exists() && bundle.processes("one") == 0);
    // A foreground `run` removes its container itself, and runs the hooks once.
    let log = bundle.file("log");
    let hook = bundle.script("hook", &format!("echo gone >> {}", log.display()));
    // The state is "running" a moment before the program is executed.
    let begun = bundle.file("begun");
    let tells = bundle.script("tells", &format!("echo > {}", begun.display()));
    bundle.set("/hooks", json!({ "poststart": [{ "path": tells }], "poststop": [{ "path": hook }] }));
    let running = bundle.spawn(&["run", "one"]);
    until("the container to run", || begun.exists() && bundle.call(&["state", "one"]).out.contains("running"));
    bundle.ok(&["delete", "--force", "one"]);
    assert_eq!(message(running.wait_with_output().expect("it ends")).code, 137);
    assert_eq!(fs::read_to_string(&log).expect("written"), "gone\n");
    assert!(!state.exists());
}

/// A pidfd is for callers that do not want to rely on the pid.
#[test]
#[ignore = "needs root"]
fn the_descriptor_of_a_process_is_handed_to_the_caller() {
    let bundle = Bundle::new(&["/bin/sleep", "1000"]);
    let path = bundle.file("socket");
    let listener = UnixListener::bind(&path).expect("bound");
    let socket = path.to_str().expect("text");
    let received = |id: &str| {
        let (stream, _) = listener.accept().expect("a caller");
        let (mut name, mut space) = ([0; 64], nix::cmsg_space!(RawFd));
        let mut parts = [IoSliceMut::new(&mut name)];
        let message = recvmsg::<()>(stream.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC);
        let fd = message.expect("a message").cmsgs().expect("whole").find_map(|message| match message {
            ControlMessageOwned::ScmRights(all) => all.first().copied(),
            _ => None,
        });
        // SAFETY: the kernel just created the descriptor for us.
        let pidfd = unsafe { OwnedFd::from_raw_fd(fd.expect("a descriptor")) };
        assert!(sys::pid_of(&pidfd).is_ok(), "{id}");
        pidfd
    };
    assert_eq!(bundle.detached(&["create", "--pidfd-socket", socket, "one"]).code, 0);
    let first = received("create");
    assert_eq!(sys::pid_of(&first).map(u64::from).expect("a process"), bundle.pid("one"));
    assert_eq!(bundle.detached(&["exec", "-d", "--pidfd-socket", socket, "one", "sleep", "999"]).code, 0);
    sys::pidfd_send_signal(received("exec"), libc::SIGKILL).expect("sent");
    until("the program to end", || bundle.processes("one") == 1);
    sys::pidfd_send_signal(first, libc::SIGKILL).expect("sent");
    bundle.until("one", "stopped");
}

#[test]
#[ignore = "needs root"]
fn the_container_does_not_inherit_the_runtimes_cpu_affinity() {
    let bundle = Bundle::new(&["/bin/cat", "/proc/self/status"]);
    let cpus = |status: &str| status.lines().find(|line| line.starts_with("Cpus_allowed:")).map(str::to_owned);
    let own = cpus(&fs::read_to_string("/proc/self/status").expect("readable"));
    let kept = |args: &[&str]| {
        let mut call = bundle.command(args);
        // SAFETY: one system call, between fork and exec.
        unsafe { call.pre_exec(|| sys::set_cpu_affinity(&[1])) };
        cpus(&message(call.stdin(Stdio::null()).output().expect("it runs")).out)
    };
    assert_eq!(kept(&["run", "one"]), own);
    assert_eq!(bundle.detached(&["create", "one"]).code, 0);
    assert_eq!(kept(&["exec", "one", "cat", "/proc/self/status"]), own);
}

/// Simulates a `create` that was killed before it wrote the record.
#[test]
#[ignore = "needs root"]
fn what_was_half_made_is_removed_with_its_groups() {
    let bundle = Bundle::new(&["/bin/true"]);
    bundle.ok(&["run", "one"]);
    let directory = bundle.file("state/one");
    fs::create_dir_all(&directory).expect("a directory");
    fs::write(directory.join("config.json"), bundle.config.to_string()).expect("written");
    let path = bundle.config["linux"]["cgroupsPath"].as_str().expect("a path");
    let roots = if fs::exists("/sys/fs/cgroup/pids").expect("it is looked for") {
        vec!["/sys/fs/cgroup/pids", "/sys/fs/cgroup/memory"]
    } else {
        vec!["/sys/fs/cgroup"]
    };
    let groups: Vec<String> = roots.iter().map(|root| format!("{root}{path}")).collect();
    groups.iter().for_each(|group| fs::create_dir_all(group).expect("made"));
    assert_eq!(bundle.status("one"), "creating");
    bundle.ok(&["delete", "--force", "one"]);
    assert!(groups.iter().all(|group| !fs::exists(group).expect("it is looked for")) && !directory.exists());
}
