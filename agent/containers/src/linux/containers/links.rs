//! Links between plain containers on the node's bridge, which has no DNS names. As in Docker, a link is a line in
//! `/etc/hosts`: `ADDRESS ALIAS ID`.
//!
//! A container gets a new address at each start, and then corrects the lines of those that link to it. It finds them in
//! `DATA/plain/ID/linked/`, which has an empty file for each.

use std::{fs, io, net::Ipv4Addr, path::Path};

use roster_model::{
    assignment::Assignment,
    cause::Cause,
    id::{ServiceId, TaskId},
};

use super::{Containers, plain::container_of};
use crate::{
    Phase, RuntimeError, Started,
    linux::{etc, failure::failed},
};

const LINKED: &str = "linked";

impl Containers {
    /// The lines for the container's links. Fails unless each linked container runs.
    pub(super) fn link_entries(&self, assignment: &Assignment) -> Result<String, RuntimeError> {
        let mut entries = String::new();
        let Some(own) = container_of(assignment).filter(|_| assignment.spec.networks.is_empty()) else {
            return Ok(entries);
        };
        // A link by name is left from a network that the container was disconnected from.
        let is_id = |name: &str| name.len() == own.as_str().len() && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        for (alias, service) in assignment.spec.names.links.iter().filter(|(_, service)| is_id(service.as_str())) {
            let id = TaskId::of_container(&ServiceId::new(assignment.service.stack.clone(), service.clone()));
            if let Some(directory) = self.plain(&id).map(|directory| directory.join(LINKED)) {
                let recorded =
                    fs::create_dir_all(&directory).and_then(|()| fs::write(directory.join(own.as_str()), []));
                recorded.map_err(|error| failed(format!("record the link to container {id}"), error))?;
            }
            let Phase::Running(Started { address: Some(address), .. }) = self.phase(&self.task_of(&id))? else {
                let (what, reason) = (format!("the link {alias}"), format!("container {id} is not running"));
                return Err(RuntimeError { cause: Cause::Impossible { what, reason }, transient: false });
            };
            entries.push_str(&format!("{address}\t{alias} {id}\n"));
        }
        Ok(entries)
    }

    /// Writes the container's new address into the hosts files of the running containers that link to it.
    pub(super) fn update_links_to(&self, id: &TaskId, address: Ipv4Addr) -> io::Result<()> {
        let Some(directory) = self.plain(id).map(|directory| directory.join(LINKED)).filter(|it| it.is_dir()) else {
            return Ok(());
        };
        let mut first_error = Ok(());
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let other =
                TaskId::new(entry.file_name().to_string_lossy()).ok().filter(|other| self.plain(other).is_some());
            first_error = first_error.and(match other {
                Some(other) => update_hosts(&self.hosts_file(&self.task_of(&other)), id, address),
                None => fs::remove_file(entry.path()),
            });
        }
        first_error
    }
}

fn update_hosts(path: &Path, id: &TaskId, address: Ipv4Addr) -> io::Result<()> {
    let suffix = format!(" {id}");
    let updated = |line: &str| match line.split_once('\t') {
        Some((_, names)) if names.ends_with(&suffix) => format!("{address}\t{names}\n"),
        _ => format!("{line}\n"),
    };
    etc::edit_hosts(path, |hosts| hosts.lines().map(updated).collect())
}
