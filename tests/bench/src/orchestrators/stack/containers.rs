//! Finds a stack's containers in the process list, in the same way for every system.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use nix::unistd::Pid;

#[derive(Debug)]
pub(in crate::orchestrators) struct Container {
    /// Its [`Stack::marker`](super::Stack::marker).
    pub marker: String,
    /// Its first process.
    pub pid: Pid,
    /// The name of its replica or pod, which a restart keeps.
    pub name: Option<String>,
}

impl Container {
    /// The path at which this process finds one of the container's files.
    pub(in crate::orchestrators) fn path(&self, path: &str) -> PathBuf {
        format!("/proc/{}/root{path}", self.pid).into()
    }
}

/// The containers whose marker begins with `prefix`, in the order of their names.
pub(in crate::orchestrators) fn running(prefix: &str) -> io::Result<Vec<Container>> {
    let mut by_namespace = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        // Not every entry is a process, and a process may have exited.
        if let Ok(pid) = entry.file_name().to_string_lossy().parse()
            && let Ok(environment) = fs::read_to_string(entry.path().join("environ"))
            && let Some(marker) = variable(&environment, "REPLICA_OF")
            && marker.starts_with(prefix)
            && let Ok(namespace) = fs::read_link(entry.path().join("ns/pid"))
        {
            let name = variable(&environment, "ROSTER_TASK_NAME").or_else(|| variable(&environment, "HOSTNAME"));
            by_namespace.entry(namespace).or_insert(Container { marker, pid: Pid::from_raw(pid), name });
        }
    }
    let mut containers: Vec<Container> = by_namespace.into_values().collect();
    containers.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(containers)
}

fn variable(environment: &str, name: &str) -> Option<String> {
    environment.split('\0').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('=')).map(str::to_owned)
}
