//! A full disk stops no running container, loses no acknowledged change, and needs no intervention once space is free.

use std::{
    fs::{self, File},
    io::Read,
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use nix::{
    mount::{MsFlags, mount},
    sys::{signal::Signal, statvfs::statvfs},
};
use roster_tests::{
    cluster::{Cluster, signal},
    drive::{Rctl, is_running, pid},
    netns::Netns,
    processes::run,
    wait,
};
use serde_json::Value;

/// Logs enough to hit a full disk soon.
const TICKS: &str = "x=$$(printf %02000d 0); while :; do echo tick $$x; sleep 0.02; done";

fn service(name: &str, command: &str) -> String {
    format!(
        "  {name}: {{image: roster-hello, network_mode: none, init: true, stop_grace_period: 1s, \
             command: ['sh', '-c', '{command}']}}\n"
    )
}

fn of<'a>(tasks: &'a [Value], name: &str) -> &'a Value {
    tasks.iter().find(|task| task["name"] == name).unwrap_or_else(|| panic!("{name} is missing: {tasks:#?}"))
}

fn is_alive(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
#[ignore = "needs root"]
fn a_node_whose_disk_is_full_goes_on_and_says_why_new_things_wait() {
    let mut cluster = Cluster::start_on_a_small_disk("agent", "64m");
    let services =
        ["name: full\nservices:\n".to_owned(), service("steady", TICKS), service("mortal", "exec sleep 1000")];
    cluster.apply(&services.concat());
    let tasks = cluster.until_running(2);
    let (steady, agent) = (pid(of(&tasks, "steady.1")), cluster.agent_pid());
    let ticks = || cluster.ok(&["logs", "steady"]).matches("tick").count();

    let filler = cluster.fill();
    signal(pid(of(&tasks, "mortal.1")), Signal::SIGKILL);
    let late = cluster.spec(&[services.concat(), service("late", "exec sleep 1000")].concat());
    cluster.ok(&["apply", "--detach", &late.to_string_lossy()]);
    // The space that an exited container frees may be enough for the next one, so keep filling the disk.
    // Once the node has reported its condition, the replica is not even assigned to it.
    let names_disk = |cause: &str| cause.contains("No space left on device") || cause.contains("no free disk space");
    let waits = |task: &Value| task["cause"]["message"].as_str().is_some_and(names_disk);
    cluster.until_tasks("the reason", 3, |task| {
        cluster.fill();
        waits(task) || is_running(task) && task["name"] != "late.1"
    });
    // The running container is unaffected and usable, and its node stays Ready.
    assert!(is_running(of(&cluster.tasks(), "steady.1")) && cluster.ok(&["node", "ls"]).contains("Ready"));
    assert_eq!(cluster.ok(&["exec", "steady", "--", "echo", "inside"]), "inside\n");
    let attempts = cluster.all_tasks().len();
    assert!(attempts < 20, "{attempts} attempts without a pause");

    fs::remove_file(filler).expect("removed");
    let seen = ticks();
    let tasks = cluster.until_running(3);
    assert_eq!((pid(of(&tasks, "steady.1")), cluster.agent_pid()), (steady, agent));
    assert!(is_alive(agent.expect("started")));
    wait::until("the log to go on, and to say what it lost", || {
        let log = cluster.rctl(&["logs", "steady"]);
        let reported = [&log.stdout, &log.stderr].into_iter().any(|text| text.contains("bytes of log were lost here"));
        if reported && ticks() > seen { Ok(()) } else { Err(log) }
    });
    // The state that the agent wrote in the meantime is intact: a restarted agent finds everything unchanged.
    let pids = |tasks: &[Value]| tasks.iter().map(pid).collect::<Vec<_>>();
    cluster.kill_agent();
    cluster.start_agent();
    wait::until("the new agent's session", || {
        let log = cluster.log("roster-agent");
        if log.matches("session with the controller").count() >= 2 { Ok(()) } else { Err(log) }
    });
    assert_eq!(pids(&cluster.until_running(3)), pids(&tasks));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_node_without_inodes_reports_disk_pressure_until_some_are_free() {
    let cluster = Cluster::start_on_a_small_disk("agent", "64m");
    let directory = cluster.path("agent").parent().expect("the mount point").to_owned();
    let set_free_inodes = |free: u64| {
        let disk = statvfs(&directory).expect("the disk is mounted");
        let options = format!("nr_inodes={}", disk.files() - disk.files_free() + free);
        mount(None::<&str>, &directory, None::<&str>, MsFlags::MS_REMOUNT, Some(options.as_str())).expect("remounted");
    };
    let until_pressure = |expected: bool| {
        wait::until("the disk pressure to change", || {
            let nodes = cluster.json(&["node", "ls", "-o", "json"]);
            if nodes[0]["disk_pressure"].is_string() == expected { Ok(()) } else { Err(nodes) }
        });
    };
    set_free_inodes(10);
    until_pressure(true);
    for arguments in [&["node", "ls"][..], &["events"], &["cluster", "check"]] {
        let output = cluster.rctl(arguments);
        assert!([&output.stdout, &output.stderr].iter().any(|text| text.contains("has no free inodes")), "{output:?}");
    }
    set_free_inodes(10_000);
    until_pressure(false);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_controller_whose_disk_is_full_loses_nothing_and_comes_back_by_itself() {
    let mut cluster = Cluster::start_on_a_small_disk("controller", "40m");
    cluster.apply(&["name: full\nservices:\n".to_owned(), service("steady", TICKS)].concat());
    let steady = pid(&cluster.until_running(1)[0]);
    let agent = cluster.agent_pid().expect("started");

    // The first config creates the key file, which needs space.
    cluster.ok(&["config", "create", "first", &cluster.path("spec.yaml").to_string_lossy()]);
    // Enlarged only now, so that the reserve stays small, and deleting the filler frees enough for the grown state.
    let disk = cluster.fill().parent().expect("the mount point").to_owned();
    mount(None::<&str>, &disk, None::<&str>, MsFlags::MS_REMOUNT, Some("size=200m")).expect("remounted");
    let filler = cluster.fill();
    // Send changes until none is acknowledged any more. Those that were acknowledged must survive.
    let (mut acknowledged, mut deaths, mut number, mut configs) = (0, 0, 0, Vec::new());
    wait::within(Duration::from_secs(300), "the controller to need more room", || {
        number += 1;
        // The reserve lasts for as long as the state fits into it, so the state must grow.
        let mut content = vec![0; 400_000];
        File::open("/dev/urandom").unwrap().read_exact(&mut content).unwrap();
        let name = format!("config-{number}");
        let path = cluster.path("config");
        fs::write(&path, content).unwrap();
        if cluster.rctl(&["--request-timeout=1s", "config", "create", &name, &path.to_string_lossy()]).code == 0 {
            configs.push(name);
        }
        let big = format!(
            "name: big\nservices:\n  big: {{image: roster-hello, scale: 0, environment: {{NUMBER: 'number-{number}-', BIG: '{}'}}}}\n",
            "x".repeat(60_000)
        );
        let spec = cluster.spec(&big);
        if cluster.rctl(&["--request-timeout=1s", "apply", "--detach", &spec.to_string_lossy()]).code == 0 {
            acknowledged = number;
        }
        cluster.fill();
        deaths += usize::from(cluster.keep_controller());
        if deaths >= 3 { Ok(()) } else { Err((number, acknowledged, deaths)) }
    });
    assert!(acknowledged > 0 && !configs.is_empty());
    assert!(is_alive(steady) && is_alive(agent));
    let log = cluster.log("roster-controller");
    assert!(log.contains("No space left on device") && !log.contains("damaged"), "{log}");

    fs::remove_file(filler).expect("removed");
    wait::until("the controller to answer", || {
        cluster.keep_controller();
        let version = cluster.rctl(&["--request-timeout=1s", "version"]);
        if version.code == 0 { Ok(()) } else { Err((version, cluster.log("roster-controller"))) }
    });
    wait::until("the node to be Ready", || {
        let nodes = cluster.rctl(&["node", "ls"]);
        if nodes.stdout.contains("Ready") { Ok(()) } else { Err(nodes) }
    });
    // Some of the changes that got no response may have been applied.
    let spec = cluster.ok(&["inspect", "big", "-o", "yaml"]);
    let kept = spec.split_once("number-").and_then(|(_, rest)| rest.split('-').next()?.parse::<u32>().ok());
    assert!(kept.is_some_and(|kept| (acknowledged..=number).contains(&kept)), "{kept:?} of {acknowledged}..={number}");
    let listed = cluster.ok(&["config", "ls"]);
    assert!(configs.iter().all(|name| listed.split_whitespace().any(|word| word == name)), "{listed}");
    assert!(cluster.log("roster-controller").matches("damaged").count() == 0);
    cluster.apply(&["name: more\nservices:\n".to_owned(), service("late", "exec sleep 1000")].concat());
    let tasks = cluster.until_running(2);
    assert_eq!((pid(of(&tasks, "steady.1")), cluster.agent_pid()), (steady, Some(agent)));
    assert!(is_alive(agent));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn old_images_go_when_a_disk_fills_up_but_not_what_is_used_or_cannot_be_had_again() {
    let mut cluster = Cluster::start_on_a_small_disk("agent", "96m");
    let directory = tempfile::tempdir().expect("a directory");
    let config = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '127.0.0.1:5000'}}\n",
        directory.path().join("registry").display()
    );
    fs::write(directory.path().join("config.yml"), config).expect("ours");
    let netns = Netns::of(cluster.agent_pid().expect("started")).expect("its network");
    let mut registry = netns.command("docker-registry");
    registry.arg("serve").arg(directory.path().join("config.yml")).env("OTEL_TRACES_EXPORTER", "none");
    let mut registry = registry.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("docker-registry starts");
    let name = |what: &str| format!("127.0.0.1:5000/{what}:1");
    for what in ["old", "used"] {
        fs::write(directory.path().join("Dockerfile"), format!("FROM roster-hello\nRUN echo {what} > /what\n"))
            .expect("ours");
        cluster.ok(&["build", "-t", &name(what), &directory.path().to_string_lossy()]);
        wait::until("the registry to take the image", || {
            let pushed = cluster.rctl(&["push", &name(what)]);
            if pushed.code == 0 { Ok(()) } else { Err(pushed) }
        });
        cluster.ok(&["image", "rm", &name(what)]);
        cluster.ok(&["image", "pull", &name(what)]);
    }
    cluster.apply(&format!(
        "name: full\nservices:\n  used: {{image: '{}', network_mode: none, command: [sleep, '1000'], stop_grace_period: 1s}}\n",
        name("used")
    ));
    cluster.until_running(1);

    // Make all images look unused since yesterday, and nearly fill the disk.
    let images = cluster.path("agent").join("images");
    for blob in fs::read_dir(images.join("blobs/sha256")).expect("there") {
        let blob = File::options().write(true).open(blob.expect("there").path()).expect("there");
        blob.set_modified(SystemTime::now() - Duration::from_secs(24 * 3600)).expect("ours");
    }
    let disk = statvfs(&images).expect("there");
    let left = disk.blocks_available() - disk.blocks() / 10;
    fs::write(images.join("filler"), vec![1; usize::try_from(left * disk.fragment_size()).expect("small")])
        .expect("room");
    cluster.stop_controller();
    cluster.start_controller_with(&["--image-care=1s".to_owned()]);
    wait::until("the old image to go", || {
        let listed = cluster.rctl(&["image", "ls"]);
        if listed.code == 0 && !listed.stdout.contains("/old") { Ok(()) } else { Err(listed) }
    });
    let listed = cluster.ok(&["image", "ls"]);
    assert!(listed.contains("/used") && listed.contains("roster-hello"), "{listed}");
    registry.kill().and_then(|()| registry.wait()).expect("it ends");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn rebuilds_do_not_fill_the_disk_and_leave_tagged_images_and_the_rollback_target() {
    let cluster = Cluster::start_on_a_small_disk("agent", "96m");
    let directory = tempfile::tempdir().expect("a directory");
    let context = directory.path().to_string_lossy();
    let write_version = |number: u32| {
        let text = format!("FROM roster-hello\nRUN echo {number} > /version && head -c 5000000 /dev/zero > /large\n");
        fs::write(directory.path().join("Dockerfile"), text).expect("the directory is writable");
    };
    write_version(0);
    cluster.ok(&["build", "-t", "localhost/tagged:1", &context]);
    for number in 1..=24 {
        write_version(number);
        cluster.apply(&format!(
            "name: shop\nservices:\n  web: {{build: '{context}', network_mode: none, init: true, \
             command: [sleep, '1000'], deploy: {{update_config: {{monitor: 0s}}}}}}\n"
        ));
        cluster.ok(&["run", "shop/web", "true"]);
    }
    assert!(cluster.ok(&["image", "ls"]).contains("localhost/tagged"));
    cluster.ok(&["rollback", "--settle=1s", "shop"]);
    assert_eq!(cluster.ok(&["exec", "web", "--", "cat", "/version"]), "23\n");
    cluster.down();
}

fn both_daemons_survive_a_full_disk(file_system: &str) {
    if roster_util::testing::skip_without(&[&format!("mkfs.{file_system}")]) {
        return;
    }
    let mut cluster = Cluster::start_on_file_system(file_system);
    let fill = "for i in $$(seq 3000); do test -e /start && cat /dev/zero >> /filler; sleep 0.1; done 2> /dev/null";
    cluster.apply(&format!("name: fill\nservices:\n{}", service("writer", fill)));
    cluster.ok(&["exec", "writer", "touch", "/start"]);
    wait::until("disk pressure", || {
        let nodes = cluster.json(&["node", "ls", "-o", "json"]);
        if nodes[0]["disk_pressure"].is_string() { Ok(()) } else { Err(nodes) }
    });
    // The next line of each log must need a new block. On Btrfs every write does, so the padding itself could fail.
    if file_system != "btrfs" {
        for name in ["roster-agent.log", "roster-controller.log"] {
            run(Command::new("truncate").arg("--size=%4096").arg(cluster.path(name))).expect("the log exists");
        }
    }
    let change = |cluster: &Cluster, number: u32| {
        cluster.apply(&format!(
            "name: large\nservices:\n  large: {{image: roster-hello, scale: 0, environment: {{A: x{number:060000}y}}}}\n"
        ));
    };
    for number in 0..12 {
        change(&cluster, number);
    }
    assert!(!cluster.keep_controller() && is_alive(cluster.agent_pid().expect("started")));

    // The writer would compete for the reserve that a starting controller releases.
    cluster.ok(&["pause", "fill/writer"]);
    cluster.kill_agent();
    cluster.kill_controller();
    cluster.start_controller();
    cluster.start_agent();
    assert!(cluster.ok(&["inspect", "large/large"]).contains("011y"));
    change(&cluster, 12);
    cluster.ok(&["rm", "fill"]);
    cluster.apply(&format!("name: later\nservices:\n{}", service("later", "exec sleep 1000")));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn both_daemons_survive_a_full_ext4() {
    both_daemons_survive_a_full_disk("ext4");
}

#[test]
#[ignore = "needs root"]
fn both_daemons_survive_a_full_xfs() {
    both_daemons_survive_a_full_disk("xfs");
}

#[test]
#[ignore = "needs root"]
fn both_daemons_survive_a_full_btrfs() {
    both_daemons_survive_a_full_disk("btrfs");
}

#[test]
#[ignore = "needs root"]
fn a_journal_that_needs_space_gets_the_reserve() {
    let mut cluster = Cluster::start_on_a_small_disk("controller", "64m");
    cluster.stop_controller();
    // Like a copy with `rsync --sparse`.
    run(Command::new("fallocate").arg("--dig-holes").arg(cluster.path("controller/journal/0"))).expect("it exists");
    cluster.start_controller();
    cluster.fill();
    let value = "x".repeat(60_000);
    cluster
        .apply(&format!("name: a\nservices:\n  a: {{image: roster-hello, scale: 0, environment: {{A: {value}}}}}\n"));
    assert!(!cluster.keep_controller());
    cluster.kill_controller();
    cluster.start_controller();
    assert!(cluster.ok(&["inspect", "a/a"]).contains(&value));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn loads_of_one_tag_do_not_fill_the_disk_and_leave_the_rollback_target() {
    let (builder, cluster) = (Cluster::start(), Cluster::start_on_a_small_disk("agent", "128m"));
    // Leaves space for about seven versions.
    fs::write(cluster.path("agent").with_file_name("filler"), vec![0; 88 << 20]).expect("the disk has space");
    let context = tempfile::tempdir().expect("a directory");
    let archive = builder.path("app.tar").display().to_string();
    for number in 1..=10 {
        let text = format!("FROM roster-hello\nRUN echo {number} > /version && head -c 4000000 /dev/zero > /large\n");
        fs::write(context.path().join("Dockerfile"), text).expect("the directory is writable");
        builder.ok(&["build", "-t", "localhost/app:1", &context.path().to_string_lossy()]);
        builder.ok(&["image", "save", "-o", &archive, "localhost/app:1"]);
        cluster.ok(&["image", "load", &archive]);
        cluster.apply(
            "name: shop\nservices:\n  web: {image: 'localhost/app:1', network_mode: none, init: true, \
             command: [sleep, '1000'], deploy: {update_config: {monitor: 0s}}}\n",
        );
    }
    cluster.ok(&["rollback", "--settle=1s", "shop"]);
    assert_eq!(cluster.ok(&["exec", "web", "--", "cat", "/version"]), "9\n");
    builder.down();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_daemon_works_without_space_for_its_log() {
    for log in ["roster-controller.log", "roster-agent.log"] {
        let mut cluster = Cluster::start_on_a_small_disk(log, "1m");
        cluster.kill_agent();
        cluster.kill_controller();
        fs::write(cluster.path(log), "").expect("the log is writable");
        cluster.fill();
        cluster.start_controller();
        cluster.start_agent();
        cluster.apply(&format!("name: shop\nservices:\n{}", service("web", "exec sleep 1000")));
        assert_eq!(fs::read_to_string(cluster.path(log)).expect("the log exists"), "");
        cluster.down();
    }
}
