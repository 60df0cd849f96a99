//! User namespaces: new, joined, and combined with other existing namespaces.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    process::{Command, Stdio},
};

use nix::mount::MsFlags;
use serde_json::json;

use crate::harness::{Bundle, USERS, until};

#[test]
#[ignore = "needs root"]
fn a_user_namespace_maps_its_root_to_nobody_of_the_hosts() {
    let mut bundle = Bundle::new(&[]);
    bundle.own_users();
    bundle.shell("id -u; cat /proc/self/uid_map; echo made > /made && echo wrote > /dev/stdout; ls -n /volume/file");
    let volume = bundle.file("volume");
    fs::create_dir(&volume).expect("made");
    fs::write(volume.join("file"), "").expect("written");
    // Files of the host's root appear as owned by the container's root; only the host's root can set that up.
    let map = json!([{ "containerID": 0, "hostID": USERS, "size": 10 }]);
    bundle.mount(json!({ "destination": "/volume", "type": "bind", "source": volume, "options": ["bind", "idmap"],
                         "uidMappings": map, "gidMappings": map }));
    let out = bundle.ok(&["run", "one"]);
    let words: Vec<_> = out.split_whitespace().collect();
    assert_eq!(words[..5], ["0", "0", "200000", "65536", "wrote"], "{out}");
    assert_eq!(words[7..9], ["0", "0"], "{out}");
    assert_eq!(fs::metadata(bundle.image("made")).expect("made").uid(), USERS);
}

/// Used by Kubernetes pods with a user namespace, and by dockerd's `userns-remap` with another container's network.
#[test]
#[ignore = "needs root"]
fn the_user_namespace_of_another_container_is_joined_with_others_beside_it() {
    let mut bundle = Bundle::new(&["/bin/sleep", "1000"]);
    bundle.own_users();
    assert_eq!(bundle.detached(&["run", "-d", "pod"]).code, 0);
    let pod = bundle.pid("pod");
    for kind in ["user", "network", "ipc", "uts"] {
        let file = if kind == "network" { "net" } else { kind };
        bundle.namespace(kind, Some(&format!("/proc/{pod}/ns/{file}")));
    }
    bundle.config.as_object_mut().expect("an object").remove("hostname");
    bundle.cgroup("two");
    bundle.shell("id -u; echo $$; cat /proc/self/uid_map; ls -l /proc/self/ns; echo made > /made");
    let out = bundle.ok(&["run", "two"]);
    assert!(out.starts_with("0\n1\n"), "{out}");
    assert_eq!(out.lines().nth(2).map(|map| map.split_whitespace().collect()), Some(vec!["0", "200000", "65536"]));
    let of_pod = |kind: &str| fs::read_link(format!("/proc/{pod}/ns/{kind}")).expect("a link").display().to_string();
    for (kind, shared) in [("user", true), ("net", true), ("ipc", true), ("uts", true), ("pid", false), ("mnt", false)]
    {
        assert_eq!(out.contains(&of_pod(kind)), shared, "{kind}: {out}");
    }
    assert_eq!(fs::metadata(bundle.image("made")).expect("made").uid(), USERS);

    // Also join the pid namespace, and test exec.
    bundle.namespace("pid", Some(&format!("/proc/{pod}/ns/pid")));
    bundle.set("/process/args", json!(["/bin/sleep", "999"]));
    assert_eq!(bundle.detached(&["run", "-d", "two"]).code, 0);
    let seen = bundle.ok(&["exec", "two", "/bin/ps"]);
    assert!(seen.contains("sleep 1000") && seen.contains("sleep 999"), "{seen}");
}

/// A network namespace created by CNI or `ip netns` is owned by the host's user namespace.
#[test]
#[ignore = "needs root"]
fn a_new_user_namespace_takes_a_network_that_was_made_before() {
    let mut bundle = Bundle::new(&["/bin/ls", "-l", "/proc/self/ns/net"]);
    bundle.own_users();
    let mut made = Command::new("unshare");
    let mut holder = made.args(["--net", "sleep", "1000"]).stdin(Stdio::null()).spawn().expect("util-linux is there");
    let path = format!("/proc/{}/ns/net", holder.id());
    let own = fs::read_link("/proc/self/ns/net").expect("a link");
    until("the network", || fs::read_link(&path).is_ok_and(|network| network != own));
    let network = fs::read_link(&path).expect("a link").display().to_string();
    bundle.namespace("network", Some(&path));
    let output = bundle.call(&["run", "one"]);
    holder.kill().and_then(|()| holder.wait()).expect("it ends");
    assert!(output.code == 0 && output.out.contains(&network), "{network}: {output:?}");
    let refused = bundle.refused(&["run", "one"]);
    assert!(refused.contains(&format!("enter the net namespace {path}: No such file")), "{refused}");
    assert!(bundle.ok(&["list", "-q"]).is_empty());
}

#[test]
#[ignore = "needs root"]
fn clocks_are_offset_with_a_user_namespace_and_without() {
    let mut bundle = Bundle::new(&["/bin/cat", "/proc/self/timens_offsets", "/proc/uptime"]);
    bundle.namespace("time", None);
    bundle.set("/linux/timeOffsets", json!({ "monotonic": { "secs": 5 }, "boottime": { "secs": 100_000_000 } }));
    for users in [false, true] {
        if users {
            bundle.own_users();
        }
        let out = bundle.ok(&["run", "one"]);
        let lines: Vec<Vec<_>> = out.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[..2], [["monotonic", "5", "0"], ["boottime", "100000000", "0"]], "{out}");
        assert!(lines[2][0].starts_with("1000"), "{out}");
    }
}

/// `docker run -v /root/data:/data`: the container's root cannot enter /root, and must not need to.
#[test]
#[ignore = "needs root"]
fn what_lies_below_a_closed_directory_is_bound_all_the_same() {
    let mut bundle = Bundle::new(&[]);
    bundle.own_users();
    let closed = bundle.file("closed");
    fs::create_dir_all(closed.join("data")).expect("made");
    fs::write(closed.join("data/file"), "found\n").expect("written");
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o700)).expect("closed");
    let bind = |source: &std::path::Path, to: &str, options: &[&str]| json!({ "destination": to, "source": source, "options": options });
    bundle.mount(bind(&closed.join("data"), "/data", &["bind"]));
    bundle.mount(bind(&closed.join("data/file"), "/file", &["rbind", "ro", "rshared"]));
    // Also bind a source that an earlier mount creates inside the container's root.
    bundle.mount(json!({ "destination": "/made", "type": "tmpfs", "source": "tmpfs", "options": ["mode=750"] }));
    bundle.mount(bind(std::path::Path::new("rootfs/made"), "/again", &["bind"]));
    bundle.shell("cat /data/file /file; echo x > /made/x; cat /again/x; echo y > /file");
    let output = bundle.call(&["run", "one"]);
    assert_eq!(output.out, "found\nfound\nx\n", "{output:?}");
    assert!(output.err.contains("Read-only"), "{output:?}");
}

/// `mount -o remount` in the container must not make writable what the host has mounted read-only.
#[test]
#[ignore = "needs root"]
fn what_the_hosts_mount_denies_stays_denied() {
    let mut bundle = Bundle::new(&[]);
    bundle.own_users();
    bundle.capabilities(&["CAP_SYS_ADMIN"]);
    let volume = bundle.file("volume");
    fs::create_dir(&volume).expect("made");
    fs::set_permissions(&volume, fs::Permissions::from_mode(0o777)).expect("opened");
    let mount = |flags| nix::mount::mount(Some(&volume), &volume, None::<&str>, flags, None::<&str>);
    bundle.mount(json!({ "destination": "/volume", "source": volume, "options": ["bind"] }));
    bundle.shell("mount -o remount,bind,rw /volume; echo x > /volume/x && echo written");
    assert_eq!(bundle.ok(&["run", "one"]), "written\n", "the attack works");
    mount(MsFlags::MS_BIND).expect("bound on itself");
    mount(MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY).expect("read-only");
    let output = bundle.call(&["run", "one"]);
    nix::mount::umount(&volume).expect("taken off");
    assert!(output.out.is_empty() && output.err.contains("Read-only"), "{output:?}");
}
