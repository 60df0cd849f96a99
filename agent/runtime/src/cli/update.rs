//! `update`: changes the limits of an existing container.

use std::{
    fs,
    io::{self, Read},
    path::PathBuf,
};

use clap::{ArgAction, Args};
use oci_spec::runtime::{LinuxBlockIo, LinuxCpu, LinuxMemory, LinuxPidsBuilder, LinuxResources};

use super::{Context, Doing, Error, Outcome, warn};
use crate::{
    case_folding::{RESOURCES, correct},
    store::Status,
};

#[derive(Debug, Args)]
pub(super) struct Update {
    /// The container
    #[arg(value_name = "ID")]
    id: String,
    /// A JSON file with the `linux.resources` object of config.json; - for standard input
    #[arg(short, long, value_name = "FILE")]
    resources: Option<PathBuf>,
    /// CPU time per period; -1: no limit
    #[arg(long, value_name = "MICROSECONDS", allow_hyphen_values = true)]
    cpu_quota: Option<i64>,
    /// Length of a CPU period
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_period: Option<u64>,
    /// CPU time that may be used above the quota, if as much was left unused before
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_burst: Option<u64>,
    /// Real-time CPU time per real-time period
    #[arg(long, value_name = "MICROSECONDS", allow_hyphen_values = true)]
    cpu_rt_runtime: Option<i64>,
    /// Length of a real-time period
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_rt_period: Option<u64>,
    /// CPU weight relative to other containers; 1024 is the default
    #[arg(long, alias = "cpu-shares", value_name = "SHARES")]
    cpu_share: Option<u64>,
    /// 1: use only idle CPU time; 0: normal scheduling
    #[arg(long, value_name = "0|1", value_parser = clap::value_parser!(i64).range(0..=1))]
    cpu_idle: Option<i64>,
    /// CPUs to allow, such as 0-2,4
    #[arg(long, value_name = "LIST")]
    cpuset_cpus: Option<String>,
    /// Memory nodes to allow
    #[arg(long, value_name = "LIST")]
    cpuset_mems: Option<String>,
    /// Memory limit, in bytes or with a unit (64M, 1.5G); -1: no limit
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true, value_parser = size)]
    memory: Option<i64>,
    /// Memory that the container keeps under memory pressure (soft limit)
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true, value_parser = size)]
    memory_reservation: Option<i64>,
    /// Memory and swap together; -1: no limit
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true, value_parser = size)]
    memory_swap: Option<i64>,
    /// Block I/O weight relative to other containers
    #[arg(long, value_name = "WEIGHT", value_parser = clap::value_parser!(u16).range(10..=1000))]
    blkio_weight: Option<u16>,
    /// Maximum number of processes; -1: no limit
    #[arg(long, value_name = "COUNT", allow_hyphen_values = true)]
    pids_limit: Option<i64>,
    /// Accepted for compatibility with other runtimes: the kernel no longer has these limits
    #[arg(long, alias = "kernel-memory-tcp", hide = true, action = ArgAction::Append, allow_hyphen_values = true)]
    kernel_memory: Vec<String>,
}

/// Parses a size as other runtimes do: units are powers of 1024, with the suffix `iB`, `B` or none.
fn size(text: &str) -> Result<i64, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = text[digits.len()..].to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let power = match unit.strip_suffix('i').unwrap_or(unit) {
        "" => Some(0),
        letter => ["k", "m", "g", "t", "p"].iter().zip(1..).find(|(one, _)| **one == letter).map(|(_, power)| power),
    };
    let bytes = power.map(|power| 1024_i64.pow(power)).and_then(|unit| match digits.trim_end() {
        "-1" if unit == 1 => Some(-1),
        whole if whole.chars().all(|c| c.is_ascii_digit()) => whole.parse::<i64>().ok()?.checked_mul(unit),
        // A fraction needs a unit larger than a byte.
        part if unit > 1 && part.chars().all(|c| c.is_ascii_digit() || c == '.') => {
            Some((part.parse::<f64>().ok()? * unit as f64) as i64).filter(|bytes| *bytes < i64::MAX)
        }
        _ => None,
    });
    bytes.ok_or_else(|| "expected a number of bytes, optionally followed by K, M, G, T or P, such as 64M".to_owned())
}

pub(super) fn update(context: &Context, update: &Update) -> Outcome {
    let resources = update.resources()?;
    let (_, record) = context.found(&update.id, "update", &[Status::Created, Status::Running, Status::Paused])?;
    context.hierarchies.update(&record.cgroup, &resources)?;
    Ok(0)
}

/// Keys are case-insensitive, as in config.json. Unknown keys produce a warning.
fn resources_of(json: &[u8], mut warn: impl FnMut(&str)) -> serde_json::Result<LinuxResources> {
    let mut unknown = |key: &str| warn(&format!("unknown limit {key:?} is ignored"));
    serde_json::from_value(correct(serde_json::from_slice(json)?, &[RESOURCES], &mut unknown))
}

impl Update {
    fn resources(&self) -> Result<LinuxResources, Error> {
        if let Some(file) = &self.resources {
            let doing = || format!("read {}", file.display());
            let mut bytes = Vec::new();
            match file.as_os_str() == "-" {
                true => io::stdin().read_to_end(&mut bytes).map(drop).doing(doing)?,
                false => bytes = fs::read(file).doing(doing)?,
            }
            return resources_of(&bytes, warn)
                .map_err(|error| Error::Refused(format!("cannot parse {}: {error}", file.display())));
        }
        let mut cpu = LinuxCpu::default();
        cpu.set_quota(self.cpu_quota)
            .set_period(self.cpu_period)
            .set_burst(self.cpu_burst)
            .set_realtime_runtime(self.cpu_rt_runtime)
            .set_realtime_period(self.cpu_rt_period)
            .set_idle(self.cpu_idle)
            .set_shares(self.cpu_share)
            .set_cpus(self.cpuset_cpus.clone())
            .set_mems(self.cpuset_mems.clone());
        let mut memory = LinuxMemory::default();
        memory.set_limit(self.memory).set_reservation(self.memory_reservation).set_swap(self.memory_swap);
        let mut resources = LinuxResources::default();
        resources.set_cpu(Some(cpu)).set_memory(Some(memory));
        if self.blkio_weight.is_some() {
            let mut blocks = LinuxBlockIo::default();
            blocks.set_weight(self.blkio_weight);
            resources.set_block_io(Some(blocks));
        }
        if let Some(limit) = self.pids_limit {
            let pids = LinuxPidsBuilder::default().limit(limit).build();
            resources.set_pids(Some(pids.map_err(io::Error::other).doing(|| "read --pids-limit".to_owned())?));
        }
        Ok(resources)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn sizes_are_written_as_for_other_runtimes() {
        let sizes = [
            ("-1", -1),
            ("0", 0),
            ("67108864", 64 << 20),
            ("64M", 64 << 20),
            ("64m", 64 << 20),
            ("64MiB", 64 << 20),
            ("64Mi", 64 << 20),
            ("64 mb", 64 << 20),
            ("512b", 512),
            ("1.5g", 3 << 29),
            ("2T", 2 << 40),
            ("9223372036854771712", 9_223_372_036_854_771_712),
        ];
        for (text, bytes) in sizes {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["", "M", "-2", "-1M", "64X", "-0.1M", "1.5", "1e3M", "9999999P", "infM", "nan", "6 4M"] {
            assert!(size(text).is_err(), "{text}: {:?}", size(text));
        }
    }

    #[test]
    fn keys_are_case_insensitive_and_unknown_ones_warn() {
        let mut warned = Vec::new();
        let mut read = |json: Value| resources_of(json.to_string().as_bytes(), |words| warned.push(words.to_owned()));
        let usual = json!({ "cpu": { "cpus": "1" }, "blockIO": { "weight": 10 }, "unified": { "memory.high": "9" } });
        let other = json!({ "CPU": { "Cpus": "1" }, "blockio": { "Weight": 10 }, "unified": { "memory.high": "9" } });
        let usual = read(usual).expect("understood");
        assert_eq!(read(other).expect("understood"), usual);
        assert_eq!(usual.cpu().as_ref().and_then(|cpu| cpu.cpus().clone()).as_deref(), Some("1"));
        assert_eq!(read(json!({ "memroy": { "limit": 5 } })).expect("understood"), LinuxResources::default());
        assert_eq!(warned, ["unknown limit \"memroy\" is ignored"]);
    }

    /// A key missing from the table would produce a warning, and be ignored if written in a different case.
    #[test]
    fn every_key_of_the_standard_is_known() {
        let device = json!([{ "major": 8, "minor": 0, "rate": 1 }]);
        let all = json!({
            "devices": [{ "allow": true, "type": "c", "major": 1, "minor": 3, "access": "rwm" }],
            "memory": { "limit": 1, "reservation": 1, "swap": 1, "kernel": 1, "kernelTCP": 1, "swappiness": 1,
                        "disableOOMKiller": true, "useHierarchy": true, "checkBeforeUpdate": true },
            "cpu": { "shares": 1, "quota": 1, "burst": 1, "period": 1, "realtimeRuntime": 1, "realtimePeriod": 1,
                     "cpus": "0", "mems": "0", "idle": 1 },
            "pids": { "limit": 1 },
            "blockIO": { "weight": 1, "leafWeight": 1,
                         "weightDevice": [{ "major": 8, "minor": 0, "weight": 1, "leafWeight": 1 }],
                         "throttleReadBpsDevice": device, "throttleWriteBpsDevice": device,
                         "throttleReadIOPSDevice": device, "throttleWriteIOPSDevice": device },
            "hugepageLimits": [{ "pageSize": "2MB", "limit": 1 }],
            "network": { "classID": 1, "priorities": [{ "name": "eth0", "priority": 1 }] },
            "rdma": { "mlx5_1": { "hcaHandles": 1, "hcaObjects": 1 } },
            "unified": { "memory.high": "1" }
        });
        let read = resources_of(all.to_string().as_bytes(), |words| panic!("{words}")).expect("understood");
        assert_eq!(serde_json::to_value(read).expect("JSON"), all);
    }
}
