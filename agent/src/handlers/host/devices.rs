//! The busy time and throughput of the host's disks and network interfaces, from sysfs.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use roster_model::collect::CollectBTree;
use roster_proto::wire::usage::Traffic;

/// Microseconds, by the file that they were read from.
type BusyTimes = BTreeMap<PathBuf, u64>;

/// A counter that grows as much as that of the busiest device. A sum over the devices would not show saturation.
struct Busiest {
    previous: BusyTimes,
    total: u64,
}

impl Busiest {
    const fn new() -> Self {
        Self { previous: BTreeMap::new(), total: 0 }
    }

    fn advance(&mut self, current: BusyTimes) -> Option<u64> {
        let growth = current.iter().filter_map(|(file, time)| time.checked_sub(*self.previous.get(file)?)).max();
        self.total = self.total.saturating_add(growth.unwrap_or(0));
        self.previous = current;
        (!self.previous.is_empty()).then_some(self.total)
    }
}

/// The counters of the busiest disk and of the busiest network interface, in microseconds.
pub(super) fn busy_times() -> (Option<u64>, Option<u64>) {
    static COUNTERS: Mutex<(Busiest, Busiest)> = Mutex::new((Busiest::new(), Busiest::new()));
    let mut counters = COUNTERS.lock();
    let disk = counters.0.advance(disks(Path::new("/sys/block")));
    (disk, counters.1.advance(interfaces(Path::new("/sys/class/net"))))
}

/// The bytes that all disks have read and written.
pub(super) fn transferred() -> Option<Traffic> {
    /// The fields with those numbers of sectors, which always have 512 bytes.
    const SECTORS: [usize; 2] = [2, 6];
    let disks = hardware(Path::new("/sys/block"));
    let [read, written] =
        SECTORS.map(|field| disks.iter().filter_map(|disk| number(&disk.join("stat"), field)).sum::<u64>());
    (!disks.is_empty()).then(|| Traffic { r#in: read.saturating_mul(512), out: written.saturating_mul(512) })
}

fn disks(class: &Path) -> BusyTimes {
    /// The field with the busy time in milliseconds: see the kernel's Documentation/block/stat.rst.
    const IO_TICKS: usize = 9;
    let busy = |file: PathBuf| number(&file, IO_TICKS).map(|millis| (file, millis.saturating_mul(1000)));
    hardware(class).into_iter().map(|disk| disk.join("stat")).filter_map(busy).collect_map()
}

fn interfaces(class: &Path) -> BusyTimes {
    let mut times = BusyTimes::new();
    for interface in hardware(class) {
        // Mbit/s, which is bits per microsecond. An unknown speed is -1.
        let Some(speed) = number(&interface.join("speed"), 0).filter(|speed| *speed > 0) else { continue };
        for file in ["statistics/rx_bytes", "statistics/tx_bytes"].map(|name| interface.join(name)) {
            times.extend(number(&file, 0).map(|bytes| (file, bytes.saturating_mul(8) / speed)));
        }
    }
    times
}

/// Excludes loop devices, bridges, veth pairs and the like, which have no capacity of their own.
fn hardware(class: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(class).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.join("device").exists()).collect()
}

fn number(file: &Path, field: usize) -> Option<u64> {
    fs::read_to_string(file).ok()?.split_whitespace().nth(field)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_follows_the_busiest_device() {
        let mut busiest = Busiest::new();
        assert_eq!(busiest.advance(BusyTimes::new()), None);
        // In the last sample, the first device's counter has wrapped around.
        for (a, b, total) in [(9000, 10, 0), (9005, 110, 100), (3, 130, 120)] {
            assert_eq!(busiest.advance(BusyTimes::from([("a".into(), a), ("b".into(), b)])), Some(total));
        }
    }

    #[test]
    fn virtual_devices_and_unknown_link_speeds_are_skipped() {
        let class = tempfile::tempdir().unwrap();
        for (name, speed, is_hardware) in [("a", "1000\n", true), ("b", "-1\n", true), ("c", "10000\n", false)] {
            let directory = class.path().join(name);
            fs::create_dir_all(directory.join("statistics")).unwrap();
            let write = |file: &str, text: &str| fs::write(directory.join(file), text).unwrap();
            write("speed", speed);
            write("statistics/rx_bytes", "125000000\n");
            write("statistics/tx_bytes", "125\n");
            write("stat", "  1 2 3 4 5 6 7 8 9 10 11\n");
            if is_hardware {
                write("device", "");
            }
        }
        assert_eq!(Vec::from_iter(interfaces(class.path()).into_values()), [1_000_000, 1]);
        assert_eq!(Vec::from_iter(disks(class.path()).into_values()), [10_000, 10_000]);
    }
}
