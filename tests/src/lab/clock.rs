//! Wall clock offsets. They use libfaketime, because time namespaces do not cover the wall clock.

use std::{
    env::consts::ARCH,
    fmt, fs, io,
    path::{Path, PathBuf},
    process::Command,
    str::FromStr,
};

use super::{Error, Result, is_alive, read_value, write_value};

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const UNITS: [(char, i64); 4] = [('d', DAY), ('h', HOUR), ('m', 60), ('s', 1)];

/// Seconds ahead of this machine's clock. libfaketime reads its text form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offset(i64);

impl Offset {
    pub const ZERO: Self = Self(0);

    pub const fn hours(hours: i64) -> Self {
        Self(hours * HOUR)
    }

    pub const fn days(days: i64) -> Self {
        Self(days * DAY)
    }
}

impl FromStr for Offset {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        if text.parse() == Ok(0) {
            return Ok(Self::ZERO);
        }
        let parse = |(unit, seconds): (char, i64)| text.strip_suffix(unit)?.parse::<i64>().ok()?.checked_mul(seconds);
        match UNITS.into_iter().find_map(parse) {
            Some(seconds) if (-10_000 * DAY..=10_000 * DAY).contains(&seconds) => Ok(Self(seconds)),
            _ => Err("write a whole number with the unit d, h, m or s, such as +180d or -2h, up to 10000d"),
        }
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, seconds) = UNITS.into_iter().find(|(_, seconds)| self.0 % seconds == 0).expect("the last unit is 1");
        write!(formatter, "{:+}{unit}", self.0 / seconds)
    }
}

/// The file with a clock's offset. Until it exists, programs run without libfaketime.
#[derive(Clone, Debug)]
pub struct Clock(pub(super) PathBuf);

impl Clock {
    pub fn offset(&self) -> Result<Option<Offset>> {
        read_value(&self.0)
    }

    /// Takes effect at once in the processes that were started after the first call.
    pub fn set(&self, offset: Offset) -> Result<()> {
        library()?;
        write_value(&self.0, offset)
    }

    /// Makes the command use this clock.
    pub fn apply_to(&self, command: &mut Command) -> Result<()> {
        if self.0.exists() {
            command.env("LD_PRELOAD", library()?).env("FAKETIME_TIMESTAMP_FILE", &self.0);
            let flags = ["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"];
            command.envs(flags.map(|flag| (flag, "1")));
        }
        Ok(())
    }
}

/// Removes the shared memory and the semaphore that libfaketime leaves behind for each process that was killed.
pub(super) fn remove_stale_shared_memory() -> Result<()> {
    let directory = Path::new("/dev/shm");
    let entries = fs::read_dir(directory).map_err(Error::io("list", directory))?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix("sem.faketime_sem_")?.parse().ok());
    for pid in pids.filter(|pid| !is_alive(*pid)) {
        // In this order, because a new process with this PID exits if it finds only the shared memory.
        for file in ["faketime_shm", "sem.faketime_sem"].map(|prefix| directory.join(format!("{prefix}_{pid}"))) {
            match fs::remove_file(&file) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(Error::io("remove", &file))?,
            }
        }
    }
    Ok(())
}

/// `need_faketime` in `deploy/common.sh` searches the same directories.
fn library() -> Result<PathBuf> {
    let directories = [&format!("/usr/lib/{ARCH}-linux-gnu"), "/usr/lib64", "/usr/lib"];
    let files = directories.map(|directory| Path::new(directory).join("faketime/libfaketimeMT.so.1"));
    files.into_iter().find(|file| file.exists()).ok_or(Error::NoFaketime)
}
