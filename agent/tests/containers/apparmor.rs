//! The default AppArmor profile keeps the host's profiles out of containers, and restricts nothing itself.

use std::{
    fs,
    io::Write,
    path::Path,
    process::{Command, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures::StreamExt;
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use roster_agent_builder::Builder;
use roster_agent_containers::Exit;
use roster_agent_image::{Digest, ImageStore, host_platform};
use roster_agent_network::{Network, NetworkConfig};
use roster_model::spec::{PidMode, Rights, Seccomp, TaskSpec};
use roster_proto::wire::{self, build_event::Event};
use roster_util::testing::skip;
use serde_json::json;
use tracing::instrument::WithSubscriber;

use crate::harness::{DEADLINE, Host, sh, task};

const SECURITYFS: &str = "/sys/kernel/security/apparmor";
/// The host's profile for this path denies reading /etc/passwd.
const PROGRAM: &str = "/roster-apparmor-test/cat";
const HOST_PROFILE: &str = "profile roster-test /roster-apparmor-test/cat { file, signal, deny /etc/passwd r, }";
/// Prints the program's profile, and whether it can read the file.
const SCRIPT: &str = "/roster-apparmor-test/cat /proc/self/attr/apparmor/current; \
                      /roster-apparmor-test/cat /etc/passwd > /dev/null 2>&1 && echo allowed || echo denied";
const WITH_DEFAULT: &str = "roster-default (enforce)\nallowed\n";
const WITH_HOST_PROFILE: &str = "roster-test (enforce)\ndenied\n";

/// Profiles are global, so these tests run one at a time.
static PROFILES: Mutex<()> = Mutex::new(());

/// Loads the host's profile for `PROGRAM`, and unloads it on drop.
struct HostProfile {
    _lock: MutexGuard<'static, ()>,
}

impl HostProfile {
    /// `None` outside `tests/vm`: these tests unload the default profile, which real containers may be using.
    fn load() -> Option<Self> {
        if std::env::var_os("ROSTER_TEST_APPARMOR").is_none() {
            skip("needs a disposable host with AppArmor");
            return None;
        }
        let lock = PROFILES.lock().unwrap_or_else(PoisonError::into_inner);
        let mut parser = Command::new("apparmor_parser").arg("-rK").stdin(Stdio::piped()).spawn().expect("the parser");
        parser.stdin.take().expect("piped").write_all(HOST_PROFILE.as_bytes()).expect("written");
        assert!(parser.wait().expect("it exits").success());
        Some(Self { _lock: lock })
    }
}

impl Drop for HostProfile {
    fn drop(&mut self) {
        unload("roster-test");
    }
}

/// Does what `aa-remove-unknown` does.
fn unload(profile: &str) {
    fs::write(Path::new(SECURITYFS).join(".remove"), profile).expect("the profile is loaded");
}

fn host_with_program() -> Host {
    let host = Host::new();
    let program = host.layer().join(&PROGRAM[1..]);
    fs::create_dir(program.parent().expect("a directory")).expect("created");
    fs::copy(roster_util::testing::busybox(), program).expect("copied");
    host
}

fn with_rights(script: &str, rights: Rights) -> TaskSpec {
    TaskSpec { rights, ..sh(script) }
}

async fn exec(host: &Host, name: &str) -> String {
    let command = ["/bin/sh", "-c", SCRIPT].map(str::to_owned);
    let probed = host.containers.probe(&task(name), &command, DEADLINE).await.expect("the command starts");
    assert_eq!(probed.code, Some(0), "{}", probed.output);
    probed.output
}

#[tokio::test]
#[ignore = "needs root"]
async fn host_profiles_attach_only_without_the_default_profile() {
    let Some(_profile) = HostProfile::load() else { return };
    let host = host_with_program();
    let named = |profile: &str| Rights { apparmor: Some(profile.to_owned()), ..Rights::default() };
    let script = format!("{SCRIPT}; echo end; sleep 1000");
    for (name, rights, init, expected) in [
        ("default", Rights::default(), false, WITH_DEFAULT),
        ("init", Rights::default(), true, WITH_DEFAULT),
        ("setuid", Rights { no_new_privileges: Some(false), ..Rights::default() }, false, WITH_DEFAULT),
        ("unconfined", named("unconfined"), false, WITH_HOST_PROFILE),
        ("named", named("roster-test"), false, WITH_HOST_PROFILE),
        ("privileged", Rights { privileged: true, ..Rights::default() }, false, WITH_HOST_PROFILE),
        ("hostpid", Rights { pid: PidMode::Host, ..Rights::default() }, false, WITH_HOST_PROFILE),
        ("chosen", Rights { privileged: true, ..named("roster-default") }, false, WITH_DEFAULT),
    ] {
        host.start(name, TaskSpec { init, ..with_rights(&script, rights) }).await.expect(name);
        assert_eq!(host.output(name, "end\n").await, format!("{expected}end\n"), "{name}");
        assert_eq!(exec(&host, name).await, expected, "exec in {name}");
        host.containers.remove(&task(name)).await.expect("removed");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_default_profile_allows_what_an_unconfined_container_may_do() {
    let Some(_profile) = HostProfile::load() else { return };
    let host = Host::new();
    let script = "set -ex; cat /proc/self/attr/apparmor/current > /dev/stdout
        echo data > /tmp/a; busybox ln /tmp/a /tmp/b; exec 3< /tmp/a; rm /tmp/a /tmp/b; cat /proc/self/fd/3
        sleep 1000 & cat /proc/$!/environ > /dev/null; kill $!
        ip link set lo up; busybox ping -c 1 127.0.0.1 > /dev/null; touch /dev/mqueue/queue
        busybox unshare -U -r true; busybox unshare -m -n true
        mkdir /new; mount -t tmpfs none /new; mount -o remount,size=8m /new; mount --make-private /new
        mkdir /new/old /new/bin; mount --bind /bin /new/bin
        sh -c 'echo exec unconfined > /proc/self/attr/apparmor/exec; exec cat /proc/self/attr/apparmor/current'
        busybox pivot_root /new /new/old; busybox umount -l /old; echo end";
    let rights = Rights {
        cap_add: ["ALL".to_owned()].into(),
        seccomp: Seccomp::Unconfined,
        no_new_privileges: Some(false),
        ..Rights::default()
    };
    let (how, log) = host.script("t1", with_rights(script, rights)).await;
    assert_eq!(how, Exit::Code(0), "{log}");
    for expected in ["roster-default (enforce)", "data", "unconfined", "end"] {
        assert!(log.lines().any(|line| line == expected), "{expected}: {log}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_unloaded_profile_is_loaded_again() {
    let Some(_profile) = HostProfile::load() else { return };
    let host = host_with_program();
    host.start("old", sh("echo up; sleep 1000")).await.expect("started");
    host.output("old", "up").await;
    unload("roster-default");
    assert_eq!(exec(&host, "old").await, WITH_DEFAULT);
    unload("roster-default");
    assert_eq!(host.script("new", sh(SCRIPT)).await, (Exit::Code(0), WITH_DEFAULT.to_owned()));
}

#[tokio::test]
#[ignore = "needs root"]
async fn without_a_parser_containers_run_and_the_agent_warns_once() {
    let Some(_profile) = HostProfile::load() else { return };
    // Only this thread, and the threads that it starts, see the mounts below.
    unshare(CloneFlags::CLONE_NEWNS).expect("root");
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("private");
    let host = host_with_program();
    host.start("old", sh("echo up; sleep 1000")).await.expect("started");
    host.output("old", "up").await;
    unload("roster-default");
    mount(Some("tmpfs"), "/usr/sbin", Some("tmpfs"), MsFlags::empty(), none).expect("the parser is hidden");
    // The tests of other modules may load the profile again at any time.
    mount(Some("/dev/null"), &Path::new(SECURITYFS).join("profiles"), none, MsFlags::MS_BIND, none).expect("hidden");

    let path = host.dir.path().join("agent.log");
    let subscriber = tracing_subscriber::fmt().with_writer(fs::File::create(&path).expect("created")).finish();
    let run = async {
        assert_eq!(host.script("new", sh(SCRIPT)).await, (Exit::Code(0), WITH_HOST_PROFILE.to_owned()));
        let output = exec(&host, "old").await;
        assert!(output.ends_with("allowed\n") || output.ends_with("denied\n"), "{output}");
    };
    run.with_subscriber(subscriber).await;
    let log = fs::read_to_string(path).expect("read");
    assert_eq!(log.matches("cannot load the AppArmor profile roster-default").count(), 1, "{log}");
    assert!(log.contains("install the package apparmor"), "{log}");
}

/// The layer as the image `base:1`, in the format of `docker save`.
fn image_archive(layer: &Path) -> Vec<u8> {
    let mut files = tar::Builder::new(Vec::new());
    files.follow_symlinks(false);
    files.append_dir_all(".", layer).expect("archived");
    let layer = files.into_inner().expect("finished");
    let rootfs = json!({"type": "layers", "diff_ids": [Digest::of(&layer).to_string()]});
    let config = json!({"architecture": host_platform().architecture, "os": "linux", "rootfs": rootfs}).to_string();
    let manifest = json!([{"Config": "config.json", "RepoTags": ["base:1"], "Layers": ["layer.tar"]}]).to_string();
    let mut archive = tar::Builder::new(Vec::new());
    for (name, data) in
        [("layer.tar", &*layer), ("config.json", config.as_bytes()), ("manifest.json", manifest.as_bytes())]
    {
        let mut header = tar::Header::new_gnu();
        header.set_size(data.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        archive.append_data(&mut header, name, data).expect("archived");
    }
    archive.into_inner().expect("finished")
}

#[test]
#[ignore = "needs root"]
fn a_build_step_has_the_default_profile() {
    let Some(_profile) = HostProfile::load() else { return };
    // The builder needs a bridge. The runtime's threads inherit the namespace.
    unshare(CloneFlags::CLONE_NEWNET).expect("root");
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let mut host = host_with_program();
        let images = ImageStore::open(&host.dir.path().join("images")).expect("opened");
        images.load(&*image_archive(host.layer())).await.expect("loaded");
        let network = Network::open(NetworkConfig {
            saved_key: None,
            bridge: "roster0".to_owned(),
            subnet: "10.200.0.0/24".parse().expect("a subnet"),
            run_dir: host.config.run_dir.clone(),
            table: "roster".to_owned(),
            dns: Vec::new(),
            advertise: None,
            fast_path: false,
            name_server: Vec::new(),
            proxy: Vec::new(),
        });
        let builder = Builder::open(host.config.clone(), Arc::new(images), Arc::new(network.await.expect("opened")));
        // The host removes this cgroup on drop.
        host.config.cgroup_parent = roster_agent_builder::cgroup_parent(&host.config.cgroup_parent);
        let dockerfile = format!("FROM base:1\nRUN --network=none {SCRIPT}\n");
        let order = wire::BuildOrder { dockerfile, ..Default::default() };
        let (sender, mut events) = tokio::sync::mpsc::channel(100);
        let builder = Arc::new(builder.expect("opened"));
        builder.build(order, futures::stream::pending().boxed(), sender).await.expect("built");
        let mut output = Vec::new();
        while let Ok(event) = events.try_recv() {
            match event.event {
                Some(Event::Output(printed)) => output.extend(printed.data),
                Some(Event::Failed(failure)) => panic!("{failure:?}"),
                _ => {}
            }
        }
        assert_eq!(String::from_utf8_lossy(&output), WITH_DEFAULT);
    });
}
