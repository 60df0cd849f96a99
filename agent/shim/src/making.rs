//! What is to be made, and what the shim has of it once that is done.

use std::{os::fd::OwnedFd, path::Path};

use roster_model::report::LogStream;
use roster_runtime::cgroup::CgroupDirs;

use crate::{log_file::LogFile, partner::Partner, record::BundleDir};

/// The ends of the pipes that stay with the shim.
pub(crate) struct Streams {
    /// What the container writes: its terminal, or a pipe for each of its two outputs.
    pub(crate) outputs: Vec<(LogStream, OwnedFd)>,
    /// Of a standard input that stays open; a terminal has none beside itself.
    pub(crate) input: Option<OwnedFd>,
    /// An init's word on how the program ended.
    pub(crate) ended: OwnedFd,
}

/// The container's first process, its streams and its log.
pub(crate) type Begun = (u32, OwnedFd, Streams, LogFile);

/// What the agent says of a container beside its bundle.
pub(crate) struct Making<'a> {
    pub(crate) bundle: &'a BundleDir,
    pub(crate) logs: &'a Path,
    pub(crate) cgroup: &'a CgroupDirs,
    pub(crate) stdin: bool,
    pub(crate) host_pid: bool,
    pub(crate) partner: Option<Partner>,
    pub(crate) foreign: bool,
    pub(crate) attended: bool,
}

impl Making<'_> {
    /// Its first process is the first of a pid namespace, with whose end all others end.
    pub(crate) fn has_own_pids(&self) -> bool {
        !self.host_pid && self.partner.is_none_or(|partner| !partner.pid)
    }
}
