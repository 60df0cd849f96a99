//! `rctl` shows why a daemon on its host cannot start.

use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command},
};

use nix::fcntl::{Flock, FlockArg};
use roster_tests::{cluster::bin, wait};

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// A program that is configured through its environment, as the systemd units do it.
fn command(program: &str, directory: &Path) -> Command {
    let socket = directory.join("controller.sock");
    let mut command = Command::new(bin(program));
    command.env_clear().env("HOME", directory).env("ROSTER_ENDPOINT", format!("unix://{}", socket.display()));
    command.env("ROSTER_CONTROLLER_SOCKET", socket).env("ROSTER_CONTROLLER_DATA_DIR", directory.join("data"));
    command.env("ROSTER_CONTROLLER_METRICS", "none").env("ROSTER_RUN_DIR", directory.join("run"));
    command.env("ROSTER_DATA_DIR", directory.join("agent"));
    command
}

fn exit_code(command: &mut Command) -> Option<i32> {
    command.output().unwrap().status.code()
}

/// The standard error of `rctl node ls`, as `Err` if the command failed.
fn node_ls(directory: &Path) -> Result<String, String> {
    let output = command("rctl", directory).args(["node", "ls", "--request-timeout=1s"]).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    if output.status.success() { Ok(stderr) } else { Err(stderr) }
}

#[test]
#[ignore = "needs root"]
fn a_controllers_exit_reason_is_shown_until_it_runs_again() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let controller = || command("roster-controller", directory);
    assert_eq!(exit_code(controller().env("ROSTER_CONTROLLER_HEARTBEAT", "often")), Some(2));
    assert_eq!(exit_code(controller().arg("--mistyped")), Some(2));
    let error = node_ls(directory).unwrap_err();
    assert!(error.contains("'often'") && error.contains("roster.env") && !error.contains("Start one"), "{error}");

    fs::write(directory.join("data"), "not a directory").unwrap();
    assert_eq!(exit_code(&mut controller()), Some(1));
    let error = node_ls(directory).unwrap_err();
    assert!(error.contains("controller last exited with an error: cannot create --data-dir"), "{error}");

    fs::remove_file(directory.join("data")).unwrap();
    let running = KillOnDrop(controller().spawn().unwrap());
    wait::until("the reason to be cleared", || {
        node_ls(directory).and_then(|stderr| if stderr.contains("last exited") { Err(stderr) } else { Ok(()) })
    });
    assert_eq!(exit_code(&mut controller()), Some(1), "a second controller is refused");
    drop(running);
    let error = node_ls(directory).unwrap_err();
    assert!(error.contains("Start one") && !error.contains("last exited"), "{error}");
}

#[test]
#[ignore = "needs root"]
fn an_agents_exit_reason_is_shown_with_and_without_a_controller() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let agent = || command("roster-agent", directory);
    assert_eq!(exit_code(agent().env("ROSTER_KEEP_FAILED", "many")), Some(2));
    let error = node_ls(directory).unwrap_err();
    assert!(error.contains("agent last exited with an error: invalid value 'many'"), "{error}");

    // The agent reads this file before it changes anything on the host.
    assert_eq!(exit_code(agent().env("ROSTER_REGISTRY_CA", directory.join("missing.pem"))), Some(1));
    // Neither a subcommand nor a second agent replaces the reason.
    assert_eq!(exit_code(agent().arg("clean").env("ROSTER_KEEP_FAILED", "many")), Some(2));
    let _lock = Flock::lock(File::open(directory.join("run/lock")).unwrap(), FlockArg::LockExclusive).unwrap();
    assert_eq!(exit_code(&mut agent()), Some(1));

    let _controller = KillOnDrop(command("roster-controller", directory).spawn().unwrap());
    let warning = wait::until("the controller to respond", || node_ls(directory));
    assert!(warning.contains("agent last exited") && warning.contains("missing.pem"), "{warning}");
}
