//! Test harness: each test gets its own bundle, state directory and cgroup parent, all removed afterwards.

use std::{
    fs,
    io::Write,
    os::unix::fs::{PermissionsExt, chown, symlink},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) const DEADLINE: Duration = Duration::from_secs(90);
/// The host uid of root in a user namespace.
pub(crate) const USERS: u32 = 200_000;
static NEXT: AtomicU32 = AtomicU32::new(1);

pub(crate) struct Bundle {
    directory: TempDir,
    /// The path of the runtime binary.
    pub(crate) program: PathBuf,
    pub(crate) config: Value,
    cgroup: String,
}

/// The exit code and output of a runtime call.
#[derive(Debug)]
pub(crate) struct Said {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Bundle {
    /// Creates a bundle with busybox, its symlinks, and a minimal config.json.
    pub(crate) fn new(args: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let bin = directory.path().join("bundle/rootfs/bin");
        fs::create_dir_all(&bin).expect("made");
        fs::copy(roster_util::testing::busybox(), bin.join("busybox")).expect("copied");
        for name in ["sh", "cat", "echo", "sleep", "true", "id", "tty", "stty", "ls", "mount", "ps", "dd", "test"] {
            symlink("busybox", bin.join(name)).expect("linked");
        }
        fs::create_dir_all(directory.path().join("bundle/rootfs/etc")).expect("made");
        fs::write(directory.path().join("bundle/rootfs/etc/passwd"), "root:x:0:0::/root:/bin/sh\n").expect("written");
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let cgroup = format!("/roster-runtime-test-{}-{number}", roster_util::testing::unique_id());
        let all = json!([
            "CAP_AUDIT_WRITE",
            "CAP_CHOWN",
            "CAP_DAC_OVERRIDE",
            "CAP_KILL",
            "CAP_MKNOD",
            "CAP_NET_BIND_SERVICE",
            "CAP_SETGID",
            "CAP_SETUID",
            "CAP_SYS_CHROOT"
        ]);
        let mount = |destination: &str, kind: &str, options: &[&str]| json!({ "destination": destination, "type": kind, "source": kind, "options": options });
        let namespaces = ["pid", "network", "ipc", "uts", "mount"].map(|kind| json!({ "type": kind }));
        let config = json!({
            "ociVersion": "1.0.2",
            "process": {
                "args": args, "cwd": "/", "env": ["PATH=/bin"], "user": { "uid": 0, "gid": 0 },
                "capabilities": { "bounding": all, "effective": all, "permitted": all },
                "noNewPrivileges": true
            },
            "root": { "path": "rootfs" },
            "hostname": "box",
            "mounts": [
                mount("/proc", "proc", &["nosuid", "noexec", "nodev"]),
                mount("/dev", "tmpfs", &["nosuid", "mode=755", "size=65536k"]),
                mount("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
            ],
            "linux": {
                "cgroupsPath": format!("{cgroup}/one"),
                "resources": { "pids": { "limit": 64 }, "memory": { "limit": 67_108_864 } },
                "namespaces": namespaces
            }
        });
        Self { directory, program: env!("CARGO_BIN_EXE_roster-runtime").into(), config, cgroup }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.directory.path().join("bundle")
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn set(&mut self, pointer: &str, value: Value) {
        let (parent, key) = pointer.rsplit_once('/').expect("a pointer");
        self.config
            .pointer_mut(parent)
            .expect("there")
            .as_object_mut()
            .expect("an object")
            .insert(key.to_owned(), value);
    }

    pub(crate) fn shell(&mut self, script: &str) {
        self.set("/process/args", json!(["/bin/sh", "-c", script]));
    }

    /// Runs the script with the host's perl, which can make arbitrary syscalls.
    pub(crate) fn perl(&mut self, script: &str) {
        let root = self.path().join("rootfs");
        if !root.join("lib").is_symlink() {
            for (link, target) in [("lib", "usr/lib"), ("lib64", "usr/lib64")] {
                symlink(target, root.join(link)).expect("linked");
            }
            let mounts = self.config["mounts"].as_array_mut().expect("mounts");
            // arm64 has its loader in /usr/lib.
            let loader = Some("/usr/lib64").filter(|directory| Path::new(directory).exists());
            for place in ["/usr/lib", "/usr/bin/perl"].into_iter().chain(loader) {
                let options = ["rbind", "ro"];
                mounts.push(json!({ "destination": place, "type": "bind", "source": place, "options": options }));
            }
        }
        self.set("/process/args", json!(["/usr/bin/perl", "-e", script]));
    }

    /// Uses another cgroup, for a second container from this bundle.
    pub(crate) fn cgroup(&mut self, name: &str) {
        let path = format!("{}/{name}", self.cgroup);
        self.set("/linux/cgroupsPath", json!(path));
    }

    /// The number of processes in the cgroup, in the pids hierarchy.
    pub(crate) fn processes(&self, name: &str) -> usize {
        let below = |root: &str| PathBuf::from(format!("{root}{}/{name}/cgroup.procs", self.cgroup));
        let text = fs::read_to_string(below("/sys/fs/cgroup/pids"));
        let text = text.or_else(|_| fs::read_to_string(below("/sys/fs/cgroup")));
        text.map_or(0, |text| text.lines().count())
    }

    pub(crate) fn capabilities(&mut self, names: &[&str]) {
        self.set("/process/capabilities", json!({ "bounding": names, "effective": names, "permitted": names }));
    }

    /// Adds a user namespace whose root owns the container's files and can reach them.
    pub(crate) fn own_users(&mut self) {
        let range = json!([{ "containerID": 0, "hostID": USERS, "size": 65536 }]);
        self.set("/linux/uidMappings", range.clone());
        self.set("/linux/gidMappings", range);
        self.namespace("user", None);
        for path in [self.file(""), self.path()] {
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("opened");
        }
        chown(self.image(""), Some(USERS), Some(USERS)).expect("given away");
    }

    /// Adds a new namespace, or joins the one at `path`.
    pub(crate) fn namespace(&mut self, kind: &str, path: Option<&str>) {
        let all = self.config["linux"]["namespaces"].as_array_mut().expect("namespaces");
        all.retain(|namespace| namespace["type"] != kind);
        all.push(match path {
            Some(path) => json!({ "type": kind, "path": path }),
            None => json!({ "type": kind }),
        });
    }

    pub(crate) fn mount(&mut self, mount: Value) {
        self.config["mounts"].as_array_mut().expect("mounts").push(mount);
    }

    pub(crate) fn pid(&self, id: &str) -> u64 {
        let state: Value = serde_json::from_str(&self.ok(&["state", id])).expect("JSON");
        state["pid"].as_u64().expect("a pid")
    }

    pub(crate) fn image(&self, path: &str) -> PathBuf {
        self.path().join("rootfs").join(path)
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        fs::write(self.path().join("config.json"), self.config.to_string()).expect("written");
        let mut command = Command::new(&self.program);
        command.arg("--root").arg(self.file("state")).args(args).current_dir(self.path());
        command
    }

    /// Calls the runtime with pipes for its output. A container that outlives the call would keep them open: use
    /// `detached`.
    pub(crate) fn call(&self, args: &[&str]) -> Said {
        message(self.command(args).stdin(Stdio::null()).output().expect("it runs"))
    }

    pub(crate) fn ok(&self, args: &[&str]) -> String {
        let message = self.call(args);
        assert_eq!(message.code, 0, "{args:?}: {message:?}");
        message.out
    }

    pub(crate) fn refused(&self, args: &[&str]) -> String {
        let message = self.call(args);
        let code = if args[0] == "exec" { 255 } else { 1 };
        assert_eq!(message.code, code, "{args:?}: {message:?}");
        message.err
    }

    /// Calls the runtime with output to files, for a container that outlives the call.
    pub(crate) fn detached(&self, args: &[&str]) -> Said {
        let (out, err) = (self.file("out"), self.file("err"));
        let create = |path: &Path| fs::File::create(path).expect("a file");
        let mut call = self.command(args);
        let status = call.stdin(Stdio::null()).stdout(create(&out)).stderr(create(&err)).status().expect("it runs");
        let read = |path: &Path| fs::read_to_string(path).expect("a file");
        Said { code: status.code().unwrap_or(-1), out: read(&out), err: read(&err) }
    }

    pub(crate) fn spawn(&self, args: &[&str]) -> Child {
        let mut command = self.command(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs")
    }

    pub(crate) fn status(&self, id: &str) -> String {
        let state: Value = serde_json::from_str(&self.ok(&["state", id])).expect("JSON");
        state["status"].as_str().expect("a status").to_owned()
    }

    pub(crate) fn until(&self, id: &str, status: &str) {
        until(&format!("container {id} to be {status}"), || self.status(id) == status);
    }

    pub(crate) fn script(&self, name: &str, text: &str) -> PathBuf {
        let path = self.file(name);
        let mut file = fs::File::create(&path).expect("a file");
        writeln!(file, "#!/bin/sh\n{text}").expect("written");
        file.set_permissions(fs::Permissions::from_mode(0o755)).expect("made executable");
        path
    }
}

pub(crate) fn message(output: Output) -> Said {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Said { code: output.status.code().unwrap_or(-1), out: text(&output.stdout), err: text(&output.stderr) }
}

pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !holds() {
        assert!(Instant::now() < deadline, "still waiting for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

impl Drop for Bundle {
    fn drop(&mut self) {
        self.program = env!("CARGO_BIN_EXE_roster-runtime").into();
        let ids = message(self.command(&["list", "-q"]).output().expect("it runs")).out;
        for id in ids.lines() {
            let deleted = self.call(&["delete", "--force", id]);
            if deleted.code != 0 {
                eprintln!("cannot delete {id}: {deleted:?}");
            }
        }
        let roots = fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten();
        for root in roots.map(|entry| entry.path()).chain([PathBuf::from("/sys/fs/cgroup")]) {
            // The cgroup does not exist in unused hierarchies.
            let _ = fs::remove_dir(root.join(self.cgroup.trim_start_matches('/')));
        }
    }
}
