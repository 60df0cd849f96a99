//! Docker for comparisons: a private dockerd with its own network namespace and directories.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use nix::{
    mount::{MntFlags, umount2},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;

use crate::{
    cluster::repository,
    leftovers,
    netns::Netns,
    processes::{run, wait_for},
};

#[derive(Debug)]
pub struct Dockerd {
    pub netns: Netns,
    /// Taken on drop, to remove the directory.
    root: Option<TempDir>,
    /// The parent of all its containers' cgroups.
    cgroup_parent: String,
    daemon: Child,
}

pub fn is_installed() -> bool {
    Command::new("dockerd").arg("--version").output().is_ok_and(|output| output.status.success())
}

impl Dockerd {
    /// Starts a daemon whose containers have no default network.
    pub fn start() -> Result<Self, String> {
        Self::start_with(&["--bridge=none"])
    }

    pub fn start_with_bridge() -> Result<Self, String> {
        Self::start_with(&[])
    }

    fn start_with(options: &[&str]) -> Result<Self, String> {
        let root = TempDir::with_prefix("roster-bench-docker-").map_err(|error| format!("a folder: {error}"))?;
        let netns = Netns::new().map_err(|error| format!("a network namespace: {error}"))?;
        let cgroup_parent = format!("roster-bench-docker-{}", roster_util::testing::unique_id());
        let path = |name: &str| root.path().join(name).display().to_string();
        let log = File::create(root.path().join("dockerd.log")).map_err(|error| format!("a log: {error}"))?;
        let daemon = netns
            .command("dockerd")
            .args(options)
            .args(["--iptables=false", "--storage-driver=overlay2"])
            .arg(format!("--data-root={}", path("data")))
            .arg(format!("--exec-root={}", path("exec")))
            .arg(format!("--pidfile={}", path("pid")))
            .arg(format!("--cgroup-parent=/{cgroup_parent}"))
            .arg(format!("--host=unix://{}", path("docker.sock")))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(|error| format!("cannot start dockerd: {error}"))?;
        let docker = Self { netns, root: Some(root), cgroup_parent, daemon };
        wait_for(|| docker.call(&["version"]).ok()).ok_or("dockerd does not answer")?;
        Ok(docker)
    }

    pub fn path(&self) -> &Path {
        self.root.as_ref().map_or(Path::new(""), TempDir::path)
    }

    pub fn socket(&self) -> PathBuf {
        self.path().join("docker.sock")
    }

    /// Loads the image `roster-hello`.
    pub fn load_hello(&self) -> Result<(), String> {
        let archive = self.path().join("hello.tar").display().to_string();
        run(Command::new(repository().join("deploy/hello/build")).arg(&archive))?;
        self.call(&["load", "--input", &archive]).map(drop)
    }

    pub fn call(&self, arguments: &[&str]) -> Result<String, String> {
        run(self.command("docker").args(arguments))
    }

    /// A command for a client program that connects to this daemon.
    pub fn command(&self, client: &str) -> Command {
        let mut command = self.netns.command(client);
        command.env("DOCKER_HOST", format!("unix://{}", self.socket().display()));
        command
    }
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        if let Err(error) = kill(Pid::from_raw(self.daemon.id().cast_signed()), Signal::SIGTERM) {
            eprintln!("cannot stop dockerd: {error}");
        }
        if let Err(error) = self.daemon.wait() {
            eprintln!("cannot wait for dockerd: {error}");
        }
        // Its namespace and layer mounts outlive the daemon.
        for mount in leftovers::mount_points(self.path()).iter().rev() {
            if let Err(error) = umount2(mount, MntFlags::MNT_DETACH) {
                eprintln!("cannot unmount {}: {error}", mount.display());
            }
        }
        if let Some(Err(error)) = self.root.take().map(TempDir::close) {
            eprintln!("cannot remove dockerd's folder: {error}");
        }
        for group in leftovers::cgroup_dirs(&self.cgroup_parent) {
            // Its builder creates a child cgroup in there.
            if let Err(error) = leftovers::remove_cgroup(&group) {
                eprintln!("cannot remove {}: {error}", group.display());
            }
        }
    }
}
