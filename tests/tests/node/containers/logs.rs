use roster_tests::{cluster::Cluster, drive::Rctl};

use super::{shell, until_logged};

#[test]
#[ignore = "needs root"]
fn logs_between_two_moments() {
    let cluster = Cluster::start();
    let script = "for i in 1 2 3 4 5 6; do echo line $i; usleep 20000; done; echo end; exec sleep inf";
    cluster.apply(&shell("talk", "init: true", script));
    until_logged(&cluster, "talk", "end");
    let stamped = cluster.ok(&["logs", "-t", "talk.1"]);
    let moment = |line: &str| {
        let found = stamped.lines().find_map(|one| one.strip_suffix(line)).unwrap_or_else(|| panic!("{stamped}"));
        found.trim().to_owned()
    };
    let (second, fourth) = (moment("line 2"), moment("line 4"));
    assert!(second < fourth && second.ends_with('Z'), "{stamped}");

    let logs = |arguments: &[&str]| cluster.ok(&[&["logs", "talk.1"], arguments].concat());
    assert_eq!(logs(&["--since", &second, "--until", &fourth]), "line 2\nline 3\nline 4\n");
    assert_eq!(logs(&["--until", &fourth, "--tail", "2"]), "line 3\nline 4\n");
    assert_eq!(logs(&["--until", "1h"]), "", "nothing is an hour old");
    assert_eq!(logs(&["--since", "1h", "-n", "1"]), "end\n");
    // With `--follow`, an `--until` in the past returns at once, and one in the future ends the stream at that time.
    assert_eq!(logs(&["--follow", "--until", &second]), "line 1\nline 2\n");
    let soon = in_a_second();
    assert!(logs(&["--follow", "--until", &soon]).ends_with("end\n"));

    let refused = cluster.rctl(&["logs", "talk.1", "--since", &fourth, "--until", &second]);
    assert!(refused.code == 1 && refused.stderr.contains("--until is before --since"), "{refused:?}");
    let refused = cluster.rctl(&["logs", "talk.1", "--until", "yesterday"]);
    assert!(refused.stderr.contains("write how long ago"), "{refused:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn long_lines_are_one_line_with_one_prefix_and_one_time() {
    let cluster = Cluster::start();
    // Like a stack trace in JSON: far larger than the pipe buffer.
    let long = "head -c 200000 /dev/zero | tr '\\0' x; echo END";
    let script = format!("echo before; {long}; echo after; {long}; echo over; exec sleep inf");
    cluster.apply(&shell("long", "init: true\n    deploy: {replicas: 2}", &script));
    for replica in ["long.1", "long.2"] {
        until_logged(&cluster, replica, "over");
    }
    let line = "x".repeat(200_000) + "END";
    let whole = format!("before\n{line}\nafter\n{line}\nover\n");
    assert!(cluster.ok(&["logs", "long.1"]) == whole, "not as it was written");
    assert!(cluster.ok(&["logs", "--tail", "2", "long.1"]) == format!("{line}\nover\n"), "not the last two");
    let stamped = cluster.ok(&["logs", "-t", "long"]);
    let mut lines: Vec<&str> = stamped.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines.len(), 10);
    for (replica, lines) in ["long.1", "long.2"].into_iter().zip(lines.chunks(5)) {
        for one in lines {
            assert!(one.starts_with(replica) && one.matches('|').count() == 1 && one.matches("Z ").count() == 1);
        }
        assert_eq!(lines.iter().filter(|one| one.ends_with(&format!(" {line}"))).count(), 2, "{replica}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_last_lines_are_the_replicas_not_those_of_each_container_it_had() {
    let cluster = Cluster::start();
    let script = "echo one of $ROSTER_TASK_ID; echo two of $ROSTER_TASK_ID; exec sleep inf";
    cluster.apply(&shell("talk", "init: true", script));
    until_logged(&cluster, "talk", "two of");
    let first = cluster.ok(&["logs", "talk.1"]);
    cluster.ok(&["restart", "--settle=1s", "talk"]);
    roster_tests::wait::until("both containers' lines", || {
        let text = cluster.ok(&["logs", "talk"]);
        if text.matches("two of").count() == 2 { Ok(()) } else { Err(text) }
    });
    let last = |tail: &str| {
        let text = cluster.ok(&["logs", "--tail", tail, "talk"]);
        text.lines().map(|line| line.split("| ").last().unwrap_or_default().to_owned()).collect::<Vec<_>>()
    };
    let all = last("4");
    assert_eq!(all[..2].join("\n") + "\n", first);
    assert_eq!((last("1"), last("3")), (all[3..].to_vec(), all[1..].to_vec()));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_line_without_a_newline_appears_while_its_container_runs() {
    let cluster = Cluster::start();
    cluster.apply(&shell("talk", "init: true", "printf loading; sleep 1; printf ...; exec sleep inf"));
    until_logged(&cluster, "talk", "loading...");
    assert_eq!(cluster.ok(&["logs", "--tail", "1", "talk.1"]), "loading...");
    cluster.down();
}

/// The time one second from now, in RFC 3339 format.
fn in_a_second() -> String {
    let date = std::process::Command::new("date").args(["-u", "-d", "+1 second", "+%Y-%m-%dT%H:%M:%S.%NZ"]).output();
    String::from_utf8(date.expect("date runs").stdout).expect("a moment").trim().to_owned()
}
