//! Maps a config's `linux.resources` to cgroup files and values. Pure.
//!
//! Guarantees that every limit is either in the table or rejected with a reason. The exceptions are harmless, or
//! tolerated by every engine:
//! - `memory.kernel` is obsolete and ignored, as in runc: kernels since 5.16 have no such limit;
//! - `memory.useHierarchy` is ignored: it is always on since 5.11;
//! - zero means "unset" for pids, memory, shares, quotas and periods, as in the Go types that produce most configs:
//!   `docker update` sends zero for everything that it does not change;
//! - the swap limit is skipped if the kernel has no swap accounting.
//!
//! Devices have rules instead of values: see [`super::devices`].
//! Sources: the kernel's Documentation/admin-guide/cgroup-v1 and cgroup-v2.rst; the runtime specification.

mod block;
mod cpu;
mod memory;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

pub(super) use memory::refuse_less_than_used;
use oci_spec::runtime::{LinuxHugepageLimit, LinuxNetwork, LinuxRdma, LinuxResources};

use super::Version;
use crate::error::StartError;

/// One value to write to one cgroup file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub controller: String,
    pub file: String,
    pub value: String,
    pub absent: Absent,
}

/// What to do if the cgroup does not have the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Absent {
    Refuse,
    Skip,
    /// Write the same limit to an alternative file.
    Instead {
        file: String,
        value: String,
    },
}

/// The writes in their preferred order. Where the right order depends on the current values, the kernel rejects the
/// wrong one, and [`super::write`] retries it.
pub fn writes(resources: &LinuxResources, version: Version) -> Result<Vec<Write>, StartError> {
    let mut table = Table { version, writes: Vec::new() };
    if let Some(pids) = resources.pids().as_ref().filter(|pids| pids.limit() != 0) {
        table.set("pids", "pids.max", if pids.limit() > 0 { pids.limit().to_string() } else { "max".to_owned() });
    }
    if let Some(memory) = resources.memory() {
        memory::add(memory, &mut table)?;
    }
    if let Some(cpu) = resources.cpu() {
        cpu::add(cpu, &mut table)?;
    }
    if let Some(block) = resources.block_io() {
        block::add(block, &mut table)?;
    }
    for limit in resources.hugepage_limits().iter().flatten() {
        add_huge_pages(limit, &mut table)?;
    }
    if let Some(network) = resources.network() {
        add_network(network, &mut table)?;
    }
    if let Some(rdma) = resources.rdma() {
        add_rdma(rdma, &mut table)?;
    }
    if let Some(unified) = resources.unified() {
        add_unified(unified, &mut table)?;
    }
    Ok(table.writes)
}

struct Table {
    version: Version,
    writes: Vec<Write>,
}

impl Table {
    fn set(&mut self, controller: &str, file: &str, value: impl ToString) {
        self.set_or(controller, file, value, Absent::Refuse);
    }

    fn set_or(&mut self, controller: &str, file: &str, value: impl ToString, absent: Absent) {
        let (controller, file, value) = (controller.to_owned(), file.to_owned(), value.to_string());
        self.writes.push(Write { controller, file, value, absent });
    }
}

/// The error for a limit that exists only in cgroup v1.
fn only_v1(field: &str) -> StartError {
    StartError::impossible(
        format!("limiting {field}"),
        "cgroup v2, which this host uses, has no such limit: remove it from linux.resources",
    )
}

fn bad(field: &str, reason: impl Into<String>) -> StartError {
    StartError::impossible(format!("limiting by linux.resources.{field}"), reason)
}

/// Also limits huge pages that are reserved but untouched, if the kernel accounts for them (since 5.7).
fn add_huge_pages(limit: &LinuxHugepageLimit, table: &mut Table) -> Result<(), StartError> {
    let size = limit.page_size();
    let digits = size.trim_start_matches(|c: char| c.is_ascii_digit());
    if digits.len() == size.len() || !matches!(digits, "KB" | "MB" | "GB") {
        let reason = format!("{size:?} is not a page size: use the kernel's notation, such as 2MB or 1GB");
        return Err(bad("hugepageLimits", reason));
    }
    let (suffix, none) = match table.version {
        Version::V1 => ("limit_in_bytes", "-1"),
        Version::V2 => ("max", "max"),
    };
    let value = if limit.limit() < 0 { none.to_owned() } else { limit.limit().to_string() };
    table.set("hugetlb", &format!("hugetlb.{size}.{suffix}"), &value);
    table.set_or("hugetlb", &format!("hugetlb.{size}.rsvd.{suffix}"), value, Absent::Skip);
    Ok(())
}

fn add_network(network: &LinuxNetwork, table: &mut Table) -> Result<(), StartError> {
    let priorities = network.priorities().as_deref().unwrap_or_default();
    if table.version == Version::V2 && (network.class_id().is_some() || !priorities.is_empty()) {
        return Err(only_v1("the network by class and priority"));
    }
    if let Some(class) = network.class_id() {
        table.set("net_cls", "net_cls.classid", class);
    }
    for priority in priorities {
        let name = one_word("network.priorities", priority.name())?;
        table.set("net_prio", "net_prio.ifpriomap", format!("{name} {}", priority.priority()));
    }
    Ok(())
}

fn add_rdma(devices: &HashMap<String, LinuxRdma>, table: &mut Table) -> Result<(), StartError> {
    for (device, limit) in sorted(devices) {
        let mut value = one_word("rdma", device)?.to_owned();
        for (key, count) in [("hca_handle", limit.hca_handles()), ("hca_object", limit.hca_objects())] {
            if let Some(count) = count {
                value += &format!(" {key}={count}");
            }
        }
        table.set("rdma", "rdma.max", value);
    }
    Ok(())
}

/// Written last, so that these values win. A file with one line per device accepts one line per write.
fn add_unified(files: &HashMap<String, String>, table: &mut Table) -> Result<(), StartError> {
    if table.version == Version::V1 && !files.is_empty() {
        let reason = "it names files of cgroup v2, which this host does not use: use the other fields instead";
        return Err(bad("unified", reason));
    }
    for (file, value) in sorted(files) {
        let controller = match file.split_once('.') {
            Some((controller, rest)) if !controller.is_empty() && !rest.is_empty() && !file.contains('/') => controller,
            _ => return Err(bad("unified", format!("{file:?} is not a cgroup file name, such as memory.high"))),
        };
        for line in value.lines() {
            table.set(controller, file, line);
        }
    }
    Ok(())
}

fn sorted<V>(map: &HashMap<String, V>) -> Vec<(&String, &V)> {
    let mut entries: Vec<_> = map.iter().collect();
    entries.sort_unstable_by_key(|(key, _)| *key);
    entries
}

fn one_word<'a>(field: &str, word: &'a str) -> Result<&'a str, StartError> {
    if word.is_empty() || word.contains(char::is_whitespace) {
        return Err(bad(field, format!("{word:?} is not a device name")));
    }
    Ok(word)
}
