//! `rctl exec` without a terminal: output, exit codes and piped data.

use std::{
    fs,
    io::{Read, Write},
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::{cluster::Cluster, drive::Rctl, wait};

use super::{Running, inside, sleepers, started, until_inside};

/// Number of bytes that are piped into a container, and out of it.
const STREAM_BYTES: usize = 256 << 20;
/// Allowed memory growth of each process on the path, however much data flows through it: 64 MiB.
const GROWTH: u64 = 64 << 20;

#[test]
#[ignore = "needs root"]
fn a_program_runs_in_the_container_and_its_exit_code_is_returned() {
    let cluster = started(2);
    let exec = |arguments: &[&str]| cluster.rctl(&[&["exec"], arguments].concat());

    let printed = exec(&["web.2", "sh", "-c", "echo out; echo err >&2; hostname; exit 7"]);
    assert_eq!((printed.code, printed.stdout.as_str(), printed.stderr.as_str()), (7, "out\nweb-2\n", "err\n"));
    // A service name selects the first replica, and rctl reports that; `--` changes nothing.
    let printed = exec(&["web", "--", "hostname"]);
    assert_eq!((printed.code, printed.stdout.as_str()), (0, "web-1\n"));
    assert_eq!(printed.stderr, "using web.1, the first of 2 replicas\n");
    let id = cluster.tasks()[0]["id"].as_str().expect("an id").to_owned();
    assert_eq!(exec(&[&id, "hostname"]).code, 0);

    // Exit codes follow the shell's conventions.
    for (command, code, words) in [
        ("true", 0, ""),
        ("/no/such/program", 127, "no such program"),
        ("no-such-program", 127, "executable file not found in PATH=/bin"),
        ("/etc/passwd", 126, "permission denied"),
    ] {
        let printed = exec(&["web.1", command]);
        assert_eq!((printed.code, printed.stdout.as_str()), (code, ""), "{command}: {printed:?}");
        assert!(
            printed.stderr.contains(words) && printed.stderr.is_empty() == words.is_empty(),
            "{command}: {printed:?}"
        );
    }
    assert_eq!(exec(&["web.1", "sh", "-c", "kill -KILL $$"]).code, 137);
    assert_eq!(exec(&["web.1", "sh", "-c", "kill -TERM $$"]).code, 143);

    // The container's environment, user and confinement apply, unless flags override them.
    let printed = exec(&[
        "web.1",
        "sh",
        "-c",
        "echo $KEPT $CHANGED $ROSTER_TASK_NAME; id -u; pwd; grep CapEff /proc/self/status",
    ]);
    assert_eq!(printed.stdout, "yes before web.1\n0\n/\nCapEff:\t00000000a80425fb\n");
    let reported = ["-e", "CHANGED=after", "-e", "NO_COLOR", "-e", "ABSENT_HERE", "-u", "www", "-w", "/tmp"];
    let script = "echo $KEPT $CHANGED $NO_COLOR ${ABSENT_HERE-unset} $HOME; id -u; id -g; pwd; echo seen > /dev/stderr";
    let printed = exec(&[&reported[..], &["web.1", "sh", "-c", script]].concat());
    assert_eq!(
        (printed.stdout.as_str(), printed.stderr.as_str()),
        ("yes after 1 unset /www\n33\n33\n/tmp\n", "seen\n")
    );
    let printed = exec(&["--privileged", "web.1", "grep", "-E", "CapEff|Seccomp:|NoNewPrivs", "/proc/self/status"]);
    let all = fs::read_to_string("/proc/self/status").expect("our own");
    let effective = all.lines().find(|line| line.starts_with("CapEff")).expect("capabilities");
    assert_eq!(printed.stdout, format!("{effective}\nNoNewPrivs:\t0\nSeccomp:\t0\n"));
    let printed = exec(&["web.1", "cat", "/proc/self/cgroup"]);
    assert!(printed.stdout.contains("live-"), "a cgroup of its own: {printed:?}");

    // Standard input is not connected unless requested.
    let mut command = cluster.rctl_command(&["exec", "web.1", "cat"]);
    let mut child = Running::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    assert_eq!(child.code(), Some(0));
    assert_eq!(inside(&cluster.name).len(), 2, "an init and its program, twice: {:?}", inside(&cluster.name));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn invalid_requests_are_refused_with_the_reason() {
    let cluster = started(1);
    let refused = |arguments: &[&str], words: &str| {
        let printed = cluster.rctl(&[&["exec"], arguments].concat());
        assert_eq!((printed.code, printed.stdout.as_str()), (1, ""), "{arguments:?}: {printed:?}");
        assert!(printed.stderr.contains(words), "{arguments:?}: {printed:?}");
    };
    refused(&["wep", "true"], "there is no service \"wep\": did you mean \"web\"?");
    refused(&["web.7", "true"], "there is no task \"web.7\"");
    refused(&["web.1"], "the following required arguments were not provided");
    refused(&["-u", "nobody-here", "web", "true"], "/etc/passwd has no user \"nobody-here\"");
    refused(&["-w", "/no/such/folder", "web", "true"], "enter the working directory /no/such/folder");
    refused(&["-w", "relative", "web", "true"], "must begin with /");
    refused(&["-e", "=x", "web", "true"], "write NAME=VALUE");
    refused(&["-it", "web", "sh"], "standard input is not a terminal");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn tasks_that_do_not_run_say_why() {
    let cluster = started(1);
    let spec = "name: ended\nservices:\n  job:\n    image: roster-hello\n    network_mode: none\n    \
                command: ['sh', '-c', 'exit 3']\n    deploy: {restart_policy: {condition: none}}\n";
    cluster.ok(&["apply", "--detach", &cluster.spec(spec).to_string_lossy()]);
    wait::until("its end", || {
        let tasks = cluster.tasks();
        if tasks.iter().any(|task| task["state"] == "Failed") { Ok(()) } else { Err(tasks) }
    });
    for target in ["job", "job.1"] {
        let printed = cluster.rctl(&["exec", target, "true"]);
        assert_eq!(printed.code, 1);
        assert!(printed.stderr.contains("is Failed: exited with code 3"), "{printed:?}");
    }
    // A paused container is refused without blocking.
    cluster.ok(&["pause", "web"]);
    let printed = cluster.rctl(&["exec", "web", "true"]);
    assert!(
        printed.code == 1 && printed.stderr.contains("the container is paused: `rctl unpause` it first"),
        "{printed:?}"
    );
    cluster.ok(&["unpause", "web"]);
    assert_eq!(cluster.rctl(&["exec", "web", "true"]).code, 0);

    // The agent is down.
    let mut cluster = cluster;
    cluster.kill_agent();
    wait::until("the session's end", || {
        let printed = cluster.rctl(&["exec", "web", "true"]);
        if printed.code == 1 && printed.stderr.contains("node vm1 has no session") { Ok(()) } else { Err(printed) }
    });
    cluster.start_agent();
    wait::until("the agent to be back", || {
        let printed = cluster.rctl(&["exec", "web", "echo", "back"]);
        if printed.stdout == "back\n" { Ok(()) } else { Err(printed) }
    });
    cluster.down();
}

/// Deterministic pseudo-random bytes.
fn noise(seed: usize) -> Vec<u8> {
    let mut state = seed as u64 | 1;
    let step = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..1 << 20).map(step).collect()
}

fn resident(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or("0 kB");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a size") << 10
}

#[test]
#[ignore = "needs root"]
fn large_streams_flow_through_in_bounded_memory() {
    let cluster = started(1);
    let daemons = [cluster.controller_pid().expect("it runs"), cluster.agent_pid().expect("it runs")];
    let before = daemons.map(resident);
    let mut command = cluster.rctl_command(&["exec", "-i", "web", "sha256sum"]);
    let mut child = Running::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut sum = std::process::Command::new("sha256sum");
    let mut sum = Running::start(sum.stdin(Stdio::piped()).stdout(Stdio::piped()));
    {
        let mut inputs = [child.0.stdin.take().expect("a pipe"), sum.0.stdin.take().expect("a pipe")];
        for piece in 0..STREAM_BYTES >> 20 {
            let bytes = noise(piece);
            inputs.iter_mut().for_each(|input| input.write_all(&bytes).expect("it reads"));
        }
    }
    let used = resident(child.0.id());
    let read = |running: &mut Running| {
        let mut text = String::new();
        running.0.stdout.take().expect("a pipe").read_to_string(&mut text).expect("text");
        text
    };
    assert_eq!(read(&mut child), read(&mut sum));
    assert_eq!((child.code(), sum.code()), (Some(0), Some(0)));

    // The other direction, with a reader that starts only once the writer is blocked.
    let script = "for i in $(seq 256); do head -c 1048576 /dev/zero; echo $i > /tmp/progress; done";
    let mut command = cluster.rctl_command(&["exec", "web", "sh", "-c", script]);
    let mut child = Running::start(command.stdout(Stdio::piped()));
    let mut output = child.0.stdout.take().expect("a pipe");
    let mut first = [0];
    output.read_exact(&mut first).expect("it comes");
    let (mut last, mut alike) = (String::new(), 0);
    wait::until("the program to be held back", || {
        let now = cluster.rctl(&["exec", "web", "cat", "/tmp/progress"]).stdout;
        alike = if now == last { alike + 1 } else { 0 };
        last = now;
        if alike >= 20 { Ok(()) } else { Err(last.clone()) }
    });
    assert!(last.trim().parse::<usize>().expect("a number") < 64, "{last} MiB are on the way");
    let count = std::io::copy(&mut output, &mut std::io::sink()).expect("the rest");
    assert_eq!(count as usize + 1, STREAM_BYTES);
    assert_eq!(child.code(), Some(0));

    for (pid, before) in daemons.iter().zip(before) {
        assert!(resident(*pid) < before + GROWTH, "{before} bytes, then {}", resident(*pid));
    }
    assert!(used < GROWTH, "rctl used {used} bytes");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn signals_get_through_whatever_is_stuck() {
    let cluster = started(1);
    // The program reads nothing, so its input buffers fill up.
    let script = "trap 'exit 42' USR1; echo ready; while :; do sleep 0.05; done";
    let mut command = cluster.rctl_command(&["exec", "-i", "web", "sh", "-c", script]);
    let mut child = Running::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut ready = [0; 6];
    child.0.stdout.as_mut().expect("a pipe").read_exact(&mut ready).expect("it says so");
    let mut input = child.0.stdin.take().expect("a pipe");
    let written = Arc::new(AtomicUsize::new(0));
    let counted = written.clone();
    let writer = std::thread::spawn(move || {
        while input.write_all(&[b'x'; 4096]).is_ok() {
            counted.fetch_add(4096, Ordering::Relaxed);
        }
    });
    let mut last = 0;
    wait::until("the input to be full", || {
        cluster.ok(&["version"]);
        let now = written.load(Ordering::Relaxed);
        // rctl stops reading once less than a chunk of 128 KiB is left of the window of 512 KiB.
        let full = now == last && now > 384 << 10;
        last = now;
        if full { Ok(()) } else { Err(now) }
    });
    assert!(last < 4 << 20, "{last} bytes are on the way");
    kill(Pid::from_raw(child.0.id().cast_signed()), Signal::SIGUSR1).expect("our child");
    assert_eq!(child.code(), Some(42));
    writer.join().expect("the pipe breaks");

    // SIGINT is forwarded. If the program ignores it, rctl eventually disconnects, which kills the program.
    let mut child = Running::quiet(cluster.rctl_command(&["exec", "web", "sleep", "1001"]));
    until_inside(&cluster, "sleep", |found| found.contains("sleep 1001"));
    kill(Pid::from_raw(child.0.id().cast_signed()), Signal::SIGINT).expect("our child");
    assert_eq!(child.code(), Some(130));
    let mut child = Running::quiet(cluster.rctl_command(&["exec", "web", "sh", "-c", "trap '' INT; sleep 1002"]));
    until_inside(&cluster, "sleep", |found| found.contains("sleep 1002"));
    let pid = Pid::from_raw(child.0.id().cast_signed());
    wait::until("rctl to give up", || {
        kill(pid, Signal::SIGINT).expect("our child");
        child.0.try_wait().expect("our child").ok_or("it runs")
    });
    assert_eq!(child.code(), Some(130));
    until_inside(&cluster, "nothing but the service", |found| found.len() == 2);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_killed_client_leaves_no_process() {
    let mut cluster = started(1);
    let script = "sleep 1003 & (setsid sleep 1004 &) & sleep 1005";
    let three =
        |found: &std::collections::BTreeSet<String>| (1003..=1005).all(|n| found.contains(&format!("sleep {n}")));
    let mut child = Running::quiet(cluster.rctl_command(&["exec", "web", "sh", "-c", script]));
    // A concurrent exec is not affected.
    let mut other = Running::quiet(cluster.rctl_command(&["exec", "web", "sleep", "1006"]));
    until_inside(&cluster, "all of them", |found| three(found) && found.contains("sleep 1006"));
    child.0.kill().expect("SIGKILL");
    until_inside(&cluster, "the end of what rctl left", |found| {
        !(1003..=1005).any(|n| found.contains(&format!("sleep {n}")))
    });
    assert!(inside(&cluster.name).contains("sleep 1006"));

    // Killing the agent kills the program, and rctl reports that. The container is not affected.
    cluster.kill_agent();
    assert_eq!(other.code(), Some(1));
    until_inside(&cluster, "nothing but the service", |found| found.len() == 2);
    cluster.start_agent();

    // A program that exits normally may leave processes behind, as with Docker. They move to the container's cgroup.
    wait::until("a program that leaves another one", || {
        let printed = cluster.rctl(&["exec", "web", "sh", "-c", "sleep 1007 & echo left"]);
        if (printed.code, printed.stdout.as_str()) == (0, "left\n") { Ok(()) } else { Err(printed) }
    });
    until_inside(&cluster, "what it left", |found| found.contains("sleep 1007"));
    let groups =
        cluster.ok(&["exec", "web", "sh", "-c", "cat /proc/$(pidof sleep | tr ' ' '\\n' | sort -n | tail -1)/cgroup"]);
    assert!(!groups.contains("live-"), "{groups}");
    cluster.ok(&["rm", "live"]);
    cluster.until_no_traces();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_killed_client_leaves_no_zombie() {
    let cluster = Cluster::start();
    // The main process does not reap children.
    cluster.apply(&sleepers(1).replace("    init: true\n", ""));
    cluster.until_running(1);
    for terminal in [&[][..], &["-t"]] {
        let script = ["web", "sh", "-c", "(sleep 1020 | sleep 1021) & sleep 1022"];
        let mut child = Running::quiet(cluster.rctl_command(&[&["exec"], terminal, &script].concat()));
        until_inside(&cluster, "all of it", |found| (1020..=1022).all(|n| found.contains(&format!("sleep {n}"))));
        child.0.kill().expect("SIGKILL");
        wait::until("nothing to be left", || {
            let printed = cluster.rctl(&["exec", "web", "sh", "-c", "cat /proc/[0-9]*/stat"]);
            let left = printed.stdout.lines().any(|line| line.contains(") Z ") || line.contains("(sleep) S 1 "));
            if printed.code == 0 && !left { Ok(()) } else { Err(printed) }
        });
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn nothing_that_was_written_is_lost_at_the_end() {
    let cluster = started(1);
    for round in 0..20 {
        let printed = cluster.rctl(&["exec", "web", "sh", "-c", "seq 1 5000; seq 1 100 >&2; kill -9 $$"]);
        let last = |text: &str| text.lines().last().map(str::to_owned);
        assert_eq!(printed.code, 137, "round {round}");
        assert_eq!((last(&printed.stdout), last(&printed.stderr)), (Some("5000".to_owned()), Some("100".to_owned())));
    }
    // When the container stops, the program is killed and rctl returns its exit code.
    let mut child = Running::quiet(cluster.rctl_command(&["exec", "web", "sleep", "1008"]));
    until_inside(&cluster, "sleep", |found| found.contains("sleep 1008"));
    cluster.ok(&["rm", "live"]);
    assert_eq!(child.code(), Some(137));
    cluster.apply(&sleepers(1));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_detached_program_keeps_running_without_rctl() {
    let cluster = started(1);
    let exec = |arguments: &[&str]| cluster.rctl(&[&["exec", "-d"], arguments].concat());
    let until_said = |file: &str, words: &str| {
        wait::until(file, || {
            let printed = cluster.rctl(&["exec", "web", "cat", file]);
            if printed.stdout == words { Ok(()) } else { Err(printed) }
        });
    };
    // More output than a pipe or a terminal buffers, with and without a terminal.
    let script =
        "[ -t 1 ] && echo terminal > $0 || echo none > $0; seq 1 200000 && echo x >&2 && echo over >> $0; sleep $1";
    let printed = exec(&["web.1", "sh", "-c", script, "/tmp/without", "1016"]);
    assert_eq!((printed.code, printed.stdout.as_str(), printed.stderr.as_str()), (0, "", ""));
    let printed = exec(&["-t", "web.1", "sh", "-c", script, "/tmp/with", "1017"]);
    assert_eq!((printed.code, printed.stdout.as_str(), printed.stderr.as_str()), (0, "", ""));
    until_said("/tmp/without", "none\nover\n");
    until_said("/tmp/with", "terminal\nover\n");
    until_inside(&cluster, "both", |found| found.contains("sleep 1016") && found.contains("sleep 1017"));

    // A failure to start is reported.
    let printed = exec(&["web.1", "/no/such/program"]);
    assert!(printed.code == 127 && printed.stderr.contains("no such program"), "{printed:?}");
    let printed = exec(&["-it", "web.1", "sh", "-c", "sleep 1018"]);
    assert_eq!(
        (printed.code, printed.stdout.as_str(), printed.stderr.as_str()),
        (0, "", ""),
        "as people write it for docker"
    );
    until_inside(&cluster, "the third", |found| found.contains("sleep 1018"));
    let printed = cluster.rctl(&["exec", "--detach-keys", "strg-p", "web.1", "cat"]);
    assert!(printed.code == 1 && printed.stderr.contains("is not a valid key"), "{printed:?}");
    cluster.ok(&["rm", "live"]);
    cluster.until_no_traces();
    cluster.down();
}
