//! Builds from git repositories on a server in the cluster's network.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
};

use roster_tests::{cluster::Cluster, drive::Rctl, wait};

use super::{built, directory_with, no_traces};

const SERVER: &str = "git://127.0.0.1/";

/// Killed on drop.
struct Server(Child);

impl Server {
    fn start(cluster: &Cluster, directory: &Path) -> Self {
        // Run git-daemon directly, because killing `git daemon` would leave it behind.
        let programs = Command::new("git").arg("--exec-path").output().expect("git").stdout;
        let programs = String::from_utf8(programs).expect("text");
        let mut daemon = cluster.netns.command(Path::new(programs.trim()).join("git-daemon"));
        daemon.args(["--reuseaddr", "--listen=127.0.0.1", "--export-all"]);
        daemon.arg(format!("--base-path={}", directory.display())).stderr(Stdio::null());
        // The daemon runs as root, but the repositories may belong to another user.
        daemon.env("GIT_CONFIG_COUNT", "1").env("GIT_CONFIG_KEY_0", "safe.directory").env("GIT_CONFIG_VALUE_0", "*");
        let server = Self(daemon.spawn().expect("git"));
        wait::until("the repositories' server", || {
            let listed =
                cluster.netns.command("git").args(["ls-remote", &format!("{SERVER}app")]).output().expect("git");
            if listed.status.success() { Ok(()) } else { Err(listed) }
        });
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Errors are ignored, because it may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn git(repository: &Path, arguments: &[&str]) -> String {
    let own = ["-c", "user.name=ann", "-c", "user.email=ann@example.com", "-c", "init.defaultBranch=main"];
    let output = Command::new("git").current_dir(repository).args(own).args(arguments).output().expect("git");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text").trim().to_owned()
}

/// Commits all files and tags the commit.
fn commit(repository: &Path, tag: &str) -> String {
    git(repository, &["add", "."]);
    git(repository, &["commit", "--quiet", "--message", tag]);
    git(repository, &["tag", tag]);
    git(repository, &["rev-parse", "HEAD"])
}

#[test]
#[ignore = "needs root"]
fn repositories_are_built_from_and_added() {
    let cluster = Cluster::start();
    let served = directory_with(&[
        ("app/web/Dockerfile", "FROM roster-hello\nCOPY . /web\n"),
        ("app/web/run", "#!/bin/sh"),
        ("app/web/text", "one"),
        ("app/README", "read"),
    ]);
    let app = served.path().join("app");
    let program = app.join("web/run");
    fs::set_permissions(program, std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("set");
    git(&app, &["init", "--quiet"]);
    let first = commit(&app, "v1");
    fs::write(app.join("web/text"), "two").expect("written");
    commit(&app, "v2");
    let _server = Server::start(&cluster, served.path());
    let run = |image: &str, command: &str| {
        cluster.apply(&format!(
            "name: g\nservices:\n  g: {{image: '{image}', command: sleep inf, init: true, network_mode: none, \
             stop_grace_period: 1s}}\n"
        ));
        cluster.until_running(1);
        cluster.ok(&["exec", "g", "sh", "-c", command])
    };

    built(&cluster, Path::new(&format!("{SERVER}app#v1:web")), &["-t", "web:1"]);
    assert_eq!(
        run("web:1", "cd /web; ls -A; cat text; stat -c ' %a %u' run text"),
        "Dockerfile\nrun\ntext\none 755 0\n 644 0\n"
    );
    built(&cluster, Path::new(&format!("{SERVER}app")), &["-t", "web:2", "-f", "web/Dockerfile"]);
    assert_eq!(run("web:2", "cat /web/web/text /web/README"), "tworead");

    let directory = directory_with(&[]);
    let build = |text: &str| {
        fs::write(directory.path().join("Dockerfile"), format!("FROM roster-hello\n{text}\n")).expect("written");
        cluster.rctl(&["build", "-t", "added", &directory.path().to_string_lossy()])
    };
    let adds = format!(
        "ADD --checksum={} {SERVER}app#v1 /one\nADD --chown=7:8 {SERVER}app#main:web /two\nADD --keep-git-dir {SERVER}app /git",
        &first[..12]
    );
    let printed = build(&adds);
    assert_eq!(printed.code, 0, "{printed:?}");
    let seen = run("added", "cat /one/web/text /two/text; stat -c ' %u:%g' /two/text; ls -dA /*/.git");
    assert_eq!(seen, "onetwo 7:8\n/git/.git\n");
    // First with unchanged repositories, then after a new commit.
    let again = build(&adds).stderr;
    assert_eq!(again.matches("cached").count(), 3, "{again}");
    fs::write(app.join("web/text"), "three").expect("written");
    commit(&app, "v3");
    let changed = build(&adds).stderr;
    assert_eq!(changed.matches("cached").count(), 1, "{changed}");

    for (text, words) in [
        (format!("ADD {SERVER}app#none /x"), "has no branch or tag none"),
        (format!("ADD {SERVER}none /x"), "git ls-remote"),
        (format!("ADD {SERVER}app#v1:none /x"), "has no directory none"),
        (format!("ADD --checksum=0123456789 {SERVER}app /x"), "does not match --checksum"),
        (format!("ADD {SERVER}app#main:../x /x"), "the directory must be inside the repository"),
    ] {
        let printed = build(&text);
        assert!(printed.code == 1 && printed.stderr.contains(words), "{text}: {printed:?}");
    }
    // Only the base image names the repository, so an option must allow it.
    assert_eq!(build(&format!("ONBUILD ADD {SERVER}app /x")).code, 0);
    let child = super::directory_with(&[("Dockerfile", "FROM added\nRUN test -f /x/README\n")]);
    let printed = cluster.rctl(&["build", &child.path().to_string_lossy()]);
    assert!(printed.code == 1 && printed.stderr.contains("neither the Dockerfile nor an option names"), "{printed:?}");
    built(&cluster, child.path(), &["--build-context", &format!("app={SERVER}app")]);
    let printed = cluster.rctl(&["build", "https://127.0.0.1/app.tar.gz"]);
    assert!(printed.code == 1 && printed.stderr.contains("neither a directory nor a git repository"), "{printed:?}");
    no_traces(&cluster);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_build_from_a_hook_leaves_the_hooks_repository_unchanged() {
    let cluster = Cluster::start();
    let top = directory_with(&[("app/Dockerfile", "FROM roster-hello\n"), ("live/main", "code")]);
    let live = top.path().join("live");
    for repository in [&top.path().join("app"), &live] {
        git(repository, &["init", "--quiet"]);
        commit(repository, "v1");
    }
    let _server = Server::start(&cluster, top.path());
    let contents = || ["main", ".git/HEAD", ".git/index", ".git/config"].map(|name| fs::read(live.join(name)).ok());
    let before = contents();
    for variables in [
        &[("GIT_DIR", ".git"), ("GIT_WORK_TREE", ".")][..],
        &[("GIT_INDEX_FILE", ".git/index")],
        &[("GIT_OBJECT_DIRECTORY", ".git/objects"), ("GIT_QUARANTINE_PATH", ".git/objects")],
    ] {
        let mut rctl = cluster.rctl_command(&["build", &format!("{SERVER}app")]);
        rctl.current_dir(&live).envs(variables.iter().map(|(name, path)| (name, live.join(path))));
        let output = rctl.output().expect("rctl");
        assert!(contents() == before, "{variables:?} changed the repository");
        assert!(output.status.success(), "{variables:?}: {output:?}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_query_of_a_url_selects_what_is_added() {
    let cluster = Cluster::start();
    let served = directory_with(&[("app/web/text", "one"), ("lib/code", "")]);
    let [app, lib] = ["app", "lib"].map(|name| served.path().join(name));
    git(&lib, &["init", "--quiet"]);
    commit(&lib, "v1");
    git(&app, &["init", "--quiet"]);
    git(&app, &["-c", "protocol.file.allow=always", "submodule", "add", "../lib"]);
    let first = commit(&app, "v1");
    fs::write(app.join("web/text"), "two").expect("written");
    commit(&app, "v2");
    let _server = Server::start(&cluster, served.path());
    let context = |query: &str, check: &str| {
        directory_with(&[("Dockerfile", &format!("FROM roster-hello\nADD {SERVER}app?{query} /src\nRUN {check}\n"))])
    };
    for (query, check) in [
        ("branch=main", "grep two /src/web/text && test -f /src/lib/code && test ! -e /src/lib/.git"),
        ("branch=main&submodules=false", "test ! -e /src/lib/code"),
        ("tag=v1&subdir=web", "grep one /src/text"),
        (&format!("commit={first}&keep-git-dir=true"), "grep one /src/web/text && test -d /src/.git"),
    ] {
        built(&cluster, context(query, check).path(), &[]);
    }
    let moved = context(&format!("branch=main&checksum={first}"), "true");
    let printed = cluster.rctl(&["build", &moved.path().to_string_lossy()]);
    assert!(printed.code == 1 && printed.stderr.contains("does not match its checksum"), "{printed:?}");
    cluster.down();
}
