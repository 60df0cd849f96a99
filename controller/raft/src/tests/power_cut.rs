//! Power failures with the real sled: its files between any two steps, truncated anywhere, or with only some of the
//! unflushed blocks. Either all acknowledged writes are present, or opening reports corruption.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use rand::{RngExt, SeedableRng};
use roster_model::machine::Machine;
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::{
    super::{
        Alone, DiskError, OpenError, StoreConfig,
        disk::{Batch, Disk},
        driver::Driver,
        file_attributes::{FS_SYNC_FL, attributes},
        open::start_driver,
        record::{Head, Key},
        sled_disk::{JournalConfig, SledDisk},
        witness::Witness,
    },
    Now, Words,
};

const BLOCK: usize = 4096;

/// The bytes of every file.
type Image = BTreeMap<PathBuf, Vec<u8>>;

fn image(dir: &Path) -> Image {
    let mut files = Image::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(next) = dirs.pop() {
        for entry in fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else if !path.ends_with("lock") {
                files.insert(path.strip_prefix(dir).unwrap().to_owned(), fs::read(&path).unwrap());
            }
        }
    }
    files
}

/// Writes the image to a directory, on tmpfs if possible: only reading is tested, and flushing would take most of the
/// time.
fn restore(image: &Image) -> TempDir {
    let dir = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
    for (path, bytes) in image {
        let path = dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    dir
}

fn config(dir: &Path) -> StoreConfig {
    StoreConfig { snapshot_entries: 20, ..StoreConfig::new(dir) }
}

/// Small segments, and checkpoints only when the journal is full or on request, so that files do not change during a
/// capture.
const PACE: JournalConfig =
    JournalConfig { idle: Duration::from_secs(3600), segment_bytes: 16 << 10, hand_over_at: u64::MAX };

fn open(dir: &Path) -> Result<Driver<Words, SledDisk>, OpenError> {
    start_driver(&config(dir), SledDisk::open(dir, 7, PACE)?, Box::new(Alone), 7)
}

/// Checks an image against the words acknowledged before it was taken. True if they are present, false if corruption is
/// reported.
fn check(image: &Image, acknowledged: &[String], what: &str) -> bool {
    let dir = restore(image);
    match open(dir.path()) {
        Ok(driver) => {
            let kept = driver.published().borrow().list();
            assert!(kept.starts_with(acknowledged), "{what}: {} of {} are left", kept.len(), acknowledged.len());
            true
        }
        Err(OpenError::Damaged { .. } | OpenError::Disk { .. }) => false,
        Err(other) => panic!("{what}: {other:?}"),
    }
}

/// One disk step: the files before and after it, and how many words were acknowledged when it began.
struct DiskStep {
    before: Image,
    after: Image,
    acknowledged: usize,
}

/// A disk that captures an image of its directory after each step.
struct RecordingDisk {
    disk: SledDisk,
    dir: PathBuf,
    film: Arc<Mutex<Vec<Image>>>,
    script: CheckpointMode,
}

/// When the journal is checkpointed into sled.
#[derive(Clone, Copy)]
enum CheckpointMode {
    /// Completely after every fifth batch, with a capture before and after.
    CatchUp,
    /// As in production: the live records of one segment, once the other is in use.
    HandOver,
}

impl CheckpointMode {
    fn pace(self) -> JournalConfig {
        match self {
            CheckpointMode::CatchUp => PACE,
            CheckpointMode::HandOver => JournalConfig { hand_over_at: 4 << 10, ..PACE },
        }
    }
}

impl RecordingDisk {
    fn capture(&self) {
        self.film.lock().unwrap().push(image(&self.dir));
    }

    /// A write that overwrites a segment waits until sled has flushed its records, so those are two steps.
    fn capture_forced_checkpoint(&self, before: &Image) {
        let mut between = image(&self.dir);
        for (path, bytes) in before.iter().filter(|(path, _)| path.starts_with("journal")) {
            between.insert(path.clone(), bytes.clone());
        }
        if between != *before {
            self.film.lock().unwrap().push(between);
        }
    }
}

impl Disk for RecordingDisk {
    fn get(&self, key: Key) -> Result<Option<Vec<u8>>, DiskError> {
        self.disk.get(key)
    }

    fn keys(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        self.disk.keys()
    }

    async fn write(&mut self, batch: Batch, witness: Witness) -> Result<(), DiskError> {
        let sequence = witness.sequence;
        let before = image(&self.dir);
        self.disk.write(batch, witness).await?;
        if matches!(self.script, CheckpointMode::HandOver) {
            self.disk.rest();
        } else {
            self.capture_forced_checkpoint(&before);
        }
        self.capture();
        if matches!(self.script, CheckpointMode::CatchUp) && sequence.is_multiple_of(5) {
            self.disk.catch_up()?;
            self.capture();
        }
        Ok(())
    }

    fn witness(&self) -> &Witness {
        self.disk.witness()
    }
}

/// Proposes the words one by one, over three openings of the store, and passes every step to `show`. Returns the files
/// after closing, because damage to the journal before its checkpoint cannot always be detected.
fn film(script: CheckpointMode, words: &[String], mut show: impl FnMut(DiskStep)) -> Image {
    let dir = TempDir::new().unwrap();
    let film = Arc::new(Mutex::new(Vec::new()));
    let (mut before, mut acknowledged) = (Image::new(), 0);
    for words in words.chunks(words.len().div_ceil(3)) {
        let disk = SledDisk::open(dir.path(), 7, script.pace()).unwrap();
        let disk = RecordingDisk { disk, dir: dir.path().to_owned(), film: film.clone(), script };
        disk.capture();
        let mut driver: Driver<Words, _> = start_driver(&config(dir.path()), disk, Box::new(Alone), 7).unwrap();
        for word in words {
            let (answer, mut outcome) = oneshot::channel();
            driver.propose(Words::encode_command(word), answer);
            driver.settle().now().unwrap();
            outcome.try_recv().unwrap().unwrap();
            if let Some(work) = driver.snapshot_due() {
                driver.store_snapshot(work.index, work.machine.encode());
            }
            for after in film.lock().unwrap().drain(..) {
                show(DiskStep { before: std::mem::replace(&mut before, after.clone()), after, acknowledged });
            }
            acknowledged += 1;
        }
    }
    image(dir.path())
}

fn words(count: usize, size: usize) -> Vec<String> {
    (0..count).map(|word| format!("{word} {}", "x".repeat(word * 37 % size))).collect()
}

#[test]
fn a_crash_between_any_two_steps_loses_nothing() {
    for (script, words, least) in
        [(CheckpointMode::CatchUp, words(50, 3000), 60), (CheckpointMode::HandOver, words(150, 1500), 150)]
    {
        let mut steps = 0;
        film(script, &words, |scene| {
            let acknowledged = &words[..scene.acknowledged];
            assert!(check(&scene.after, acknowledged, &format!("step {steps}")), "step {steps} is no damage");
            steps += 1;
        });
        assert!(steps > least, "{steps}");
    }
}

#[test]
fn what_sled_makes_is_synchronous_where_that_exists() {
    let dir = TempDir::new().unwrap();
    let driver = open(dir.path()).unwrap();
    if is_synchronous(dir.path().join("log")) {
        assert!(is_synchronous(dir.path().join("log/db")));
        assert!(is_synchronous(dir.path().join("log/blobs")));
    }
    drop(driver);
}

fn is_synchronous(path: PathBuf) -> bool {
    attributes(&fs::File::open(path).unwrap()).is_ok_and(|attributes| attributes & FS_SYNC_FL != 0)
}

#[test]
fn a_first_start_that_was_cut_short_is_begun_again() {
    let dir = TempDir::new().unwrap();
    drop(SledDisk::open(dir.path(), 7, PACE).unwrap());
    fs::rename(dir.path().join("log"), dir.path().join("log.new")).unwrap();
    let mut early = image(dir.path());
    for bytes in early.iter_mut().filter(|(path, _)| path.starts_with("log.new")).map(|(_, bytes)| bytes) {
        bytes.truncate(3);
    }
    assert!(check(&early, &[], "cut short"), "nothing was lost");
}

#[test]
fn truncated_files_are_detected() {
    let words = words(60, 2000);
    let image = film(CheckpointMode::CatchUp, &words, |_| {});
    assert!(check(&image, &words, "whole"));
    let mut damaged = 0;
    for (path, bytes) in &image {
        let end = bytes.len();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let near = [0, 1, 19, 20, 21, 31, 32, 33, BLOCK - 1, BLOCK, BLOCK + 1, end / 2];
        let ends = (1..40).flat_map(|back| [end.checked_sub(back), used.checked_sub(back * back)]).flatten();
        let steps = (0..40).map(|step| used * step / 40);
        for length in near.into_iter().chain(ends).chain(steps).filter(|l| *l < end).collect::<BTreeSet<_>>() {
            let mut cut = image.clone();
            cut.get_mut(path).unwrap().truncate(length);
            damaged += u32::from(!check(&cut, &words, &format!("{path:?} cut to {length} of {end}")));
        }
        let mut without = image.clone();
        without.remove(path);
        check(&without, &words, &format!("without {path:?}"));
    }
    assert!(damaged > 50, "{damaged}");
}

#[test]
fn overwritten_files_are_detected() {
    let words = words(60, 2000);
    let image = film(CheckpointMode::CatchUp, &words, |_| {});
    let mut rng = rand::rngs::StdRng::seed_from_u64(12);
    let mut damaged = 0;
    for (path, bytes) in &image {
        for round in 0..60 {
            let mut changed = image.clone();
            let length = [1, 100, BLOCK, 3 * BLOCK][round % 4].min(bytes.len());
            let at = rng.random_range(0..=bytes.len() - length);
            let fill = rng.random::<u8>();
            changed.get_mut(path).unwrap()[at..at + length].fill(fill);
            damaged += u32::from(!check(&changed, &words, &format!("{path:?}: {length} x {fill} at {at}")));
        }
    }
    assert!(damaged > 20, "{damaged}");
}

/// Power fails during a step: each changed block may have its old or new content, and the file may have its old length.
/// Everything flushed before the step is intact.
#[test]
fn blocks_that_were_not_flushed_may_be_lost() {
    let words = words(50, 3000);
    let mut rng = rand::rngs::StdRng::seed_from_u64(11);
    let (mut in_journal, mut in_sled) = (Cuts::default(), Cuts::default());
    let mut steps = 0;
    film(CheckpointMode::CatchUp, &words, |DiskStep { before, after, acknowledged }| {
        if before.is_empty() {
            return;
        }
        steps += 1;
        let sleds = |image: &Image| image.iter().filter(|(path, _)| path.starts_with("log")).count();
        let log_is_same = sleds(&before) == sleds(&after)
            && after.iter().all(|(path, bytes)| !path.starts_with("log") || before.get(path) == Some(bytes));
        let cuts = if log_is_same { &mut in_journal } else { &mut in_sled };
        for _ in 0..if log_is_same { 3 } else { 20 } {
            let torn = tear(&before, &after, &mut rng);
            cuts.all += 1;
            cuts.reported += u32::from(!check(&torn, &words[..acknowledged], &format!("step {steps}")));
        }
    });
    assert!(in_journal.all > 100, "{in_journal:?}");
    assert_eq!(in_journal.reported, 0, "a write to the journal that was cut short is no damage: {in_journal:?}");
    // sled may reuse a segment within the step that replaces its content. Its real writes reach the disk in order,
    // which this random tearing does not model, so the test occasionally reports corruption that could not really
    // happen.
    assert!(in_sled.all > 20 && 10 * in_sled.reported <= in_sled.all, "{in_sled:?}");
}

#[derive(Debug, Default)]
struct Cuts {
    all: u32,
    reported: u32,
}

fn tear(before: &Image, after: &Image, rng: &mut impl RngExt) -> Image {
    let mut torn = Image::new();
    // sled flushes its snapshots before renaming them, so they appear and disappear in order.
    let is_snapshot = |path: &Path| path.to_string_lossy().contains("snap.");
    let snapshots = if rng.random() { before } else { after };
    torn.extend(
        snapshots.iter().filter(|(path, _)| is_snapshot(path)).map(|(path, bytes)| (path.clone(), bytes.clone())),
    );
    for (path, new) in after.iter().filter(|(path, _)| !is_snapshot(path)) {
        let old = before.get(path).map_or(&[][..], Vec::as_slice);
        let length = if rng.random() { new.len() } else { old.len() };
        let mut bytes = vec![0; length];
        for (block, bytes) in bytes.chunks_mut(BLOCK).enumerate() {
            let side = if rng.random() { new.as_slice() } else { old };
            let from = (block * BLOCK).min(side.len());
            let until = (from + bytes.len()).min(side.len());
            bytes[..until - from].copy_from_slice(&side[from..until]);
        }
        torn.insert(path.clone(), bytes);
    }
    torn
}

/// Superseded records never reach sled; live ones do, before their journal segment is overwritten.
#[test]
fn a_journal_segment_is_checkpointed_without_superseded_records() {
    let dir = TempDir::new().unwrap();
    let mut disk = SledDisk::open(dir.path(), 7, CheckpointMode::HandOver.pace()).unwrap();
    let key = |index| Key::Entry { index, part: 0 };
    let mut handed_over = BTreeSet::new();
    for sequence in 1..=200 {
        let mut batch = Batch::default();
        batch.put(key(sequence), &[7; 600]);
        if sequence > 3 && !(sequence - 3).is_multiple_of(10) {
            batch.remove(key(sequence - 3));
        }
        batch.put(Key::Head, &Head { store: 7, sequence, ..Head::default() }.to_bytes());
        disk.write(batch, Witness { store: 7, sequence, ..Witness::default() }).now().unwrap();
        handed_over.insert(disk.rest());
        for index in 1..=sequence {
            let is_left = index > sequence - sequence.min(3) || index.is_multiple_of(10);
            assert_eq!(disk.get(key(index)).unwrap().is_some(), is_left, "entry {index} at {sequence}");
        }
    }
    assert!(handed_over.len() > 5 && handed_over.last().is_some_and(|last| *last < 200), "{handed_over:?}");
    let before = disk.keys().unwrap();
    drop(disk);
    let disk = SledDisk::open(dir.path(), 7, CheckpointMode::HandOver.pace()).unwrap();
    assert_eq!(disk.keys().unwrap(), before);
    assert_eq!(before.len(), 1 + 19 + 3);
}

/// A checkpoint is several sled batches, so a crash can leave sled with some of its writes and the previous head.
#[test]
fn an_interrupted_checkpoint_is_completed_from_the_journal() {
    let dir = TempDir::new().unwrap();
    let mut disk = SledDisk::open(dir.path(), 7, PACE).unwrap();
    let key = |index| Key::Entry { index, part: 0 };
    for sequence in 1..=2 {
        disk.catch_up().unwrap();
        let mut batch = Batch::default();
        (0..300).for_each(|index| batch.remove(key((sequence - 1) * 1_000 + index)));
        (0..300).for_each(|index| batch.put(key(sequence * 1_000 + index), &[7]));
        batch.put(Key::Head, &Head { store: 7, sequence, ..Head::default() }.to_bytes());
        disk.write(batch, Witness { store: 7, sequence, ..Witness::default() }).now().unwrap();
    }
    let crashed = restore(&image(dir.path()));
    let db = sled::Config::new().path(crashed.path().join("log")).flush_every_ms(None).open().unwrap();
    for index in 0..100 {
        assert!(db.remove(key(1_000 + index).to_bytes()).unwrap().is_some());
        db.insert(key(2_000 + index).to_bytes(), disk.get(key(2_000 + index)).unwrap().unwrap()).unwrap();
    }
    db.flush().unwrap();
    drop(db);
    let reopened = SledDisk::open(crashed.path(), 7, PACE).unwrap();
    assert_eq!(reopened.keys().unwrap(), disk.keys().unwrap());
    assert_eq!(reopened.get(Key::Head).unwrap(), disk.get(Key::Head).unwrap());
}
