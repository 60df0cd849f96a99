//! Gives each host its own files below one directory, so that a bind mount does not find the same files everywhere.
//!
//! A process holds each host's mount namespace while the host is on, so that the agent's mounts outlive the agent.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader},
    os::{fd::AsFd, unix::process::CommandExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use nix::{
    libc,
    sched::{CloneFlags, setns},
};

use super::{Daemon, Error, Host, Lab, Result, describe, read_value, write_value};

const HOLD_NAMESPACE: &str = r#"mount --bind "$0" "$1" && echo mounted && exec sleep infinity > /dev/null 2>&1"#;

impl Lab {
    /// Hides this machine's files below `directory` from the hosts. Each has its own there instead.
    pub fn separate_files(&mut self, directory: &Path) -> Result<()> {
        fs::create_dir_all(directory).map_err(Error::io("make", directory))?;
        let directory = directory.canonicalize().map_err(Error::io("find", directory))?;
        if [&self.place.data, &self.place.run, &self.place.bin].iter().any(|needed| needed.starts_with(&directory)) {
            return Err(Error::HidesLab(directory));
        }
        for host in self.hosts.iter().filter(|host| host.separate.as_ref() != Some(&directory)) {
            if host.separate.is_some() || host.pid(Daemon::Agent)?.is_some() {
                return Err(Error::OtherFiles { name: self.place.name.clone() });
            }
        }
        write_value(&self.place.separate_file(), directory.display())?;
        for host in &mut self.hosts {
            if host.separate.replace(directory.clone()).is_none() && host.is_on()? {
                host.mount_own_files()?;
            }
        }
        Ok(())
    }
}

impl Host {
    /// Where this machine sees the files that the host has below the separate directory.
    pub fn own_files(&self) -> PathBuf {
        self.data.join("files")
    }

    fn holder_file(&self) -> PathBuf {
        self.run.join("mount-namespace.pid")
    }

    /// Creates the mount namespace of a host that has just been powered on.
    pub(super) fn mount_own_files(&self) -> Result<()> {
        let Some(directory) = &self.separate else { return Ok(()) };
        let own = self.own_files();
        fs::create_dir_all(&own).map_err(Error::io("make", &own))?;
        let mut command = self.here()?.command("setsid");
        command.args(["unshare", "--mount", "--propagation", "slave", "sh", "-c", HOLD_NAMESPACE]);
        command.arg(own).arg(directory).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let failed = |command: &Command, source| Error::Start { command: describe(command), source };
        let mut holder = command.spawn().map_err(|source| failed(&command, source))?;
        let mut line = String::new();
        let mut output = BufReader::new(holder.stdout.take().expect("the output is piped"));
        if output.read_line(&mut line).map_err(|source| failed(&command, source))? == 0 {
            let output = holder.wait_with_output().map_err(|source| failed(&command, source))?;
            return Err(Error::failed(&command, &output));
        }
        let written = write_value(&self.holder_file(), holder.id());
        std::thread::spawn(move || holder.wait());
        written
    }

    /// Makes the command see the host's own files.
    pub(super) fn enter_mount_namespace(&self, command: &mut Command) -> Result<()> {
        let Some(holder) = read_value::<u32>(&self.holder_file())? else { return Ok(()) };
        let path = PathBuf::from(format!("/proc/{holder}/ns/mnt"));
        let namespace = File::open(&path).map_err(Error::io("open", &path))?;
        // SAFETY: between fork and exec only getcwd(2), setns(2) and chdir(2) are called, which allocate nothing. The
        // buffer outlives the calls, and holds a C string whether or not getcwd fills it.
        unsafe {
            command.pre_exec(move || {
                let mut directory = [0; libc::PATH_MAX as usize];
                libc::getcwd(directory.as_mut_ptr(), directory.len());
                setns(namespace.as_fd(), CloneFlags::CLONE_NEWNS).map_err(io::Error::from)?;
                // setns moved to the root, which stays the working directory if the host lacks the previous one.
                libc::chdir(directory.as_ptr());
                Ok(())
            });
        }
        Ok(())
    }
}
