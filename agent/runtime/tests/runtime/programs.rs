//! The environment of a container's program and of exec processes.

use std::{
    fs,
    os::{fd::AsRawFd, unix::process::CommandExt},
    process::Stdio,
};

use nix::libc;
use roster_runtime::sys;
use serde_json::json;

use crate::harness::{Bundle, message};

const CAP_AUDIT_WRITE: libc::c_ulong = 29;

#[test]
#[ignore = "needs root"]
fn a_program_is_who_the_config_says() {
    let mut bundle = Bundle::new(&[]);
    bundle.set("/process/user", json!({ "uid": 1000, "gid": 1001, "additionalGids": [5, 7], "umask": 63 }));
    let status = "while read -r line; do case $line in Cap*|NoNew*) echo $line;; esac; done < /proc/self/status";
    bundle.shell(&format!("id -u; id -g; id -G; umask; {status}"));
    let caps = json!(["CAP_KILL", "CAP_NET_BIND_SERVICE"]);
    let sets = json!({ "bounding": caps, "effective": caps, "permitted": caps, "inheritable": caps, "ambient": caps });
    bundle.set("/process/capabilities", sets);
    let out = bundle.ok(&["run", "one"]);
    assert!(out.starts_with("1000\n1001\n1001 5 7\n0077\n"), "{out}");
    for set in ["CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"] {
        assert!(out.contains(&format!("{set}: 0000000000000420")), "{set}: {out}");
    }
    assert!(out.contains("NoNewPrivs: 1"), "{out}");
}

#[test]
#[ignore = "needs root"]
fn a_seccomp_profile_holds_for_the_program_and_for_later_ones() {
    for late in [true, false] {
        let mut bundle = Bundle::new(&["/bin/sleep", "1000"]);
        bundle.set("/process/noNewPrivileges", json!(late));
        let profile = json!({
            "defaultAction": "SCMP_ACT_ALLOW",
            "syscalls": [{ "names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 95 }]
        });
        bundle.set("/linux/seccomp", profile);
        assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
        let made = bundle.call(&["exec", "one", "/bin/busybox", "mkdir", "/x"]);
        assert_eq!(made.code, 1);
        assert!(made.err.contains("not supported"), "{made:?}");
        bundle.set("/process/args", json!(["/bin/busybox", "mkdir", "/x"]));
        bundle.set(
            "/linux/cgroupsPath",
            json!(bundle.config["linux"]["cgroupsPath"].as_str().unwrap().to_owned() + "-b"),
        );
        let first = bundle.call(&["run", "two"]);
        assert!(first.code == 1 && first.err.contains("not supported"), "{first:?}");
    }
}

/// An i386 executable that calls `exit(42)`.
#[cfg(target_arch = "x86_64")]
fn program_of_i386() -> Vec<u8> {
    const START: u32 = 0x0804_8000;
    const HEADERS: u32 = 52 + 32;
    let code = [0xb8, 1, 0, 0, 0, 0xbb, 42, 0, 0, 0, 0xcd, 0x80];
    let size = HEADERS + code.len() as u32;
    // elf(5): the file header of an EM_386 executable, then the program header of one readable, executable segment.
    let mut elf = b"\x7fELF\x01\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\x03\0".to_vec();
    for word in [1, START + HEADERS, 52, 0, 0, 32 << 16 | 52, 1, 0, 1, 0, START, START, size, size, 5, 0x1000] {
        elf.extend(u32::to_le_bytes(word));
    }
    elf.extend(code);
    elf
}

#[test]
#[cfg(target_arch = "x86_64")]
#[ignore = "needs root"]
fn a_program_of_32_bits_runs_under_the_default_profile() {
    use std::os::unix::fs::PermissionsExt;

    let mut bundle = Bundle::new(&["/old"]);
    fs::write(bundle.image("old"), program_of_i386()).expect("written");
    fs::set_permissions(bundle.image("old"), fs::Permissions::from_mode(0o755)).expect("made executable");
    let profile = roster_runtime::seccomp::default_profile(&std::collections::HashSet::new());
    bundle.set("/linux/seccomp", serde_json::to_value(profile).expect("JSON"));
    let ended = bundle.call(&["run", "one"]);
    assert_eq!(ended.code, 42, "{ended:?}");
}

#[test]
#[ignore = "needs root"]
fn exec_joins_the_container() {
    let mut bundle = Bundle::new(&["/bin/sleep", "1000"]);
    bundle.set("/process/env", json!(["PATH=/bin", "KEPT=yes"]));
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    let script = "echo $$ $KEPT $ADDED; hostname; pwd; id -u; id -G; read -r line; echo got $line; exit 5";
    let args =
        ["exec", "-e", "ADDED=too", "--cwd", "/etc", "-u", "7:8", "-g", "9", "one", "/bin/busybox", "sh", "-c", script];
    let mut call = bundle.command(&args);
    let mut child = call.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
    std::io::Write::write_all(&mut child.stdin.take().expect("piped"), b"a line\n").expect("written");
    let ended = message(child.wait_with_output().expect("it ends"));
    assert_eq!(ended.code, 5, "{ended:?}");
    let lines: Vec<_> = ended.out.lines().collect();
    assert!(lines[0].ends_with(" yes too") && lines[0] != "1 yes too", "{lines:?}");
    assert_eq!(lines[1..], ["box", "/etc", "7", "8 9", "got a line"]);

    // As containerd does it: a process file, detached, with a pid file.
    let process = json!({
        "args": ["/bin/sh", "-c", "echo done > /done"], "cwd": "/", "env": ["PATH=/bin"], "user": { "uid": 0, "gid": 0 }
    });
    let (file, pid) = (bundle.file("process.json"), bundle.file("exec.pid"));
    fs::write(&file, process.to_string()).expect("written");
    let text = |path: &std::path::Path| path.to_str().expect("text").to_owned();
    let message = bundle.detached(&["exec", "-d", "--process", &text(&file), "--pid-file", &text(&pid), "one"]);
    assert_eq!(message.code, 0, "{message:?}");
    assert!(fs::read_to_string(&pid).expect("written").parse::<u32>().is_ok());
    crate::harness::until("it to be done", || bundle.path().join("rootfs/done").exists());

    crate::harness::until("the programs to be gone", || bundle.processes("one") == 1);
    let refused = bundle.refused(&["exec", "one", "none"]);
    assert!(refused.contains("executable file not found in PATH=/bin"), "{refused}");
    // Not even a zombie remains, which the container's init would have to reap.
    assert_eq!(bundle.processes("one"), 1);
    assert!(bundle.refused(&["exec", "--cwd", "etc", "one", "id"]).contains("not an absolute path"));
    assert!(bundle.refused(&["exec", "one"]).contains("nothing to execute"));
    assert!(bundle.refused(&["exec", "-u", "root", "one", "id"]).contains("expected a numeric UID"));
    assert!(bundle.refused(&["exec", "--cap", "CAP_FLY", "one", "id"]).contains("no such capability"));
}

#[test]
#[ignore = "needs root"]
fn without_a_path_no_program_is_looked_for_in_the_working_directory() {
    let mut bundle = Bundle::new(&["true"]);
    bundle.set("/process/cwd", json!("/bin"));
    for env in [json!([]), json!(["PATH="])] {
        bundle.set("/process/env", env);
        assert!(bundle.refused(&["run", "one"]).contains("executable file not found in PATH=:"));
    }
    bundle.set("/process/args", json!(["./true"]));
    bundle.ok(&["run", "one"]);
}

#[test]
#[ignore = "needs root"]
fn a_variable_that_is_set_again_has_its_last_value() {
    let mut bundle = Bundle::new(&["/bin/busybox", "env"]);
    bundle.set("/process/env", json!(["PATH=/bin", "ONE=two", "HOME=/override", "ONE=", "HOME="]));
    assert_eq!(bundle.ok(&["run", "one"]), "PATH=/bin\nONE=\nHOME=/root\n");
    bundle.set("/process/args", json!(["/bin/sleep", "1000"]));
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    let env = bundle.ok(&["exec", "-e", "ONE=three", "-e", "HOME=/there", "one", "/bin/busybox", "env"]);
    assert_eq!(env, "PATH=/bin\nONE=three\nHOME=/there\n");
    let message = bundle.call(&["exec", "-e", "PATH=/nowhere", "one", "true"]);
    assert!(message.err.contains("executable file not found in PATH=/nowhere"), "{message:?}");
}

#[test]
#[ignore = "needs root"]
fn a_process_file_needs_no_user_and_an_added_capability_is_ambient_where_it_is_inheritable() {
    let mut bundle = Bundle::new(&["/bin/sleep", "1000"]);
    let (all, kill) = (json!(["CAP_KILL", "CAP_CHOWN"]), json!(["CAP_KILL"]));
    bundle.set(
        "/process/capabilities",
        json!({ "bounding": all, "permitted": kill, "effective": kill, "inheritable": ["CAP_CHOWN"] }),
    );
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    let file = bundle.file("process.json");
    fs::write(&file, json!({ "args": ["/bin/busybox", "env"], "cwd": "/" }).to_string()).expect("written");
    assert_eq!(bundle.ok(&["exec", "--process", file.to_str().expect("text"), "one"]), "HOME=/root\n");
    let ambient = |capability: &str| {
        let status = bundle.ok(&["exec", "--cap", capability, "-u", "1000", "one", "cat", "/proc/self/status"]);
        status.lines().find_map(|line| line.strip_prefix("CapAmb:\t").map(str::to_owned)).expect("a set")
    };
    assert_eq!(ambient("CAP_CHOWN"), "0000000000000001");
    assert_eq!(ambient("CAP_SYSLOG"), "0000000000000000");
}

#[test]
#[ignore = "needs root"]
fn no_descriptor_leaks_but_those_that_are_given() {
    let mut bundle = Bundle::new(&[]);
    bundle.shell("ls /proc/self/fd; cat <&3");
    let given = bundle.file("given");
    fs::write(&given, "given\n").expect("written");
    // The shell itself opens no descriptor except for ls.
    let call = |count: &str| {
        let file = fs::File::open(&given).expect("a file");
        let mut command = std::process::Command::new("/bin/sh");
        fs::write(bundle.path().join("config.json"), bundle.config.to_string()).expect("written");
        let script = "exec 3</proc/self/fd/$0 4</etc/passwd; exec \"$@\"";
        command.args(["-c", script, &file.as_raw_fd().to_string(), env!("CARGO_BIN_EXE_roster-runtime")]);
        command.arg("--root").arg(bundle.file("state")).args(["run", "--preserve-fds", count, "-b"]);
        command.arg(bundle.path()).arg("one").stdin(Stdio::null());
        // SAFETY: an ordinary system call between fork and exec, so that the shell gets the file.
        unsafe {
            let fd = file.as_raw_fd();
            std::os::unix::process::CommandExt::pre_exec(&mut command, move || {
                nix::libc::fcntl(fd, nix::libc::F_SETFD, 0);
                Ok(())
            });
        }
        message(command.output().expect("it runs"))
    };
    let one = call("1");
    // Descriptor 4 belongs to ls.
    assert_eq!(one.out, "0\n1\n2\n3\n4\ngiven\n", "{one:?}");
    assert!(call("0").err.contains("3"), "it is not there");
    assert!(call("9").err.contains("is not open"));
    // The runtime's own descriptors are not mistaken for the caller's either.
    assert!(bundle.refused(&["run", "--preserve-fds", "1", "one"]).contains("3 is not open"));
}

/// Another process may be waiting for a lock to be released, or for EOF on a pipe.
#[test]
#[ignore = "needs root"]
fn a_process_that_waits_to_be_started_keeps_nothing_of_the_callers_open() {
    let bundle = Bundle::new(&["/bin/true"]);
    let lock = fs::File::create(bundle.file("lock")).expect("a file");
    let fd = lock.as_raw_fd();
    let mut call = bundle.command(&["create", "one"]);
    // SAFETY: an ordinary system call between fork and exec, so that the runtime gets the file.
    unsafe {
        std::os::unix::process::CommandExt::pre_exec(&mut call, move || {
            nix::libc::fcntl(fd, nix::libc::F_SETFD, 0);
            Ok(())
        });
    }
    let status = call.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status().expect("it runs");
    assert!(status.success());
    let open = fs::read_dir(format!("/proc/{}/fd", bundle.pid("one"))).expect("its descriptors");
    let mut open: Vec<_> =
        open.map(|entry| fs::read_link(entry.expect("one").path()).expect("a link").display().to_string()).collect();
    open.retain(|target| target != "/dev/null");
    assert!(open.iter().all(|target| target.starts_with("socket:")) && open.len() <= 2, "{open:?}");
    bundle.ok(&["start", "one"]);
    bundle.until("one", "stopped");
}

#[test]
#[ignore = "needs root"]
fn without_namespaces_of_its_own_it_has_the_hosts_and_leaves_no_mount_there() {
    let mut bundle = Bundle::new(&[]);
    let kinds = ["cgroup", "ipc", "mnt", "net", "pid", "uts"];
    bundle.config.as_object_mut().expect("an object").remove("hostname");
    bundle.set("/linux/namespaces", json!([]));
    let capabilities = json!(["CAP_KILL"]);
    bundle.set("/process/capabilities", json!({ "bounding": capabilities, "effective": capabilities }));
    bundle.shell("echo up > /up; sleep 1000");
    let place = bundle.path().display().to_string();
    let mounts = || {
        let text = fs::read_to_string("/proc/self/mountinfo").expect("mountinfo");
        text.lines().filter(|line| line.contains(&place)).count()
    };
    let links = |of: &str| kinds.map(|kind| fs::read_link(format!("/proc/{of}/ns/{kind}")).expect("a namespace"));
    assert_eq!(bundle.detached(&["run", "-d", "one"]).code, 0);
    crate::harness::until("the program to run", || bundle.path().join("rootfs/up").exists());
    assert_eq!(mounts(), 4, "the root and what is mounted below it");
    let state: serde_json::Value = serde_json::from_str(&bundle.ok(&["state", "one"])).expect("JSON");
    let pid = state["pid"].to_string();
    assert_eq!(links(&pid), links("self"));
    assert_eq!(fs::read_link(format!("/proc/{pid}/root")).expect("its root"), bundle.path().join("rootfs"));
    assert_eq!(bundle.ok(&["exec", "one", "/bin/cat", "/up"]), "up\n");
    assert!(bundle.refused(&["exec", "--cwd", "/none", "one", "/bin/true"]).contains("working directory /none"));
    bundle.ok(&["delete", "--force", "one"]);
    assert_eq!(mounts(), 0);

    // A failed start leaves no mount either, and does not remove an existing one.
    bundle.set("/process/cwd", json!("/bin/sh"));
    let rootfs = bundle.path().join("rootfs");
    let bind = nix::mount::MsFlags::MS_BIND;
    nix::mount::mount(Some(&rootfs), &rootfs, None::<&str>, bind, None::<&str>).expect("bound on itself");
    let refused = bundle.call(&["run", "two"]);
    let left = mounts();
    nix::mount::umount(&rootfs).expect("taken off");
    assert!(refused.err.contains("working directory /bin/sh"), "{refused:?}");
    assert_eq!(left, 1);

    bundle.set("/linux/namespaces", json!([{ "type": "user" }]));
    let range = json!([{ "containerID": 0, "hostID": 200_000, "size": 65536 }]);
    bundle.set("/linux/uidMappings", range.clone());
    bundle.set("/linux/gidMappings", range);
    assert!(bundle.refused(&["run", "two"]).contains("without a mount namespace of its own"));
    let own = std::process::id();
    bundle.set("/linux/namespaces", json!([{ "type": "mount", "path": format!("/proc/{own}/ns/mnt") }]));
    assert!(bundle.refused(&["run", "two"]).contains("the runtime's own, whose root would be changed"));
}

/// The source exists only after the earlier mounts.
#[test]
#[ignore = "needs root"]
fn a_mount_shows_what_an_earlier_one_has_put_into_the_root() {
    let mut bundle = Bundle::new(&[]);
    let volume = bundle.file("volume");
    fs::create_dir_all(volume.join("inner")).expect("made");
    fs::write(volume.join("inner/file"), "").expect("written");
    let map = json!([{ "containerID": 0, "hostID": 700, "size": 10 }]);
    bundle.mount(json!({ "destination": "/a", "source": volume, "options": ["bind"] }));
    bundle.mount(json!({ "destination": "/b", "source": "rootfs/a/inner", "options": ["bind"] }));
    bundle.mount(json!({ "destination": "/c", "source": "rootfs/a/inner", "options": ["bind", "idmap"],
                         "uidMappings": map, "gidMappings": map }));
    bundle.shell("ls -n /b/file /c/file");
    let listed = bundle.ok(&["run", "one"]);
    let owners: Vec<_> = listed.lines().map(|line| line.split_whitespace().nth(2)).collect();
    assert_eq!(owners, [Some("0"), Some("700")], "{listed}");
}

#[test]
#[ignore = "needs root"]
fn mounts_are_listed_in_the_specs_order() {
    let mut bundle = Bundle::new(&["/bin/cat", "/proc/self/mountinfo"]);
    let volume = bundle.file("volume");
    fs::create_dir(&volume).expect("made");
    let mounts = bundle.config["mounts"].as_array_mut().expect("mounts");
    let bind = |to: &str, options: &[&str]| json!({ "destination": to, "source": volume, "options": options });
    for (to, options) in [("/b", ["bind", "private"]), ("/c", ["rbind", "rshared"]), ("/d", ["rbind", "rslave"])] {
        mounts.push(bind(to, &options));
        mounts.push(json!({ "destination": format!("{to}-tmpfs"), "type": "tmpfs", "source": "tmpfs" }));
    }
    let expected: Vec<String> =
        mounts.iter().map(|mount| mount["destination"].as_str().expect("a path").to_owned()).collect();
    let text = bundle.ok(&["run", "one"]);
    let listed =
        text.lines().filter_map(|line| line.split(' ').nth(4)).filter(|path| expected.iter().any(|e| e == path));
    assert_eq!(listed.collect::<Vec<_>>(), expected, "{text}");
}

#[test]
#[ignore = "needs root"]
fn a_capability_that_cannot_be_had_is_warned_of_once() {
    for init in [false, true] {
        let mut bundle = Bundle::new(&[]);
        bundle.shell("exit 5");
        bundle.set("/annotations", if init { json!({ "org.roster.init": "" }) } else { json!({}) });
        let mut without = bundle.command(&["run", "one"]);
        // SAFETY: one system call, between fork and exec.
        unsafe { without.pre_exec(|| sys::prctl(libc::PR_CAPBSET_DROP, CAP_AUDIT_WRITE)) };
        let ended = message(without.stdin(Stdio::null()).output().expect("it runs"));
        assert_eq!(ended.code, 5, "{ended:?}");
        for set in ["bounding", "permitted", "effective"] {
            let warning = format!("warning: left out of the {set} capabilities: CAP_AUDIT_WRITE");
            assert_eq!(ended.err.matches(&warning).count(), 1, "{ended:?}");
        }
        // With a log file, warnings are not mixed into the program's output.
        let log = bundle.file("log");
        let mut without = bundle.command(&["--log", log.to_str().expect("text"), "run", "one"]);
        // SAFETY: as above.
        unsafe { without.pre_exec(|| sys::prctl(libc::PR_CAPBSET_DROP, CAP_AUDIT_WRITE)) };
        let ended = message(without.stdin(Stdio::null()).output().expect("it runs"));
        assert_eq!((ended.code, ended.err.as_str()), (5, ""));
        let logged = fs::read_to_string(&log).expect("written");
        assert_eq!(logged.matches("level=warning msg=\"left out of the").count(), 3, "{logged}");
        fs::remove_file(&log).expect("removed");
    }
}

#[test]
#[ignore = "needs root"]
fn a_capability_that_nobody_knows_is_left_out_with_a_warning() {
    let mut bundle = Bundle::new(&["/bin/true"]);
    bundle.set("/process/capabilities/bounding", json!(["CAP_KILL", "CAP_FOO"]));
    let ended = message(bundle.command(&["run", "one"]).stdin(Stdio::null()).output().expect("it runs"));
    assert_eq!(ended.code, 0, "{ended:?}");
    let warning = "warning: left out of the bounding capabilities: \"CAP_FOO\": unknown capability";
    assert_eq!(ended.err.matches(warning).count(), 1, "{ended:?}");
}

#[test]
#[ignore = "needs root"]
fn a_schedulers_flags_are_called_as_in_the_standard() {
    let mut bundle = Bundle::new(&[]);
    bundle.perl(&format!("print syscall({}, 0), qq(\\n)", libc::SYS_sched_getscheduler));
    bundle.set("/process/scheduler", json!({ "policy": "SCHED_BATCH", "flags": ["SCHED_FLAG_RESET_ON_FORK"] }));
    assert_eq!(bundle.ok(&["run", "one"]), format!("{}\n", libc::SCHED_BATCH | libc::SCHED_RESET_ON_FORK));
    bundle.set("/process/scheduler/flags", json!(["SCHED_FLAG_DL_OVERRUN", "SCHED_NO_SUCH"]));
    let refused = bundle.refused(&["run", "one"]);
    assert!(refused.contains("SCHED_NO_SUCH"), "{refused}");
}
