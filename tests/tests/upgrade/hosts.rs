//! Lab hosts that the real `rctl cluster upgrade` can upgrade.
//!
//! rctl runs its own scripts on them, as on hosts that were installed from a tarball. Three scripts in `hosts/` stand
//! in for ssh, systemctl and the tarball's installer. `tests/setup` tests with the real ones.

use std::{
    env,
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::{
    cluster::repository,
    drive::{Output, Rctl},
    lab::{
        Daemon, Host,
        cluster::{TestCluster, programs},
        path_with, run,
    },
    wait,
};
use tempfile::TempDir;

pub(crate) const CONTROLLERS: [&str; 3] = ["h1", "h2", "h3"];
pub(crate) const WORKER: &str = "h4";
pub(crate) const DESTINATIONS: [&str; 4] = ["root@h1", "root@h2", "root@h3", "root@h4"];
/// These checks depend on the kernel and the disk of the machine that runs the test.
pub(crate) const SKIPPED_CHECKS: &str = "--skip=encryption,disk-sync";
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(180);

/// Three hosts with a controller, and a worker.
pub(crate) struct Hosts {
    /// Its rctl is the released one.
    pub(crate) cluster: TestCluster,
    /// Has a directory for each host, the package, and the operator's configuration. Removed after the cluster.
    directory: TempDir,
}

/// The current rctl, as a client of the cluster.
pub(crate) struct CurrentRctl<'a>(pub(crate) &'a TestCluster);

impl Rctl for CurrentRctl<'_> {
    fn rctl_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(programs().join("rctl"));
        command.args(arguments).envs(self.0.lab.environment()).env("NO_COLOR", "1").stdin(Stdio::null());
        command
    }

    fn spec_file(&self) -> PathBuf {
        self.0.spec_file()
    }

    fn logs(&self) -> String {
        self.0.logs()
    }
}

impl Hosts {
    /// Starts a cluster of the released programs. `prepare` can change the lab before any daemon starts.
    pub(crate) fn start(prepare: impl FnOnce(&mut TestCluster)) -> Self {
        let released: PathBuf = env::var_os("ROSTER_RELEASED_BIN").expect("tests/upgrade sets it").into();
        // Beside the programs, so that the hosts can have hard links to them.
        let directory = TempDir::with_prefix_in("upgrade-", programs()).unwrap();
        let cluster = TestCluster::up_with(4, 3, &released, |cluster| {
            for host in &mut cluster.lab.hosts {
                let root = directory.path().join(&host.name);
                create_system_directories(host, &root);
                install(&released, &root);
                host.bin = root.join("usr/local/bin");
            }
            prepare(cluster);
        });
        let hosts = Self { cluster, directory };
        fs::create_dir(hosts.path("bin")).unwrap();
        symlink(script("ssh.sh"), hosts.path("bin/ssh")).unwrap();
        fs::create_dir_all(hosts.path("roster/deploy")).unwrap();
        fs::copy(script("install.sh"), hosts.path("roster/deploy/install")).unwrap();
        run(Command::new("tar").arg("-czf").arg(hosts.package()).arg("-C").arg(hosts.path("")).arg("roster")).unwrap();
        hosts
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.directory.path().join(relative)
    }

    fn package(&self) -> PathBuf {
        let architecture = env::consts::ARCH.replace("x86_64", "amd64").replace("aarch64", "arm64");
        self.path(&format!("roster_{}_{architecture}.tar.gz", env!("CARGO_PKG_VERSION")))
    }

    /// The hosts on whose disk the current version is installed.
    pub(crate) fn list_upgraded(&self) -> Vec<&str> {
        let is_upgraded = |name: &&str| {
            let version = fs::read_to_string(self.path(name).join("usr/local/share/roster/VERSION")).unwrap();
            version.trim() == env!("CARGO_PKG_VERSION")
        };
        self.cluster.lab.hosts.iter().map(|host| host.name.as_str()).filter(is_upgraded).collect()
    }

    /// Whether `rctl cluster upgrade` has saved anything on the operator's machine.
    pub(crate) fn has_configuration(&self) -> bool {
        self.path("config").exists()
    }

    /// Runs `action` while the host refuses SSH connections.
    pub(crate) fn refuse_ssh_during<T>(&self, name: &str, action: impl FnOnce() -> T) -> T {
        let marker = self.path(name).join("refuses-ssh");
        File::create(&marker).unwrap();
        let result = action();
        fs::remove_file(marker).unwrap();
        result
    }

    /// Installs the current programs and restarts the daemons, as a user does without rctl.
    pub(crate) fn install_directly(&self, name: &str) {
        install(&programs(), &self.path(name));
        if self.cluster.host(name).has_controller {
            self.restart(name, Daemon::Controller);
        }
        self.restart(name, Daemon::Agent);
    }

    fn restart(&self, name: &str, daemon: Daemon) {
        self.cluster.signal(name, daemon, Signal::SIGTERM);
        self.cluster.start_daemon(name, daemon);
    }

    /// Runs the current `rctl cluster upgrade` on the operator's machine.
    pub(crate) fn upgrade(&self, arguments: &[&str]) -> Output {
        self.run_upgrade(arguments, |_| {})
    }

    /// Like [`upgrade`](Self::upgrade), with Ctrl-C while the first host is being upgraded.
    pub(crate) fn interrupt_upgrade(&self, arguments: &[&str]) -> Output {
        self.run_upgrade(arguments, |rctl| kill(rctl, Signal::SIGINT).unwrap())
    }

    /// Also restarts the daemons that the stand-in for systemctl asks for. `before_restart` gets rctl's process ID.
    fn run_upgrade(&self, arguments: &[&str], before_restart: impl Fn(Pid)) -> Output {
        let (stdout, stderr) = (self.path("stdout"), self.path("stderr"));
        let mut rctl = self.cluster.done(self.cluster.lab.operator()).command(programs().join("rctl"));
        rctl.args(["cluster", "upgrade", SKIPPED_CHECKS, "--package"]).arg(self.package()).args(arguments);
        rctl.env_clear().env("PATH", path_with(&self.path("bin"))).env("TMPDIR", env::temp_dir());
        rctl.env("XDG_CONFIG_HOME", self.path("config")).env("NO_COLOR", "1");
        rctl.env("LAB_DIRECTORY", self.directory.path()).env("PROGRAMS", programs());
        rctl.stdin(Stdio::null()).stdout(File::create(&stdout).unwrap()).stderr(File::create(&stderr).unwrap());
        let mut rctl = rctl.spawn().unwrap();
        let pid = Pid::from_raw(rctl.id().cast_signed());
        let status = wait::within(UPGRADE_TIMEOUT, "rctl cluster upgrade to exit", || {
            for Host { name, .. } in &self.cluster.lab.hosts {
                let request = self.path(name).join("restart");
                if request.exists() {
                    before_restart(pid);
                    let units = fs::read_to_string(&request).unwrap();
                    let daemons = [Daemon::Controller, Daemon::Agent].into_iter();
                    daemons.filter(|it| units.contains(it.program())).for_each(|daemon| self.restart(name, daemon));
                    fs::remove_file(request).unwrap();
                }
            }
            rctl.try_wait().unwrap().ok_or_else(|| fs::read_to_string(&stderr))
        });
        std::process::Output { status, stdout: fs::read(stdout).unwrap(), stderr: fs::read(stderr).unwrap() }.into()
    }
}

fn script(name: &str) -> PathBuf {
    repository().join("tests/tests/upgrade/hosts").join(name)
}

/// Creates below `root` what `hosts/ssh.sh` mounts over this machine's directories.
fn create_system_directories(host: &Host, root: &Path) {
    for path in ["etc/roster", "run/systemd/system", "usr/local/bin", "usr/local/share/roster", "usr/sbin", "var/cache"]
    {
        fs::create_dir_all(root.join(path)).unwrap();
    }
    let settings = host.environment().into_iter().map(|(name, value)| format!("{name}={}\n", value.display()));
    fs::write(root.join("etc/roster/roster.env"), settings.collect::<String>()).unwrap();
    fs::write(root.join("etc/machine-id"), &host.name).unwrap();
    symlink(host.netns_file(), root.join("netns")).unwrap();
    // rctl's scripts search /usr/sbin first. The last two links hide a Roster package on this machine from them.
    symlink(script("systemctl.sh"), root.join("usr/sbin/systemctl")).unwrap();
    symlink("/bin/false", root.join("usr/sbin/dpkg-query")).unwrap();
    symlink("/usr/local/bin/rctl", root.join("usr/sbin/rctl")).unwrap();
}

fn install(programs: &Path, root: &Path) {
    run(Command::new(script("install.sh")).env("PROGRAMS", programs).env("HOST_DIRECTORY", root)).unwrap();
}
