//! One-off tasks (`rctl run`).

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    process::{Command, Stdio},
    time::Duration,
};

use roster_tests::{cluster::Cluster, drive::Rctl, wait};
use serde_json::Value;

use super::{Running, terminal::Terminal};

/// Size of the output and piped input: far more than any pipe or flow-control window holds.
const STREAM_BYTES: usize = 8 << 20;

fn started() -> Cluster {
    let cluster = Cluster::start();
    cluster.apply(
        "name: shop\nservices:\n  web:\n    image: roster-hello\n    command: sleep inf\n    init: true\n    \
         network_mode: none\n    stop_grace_period: 1s\n    environment: {KEPT: yes, CHANGED: before}\n    \
         healthcheck: {test: ['CMD', 'true'], start_period: 1m, start_interval: 200ms}\n    deploy: {replicas: 2}\n",
    );
    cluster.until_running(2);
    cluster
}

/// The tasks that do not belong to the service.
fn one_offs(cluster: &Cluster) -> Vec<Value> {
    cluster.tasks().into_iter().filter(|task| task["service"] != "web").collect()
}

#[track_caller]
fn until_one(cluster: &Cluster, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
    wait::until(what, || match &one_offs(cluster)[..] {
        [task] if is_so(task) => Ok(task.clone()),
        other => Err(other.to_vec()),
    })
}

#[track_caller]
fn until_none(cluster: &Cluster) {
    wait::until("it to be forgotten", || {
        let (tasks, services) = (one_offs(cluster), cluster.ok(&["services"]));
        if tasks.is_empty() && !services.contains("-run-") { Ok(()) } else { Err((tasks, services)) }
    });
}

fn run(cluster: &Cluster, arguments: &[&str]) -> roster_tests::drive::Output {
    cluster.rctl(&[&["run"], arguments].concat())
}

#[test]
#[ignore = "needs root"]
fn a_one_off_task_runs_once_and_its_exit_code_is_returned() {
    let cluster = started();
    let script = "echo $KEPT $CHANGED $ROSTER_SERVICE; id -u; pwd; echo err >&2; exit 7";
    let reported = ["--rm", "-e", "CHANGED=after", "-u", "www", "-w", "/tmp", "web", "sh", "-c", script];
    let output = run(&cluster, &reported);
    assert_eq!((output.code, output.stderr.as_str()), (7, "err\n"), "{output:?}");
    let mut lines = output.stdout.lines();
    assert!(lines.next().is_some_and(|line| line.starts_with("yes after web-run-")), "{output:?}");
    assert_eq!(lines.collect::<Vec<_>>(), ["33", "/tmp"]);
    assert_eq!(one_offs(&cluster), Vec::<Value>::new(), "forgotten when rctl says so");

    // Exit codes follow the shell's conventions.
    for (command, code, words) in [
        ("true", 0, ""),
        ("/no/such/program", 127, "no such program"),
        ("no-such-program", 127, "executable file not found in PATH=/bin"),
        ("/etc/passwd", 126, "permission denied"),
    ] {
        let output = run(&cluster, &["--rm", "web", command]);
        assert_eq!((output.code, output.stdout.as_str()), (code, ""), "{command}: {output:?}");
        assert!(output.stderr.contains(words) && output.stderr.is_empty() == words.is_empty(), "{command}: {output:?}");
    }
    assert_eq!(run(&cluster, &["--rm", "web", "sh", "-c", "kill -KILL $$"]).code, 137);
    assert_eq!(run(&cluster, &["--rm", "--entrypoint", "echo 'one two'", "web"]).stdout, "one two\n");
    assert_eq!(run(&cluster, &["--rm", "--entrypoint", "echo", "web", "three"]).stdout, "three\n");

    // Without --rm the task stays in its final state, is never restarted, and `apply` ignores it.
    let output = run(&cluster, &["--name", "job", "web", "sh", "-c", "echo done; exit 3"]);
    assert_eq!((output.code, output.stdout.as_str()), (3, "done\n"), "{output:?}");
    let task = until_one(&cluster, "its end", |task| task["state"] == "Failed");
    assert_eq!((task["service"].as_str(), task["restarts"].as_u64()), (Some("job"), Some(0)), "{task:#}");
    assert_eq!(cluster.ok(&["logs", "job.1"]).trim_end(), "done");
    let file = cluster.spec_file();
    let plan = cluster.rctl(&["plan", &file.to_string_lossy()]);
    assert!(plan.code == 0 && !plan.stdout.contains("job"), "{plan:?}");
    cluster.ok(&["apply", "--settle=1s", "--prune", &file.to_string_lossy()]);
    cluster.ok(&["restart", "--settle=1s", "shop"]);
    assert_eq!(until_one(&cluster, "the same", |_| true)["id"], task["id"]);
    for (arguments, words) in [
        (&["restart", "job"][..], "runs only once"),
        (&["scale", "job=2"], "runs only once"),
        (&["run", "--name", "job", "web", "true"], "there is a service or one-off task shop/job already"),
        (&["run", "job", "true"], "runs only once"),
        (&["run", "wep", "true"], "there is no service \"wep\": did you mean \"web\"?"),
        (&["run", "-e", "=x", "web"], "write NAME=VALUE"),
        (&["run", "-w", "here", "web", "true"], "must be an absolute path"),
        (&["run", "-it", "web", "sh"], "standard input is not a terminal"),
        (&["run", "--entrypoint", "'x", "web"], "never closed"),
        (&["run", "--name", "No", "web"], "is not allowed"),
    ] {
        let output = cluster.rctl(arguments);
        assert!(output.code == 1 && output.stderr.contains(words), "{arguments:?}: {output:?}");
    }
    cluster.ok(&["rm", "job"]);
    until_none(&cluster);

    // A detached task starts without waiting for a client; removing the stack removes it too.
    let name = cluster.ok(&["run", "-d", "web", "sleep", "inf"]);
    let task = one_offs(&cluster).pop().expect("it is there");
    assert!(task["state"] == "Running" && task["cause"].is_null(), "rctl returns when it runs: {task:#}");
    assert_eq!(name.trim_end(), format!("shop/{}", task["service"].as_str().expect("a name")), "{task:#}");
    assert_eq!(cluster.ok(&["exec", name.trim_end(), "echo", "inside"]), "inside\n");
    let name = cluster.ok(&["run", "-dit", "web", "sh", "-c", "read said; echo got $said; sleep 1"]);
    let mut attached = cluster.rctl_command(&["attach", name.trim_end()]);
    let mut attached = Running::start(attached.stdin(Stdio::piped()).stdout(Stdio::piped()));
    attached.0.stdin.as_mut().expect("a pipe").write_all(b"words\n").expect("it reads");
    let mut shown = String::new();
    attached.0.stdout.take().expect("a pipe").read_to_string(&mut shown).expect("text");
    assert!(shown.contains("got words") && attached.code() == Some(0), "{shown}");
    for command in ["/no/such/program", "no-such-program"] {
        let output = run(&cluster, &["-d", "--rm", "web", command]);
        assert!(
            output.code == 127 && output.stdout.is_empty() && output.stderr.contains("no such program"),
            "{output:?}"
        );
    }
    let output = run(&cluster, &["-d", "--rm", "web", "false"]);
    assert!(output.code == 0 && output.stdout.starts_with("shop/web-run-"), "it began: {output:?}");
    cluster.ok(&["rm", "shop"]);
    assert!(cluster.tasks().is_empty());
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn no_output_or_input_is_lost() {
    let cluster = started();
    // Repeatedly run a program that exits immediately.
    for round in 0..25 {
        let word = format!("round {round}");
        let output = run(&cluster, &["--rm", "web", "echo", &word]);
        assert_eq!((output.code, output.stdout), (0, format!("{word}\n")), "{}", output.stderr);
    }
    let output = run(&cluster, &["--rm", "web", "sh", "-c", "head -c 8388608 /dev/zero; echo last >&2"]);
    assert_eq!((output.code, output.stdout.len(), output.stderr.as_str()), (0, STREAM_BYTES, "last\n"));

    let sent = cluster.path("sent");
    let bytes: Vec<u8> =
        (0..STREAM_BYTES / 8).flat_map(|n| (n as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes()).collect();
    fs::write(&sent, &bytes).expect("the directory is ours");
    let mut command = cluster.rctl_command(&["run", "--rm", "-i", "web", "md5sum"]);
    let output = command.stdin(fs::File::open(&sent).expect("just written")).output().expect("rctl starts");
    let own = Command::new("md5sum").arg(&sent).output().expect("coreutils");
    let digest = |text: &[u8]| String::from_utf8_lossy(text).split_whitespace().next().map(str::to_owned);
    assert_eq!(digest(&output.stdout), digest(&own.stdout), "{}", String::from_utf8_lossy(&output.stderr));
    // Without -i the program has no input, whatever rctl's standard input is.
    let mut command = cluster.rctl_command(&["run", "--rm", "web", "cat"]);
    let mut child = Running::start(command.stdin(Stdio::piped()));
    assert_eq!(child.code(), Some(0));
    until_none(&cluster);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn output_that_is_read_after_the_exit_still_arrives() {
    let cluster = started();
    let mut child =
        Running::start(cluster.rctl_command(&["run", "web", "seq", "1", "100000000"]).stdout(Stdio::piped()));
    let task = until_one(&cluster, "it to run", |task| task["state"] == "Running" && task["cause"].is_null());
    let id = task["id"].as_str().expect("an id");
    let last = || cluster.ok(&["logs", "--tail", "1", id]);
    // The shim drops a reader that blocks it for 10 s, so this must not take many calls of rctl.
    let seen = wait::until("the unread output to block the program", || {
        let before = last();
        std::thread::sleep(Duration::from_secs(2));
        if !before.is_empty() && last() == before { Ok(before) } else { Err(before) }
    });
    // The task's exit does not wait for the reader.
    cluster.ok(&["kill", "-s", "KILL", id]);
    until_one(&cluster, "its end", |task| task["state"] == "Failed");
    let mut output = String::new();
    child.0.stdout.take().expect("a pipe").read_to_string(&mut output).expect("text");
    assert_eq!(child.code(), Some(137));
    assert!(last() != seen, "there was more in its pipe");
    assert_eq!(output.lines().last().map(str::to_owned), last().lines().last().map(str::to_owned));
    cluster.ok(&["rm", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_terminal_can_be_detached_and_reattached() {
    let cluster = started();
    let command = cluster.rctl_command(&["run", "--rm", "-it", "--name", "shell", "web", "sh"]);
    let mut terminal = Terminal::start(command, 30, 90);
    terminal.until("# ");
    terminal.type_in(b"stty size; echo sum $((40 + 2))\n");
    terminal.until("30 90\r\nsum 42\r\n");
    terminal.type_in(b"\x10\x11");
    assert_eq!(terminal.rctl.code(), Some(0));
    terminal.until("`rctl attach shop/shell` connects to it again");
    assert!(terminal.is_as_before());
    let mut again = Terminal::start(cluster.rctl_command(&["attach", "shell"]), 30, 90);
    again.type_in(b"echo again $((1 + 1)); exit 5\n");
    again.until("again 2");
    assert_eq!(again.rctl.code(), Some(5));
    // The task is removed although the rctl that created it has exited.
    until_none(&cluster);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_one_off_task_is_removed_although_rctl_was_killed() {
    let cluster = started();
    let mut command = cluster.rctl_command(&["run", "--rm", "-i", "web", "sh", "-c", "echo begun; cat; echo over"]);
    let mut child = Running::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut input = child.0.stdin.take().expect("a pipe");
    writeln!(input, "word").expect("rctl reads");
    let mut output = [0; 11];
    child.0.stdout.as_mut().expect("a pipe").read_exact(&mut output).expect("the echo");
    assert_eq!(&output, b"begun\nword\n");
    child.0.kill().expect("SIGKILL");
    // The program's input closes when rctl dies, so the program exits.
    until_one(&cluster, "its end", |task| task["state"] == "Complete");
    until_none(&cluster);

    // Signals are forwarded to the program.
    let mut child = Running::quiet(cluster.rctl_command(&["run", "--rm", "web", "sleep", "inf"]));
    until_one(&cluster, "it to run", |task| task["state"] == "Running" && task["cause"].is_null());
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(child.0.id().cast_signed()), nix::sys::signal::Signal::SIGTERM)
        .expect("our child");
    assert_eq!(child.code(), Some(143));
    until_none(&cluster);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_reason_for_waiting_is_reported_and_the_wait_times_out() {
    let mut cluster = started();
    let spec = "name: large\nservices:\n  big:\n    image: roster-hello\n    deploy:\n      replicas: 0\n      resources: \
                {reservations: {memory: 100000G}}\n";
    let file = cluster.spec(spec);
    cluster.ok(&["apply", "--settle=1s", &file.to_string_lossy()]);
    let mut command = cluster.rctl_command(&["run", "big", "true"]);
    let mut child = Running::start(command.stdout(Stdio::null()).stderr(Stdio::piped()));
    let (mut words, mut stderr) = (String::new(), BufReader::new(child.0.stderr.take().expect("a pipe")));
    stderr.read_line(&mut words).expect("the reason");
    assert!(words.contains("is Pending: no node can take it") && words.contains("memory unreserved"), "{words}");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(child.0.id().cast_signed()), nix::sys::signal::Signal::SIGINT)
        .expect("our child");
    assert_eq!(child.code(), Some(130));
    assert_eq!(one_offs(&cluster), Vec::<Value>::new());

    // If rctl dies before the task starts, the task reports that it waits for a client, then that none attached.
    cluster.stop_agent();
    let mut child = Running::quiet(cluster.rctl_command(&["run", "web", "touch", "/begun"]));
    until_one(&cluster, "it to be placed", |task| task["state"] == "Assigned");
    child.0.kill().expect("SIGKILL");
    cluster.start_agent();
    let says = |task: &Value, words: &str| task["cause"].to_string().contains(words);
    until_one(&cluster, "it to say what it waits for", |task| says(task, "a client to attach"));
    let task = until_one(&cluster, "its end", |task| task["state"] == "Failed");
    assert!(says(&task, "no client attached"), "{task:#}");
    cluster.down();
}
