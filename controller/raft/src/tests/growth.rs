//! The size of sled's file while the state is rewritten.

use std::time::Duration;

use ::raft::eraftpb::Entry;
use tempfile::TempDir;

use super::Now;
use crate::{
    log::{Beginning, Log},
    sled_disk::{JournalConfig, SledDisk},
};

const STATE_BYTES: usize = 2 << 20;
const ENTRY_BYTES: usize = STATE_BYTES / 8;
/// The multiple of the state that docs/limits.md gives.
const MAX_FACTOR: u64 = 12;
const ROUNDS: usize = 20;

#[test]
fn the_file_levels_off_at_a_multiple_of_the_state() {
    let dir = TempDir::new().unwrap();
    // The journal is smaller than the state, so that every record reaches sled.
    let journal = JournalConfig { idle: Duration::from_secs(3600), segment_bytes: 1 << 20, hand_over_at: u64::MAX };
    let disk = SledDisk::open(dir.path(), 7, journal).unwrap();
    let mut log = Log::create(disk, 1, Beginning::Alone { index: 0 }, Vec::new()).now().unwrap();
    let mut sizes = Vec::new();
    for _ in 0..ROUNDS {
        // As in the driver, a snapshot is due once the entries are as large as the state.
        while log.size() < STATE_BYTES {
            let (last, term, _) = log.end();
            let entry = Entry { index: last + 1, term, data: vec![7; ENTRY_BYTES].into(), ..Entry::default() };
            log.write(vec![entry], None).now().unwrap();
        }
        log.take_snapshot(log.end().0, log.conf_state().clone(), vec![7; STATE_BYTES]);
        while log.is_writing_snapshot() {
            log.write(Vec::new(), None).now().unwrap();
        }
        sizes.push(dir.path().join("log/db").metadata().unwrap().len());
    }
    println!("{sizes:?}");
    assert!(sizes.iter().all(|size| *size <= MAX_FACTOR * STATE_BYTES as u64), "{sizes:?}");
}
