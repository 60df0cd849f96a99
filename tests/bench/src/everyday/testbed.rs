//! A lab of two hosts and its peers, and the shell scripts that are timed on them.

use std::{
    error::Error,
    fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Mutex, MutexGuard},
    time::Instant,
};

use roster_tests::{
    cluster::repository,
    docker_api::DockerApi,
    dockerd::{self, Dockerd},
    lab::{
        cluster::{TestCluster, programs},
        path_with,
    },
    netns::Netns,
};
use tempfile::TempDir;

use super::{
    samples::{Samples, Work},
    side::Side,
};
use crate::report::Row;

pub(super) type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const SCRIPT_TIMEOUT_SECONDS: &str = "600";
/// Samples per round of a command that changes nothing.
const REPETITIONS: usize = 3;

/// The same work as a shell script for each side.
///
/// A script runs in its side's own directory, whose name is thus that of its Compose project. `$CLI` is `rctl` or
/// `docker`, and `$NAME` is a name for containers and images that no other side uses.
pub(super) type Scripts = Vec<(Side, String)>;

#[derive(Debug)]
pub(super) struct Testbed {
    /// Before the cluster, so that it stops first.
    api: DockerApi,
    pub(super) cluster: TestCluster,
    /// The network of all clients, which has no route to a registry.
    pub(super) network: Netns,
    dockerd: Option<Dockerd>,
    /// The hosts cannot see this directory, as they cannot see a laptop's disk.
    files: TempDir,
    with_peers: bool,
    samples: Mutex<Samples>,
}

/// A script that works with rctl and with Docker's client.
pub(super) fn on_all(script: &str) -> Scripts {
    rctl_and_docker(script, script)
}

/// `docker` runs against the Docker API and against dockerd.
pub(super) fn rctl_and_docker(rctl: &str, docker: &str) -> Scripts {
    vec![(Side::Rctl, rctl.to_owned()), (Side::Api, docker.to_owned()), (Side::Docker, docker.to_owned())]
}

pub(super) fn rctl_and_compose(rctl_arguments: &str, compose_arguments: &str) -> Scripts {
    rctl_and_docker(&format!("rctl {rctl_arguments}"), &format!("$COMPOSE --progress quiet {compose_arguments}"))
}

pub(super) fn rctl_and(peer: Side, rctl: &str, theirs: &str) -> Scripts {
    vec![(Side::Rctl, rctl.to_owned()), (peer, theirs.to_owned())]
}

pub(super) fn only(side: Side, script: &str) -> Scripts {
    vec![(side, script.to_owned())]
}

impl Testbed {
    pub(super) fn start(with_peers: bool) -> Result<Self> {
        let files = TempDir::with_prefix("roster-bench-files-")?;
        let mut dockerd = None;
        if with_peers && dockerd::is_installed() {
            if !compose_program().exists() {
                return Err("Compose is missing: `tests/run --ci --step tools` installs it".into());
            }
            dockerd.insert(Dockerd::start_with_bridge()?).load_hello()?;
        }
        let cluster = TestCluster::up_with(2, 1, &programs(), |cluster| {
            let result = cluster.lab.separate_files(files.path());
            cluster.done(result);
        });
        let api = DockerApi::start(&cluster);
        let network = cluster.lab.operator()?;
        Ok(Self { api, cluster, network, dockerd, files, with_peers, samples: Mutex::default() })
    }

    pub(super) fn finish(self) -> Vec<Row> {
        let rows = self.samples().rows();
        drop(self.api);
        self.cluster.down();
        rows
    }

    pub(super) fn samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().expect("no panic under this lock")
    }

    /// The directory that contains those of the sides.
    pub(super) fn files(&self) -> &Path {
        self.files.path()
    }

    pub(super) fn directory(&self, side: Side) -> io::Result<PathBuf> {
        let directory = self.files().join(side.name());
        fs::create_dir_all(&directory)?;
        Ok(directory)
    }

    /// Writes the file for rctl and for both of Docker's sides.
    pub(super) fn write(&self, name: &str, content: &str) -> Result {
        for side in [Side::Rctl, Side::Api, Side::Docker] {
            fs::write(self.directory(side)?.join(name), content)?;
        }
        Ok(())
    }

    /// Runs the scripts without recording their times.
    pub(super) fn run(&self, scripts: &Scripts) -> Result {
        for (side, script) in scripts.iter().filter(|(side, _)| self.has(*side)) {
            self.run_script(*side, script)?;
        }
        Ok(())
    }

    /// Takes one sample of each side.
    pub(super) fn time(&self, work: &Work, scripts: &Scripts) -> Result {
        for (side, script) in scripts.iter().filter(|(side, _)| self.has(*side)) {
            self.time_call(work, *side, || self.run_script(*side, script))?;
        }
        Ok(())
    }

    pub(super) fn time_repeatedly(&self, work: &Work, scripts: &Scripts) -> Result {
        (0..REPETITIONS).try_for_each(|_| self.time(work, scripts))
    }

    pub(super) fn time_call(&self, work: &Work, side: Side, call: impl FnOnce() -> Result) -> Result {
        let began = Instant::now();
        call()?;
        let milliseconds = began.elapsed().as_secs_f64() * 1e3;
        eprintln!("bench: {}: {}: {milliseconds:.0} ms", side.name(), work.name);
        self.samples().add_time(work, side, milliseconds);
        Ok(())
    }

    /// A command with the side's directory and variables.
    pub(super) fn command(&self, side: Side, program: &str) -> Result<Command> {
        let socket = match &self.dockerd {
            Some(dockerd) if side == Side::Docker => dockerd.socket(),
            _ => self.api.socket(),
        };
        let mut command = self.network.command(program);
        command.current_dir(self.directory(side)?).envs(self.cluster.lab.environment());
        command.env("PATH", path_with(&programs())).env("HOME", self.files().join("home"));
        command.env("DOCKER_HOST", format!("unix://{}", socket.display())).env("COMPOSE", compose_program());
        command.env("CLI", if side == Side::Rctl { "rctl" } else { "docker" });
        command.env("NAME", format!("bench-{}", side.name()));
        Ok(command)
    }

    fn has(&self, side: Side) -> bool {
        match side {
            Side::Rctl | Side::Page => true,
            // Docker's client is installed with dockerd.
            Side::Api | Side::Docker => self.dockerd.is_some(),
            Side::Rsync | Side::Tar => self.with_peers,
        }
    }

    /// The script's output is read from a pipe, as by a user's next command.
    fn run_script(&self, side: Side, script: &str) -> Result {
        let errors = tempfile::NamedTempFile::new()?;
        let mut command = self.command(side, "timeout")?;
        command.args([SCRIPT_TIMEOUT_SECONDS, "sh", "-ec", script]);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors.reopen()?).spawn()?;
        let mut output = io::BufReader::with_capacity(1 << 20, child.stdout.take().expect("stdout is a pipe"));
        io::copy(&mut output, &mut io::sink())?;
        let status = child.wait()?;
        if !status.success() {
            return Err(format!("{}: {script}: {status}: {}", side.name(), fs::read_to_string(&errors)?).into());
        }
        Ok(())
    }
}

fn compose_program() -> PathBuf {
    repository().join("target/tools/clients/bin/docker-compose")
}
