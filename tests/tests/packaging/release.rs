//! `deploy/release`, and how `rctl cluster up` chooses from a release. `tests/release` installs one in VMs.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Stdio},
};

use roster_tests::{
    cluster::{bin, repository},
    drive::Output,
    lab::run,
    netns::Netns,
    wait,
};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs the command on this machine, which then seems to have systemd, and with `old@` to have Linux 2.6. With `lxc@`,
/// the command runs in a user namespace.
const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do
    case $1 in -G | -O) exit ;; esac
    shift
done
case $2 in old@*) kernel=--uname-2.6 ;; *) kernel= ;; esac
case $2 in lxc@*) user=--map-root-user ;; *) user= ;; esac
exec setarch "$(uname -m)" $kernel unshare $user --mount sh -ec "
    for directory in /run /etc/systemd /usr/local; do mount -t tmpfs tmpfs \$directory; done
    mkdir -p /run/systemd/system
    $3"
"#;

/// curl with a private `/tmp`, as in a snap.
const CURL: &str = r#"#!/bin/sh
exec unshare --mount sh -c 'mount -t tmpfs tmpfs /tmp && exec /usr/bin/curl "$@"' curl "$@"
"#;

fn shell(script: &str, directory: &Path) -> String {
    let printed = run(Command::new("sh").args(["-ec", script]).current_dir(directory));
    printed.unwrap_or_else(|error| panic!("{error}")).trim().to_owned()
}

fn architecture() -> String {
    shell("dpkg --print-architecture", Path::new("/"))
}

fn release(programs: &Path, out: &Path) -> Output {
    let mut command = Command::new(repository().join("deploy/release"));
    command.arg("--out").arg(out).arg(format!("linux-{}", architecture()));
    // Compressing test builds would take most of the test's time.
    command.env("ROSTER_BIN", programs).env("DPKG_DEB_COMPRESSOR_TYPE", "none").output().unwrap().into()
}

/// Only dry runs, because the host is this machine.
struct Laptop {
    netns: Netns,
    directory: tempfile::TempDir,
}

impl Laptop {
    fn new() -> Self {
        let laptop = Self { netns: Netns::new().unwrap(), directory: tempfile::tempdir().unwrap() };
        for (name, script) in [("ssh", SSH), ("curl", CURL)] {
            let program = laptop.directory.path().join(name);
            fs::write(&program, script).unwrap();
            fs::set_permissions(program, fs::Permissions::from_mode(0o755)).unwrap();
        }
        laptop
    }

    /// What rctl prints before it refuses.
    #[track_caller]
    fn refusal(&self, package: &str, host: &str) -> String {
        let directory = self.directory.path();
        let mut rctl = self.netns.command(bin("rctl"));
        rctl.env_clear().env("PATH", format!("{}:/usr/bin:/bin", directory.display()));
        rctl.env("ROSTER_CONFIG", directory.join("config.yaml")).current_dir(directory).stdin(Stdio::null());
        let output =
            Output::from(rctl.args(["cluster", "up", "--dry-run", "--package", package, host]).output().unwrap());
        assert_eq!(output.code, 1, "{output:?}");
        output.stderr
    }
}

#[test]
#[ignore = "needs root"]
fn a_release_is_complete_and_runs_with_glibc_2_34() {
    let directory = tempfile::tempdir().unwrap();
    let (out, architecture) = (directory.path(), architecture());
    let glibc = shell("getconf GNU_LIBC_VERSION", out);
    if glibc.as_str() > "glibc 2.37" {
        return roster_util::testing::skip("needs glibc 2.37 or older");
    }
    let built = release(bin("rctl").parent().unwrap(), out);
    assert_eq!(built.code, 0, "{built:?}");
    let name = format!("roster_{VERSION}_{architecture}");
    assert_eq!(
        shell("sha256sum --check SHA256SUMS", out),
        format!("{name}.deb: OK\n{name}.tar.gz: OK\nrctl-linux-{architecture}: OK")
    );
    assert_eq!(shell(&format!("dpkg-deb -f {name}.deb Depends"), out), "libc6 (>= 2.34), libgcc-s1, nftables");
    assert!(shell(&format!("./rctl-linux-{architecture} --version"), out).contains(VERSION));

    let install = format!("tar -xzf {name}.tar.gz; setarch $(uname -m) --uname-2.6 unshare --mount sh -c \"
        mount -t tmpfs tmpfs /etc/systemd; {name}/deploy/install --no-start --prefix $PWD/prefix\" 2>&1 || echo refused");
    let printed = shell(&install, out);
    assert!(printed.contains("Roster needs Linux 5.12 or newer") && printed.ends_with("refused"), "{printed}");
    assert!(!out.join("prefix").exists());
}

#[test]
#[ignore = "needs root"]
fn a_program_that_needs_a_newer_glibc_is_not_released() {
    let directory = tempfile::tempdir().unwrap();
    // arc4random(3) is from glibc 2.36.
    let compile =
        "echo 'int arc4random(void); int main(void) { return arc4random(); }' | cc -x c -o roster-controller -";
    shell(compile, directory.path());
    let refused = release(directory.path(), &directory.path().join("out"));
    assert!(refused.code == 1 && refused.stderr.contains("must run with 2.34: arc4random@GLIBC_2.36"), "{refused:?}");
    assert!(!directory.path().join("out").exists());
}

#[test]
#[ignore = "needs root"]
fn a_corrupt_download_a_missing_architecture_and_an_old_kernel_are_refused() {
    let (laptop, architecture) = (Laptop::new(), architecture());
    let prepare = format!(
        "mkdir good foreign empty; echo | gzip > good/roster_9.0.0_{architecture}.tar.gz
        cp good/* foreign/roster_9.0.0_s390x.tar.gz
        for release in good foreign; do (cd $release; sha256sum roster* > SHA256SUMS); done
        cp -r good corrupt; echo >> corrupt/roster_9.0.0_{architecture}.tar.gz"
    );
    shell(&prepare, laptop.directory.path());
    let mut httpd = laptop.netns.command("timeout");
    httpd.args(["300", "busybox", "httpd", "-f", "-p", "127.0.0.1:8000", "-h"]).arg(laptop.directory.path());
    let mut server = httpd.spawn().unwrap();
    wait::until("the server", || laptop.netns.get("http://127.0.0.1:8000/good/SHA256SUMS"));

    let corrupt = format!("corrupt/roster_9.0.0_{architecture}.tar.gz");
    let missing = format!("it needs roster_VERSION_{architecture}.deb, but the release has only roster_9.0.0_s390x");
    for (package, host, expected) in [
        ("http://127.0.0.1:8000/corrupt/", "vm1", &*format!("8000/{corrupt} is corrupt")),
        ("corrupt", "vm1", &format!("{corrupt} is corrupt")),
        (&corrupt, "vm1", &format!("{corrupt} is corrupt")),
        ("http://127.0.0.1:8000/foreign", "vm1", &missing),
        ("foreign/roster_9.0.0_s390x.tar.gz", "vm1", "but the package is for s390x"),
        ("http://127.0.0.1:8000/empty", "vm1", "cannot download http://127.0.0.1:8000/empty/SHA256SUMS"),
        ("empty", "vm1", "--package takes the directory or URL"),
        ("good/SHA256SUMS", "vm1", "is not a complete Debian package"),
        ("http://127.0.0.1:8000/good", "old@vm1", "old@vm1: Roster needs Linux 5.12 or newer, and this host runs 2.6"),
    ] {
        let printed = laptop.refusal(package, host);
        assert!(printed.contains(expected), "{package}: {expected:?} is not in:\n{printed}");
    }
    roster_tests::cluster::signal(server.id(), nix::sys::signal::Signal::SIGTERM);
    server.wait().unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_build_runs_only_as_many_compilers_as_fit_into_memory() {
    let directory = tempfile::tempdir().unwrap();
    let build = |mebibytes: u64| -> Output {
        fs::write(directory.path().join("meminfo"), format!("MemAvailable: {} kB\nSwapFree: 0 kB\n", mebibytes << 10))
            .unwrap();
        let script = r#"mount --bind meminfo /proc/meminfo; . "$0"; unset SUDO_USER CARGO_BUILD_JOBS
            die() { echo "$*" >&2; exit 1; }; nproc() { echo 8; }; cargo() { echo "jobs: ${CARGO_BUILD_JOBS:-all}"; }
            find_rust() { :; }; build_with_progress --profile release"#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "bash", "-euc", script]).arg(repository().join("deploy/common.sh"));
        command.current_dir(directory.path()).output().unwrap().into()
    };
    assert_eq!(build(5000).stderr, "jobs: 2\n");
    assert_eq!(build(64000).stderr, "jobs: all\n");
    let refused = build(1700);
    assert!(refused.code == 1 && refused.stderr.contains("but 1700 MiB are available"), "{refused:?}");
}

#[test]
#[ignore = "needs root"]
fn setup_and_the_agent_refuse_an_unprivileged_container_with_the_same_reason() {
    let (laptop, package) = (Laptop::new(), format!("roster_9.0.0_{}.tar.gz", architecture()));
    let directory = laptop.directory.path();
    shell(&format!("echo | gzip > {package}"), directory);
    let printed = laptop.refusal(&package, "lxc@vm1");
    let reason = printed.lines().find_map(|line| line.trim().strip_prefix("lxc@vm1: ")).unwrap_or_default();
    assert!(reason.contains("unprivileged container"), "{printed}");

    let mut agent = Command::new("timeout");
    agent.args(["60", "unshare", "--map-root-user", "--net", "--mount"]).arg(bin("roster-agent"));
    agent.arg("--run-dir").arg(directory.join("run")).arg("--data-dir").arg(directory.join("data"));
    let refused = Output::from(agent.output().unwrap());
    assert!(refused.code == 1 && refused.stderr.contains(reason), "{refused:?}");
    assert!(!directory.join("data").exists());
}

#[test]
fn the_oldest_macos_is_read_from_a_program() {
    let directory = tempfile::tempdir().unwrap();
    let header = [0xfeed_facf_u32, 0x0100_000c, 0, 2, 2, 48, 0, 0];
    let (uuid, build_version) = ([0x1b_u32, 24, 0, 0, 0, 0], [0x32_u32, 24, 1, 0x000c_0300, 0x000f_0000, 0]);
    let program: Vec<u8> = header.into_iter().chain(uuid).chain(build_version).flat_map(u32::to_le_bytes).collect();
    fs::write(directory.path().join("rctl"), program).unwrap();
    let mut bash = Command::new("bash");
    bash.args(["-euc", r#". "$0"; needed_macos rctl; needed_macos /bin/sh || echo refused"#]);
    let output = bash.arg(repository().join("deploy/targets.sh")).current_dir(directory.path()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "12.3\nrefused\n");
}
