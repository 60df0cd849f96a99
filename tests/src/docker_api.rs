//! Roster's Docker API, and its clients.

use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    cluster::repository,
    drive::{Output, Rctl},
    wait,
};

/// A running `rctl docker-api`, which is stopped on drop.
#[derive(Debug)]
pub struct DockerApi {
    directory: TempDir,
    server: Child,
}

impl DockerApi {
    pub fn start(cluster: &impl Rctl) -> Self {
        let directory = TempDir::new().expect("a directory");
        let socket = directory.path().join("docker.sock");
        let mut command = cluster.rctl_command(&["docker-api", "--request-timeout=3s", "--socket"]);
        let server = command.arg(&socket).stdout(Stdio::null()).spawn().expect("rctl starts");
        let api = Self { directory, server };
        wait::until("the socket", || socket.exists().then_some(()).ok_or("it is missing"));
        api
    }

    pub fn socket(&self) -> PathBuf {
        self.directory.path().join("docker.sock")
    }

    /// The directory in which [`Self::shell`] runs.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Runs a shell script, in which Docker's clients use this API.
    pub fn shell(&self, script: &str) -> Output {
        let mut command = Command::new("timeout");
        command.args(["300", "sh", "-ec", script]).current_dir(self.directory()).stdin(Stdio::null());
        command.env("DOCKER_HOST", format!("unix://{}", self.socket().display())).env("DOCKER_BUILDKIT", "0");
        command.env("DOCKER_CONFIG", self.directory()).output().expect("sh starts").into()
    }

    /// The output of a script that must succeed.
    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        let output = self.shell(script);
        assert_eq!(output.code, 0, "{script}: {output:?}");
        output.stdout
    }

    /// Each row is a script, its exit code, and a part of what it prints.
    #[track_caller]
    pub fn check(&self, rows: &[(&str, i32, &str)]) {
        let failure = |(script, code, text): &(&str, i32, &str)| {
            let output = self.shell(script);
            let fits = output.code == *code && (output.stdout.contains(text) || output.stderr.contains(text));
            (!fits).then(|| format!("{script}\n  expected {code} and {text:?}, got {output:?}\n"))
        };
        let failures: String = rows.iter().filter_map(failure).collect();
        assert!(failures.is_empty(), "{failures}");
    }
}

impl Drop for DockerApi {
    fn drop(&mut self) {
        if let Err(error) = self.server.kill().and_then(|()| self.server.wait()) {
            eprintln!("cannot stop rctl docker-api: {error}");
        }
    }
}

/// The path of a client that `.ci/run` has installed. Records a skip if it has not.
pub fn client(name: &str) -> Option<PathBuf> {
    let path = repository().join("target/tools/clients/bin").join(name);
    if !path.exists() {
        roster_util::testing::skip("needs clients of the Docker API from conda-forge");
        return None;
    }
    Some(path)
}

/// The script that uses dockerode, which `.ci/run` has installed. Records a skip if it has not.
pub fn dockerode_calls() -> Option<PathBuf> {
    let directory = repository().join("tests/dockerode");
    if !directory.join("node_modules").exists() {
        roster_util::testing::skip("needs dockerode: npm --prefix tests/dockerode ci");
        return None;
    }
    Some(directory.join("calls.js"))
}

/// The path of a program of Debian's `prometheus` package, which `.ci/run` has unpacked.
pub fn prometheus(program: &str) -> PathBuf {
    let path = repository().join("target/tools/debian/usr/bin").join(program);
    assert!(path.exists(), "{} is missing: `tests/run --step tools` unpacks it", path.display());
    path
}

/// Makes one request. Returns the status, which is 0 without a response, and the body.
pub fn request(socket: &Path, method: &str, path: &str, body: &str) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--max-time", "30", "--write-out", "\n%{http_code}", "--request", method, "--unix-socket"])
        .arg(socket);
    curl.args((!body.is_empty()).then_some(["--data-binary", body]).into_iter().flatten());
    let output = Output::from(curl.arg(format!("http://docker{path}")).output().expect("curl starts"));
    let (body, status) = output.stdout.rsplit_once('\n').expect("a status");
    (status.parse().expect("a number"), body.to_owned())
}

/// The JSON of a request that must succeed.
#[track_caller]
pub fn get(socket: &Path, path: &str) -> Value {
    let (status, body) = request(socket, "GET", path, "");
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).expect("JSON")
}
