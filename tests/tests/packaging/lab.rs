//! Tests of the lab itself: hosts reach each other, faults take effect, and a power cut leaves nothing.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
    time::UNIX_EPOCH,
};

use roster_tests::{
    cluster::{bin, repository},
    drive::Rctl,
    lab::{Cut, Daemon, Error, Lab, OPERATOR, Offset, Slowness, cluster::TestCluster},
    wait,
};

/// Starts an HTTP server on the host that responds with its name, as a user would in `deploy/lab shell`.
fn serve(cluster: &TestCluster, name: &str) {
    let host = cluster.host(name);
    let directory = host.data.join("www");
    fs::create_dir_all(&directory).expect("the directory is ours");
    fs::write(directory.join("index.html"), name).expect("the directory is ours");
    let mut command = cluster.done(host.command("busybox"));
    let started = command.args(["httpd", "-f", "-p", "80", "-h"]).arg(&directory).stdin(Stdio::null()).spawn();
    let mut child = started.expect("busybox is there");
    std::thread::spawn(move || child.wait());
    wait::until(&format!("{name} to serve"), || host.here().expect("it is on").get("http://127.0.0.1/"));
}

/// Whether one host reaches another. A partition drops packets, so a failure shows as a timeout.
fn reaches(cluster: &TestCluster, from: &str, to: &str) -> bool {
    let url = format!("http://{}/", cluster.host(to).address());
    let mut command = cluster.done(cluster.host(from).command("curl"));
    let output = command.args(["--silent", "--max-time", "1", &url]).output().expect("curl is there");
    output.status.success() && output.stdout == to.as_bytes()
}

#[test]
#[ignore = "needs root"]
fn cuts_take_effect_and_heal() {
    let cluster = TestCluster::hosts(3, 3);
    for name in ["h1", "h2", "h3"] {
        serve(&cluster, name);
    }
    let seen = |cluster: &TestCluster| {
        [("h1", "h2"), ("h2", "h1"), ("h1", "h3"), ("h2", "h3")].map(|(from, to)| reaches(cluster, from, to))
    };
    assert_eq!(seen(&cluster), [true; 4]);

    let own = Cut::Between("h1".to_owned(), "h1".to_owned());
    assert!(cluster.lab.cut(&own).is_err_and(|error| error.to_string().contains("from itself")));
    cluster.cut_between("h2", "h1");
    assert_eq!(seen(&cluster), [false, false, true, true]);
    cluster.cut("h3");
    assert_eq!(seen(&cluster), [false; 4]);
    let mut cuts = cluster.done(cluster.lab.cuts());
    cuts.sort();
    assert_eq!(cuts, [Cut::FromAll("h3".to_owned()), Cut::Between("h1".to_owned(), "h2".to_owned())]);
    let operator = cluster.done(cluster.lab.operator());
    assert!(operator.get(&format!("http://{}/", cluster.host("h3").address())).is_err(), "h3 is cut off from all");

    cluster.heal();
    assert_eq!(seen(&cluster), [true; 4]);
    assert_eq!(operator.get(&format!("http://{}/", cluster.host("h3").address())).as_deref(), Ok("h3"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn slowness_is_of_one_host_and_ends() {
    let cluster = TestCluster::hosts(2, 1);
    serve(&cluster, "h1");
    let host = cluster.host("h1");
    let big = host.data.join("www/big");
    fs::write(&big, vec![b'x'; 200_000]).expect("the directory is ours");
    let fetch = || {
        let url = format!("http://{}/big", host.address());
        let mut command = cluster.done(cluster.host("h2").command("curl"));
        let output = command.args(["--silent", "--max-time", "20", "--write-out", "%{time_total}", "-o", "/dev/null"]);
        let output = output.arg(&url).output().expect("curl is there");
        String::from_utf8_lossy(&output.stdout).parse::<f64>().expect("a number of seconds")
    };
    // A busy machine can delay any download, but with the rate limit none takes less than a second.
    let until_fast = || {
        wait::until("a download at full speed", || {
            let seconds = fetch();
            if seconds < 1.0 { Ok(()) } else { Err(seconds) }
        });
    };
    assert!(!cluster.done(cluster.lab.is_slow(host)));
    until_fast();
    // 200 kB at 1 Mbit/s take 1.6 s, minus the token bucket's initial burst.
    let slowness = Slowness { delay: None, rate: Some("1mbit".to_owned()), loss: None };
    assert_eq!(cluster.done(cluster.lab.slow(host, &slowness)), Vec::<String>::new());
    assert!(cluster.done(cluster.lab.is_slow(host)));
    assert!(fetch() > 1.0);
    cluster.heal();
    assert!(!cluster.done(cluster.lab.is_slow(host)));
    until_fast();

    let slowness = Slowness { delay: None, rate: None, loss: Some(100) };
    cluster.done(cluster.lab.slow(host, &slowness));
    assert!(!reaches(&cluster, "h2", "h1"));
    cluster.heal();
    assert!(reaches(&cluster, "h2", "h1"));
    cluster.down();
}

/// This machine may run its own cluster, whose socket is visible in every namespace.
#[test]
#[ignore = "needs root"]
fn rctl_on_a_host_without_a_controller_stays_in_the_lab() {
    let cluster = TestCluster::hosts(2, 1);
    let host = cluster.host("h2");
    let output =
        cluster.done(host.command("rctl")).args(["--request-timeout", "1s", "ps"]).output().expect("it is built");
    assert!(!output.status.success());
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains(&host.socket().display().to_string()), "{text}");
    let refused = cluster.lab.host_of(Daemon::Controller, "h2").expect_err("it has none").to_string();
    assert!(refused.starts_with("h2 has no controller, only h1: "), "{refused}");
    assert!(cluster.lab.host_of(Daemon::Agent, "h2").is_ok());
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_power_cut_ends_every_process_and_a_boot_brings_the_address_back() {
    let cluster = TestCluster::hosts(2, 1);
    serve(&cluster, "h1");
    serve(&cluster, "h2");
    let host = cluster.host("h1");
    fs::write(host.run.join("of-this-boot"), "").expect("the directory is ours");
    assert!(!cluster.done(host.processes()).is_empty());
    cluster.kill("h1");
    assert!(!cluster.done(host.is_on()));
    assert_eq!(cluster.done(host.processes()), []);
    assert!(!host.run.exists() && host.data.join("www").exists(), "a power cut loses /run and keeps the disk");
    assert!(!reaches(&cluster, "h2", "h1"));
    // Killing a host that is already off is no error.
    cluster.kill("h1");

    cluster.done(cluster.lab.switch_on(host));
    serve(&cluster, "h1");
    // The other host retries ARP only once per second, as it did while this one was off.
    for (from, to) in [("h2", "h1"), ("h1", "h2")] {
        until_reaches(&cluster, from, to);
    }
    assert!(!host.run.join("of-this-boot").exists());
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn hosts_bear_their_names_and_see_the_operator() {
    let cluster = TestCluster::hosts(1, 1);
    let host = cluster.host("h1");
    let text = cluster.done(roster_tests::lab::run(&mut cluster.done(host.command("hostname"))));
    assert_eq!(text.trim(), "h1");
    let mut ping = cluster.done(host.command("busybox"));
    cluster.done(roster_tests::lab::run(ping.args(["ping", "-c1", "-W2", &OPERATOR.to_string()])));
    cluster.down();
}

#[track_caller]
fn until_reaches(cluster: &TestCluster, from: &str, to: &str) {
    wait::until(&format!("{from} to reach {to}"), || reaches(cluster, from, to).then_some(()).ok_or("it does not"));
}

#[test]
#[ignore = "needs root"]
fn addresses_are_swapped_but_never_shared() {
    let cluster = TestCluster::hosts(2, 1);
    let (lab, h1, h2) = (&cluster.lab, cluster.host("h1"), cluster.host("h2"));
    let (first, second) = (h1.address(), h2.address());
    serve(&cluster, "h1");
    assert!(matches!(lab.set_address(h1, second), Err(Error::AddressInUse { .. })));
    for address in [OPERATOR, [10, 77, 1, 1].into()] {
        assert!(matches!(lab.set_address(h1, address), Err(Error::AddressRange(_))));
    }
    cluster.kill("h2");
    cluster.set_address("h1", second);
    assert!(matches!(lab.switch_on(h2), Err(Error::AddressInUse { .. })));
    cluster.set_address("h2", first);
    cluster.done(lab.switch_on(h2));
    until_reaches(&cluster, "h2", "h1");
    assert_eq!(cluster.done(Lab::open(lab.place.clone())).hosts[0].address(), second);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_clock_offset_reaches_the_running_processes_of_one_host() {
    let cluster = TestCluster::hosts(2, 1);
    cluster.set_clock("h1", Offset::ZERO);
    let mut perl = cluster.done(cluster.host("h1").command("perl"));
    // Prints the time for each line of input.
    perl.args(["-nle", "$| = 1; print time"]);
    let mut perl = perl.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(perl.stdout.take().unwrap()).lines();
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
    for (offset, seconds) in [("+180d", 180 * 86400), ("-2h", -7200), ("90s", 90), ("0", 0)] {
        cluster.set_clock("h1", offset.parse().unwrap());
        // A coarse clock may still show the previous second.
        let before = now() - 1;
        writeln!(perl.stdin.as_ref().unwrap()).unwrap();
        let shown: i64 = lines.next().unwrap().unwrap().parse().unwrap();
        assert!((before..=now()).contains(&(shown - seconds)), "{offset}: {shown}");
    }
    perl.wait().unwrap();
    assert!(cluster.done(cluster.host("h2").command("true")).get_envs().all(|(name, _)| name != "LD_PRELOAD"));
    for text in ["", "d", "5", "+1y", "1.5h", "99999999999999d"] {
        assert!(text.parse::<Offset>().is_err(), "{text}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_suspended_host_neither_runs_nor_answers() {
    let cluster = TestCluster::hosts(2, 1);
    serve(&cluster, "h1");
    let host = cluster.host("h1");
    cluster.suspend("h1");
    cluster.heal();
    assert!(cluster.done(cluster.lab.is_suspended(host)));
    assert!(!reaches(&cluster, "h1", "h1"), "its server still runs");
    let mut ping = cluster.done(cluster.host("h2").command("busybox"));
    assert!(roster_tests::lab::run(ping.args(["ping", "-c1", "-W1", &host.address().to_string()])).is_err());
    cluster.resume("h1");
    until_reaches(&cluster, "h2", "h1");
    cluster.suspend("h1");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_disk_is_reverted_to_its_latest_snapshot() {
    let cluster = TestCluster::hosts(1, 1);
    let host = cluster.host("h1");
    assert!(matches!(cluster.lab.snapshot(host), Err(Error::On(_))));
    cluster.kill("h1");
    assert!(matches!(cluster.lab.revert(host), Err(Error::NoSnapshot(_))));
    cluster.snapshot("h1");
    fs::write(host.data.join("before"), "").unwrap();
    cluster.snapshot("h1");
    for _ in 0..2 {
        fs::rename(host.data.join("before"), host.data.join("after")).unwrap();
        cluster.revert("h1");
        assert!(host.data.join("before").exists() && !host.data.join("after").exists());
    }
    cluster.down();
}

/// Runs the script as a user would, with commands that need no cluster.
#[test]
#[ignore = "needs root"]
fn the_script_refuses_what_is_wrong() {
    let lab = |words: &[&str]| {
        let mut command = Command::new(repository().join("deploy/lab"));
        command.args(words).env("ROSTER_BIN", bin("roster-lab").parent().expect("a directory"));
        let output = command.env("ROSTER_LAB", "absent").output().expect("bash runs it");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for (words, text) in [
        (&["status"][..], "there is no lab \"absent\": deploy/lab up"),
        (&["--name", "../x", "status"], "1 to 16 lower-case letters"),
        (&["up", "0"], "a lab has 1 to 200 hosts"),
        (&["up", "5", "--controllers", "2"], "an odd number"),
    ] {
        let (code, stderr) = lab(words);
        assert!(code == Some(1) && stderr.contains(text), "{words:?}: {code:?} {stderr}");
    }
    assert_eq!(lab(&["explode"]).0, Some(2));
    // Help works before anything is built.
    let mut help = Command::new(repository().join("deploy/lab"));
    let output = help.arg("--help").env("ROSTER_BIN", "/absent").output().expect("bash runs it");
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("lists the hosts"),
        "{output:?}"
    );
}

#[test]
#[ignore = "needs root"]
fn the_shell_function_of_env_supports_completion() {
    let name = format!("e{}", roster_util::testing::unique_id());
    let script = r#"
        trap '"$0" down >&2' EXIT
        "$0" up 1 >&2
        eval "$("$0" env)"
        eval "$(rctl completion bash)"
        COMP_WORDS=(rctl rollb) COMP_CWORD=1
        _clap_complete_rctl rctl rollb
        echo "${COMPREPLY[@]}"
    "#;
    let mut bash = Command::new("bash");
    bash.args(["-c", script]).arg(bin("roster-lab")).env("ROSTER_LAB", name);
    let output = bash.env_remove("SUDO_USER").output().expect("bash starts");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "rollback\n", "{output:?}");
}

#[test]
#[ignore = "needs root"]
fn rctl_with_credentials_connects_inside_the_lab() {
    let cluster = TestCluster::up(1, 1);
    let file = cluster.spec_file().with_file_name("ben.json").to_string_lossy().into_owned();
    cluster.ok(&["user", "add", "ben", "--role", "viewer", "--out", &file]);
    let list_nodes = || {
        // Without a network, so that a connection outside the lab fails instead of leaving this machine.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        cluster.ok(&["--credentials", &file, "node", "ls", "-q"])
    };
    assert_eq!(std::thread::scope(|scope| scope.spawn(list_nodes).join().unwrap()), "h1\n");
    cluster.down();
}
