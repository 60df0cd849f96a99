//! Drives a cluster as users do: through `rctl`, waiting for the state that it reports.

use std::{
    fs,
    os::unix::process::ExitStatusExt,
    path::PathBuf,
    process::{self, Command},
};

use serde_json::Value;

use crate::wait;

/// A command's exit code and output.
#[derive(Debug)]
pub struct Output {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl From<process::Output> for Output {
    fn from(output: process::Output) -> Self {
        Self {
            code: output.status.code().unwrap_or_else(|| 128 + output.status.signal().unwrap_or(0)),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

pub trait Rctl {
    /// Builds an `rctl` command for this cluster.
    fn rctl_command(&self, arguments: &[&str]) -> Command;

    /// The path to which specs are written.
    fn spec_file(&self) -> PathBuf;

    /// The daemons' logs, for a failing test.
    fn logs(&self) -> String;

    fn rctl(&self, arguments: &[&str]) -> Output {
        self.rctl_command(arguments).output().expect("rctl can be started").into()
    }

    /// Runs `rctl` and asserts that it succeeds.
    #[track_caller]
    fn ok(&self, arguments: &[&str]) -> String {
        let output = self.rctl(arguments);
        assert_eq!(output.code, 0, "rctl {arguments:?} failed\n{}{}\n{}", output.stdout, output.stderr, self.logs());
        output.stdout
    }

    /// Writes a Compose file, applies it, and waits until it has converged.
    #[track_caller]
    fn apply(&self, spec: &str) -> String {
        let file = self.spec(spec);
        self.ok(&["apply", "--timeout=60s", "--settle=1s", &file.to_string_lossy()])
    }

    fn spec(&self, spec: &str) -> PathBuf {
        let file = self.spec_file();
        fs::write(&file, spec).expect("the directory is ours");
        file
    }

    /// `rctl ps -o json`, the current task of each slot.
    #[track_caller]
    fn tasks(&self) -> Vec<Value> {
        self.json(&["ps", "-o", "json"])
    }

    #[track_caller]
    fn all_tasks(&self) -> Vec<Value> {
        self.json(&["ps", "-a", "-o", "json"])
    }

    #[track_caller]
    fn json(&self, arguments: &[&str]) -> Vec<Value> {
        serde_json::from_str(&self.ok(arguments)).expect("rctl prints JSON")
    }

    /// Waits until there are `count` current tasks and all satisfy the predicate.
    #[track_caller]
    fn until_tasks(&self, what: &str, count: usize, predicate: impl Fn(&Value) -> bool) -> Vec<Value> {
        wait::until(what, || {
            let tasks = self.tasks();
            if tasks.len() == count && tasks.iter().all(&predicate) { Ok(tasks) } else { Err(tasks) }
        })
    }

    #[track_caller]
    fn until_running(&self, count: usize) -> Vec<Value> {
        self.until_tasks(&format!("{count} running tasks"), count, is_running)
    }
}

/// Whether the task is running, healthy and meant to run. A task that is about to be stopped does not count.
pub fn is_running(task: &Value) -> bool {
    task["state"] == "Running" && task["desired"] == "run" && matches!(task["health"].as_str(), None | Some("healthy"))
}

pub fn pid(task: &Value) -> u32 {
    task["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok()).unwrap_or_else(|| panic!("no pid: {task:#}"))
}
