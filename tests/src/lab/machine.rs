//! A host that is a small virtual machine: its process, its disk and its management link.
//!
//! qemu runs in the switch's network namespace. One of the machine's links is attached to the bridge on which faults
//! are injected. The other is on a separate bridge, over which the lab connects with ssh. Paths inside are the same as
//! on a real host. A power cut is a SIGKILL to qemu, and unsynced data is lost with the machine's page cache.

use std::{
    ffi::OsStr,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{
    Error, Result,
    processes::is_alive,
    run,
    switch::{OPERATOR, Switch},
    wait_until,
};
use crate::cluster::repository;

/// Location of Roster's programs inside the machine.
pub(super) const BIN: &str = "/usr/local/bin";
pub(super) const DATA: &str = "/var/lib/roster";
pub(super) const RUN: &str = "/run/roster";
/// An emulated machine boots in ten seconds, or in a minute on a busy host.
const BOOTING: Duration = Duration::from_secs(180);
/// Timeout in seconds. If KVM works at all, the guest reports within one or two.
const PROBING: &str = "10";
/// The accelerator without KVM. With a thread per CPU, a guest of QEMU 7.2 sometimes hangs when its kernel patches its
/// own code, which it does whenever the first CPU limit is set or the last one removed.
///
/// The translation cache has its largest size, in MiB. An unoptimised controller fills the default of 1 GiB within
/// minutes. QEMU then discards all of it, and the controller stalls for seconds while its code is translated again.
const TCG_ACCELERATOR: &str = "tcg,thread=single,tb-size=2048";
/// An emulated controller stalls for up to 2 s under load. With the default heartbeat its agents would reconnect, which
/// adds to the load and interrupts their log streams.
const EMULATED_HEARTBEAT: &str = "ROSTER_CONTROLLER_HEARTBEAT=3s";
/// Exit code of `deploy/vm/image` when a package or kernel is unavailable.
const CANNOT_BE_HAD: i32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Quotes a command's arguments, because ssh passes a single line to a shell. `$1` is the lab's image directory, `$2`
/// the address.
pub(super) const BY_SSH: &str = r#"
words=("${@:3}")
terminal=-T
if [ -t 0 ]; then terminal=-t; fi
HOME=$1/home exec dbclient "$terminal" -K 60 -i "$1/key" "root@$2" "${words[*]@Q}"
"#;

#[derive(Clone, Debug)]
pub struct Machine {
    pub name: String,
    pub number: u8,
    /// Directory with the disk and the console log.
    pub directory: PathBuf,
    pub run: PathBuf,
    pub images: Images,
    pub switch_file: PathBuf,
    pub hardware: Hardware,
}

#[derive(Clone, Copy, Debug)]
pub struct Hardware {
    cpus: &'static str,
    memory: &'static str,
    /// The `readonly` option of the root disk, which all machines of a lab share.
    read_only_root: &'static str,
}

impl Hardware {
    /// Enough for an agent, a controller and some containers. The page cache of a full Debian is not needed.
    pub(super) const HOST: Self = Self { cpus: "1", memory: "512M", read_only_root: "on" };
    /// For the only machine of a lab, which runs test suites.
    pub(super) const TEST_RUNNER: Self = Self { cpus: "2", memory: "3G", read_only_root: "off" };
}

/// The directory of boot images that all machines of a lab share.
#[derive(Clone, Debug)]
pub struct Images(pub PathBuf);

impl Images {
    /// Builds the images unless they exist. `contents` are the first arguments of `deploy/vm/image`.
    pub(super) fn ensure(&self, contents: &[&OsStr], say: &mut dyn FnMut(&str)) -> Result<()> {
        let complete = self.0.join("complete");
        if complete.exists() {
            return Ok(());
        }
        say("building the machines' disk image");
        let mut command = Command::new(repository().join("deploy/vm/image"));
        let output = command.args(contents).arg(&self.0).output();
        let output = output.map_err(|source| Error::Start { command: "deploy/vm/image".to_owned(), source })?;
        match output.status.code() {
            Some(0) => {}
            Some(CANNOT_BE_HAD) => {
                let printed = String::from_utf8_lossy(&output.stderr);
                return Err(Error::NoMachines(printed.lines().last().unwrap_or_default().to_owned()));
            }
            _ => return Err(Error::failed(&command, &output)),
        }
        let accelerator = self.probe()?;
        say(match accelerator {
            "kvm" => "the machines run on kvm",
            _ => "no guest boots on kvm here: the machines are emulated, and about ten times slower",
        });
        fs::write(&complete, accelerator).map_err(Error::io("write", &complete))
    }

    /// Picks the accelerator. /dev/kvm may exist but fail to boot anything if this machine is itself a guest.
    fn probe(&self) -> Result<&'static str> {
        if !Path::new("/dev/kvm").exists() {
            return Ok(TCG_ACCELERATOR);
        }
        let mut command = Command::new("timeout");
        command.args([PROBING, "qemu-system-x86_64", "-accel", "kvm", "-m", "256M", "-nodefaults", "-no-user-config"]);
        command.args(["-display", "none", "-serial", "stdio", "-no-reboot"]);
        command.arg("-kernel").arg(self.0.join("kernel")).arg("-initrd").arg(self.0.join("initramfs"));
        command.args(["-append", "console=ttyS0 quiet panic=1 roster.probe"]);
        let output = command.output().map_err(|source| Error::Start { command: "timeout".to_owned(), source })?;
        Ok(if String::from_utf8_lossy(&output.stdout).contains("roster-probe") { "kvm" } else { TCG_ACCELERATOR })
    }

    fn accelerator(&self) -> Result<String> {
        let file = self.0.join("complete");
        fs::read_to_string(&file).map_err(Error::io("read", &file))
    }
}

impl Machine {
    fn disk(&self) -> PathBuf {
        self.directory.join("disk.img")
    }

    fn pid_file(&self) -> PathBuf {
        self.run.join("qemu.pid")
    }

    /// The machine's address on the management link.
    pub(super) fn back_address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 78, 0, self.number)
    }

    fn back_link(&self) -> String {
        format!("{}-back", self.name)
    }

    pub(super) fn pid(&self) -> Option<u32> {
        let pid = fs::read_to_string(self.pid_file()).ok()?.trim().parse().ok()?;
        // The PID may have been reused by another process.
        let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let ours = String::from_utf8_lossy(&command).contains(&*self.directory.to_string_lossy());
        (ours && is_alive(pid)).then_some(pid)
    }

    /// Powers the machine on, without waiting until it responds.
    pub(super) fn boot(&self, switch: &Switch, address: Ipv4Addr) -> Result<()> {
        for directory in [&self.directory, &self.run] {
            fs::create_dir_all(directory).map_err(Error::io("make", directory))?;
        }
        if !self.disk().exists() {
            let (empty, new) = (self.images.0.join("empty.img"), self.disk().with_extension("new"));
            run(Command::new("cp").arg("--sparse=always").arg(empty).arg(&new))?;
            fs::rename(&new, self.disk()).map_err(Error::io("make", &self.disk()))?;
        }
        switch.plug_machine(&self.name, &self.back_link())?;
        let accelerator = self.images.accelerator()?;
        let Hardware { cpus, memory, read_only_root } = self.hardware;
        let mut qemu = switch.netns.command("qemu-system-x86_64");
        qemu.args(["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-daemonize"]);
        qemu.args(["-name", &self.name, "-accel", &accelerator, "-cpu", "max", "-smp", cpus, "-m", memory]);
        qemu.arg("-serial").arg(format!("file:{}", self.directory.join("console.log").display()));
        qemu.arg("-pidfile").arg(self.pid_file());
        qemu.arg("-kernel").arg(self.images.0.join("kernel")).arg("-initrd").arg(self.images.0.join("initramfs"));
        let (name, back) = (&self.name, self.back_address());
        qemu.arg("-append").arg(format!(
            "console=ttyS0 quiet panic=1 lab_name={name} lab_address={address} lab_gateway={OPERATOR} lab_back={back}"
        ));
        let root = self.images.0.join("root.img");
        qemu.arg("-drive").arg(format!("file={},format=raw,if=virtio,readonly={read_only_root}", root.display()));
        qemu.arg("-drive").arg(format!("file={},format=raw,if=virtio,discard=unmap", self.disk().display()));
        for (number, link) in [name, &self.back_link()].into_iter().enumerate() {
            let hardware = format!("52:54:00:4d:{number:02x}:{:02x}", self.number);
            qemu.arg("-netdev").arg(format!("tap,id=n{number},ifname={link},script=no,downscript=no"));
            qemu.arg("-device").arg(format!("virtio-net-pci,netdev=n{number},mac={hardware},romfile="));
        }
        run(qemu.args(["-device", "virtio-rng-pci"])).map(drop)
    }

    pub(super) fn until_it_answers(&self) -> Result<()> {
        let deadline = Instant::now() + BOOTING;
        loop {
            if self.pid().is_none() {
                return Err(Error::Late(format!("{} to boot: {}", self.name, self.console())));
            }
            match run(&mut self.command(&[], "true".as_ref())?) {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() > deadline => {
                    return Err(Error::Late(format!("{} to answer: {error}\n{}", self.name, self.console())));
                }
                Err(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// The last lines of the console log.
    fn console(&self) -> String {
        let text = fs::read(self.directory.join("console.log")).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }

    /// Builds a command that runs inside the machine. More arguments can be added.
    pub(super) fn command(
        &self,
        environment: &[(&'static str, std::ffi::OsString)],
        program: &OsStr,
    ) -> Result<Command> {
        let switch = Switch::open(&self.switch_file)?;
        let switch = switch.filter(|_| self.pid().is_some()).ok_or_else(|| Error::Off(self.name.clone()))?;
        let mut command = switch.netns.command("bash");
        command.args(["-c", BY_SSH, "ssh"]).arg(&self.images.0).arg(self.back_address().to_string()).arg("env");
        // Before `environment`, so that a host's own setting wins.
        if self.images.accelerator()? == TCG_ACCELERATOR {
            command.arg(EMULATED_HEARTBEAT);
        }
        for (name, value) in environment {
            let mut pair = std::ffi::OsString::from(name);
            pair.push("=");
            pair.push(value);
            command.arg(pair);
        }
        command.arg(program);
        Ok(command)
    }

    /// Cuts the power.
    pub(super) fn kill(&self, switch: Option<&Switch>) -> Result<()> {
        if let Some(pid) = self.pid() {
            let end = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
            end.map_err(|error| Error::io("end the machine", &self.pid_file())(error.into()))?;
            self.until_off(pid)?;
        }
        for link in [&self.name, &self.back_link()] {
            if let Some(switch) = switch {
                switch.unplug(link)?;
            }
        }
        Ok(())
    }

    /// The last step of a clean shutdown: syncs the disk and powers off.
    pub(super) fn power_off(&self) -> Result<()> {
        let Some(pid) = self.pid() else { return Ok(()) };
        // The client would not notice a connection that dies with the machine, so allow a second for it to close.
        let script = "sync; setsid sh -c 'sleep 1; poweroff -f' < /dev/null > /dev/null 2>&1 &";
        let mut command = self.command(&[], "sh".as_ref())?;
        command.args(["-c", script]).output().map(drop).map_err(Error::io("shut down", &self.directory))?;
        self.until_off(pid)
    }

    fn until_off(&self, pid: u32) -> Result<()> {
        wait_until(|| format!("{} (process {pid}) to be off", self.name), || Ok(!is_alive(pid)))
    }
}
