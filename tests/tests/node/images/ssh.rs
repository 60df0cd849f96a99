//! `RUN --mount=type=ssh`, with the programs of OpenSSH.

use std::{fs, path::Path, process::Command};

use roster_tests::{cluster::Cluster, drive::Rctl};

use super::{built, directory_with};

/// Copies a program of this host and its libraries to the same paths below `root`.
fn bring(program: &str, root: &Path) {
    let libraries = Command::new("ldd").arg(program).output().expect("ldd");
    let libraries = String::from_utf8_lossy(&libraries.stdout).into_owned();
    let paths = libraries.split_whitespace().filter(|word| word.starts_with('/'));
    for path in [program].into_iter().chain(paths) {
        let target = root.join(path.trim_start_matches('/'));
        fs::create_dir_all(target.parent().expect("in the directory")).expect("made");
        fs::copy(path, target).expect("copied");
    }
}

#[test]
#[ignore = "needs root"]
fn steps_may_use_the_callers_keys_and_never_get_them() {
    let cluster = Cluster::start();
    let directory = directory_with(&[(
        "Dockerfile",
        "FROM roster-hello
COPY root /
RUN --mount=type=ssh,id=deploy /usr/bin/ssh-add -L > /keys; echo $SSH_AUTH_SOCK >> /keys
RUN --mount=type=ssh echo ${SSH_AUTH_SOCK-no agent} >> /keys
USER 7
RUN --mount=type=ssh,id=deploy,uid=7,target=/agent /usr/bin/ssh-add -l && ! /usr/bin/ssh-add -D
",
    )]);
    bring("/usr/bin/ssh-add", &directory.path().join("root"));
    let keys = tempfile::tempdir().expect("a directory");
    let key = keys.path().join("key");
    let made = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-C", "ann", "-f"]).arg(&key).status();
    assert!(made.expect("ssh-keygen").success());

    let agent = format!("deploy={}", key.display());
    built(&cluster, directory.path(), &["-t", "keys", "--ssh", &agent]);
    cluster.apply(
        "name: s\nservices:\n  s: {image: keys, user: '0', command: sleep inf, init: true, network_mode: none, \
         stop_grace_period: 1s}\n",
    );
    cluster.until_running(1);
    let public = fs::read_to_string(key.with_extension("pub")).expect("there");
    assert_eq!(cluster.ok(&["exec", "s", "cat", "/keys"]), format!("{public}/run/buildkit/ssh_agent.0\nno agent\n"));
    assert_eq!(cluster.ok(&["exec", "s", "sh", "-c", "ls -d /agent /run/buildkit 2>/dev/null || true"]), "");
    // The private key is neither in the image nor anywhere else on the node.
    let secret = fs::read_to_string(&key).expect("there");
    let secret = secret.lines().nth(2).expect("it has some lines");
    let found = Command::new("grep").args(["-rlF", secret]).arg(cluster.path("agent")).output().expect("grep");
    assert_eq!(found.stdout, b"");

    for (arguments, words) in [
        (&["--ssh", "default"][..], "no SSH agent is running"),
        (&["--ssh", "deploy=/none/there"], "cannot use /none/there for --ssh"),
        (&["--no-cache"], "the SSH agent deploy is missing: pass it with --ssh deploy"),
    ] {
        let text = "FROM roster-hello\nRUN --mount=type=ssh,id=deploy,required true\n";
        fs::write(directory.path().join("Dockerfile"), text).expect("written");
        let path = directory.path().to_string_lossy().into_owned();
        let output =
            cluster.rctl_command(&[&["build", &path], arguments].concat()).env_remove("SSH_AUTH_SOCK").output();
        let output = String::from_utf8_lossy(&output.expect("rctl").stderr).into_owned();
        assert!(output.contains(words), "{arguments:?}: {output}");
    }
    cluster.down();
}
