//! External OCI runtimes (gVisor, crun, runc), for services that request one.
//!
//! The runtime gets a standard OCI bundle (see [`standard`]) and its own state directory below the task's bundle. Only
//! the five standard operations and `exec` are used.

use std::{
    fmt,
    io::{self, Read},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    str::FromStr,
    time::Duration,
};

use oci_spec::runtime::{LinuxDeviceCgroupBuilder, Mount, RootBuilder, Spec};
use roster_runtime::{
    container::{ANNOTATION_CREATE, ANNOTATION_INIT},
    error::{StartError, Step},
    process::user::Ids,
    sys,
};
use serde::{Deserialize, Serialize};

/// Maximum bytes read of a runtime's error output; the beginning is enough.
const MAX_ERROR_BYTES: usize = 4096;
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The command line of an external runtime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalRuntime {
    pub program: PathBuf,
    /// Arguments placed before the subcommand.
    pub args: Vec<String>,
}

impl FromStr for ExternalRuntime {
    type Err = String;

    /// `PROGRAM [ARGUMENT]...`
    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.split_whitespace().map(str::to_owned);
        let program = words.next().filter(|program| program.starts_with('/'));
        let program = program.ok_or("write NAME=PROGRAM with the program's absolute path")?.into();
        Ok(Self { program, args: words.collect() })
    }
}

impl fmt::Display for ExternalRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.program.display())
    }
}

/// The paths that an external runtime uses for one container.
#[derive(Clone, Debug)]
pub struct Places {
    /// The standard OCI bundle.
    pub(crate) bundle: PathBuf,
    state: PathBuf,
    log: PathBuf,
    pub(crate) pid_file: PathBuf,
    pub(crate) console: PathBuf,
    id: String,
}

impl Places {
    /// The paths for the container with this id and this Roster bundle.
    pub(crate) fn of(bundle: &Path, id: &str) -> Self {
        let dir = bundle.join("oci");
        Self {
            state: dir.join("state"),
            log: dir.join("log.json"),
            pid_file: dir.join("pid"),
            console: dir.join("console"),
            bundle: dir,
            id: id.to_owned(),
        }
    }

    /// Whether the runtime still has state for the container: a directory (runc) or files (runsc). Nothing else writes
    /// there.
    pub fn has_state(&self) -> bool {
        std::fs::read_dir(&self.state).is_ok_and(|mut entries| entries.next().is_some())
    }
}

impl ExternalRuntime {
    /// Builds `VERB [OPTION]... ID [REST]...`, with /dev/null as standard streams.
    pub(crate) fn command(&self, places: &Places, verb: &str, options: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.args).arg("--root").arg(&places.state).arg("--log").arg(&places.log);
        command.args(["--log-format", "json", verb]).args(options).arg(&places.id);
        command.env_clear().env("PATH", PATH).current_dir("/");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    /// Runs a subcommand to completion.
    pub fn call(&self, places: &Places, verb: &str, options: &[&str], rest: &[&str]) -> Result<(), StartError> {
        let mut command = self.command(places, verb, options);
        self.finish(places, verb, command.args(rest), None)
    }

    /// Runs a command from [`Self::command`] to completion. The error text comes from its log, or else from `stderr`,
    /// the read end of its standard error: a runtime that cannot parse its arguments writes no log.
    pub(crate) fn finish(
        &self,
        places: &Places,
        verb: &str,
        command: &mut Command,
        stderr: Option<&OwnedFd>,
    ) -> Result<(), StartError> {
        let step = || format!("{verb} the container with {self}");
        // Remove the old log, so that only this call's messages are reported.
        match std::fs::remove_file(&places.log) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error).step(step),
            _ => {}
        }
        let mut child = command.spawn().step(step)?;
        let status = child.wait().step(step)?;
        if status.success() {
            return Ok(());
        }
        let words = last_log_message(&places.log).or_else(|| stderr.and_then(written));
        Err(StartError::Step { step: step(), error: words.unwrap_or_else(|| status.to_string()) })
    }
}

/// Reads only what is in the pipe now, because a process left by the runtime may hold it open.
fn written(pipe: &OwnedFd) -> Option<String> {
    let mut text = vec![0; MAX_ERROR_BYTES];
    let length = match sys::wait_readable(pipe, Duration::ZERO) {
        Ok(true) => nix::unistd::read(pipe, &mut text).ok()?,
        _ => return None,
    };
    let text = String::from_utf8_lossy(&text[..length]).trim().to_owned();
    (!text.is_empty()).then_some(text)
}

/// The last message of a log in runc's format.
fn last_log_message(log: &Path) -> Option<String> {
    let mut text = Vec::new();
    std::fs::File::open(log).ok()?.take(MAX_ERROR_BYTES as u64).read_to_end(&mut text).ok()?;
    let text = String::from_utf8_lossy(&text).into_owned();
    let message = |line: &str| Some(serde_json::from_str::<serde_json::Value>(line).ok()?["msg"].as_str()?.to_owned());
    let last = text.lines().rev().find(|line| !line.trim().is_empty())?;
    Some(message(last).unwrap_or_else(|| last.to_owned()))
}

/// Converts the spec to one without Roster's extensions: the root is already mounted at `rootfs`, and the user is
/// numeric.
pub(crate) fn standard(mut spec: Spec, rootfs: &Path, ids: &Ids, home: &str) -> Result<Spec, StartError> {
    let unfit = |error: oci_spec::OciSpecError| StartError::Step {
        step: "write the bundle".to_owned(),
        error: error.to_string(),
    };
    if spec.annotations().as_ref().is_some_and(|annotations| annotations.contains_key(ANNOTATION_INIT)) {
        let reason = "`init` works only with Roster's own runtime: remove `init` or `runtime`";
        return Err(StartError::impossible("running an init under another runtime", reason));
    }
    if let Some(annotations) = spec.annotations_mut() {
        annotations.remove(ANNOTATION_CREATE);
    }
    let readonly = spec.root().as_ref().and_then(|root| root.readonly()).unwrap_or(false);
    spec.set_root(Some(RootBuilder::default().path(rootfs).readonly(readonly).build().map_err(unfit)?));
    let mounts = spec.mounts().iter().flatten().filter(|mount| mount.destination() != Path::new("/"));
    let mounts = mounts.cloned().map(plain).collect();
    spec.set_mounts(Some(mounts));
    deny_devices(&mut spec).map_err(unfit)?;
    if let Some(process) = spec.process_mut() {
        let mut user = process.user().clone();
        user.set_username(None);
        user.set_uid(ids.uid);
        user.set_gid(ids.gid);
        user.set_additional_gids(Some(ids.groups.clone()).filter(|groups| !groups.is_empty()));
        process.set_user(user);
        let mut env = process.env().clone().unwrap_or_default();
        if !env.iter().any(|variable| variable.starts_with("HOME=")) {
            env.push(format!("HOME={home}"));
        }
        process.set_env(Some(env));
    }
    Ok(spec)
}

/// Replaces recursive mount options, which are recent and not supported by every runtime.
fn plain(mut mount: Mount) -> Mount {
    let older = |word: String| match word.as_str() {
        "rnodev" => "nodev".to_owned(),
        "rro" => "ro".to_owned(),
        _ => word,
    };
    let is_dev = mount.destination() == Path::new("/dev");
    let options = mount.options().clone().unwrap_or_default().into_iter();
    mount.set_options(Some(options.map(older).filter(|word| !(is_dev && word == "nodev")).collect()));
    mount
}

/// Other runtimes create the nodes in `/dev`, so it cannot be `nodev`; the device cgroup denies unlisted devices
/// instead.
fn deny_devices(spec: &mut Spec) -> Result<(), oci_spec::OciSpecError> {
    let Some(linux) = spec.linux_mut() else { return Ok(()) };
    let mut resources = linux.resources().clone().unwrap_or_default();
    if resources.devices().as_ref().is_none_or(Vec::is_empty) {
        let all = LinuxDeviceCgroupBuilder::default().allow(false).access("rwm").build()?;
        resources.set_devices(Some(vec![all]));
    }
    linux.set_resources(Some(resources));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_comes_with_its_arguments() {
        let runtime: ExternalRuntime = "/usr/bin/crun --cgroup-manager disabled".parse().unwrap();
        assert_eq!(runtime.args, ["--cgroup-manager", "disabled"]);
        assert!("crun".parse::<ExternalRuntime>().is_err() && "".parse::<ExternalRuntime>().is_err());
    }

    #[test]
    fn the_standard_bundle_has_no_roster_extensions() {
        let spec: Spec = serde_json::from_value(serde_json::json!({
            "ociVersion": "1.0.2",
            "root": {"path": "rootfs", "readonly": true},
            "process": {"user": {"uid": 0, "gid": 0, "username": "root:,5"}, "cwd": "/", "args": ["x"]},
            "mounts": [
                {"destination": "/", "type": "overlay", "options": ["lowerdir=/l"]},
                {"destination": "/dev", "type": "tmpfs", "options": ["nosuid", "nodev"]},
                {"destination": "/data", "type": "bind", "source": "/d", "options": ["rbind", "rnodev", "rro"]},
            ],
            "linux": {},
            "annotations": {ANNOTATION_CREATE: "/d"},
        }))
        .unwrap();
        let user = serde_json::from_value(serde_json::json!({"uid": 0, "gid": 7, "additionalGids": [5]})).unwrap();
        let ids = Ids::of(&user).unwrap();
        let plain = serde_json::to_value(standard(spec, Path::new("/r"), &ids, "/home/x").unwrap()).unwrap();
        assert_eq!(plain["root"], serde_json::json!({"path": "/r", "readonly": true}));
        assert_eq!(plain["mounts"].as_array().unwrap().len(), 2);
        assert_eq!(plain["mounts"][0]["options"], serde_json::json!(["nosuid"]));
        assert_eq!(plain["mounts"][1]["options"], serde_json::json!(["rbind", "nodev", "ro"]));
        assert_eq!(plain["linux"]["resources"]["devices"][0]["allow"], false);
        assert_eq!(plain["process"]["user"], serde_json::json!({"uid": 0, "gid": 7, "additionalGids": [5]}));
        assert_eq!(plain["process"]["env"], serde_json::json!(["HOME=/home/x"]));
        assert_eq!(plain["annotations"], serde_json::json!({}));
    }
}
