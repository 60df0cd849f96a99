//! The agent refuses to start on a kernel that cannot run its containers.

use std::process::Command;

#[test]
#[ignore = "needs root"]
fn the_error_names_the_running_kernel_and_the_minimum() {
    let dir = tempfile::tempdir().expect("tempdir");
    let (data, run) = (dir.path().join("data"), dir.path().join("run"));
    let mut agent = Command::new("timeout");
    // With this personality, uname(2) reports Linux 2.6.
    agent.args(["30", "unshare", "--net", "setarch", "--uname-2.6", env!("CARGO_BIN_EXE_roster-agent")]);
    let output = agent.arg("--data-dir").arg(&data).arg("--run-dir").arg(run).output().expect("it runs");
    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains("this host runs Linux 2.6,"), "{log}");
    assert!(log.contains("needs Linux 5.12 or newer: install a newer kernel and reboot"), "{log}");
    assert!(!data.exists(), "the agent changed the host before the check");
}
