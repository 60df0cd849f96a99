//! A container's cgroups and limits, including unusual setups, on v1 and v2. Version-specific tests run only on that
//! version.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use nix::libc;
use roster_util::testing::skip;
use serde_json::{Value, json};

use crate::harness::{Bundle, until};

const ROOT: &str = "/sys/fs/cgroup";

fn is_v2() -> bool {
    fs::exists(format!("{ROOT}/cgroup.controllers")).expect("it is looked for")
}

/// Starts a shell that runs `script` with writable cgroups, and waits for its marker file.
fn sorting(script: &str) -> Bundle {
    let mut bundle = Bundle::new(&[]);
    let options = ["nosuid", "noexec", "nodev"];
    bundle.mount(json!({ "destination": ROOT, "type": "cgroup", "source": "cgroup", "options": options }));
    bundle.config["linux"]["namespaces"].as_array_mut().expect("an array").push(json!({ "type": "cgroup" }));
    bundle.shell(&format!("cd {ROOT} && {script} && echo sorted > /sorted; exec sleep 1000"));
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    until("the groups to be sorted", || bundle.image("sorted").exists());
    bundle
}

/// systemd as a container's init does this, and so does Docker in Docker.
#[test]
#[ignore = "needs root"]
fn a_container_that_sorts_its_processes_into_groups_can_be_entered() {
    if !is_v2() {
        return skip("needs cgroup v2");
    }
    let bundle = sorting("mkdir init && echo 1 > init/cgroup.procs && echo '+memory +pids' > cgroup.subtree_control");
    assert_eq!(bundle.ok(&["exec", "one", "cat", "/proc/self/cgroup"]), "0::/init\n");
    bundle.ok(&["delete", "--force", "one"]);
}

/// A process manager on the host may move processes to other cgroups.
#[test]
#[ignore = "needs root"]
fn a_container_that_was_moved_out_of_its_group_can_be_entered() {
    if !is_v2() {
        return skip("needs cgroup v2");
    }
    let bundle = Bundle::new(&["/bin/sleep", "1000"]);
    let path = bundle.config["linux"]["cgroupsPath"].as_str().expect("a path");
    let elsewhere = path.to_owned() + "-elsewhere";
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    fs::create_dir(format!("{ROOT}{elsewhere}")).expect("made");
    fs::write(format!("{ROOT}{elsewhere}/cgroup.procs"), bundle.pid("one").to_string()).expect("moved");
    fs::remove_dir(format!("{ROOT}{path}")).expect("nothing is in it");
    assert_eq!(bundle.ok(&["exec", "one", "cat", "/proc/self/cgroup"]), format!("0::{elsewhere}\n"));
    bundle.ok(&["delete", "--force", "one"]);
    until("the group to be empty", || fs::remove_dir(format!("{ROOT}{elsewhere}")).is_ok());
}

#[test]
#[ignore = "needs root"]
fn a_container_with_threaded_groups_is_removed() {
    if !is_v2() {
        return skip("needs cgroup v2");
    }
    let bundle = sorting("mkdir t && echo threaded > t/cgroup.type && { sleep 1000 & echo $! > t/cgroup.threads; }");
    let pid = bundle.pid("one");
    let listed: Vec<u64> = serde_json::from_str(&bundle.ok(&["ps", "-f", "json", "one"])).expect("JSON");
    assert!(listed.len() == 2 && listed.contains(&pid), "{listed:?}");
    bundle.ok(&["delete", "--force", "one"]);
    assert!(!Path::new("/proc").join(pid.to_string()).exists());
}

/// Docker and cAdvisor read the metrics of each controller, and programs in the container delegate them further.
#[test]
#[ignore = "needs root"]
fn all_controllers_of_v2_work_in_a_container() {
    if !is_v2() {
        return skip("needs cgroup v2");
    }
    let mut bundle = Bundle::new(&["/bin/cat", "/sys/fs/cgroup/cgroup.controllers"]);
    bundle.mount(json!({ "destination": ROOT, "type": "cgroup", "source": "cgroup", "options": ["ro"] }));
    bundle.config["linux"]["namespaces"].as_array_mut().expect("an array").push(json!({ "type": "cgroup" }));
    assert_eq!(bundle.ok(&["run", "one"]), fs::read_to_string(format!("{ROOT}/cgroup.controllers")).expect("read"));
}

/// Runs only on a kernel booted with cgroup_disable=memory, as on Raspberry Pi OS.
#[test]
#[ignore = "needs root"]
fn without_the_memory_controller_only_limits_of_memory_are_refused() {
    let controllers = fs::read_to_string("/proc/cgroups").expect("read");
    if !controllers.lines().any(|line| line.starts_with("memory\t") && line.ends_with("\t0")) {
        return skip("needs a kernel booted with cgroup_disable=memory");
    }
    let mut bundle = Bundle::new(&["/bin/true"]);
    let refused = bundle.refused(&["run", "one"]);
    assert!(refused.contains("the kernel was started with cgroup_disable=memory: remove that"), "{refused}");
    bundle.set("/linux/resources", json!({ "pids": { "limit": 64 } }));
    bundle.ok(&["run", "one"]);
}

#[test]
#[ignore = "needs root"]
fn a_frozen_group_is_refused() {
    let bundle = Bundle::new(&["/bin/true"]);
    let path = bundle.config["linux"]["cgroupsPath"].as_str().expect("a path");
    let (group, file, frozen, thawed) = match is_v2() {
        true => (format!("{ROOT}{path}"), "cgroup.freeze", "1", "0"),
        false => (format!("{ROOT}/freezer{path}"), "freezer.state", "FROZEN", "THAWED"),
    };
    let switch = Path::new(&group).join(file);
    for verb in ["create", "run"] {
        fs::create_dir_all(&group).expect("made");
        fs::write(&switch, frozen).expect("frozen");
        let refused = bundle.refused(&[verb, "one"]);
        let remedy = format!("it is frozen: thaw it (echo {thawed} > {})", switch.display());
        assert!(refused.contains(&remedy), "{refused}");
        fs::write(&switch, thawed).expect("thawed");
    }
    if is_v2() {
        // Freezing a cgroup also freezes its descendants.
        let above = Path::new(&group).parent().expect("a group").join(file);
        fs::write(&above, frozen).expect("frozen");
        let refused = bundle.refused(&["run", "one"]);
        assert!(refused.contains(&format!("(echo 0 > {})", above.display())), "{refused}");
        fs::write(&above, thawed).expect("thawed");
    }
    bundle.ok(&["run", "one"]);
}

/// When systemd stops a service, it kills everything in the service's cgroup, in its own hierarchy or the unified one.
#[test]
#[ignore = "needs root"]
fn a_container_outlives_the_service_that_made_it() {
    let systemds: Vec<PathBuf> = ["systemd", "unified"].iter().map(|name| Path::new(ROOT).join(name)).collect();
    let systemds: Vec<PathBuf> = systemds.into_iter().filter(|root| root.join("cgroup.procs").exists()).collect();
    if is_v2() || systemds.is_empty() {
        return skip("needs cgroup v1 with the hierarchy of systemd");
    }
    let bundle = Bundle::new(&["/bin/sleep", "1000"]);
    let name = bundle.config["linux"]["cgroupsPath"].as_str().expect("a path").replace('/', "") + ".service";
    let services: Vec<PathBuf> = systemds.iter().map(|root| root.join(&name)).collect();
    services.iter().for_each(|service| fs::create_dir(service).expect("made"));
    let in_service = |args: &[&str]| {
        let runtime = bundle.command(args);
        let join = services.iter().map(|service| format!("echo 0 > {}/cgroup.procs; ", service.display()));
        let script = join.collect::<String>() + "exec \"$@\"";
        let mut call = Command::new("/bin/sh");
        call.args(["-ec", &script, "sh"]).arg(runtime.get_program()).args(runtime.get_args());
        let status = call.current_dir(bundle.path()).stdin(Stdio::null()).stdout(Stdio::null()).status();
        assert!(status.expect("it runs").success(), "{args:?}");
    };
    in_service(&["run", "-d", "one"]);
    in_service(&["exec", "-d", "one", "/bin/sleep", "1000"]);
    assert_eq!(bundle.processes("one"), 2);
    for service in &services {
        assert_eq!(fs::read_to_string(service.join("cgroup.procs")).expect("read"), "", "{}", service.display());
        fs::remove_dir(service).expect("nothing is in it");
    }
    bundle.ok(&["delete", "--force", "one"]);
    // The cgroup shared by all containers normally stays. It may be in use if the tests themselves run in a service.
    systemds.iter().for_each(|root| drop(fs::remove_dir(root.join("roster-runtime"))));
}

#[test]
#[ignore = "needs root"]
fn limits_are_updated_by_sizes_and_by_keys_in_any_case() {
    let bundle = Bundle::new(&["/bin/sleep", "1000"]);
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    let limits = || {
        let event: Value = serde_json::from_str(&bundle.ok(&["events", "--stats", "one"])).expect("JSON");
        (event["data"]["memory"]["usage"]["limit"].as_u64(), event["data"]["pids"]["limit"].as_u64())
    };
    bundle.ok(&["update", "--memory", "48M", "--memory-reservation", "16m", "--memory-swap", "96MiB", "one"]);
    assert_eq!(limits(), (Some(48 << 20), Some(64)));
    bundle.ok(&["--criu", "criu", "update", "--kernel-memory", "32M", "--kernel-memory-tcp", "-1", "one"]);
    assert_eq!(limits(), (Some(48 << 20), Some(64)), "runc has no such limits any more either");
    let refused = bundle.refused(&["update", "--memory", "48X", "one"]);
    assert!(refused.contains("a number of bytes, optionally followed by K, M, G, T or P, such as 64M"), "{refused}");
    let file = bundle.file("resources.json");
    fs::write(&file, r#"{"Pids": {"LIMIT": 9}, "Mem": {"limit": 4096}}"#).expect("written");
    let updated = bundle.call(&["update", "-r", file.to_str().expect("text"), "one"]);
    assert!(updated.code == 0 && updated.err.contains("unknown limit \"Mem\""), "{updated:?}");
    assert_eq!(limits(), (Some(48 << 20), Some(9)));
}

#[test]
#[ignore = "needs root"]
fn limits_of_config_json_have_keys_in_any_case() {
    let mut bundle = Bundle::new(&["/bin/sleep", "1000"]);
    bundle.set("/linux/resources", json!({ "PIDs": { "Limit": 5 } }));
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    let event: Value = serde_json::from_str(&bundle.ok(&["events", "--stats", "one"])).expect("JSON");
    assert_eq!(event["data"]["pids"]["limit"], 5);
    let process = json!({ "Args": ["/bin/sh", "-c", "pwd"], "CWD": "/etc", "Env": ["PATH=/bin"] });
    let file = bundle.file("process.json");
    fs::write(&file, process.to_string()).expect("written");
    assert_eq!(bundle.ok(&["exec", "-p", file.to_str().expect("text"), "one"]), "/etc\n");
}

#[test]
#[ignore = "needs root"]
fn running_out_of_memory_is_an_event() {
    let mut bundle = Bundle::new(&["/bin/sleep", "1000"]);
    bundle.set("/linux/resources/memory", json!({ "limit": 16 << 20, "swap": 16 << 20 }));
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    let mut watcher = bundle.command(&["events", "--interval", "60s", "one"]);
    let reported = bundle.file("events");
    let out = fs::File::create(&reported).expect("a file");
    let mut watcher = watcher.stdin(Stdio::null()).stdout(out).spawn().expect("it runs");
    let events = || -> Vec<String> {
        let text = fs::read_to_string(&reported).expect("text");
        text.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(str::to_owned).collect()
    };
    until("the first figures", || events().len() == 1);
    assert!(events()[0].starts_with(r#"{"type":"stats","id":"one","data":{"cpu":{"#), "{:?}", events());
    let hog = bundle.call(&["exec", "one", "/bin/dd", "if=/dev/zero", "of=/dev/null", "bs=64M", "count=1"]);
    assert_eq!(hog.code, 137, "{hog:?}");
    until("the event", || events().len() > 1);
    bundle.ok(&["delete", "--force", "one"]);
    assert!(watcher.wait().expect("it ends").success());
    // On v1 the kernel reports another event if memory runs out again before the program is gone.
    let reported = &events()[1..];
    assert!(reported.iter().all(|event| event == "{\"type\":\"oom\",\"id\":\"one\"}\n"), "{reported:?}");
}

#[test]
#[ignore = "needs root"]
fn exec_runs_in_a_child_cgroup() {
    let bundle = Bundle::new(&["/bin/sleep", "1000"]);
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    let path = bundle.config["linux"]["cgroupsPath"].as_str().expect("a path").to_owned();
    let group = |controller: &str| if is_v2() { format!("{ROOT}{path}") } else { format!("{ROOT}/{controller}{path}") };
    let seen = |options: &[&str]| {
        let call = [&["exec"], options, &["one", "cat", "/proc/self/cgroup"]].concat();
        let text = bundle.ok(&call);
        text.lines().filter(|line| line.ends_with("/sub")).count()
    };
    fs::create_dir(format!("{}/sub", group("pids"))).expect("made");
    assert_eq!(seen(&["--cgroup", "/"]), 0);
    if is_v2() {
        assert_eq!(seen(&["--cgroup", "sub"]), 1);
        assert!(bundle.refused(&["exec", "--cgroup", "pids:sub", "one", "true"]).contains("give only its path"));
    } else {
        fs::create_dir(format!("{}/sub", group("memory"))).expect("made");
        assert_eq!(seen(&["--cgroup", "pids:sub", "--cgroup", "memory:/sub"]), 2);
        assert!(bundle.refused(&["exec", "--cgroup", "sub", "one", "true"]).contains("there is no cgroup"));
        assert!(bundle.refused(&["exec", "--cgroup", "what:/", "one", "true"]).contains("no cgroup for controller"));
    }
    assert!(bundle.refused(&["exec", "--cgroup", "../x", "one", "true"]).contains("is outside the container's cgroup"));
    assert!(bundle.refused(&["exec", "--cgroup", "none", "one", "true"]).contains("there is no cgroup"));
}

#[test]
#[ignore = "needs root"]
fn limits_are_set_updated_and_reported() {
    let bundle = Bundle::new(&["/bin/sleep", "1000"]);
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    let limit = || {
        let event: Value = serde_json::from_str(&bundle.ok(&["events", "--stats", "one"])).expect("JSON");
        (event["data"]["pids"]["limit"].as_u64(), event["data"]["memory"]["usage"]["limit"].as_u64())
    };
    assert_eq!(limit(), (Some(64), Some(67_108_864)));
    let event: Value = serde_json::from_str(&bundle.ok(&["events", "--stats", "one"])).expect("JSON");
    assert!(event["data"]["cpu"]["usage"]["total"].is_u64(), "{event}");
    bundle.ok(&["update", "--pids-limit", "32", "--memory", "33554432", "one"]);
    assert_eq!(limit(), (Some(32), Some(33_554_432)));
    bundle.ok(&["update", "--cpu-quota", "50000", "--cpu-period", "100000", "--cpu-burst", "20000", "one"]);
    let refused = bundle.refused(&["update", "--cpu-idle", "2", "one"]);
    assert!(refused.contains("2 is not in 0..=1"), "{refused}");
    bundle.ok(&["update", "--cpu-idle", "1", "one"]);
    let mut call = bundle.command(&["update", "--resources", "-", "one"]);
    let mut child = call.stdin(Stdio::piped()).spawn().expect("it runs");
    let resources = json!({ "pids": { "limit": 16 } }).to_string();
    std::io::Write::write_all(&mut child.stdin.take().expect("piped"), resources.as_bytes()).expect("written");
    assert!(child.wait().expect("it ends").success());
    assert_eq!(limit().0, Some(16));
}

/// Covers kernels with and without real-time group scheduling.
#[test]
#[ignore = "needs root"]
fn real_time_work_runs_within_its_groups_budget() {
    let mut bundle = Bundle::new(&[]);
    bundle.perl(&format!("print syscall({}, 0), qq(\\n)", libc::SYS_sched_getscheduler));
    bundle.set("/process/scheduler", json!({ "policy": "SCHED_FIFO", "priority": 10 }));
    let fifo = format!("{}\n", libc::SCHED_FIFO);
    let budgets = fs::exists("/sys/fs/cgroup/cpu/cpu.rt_runtime_us").expect("it is looked for");
    if !budgets {
        assert_eq!(bundle.ok(&["run", "one"]), fifo);
        return;
    }
    let refused = bundle.refused(&["run", "one"]);
    assert!(refused.contains("setting the scheduler SCHED_FIFO: its cgroup has no real-time budget"), "{refused}");
    bundle.set("/linux/resources/cpu", json!({ "realtimeRuntime": 10_000, "realtimePeriod": 1_000_000 }));
    let refused = bundle.refused(&["run", "one"]);
    assert!(refused.contains("is 0, which limits all cgroups below it: write a budget there"), "{refused}");
    let above = bundle.config["linux"]["cgroupsPath"].as_str().expect("a path").trim_end_matches("/one").to_owned();
    fs::write(format!("/sys/fs/cgroup/cpu{above}/cpu.rt_runtime_us"), "10000").expect("the group's budget");
    assert_eq!(bundle.ok(&["run", "one"]), fifo);
    assert!(bundle.ok(&["list", "-q"]).is_empty());
}

/// Java, for example, ignores all limits if it sees no cpuset cgroup.
#[test]
#[ignore = "needs root"]
fn mounted_cgroups_are_the_containers_own() {
    let mut bundle = Bundle::new(&[]);
    bundle.shell(
        "cd /sys/fs/cgroup; cat cpuset/cpuset.cpus cpuset.cpus.effective 2> /dev/null; grep -c /one /proc/self/cgroup",
    );
    bundle.mount(json!({ "destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup", "options": ["ro"] }));
    let seen = bundle.ok(&["run", "one"]);
    assert!(seen.starts_with('0'), "{seen}");
    let v1 = fs::exists("/sys/fs/cgroup/pids").expect("it is looked for");
    let count = seen.lines().last().and_then(|count| count.parse::<usize>().ok());
    // pids, memory, cpu, cpuacct, cpuset and devices, however many of them share a hierarchy.
    assert!(count.is_some_and(|count| if v1 { count >= 5 } else { count == 1 }), "{seen}");
}
