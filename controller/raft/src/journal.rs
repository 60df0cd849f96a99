//! The journal, a write-ahead log in front of sled: every batch, in order, each made durable by one write and one
//! fdatasync(2).
//!
//! sled needs several consecutive synchronous writes per batch. The journal needs one, and sled later gets the live
//! records of many batches at once ([`super::checkpoint`]). Two segment files are used alternately and overwritten in
//! place, so that a flush writes only data and no metadata. A segment may be overwritten once sled has all of its
//! contents.
//!
//! ```text
//! record: length of the payload (4), CRC-32 of store, sequence and payload (4), sequence (8), payload,
//!         zeros up to the next multiple of 512 bytes
//! ```
//!
//! The CRC is salted with the store's random id, so that bytes inside a payload cannot be mistaken for a record.
//!
//! Guarantees: [`Journal::open`] returns the consecutive batches up to the last intact one. An invalid record ends the
//! sequence. Intact records after it are reported, because they indicate corruption: a record is written only after the
//! previous one was flushed.

use std::{
    fs::{DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use super::{
    disk::{Batch, ReadError},
    error::{Damage, DiskError},
    record::{Fields, checksum},
};

const HEADER: usize = 16;
/// Records start at multiples of this, so that those after a damaged one can be found.
const ALIGNMENT: u64 = 512;
pub(super) const NAMES: [&str; 2] = ["0", "1"];
const ZEROS: [u8; 8192] = [0; 8192];

#[derive(Debug)]
pub(super) struct Journal {
    segments: [Segment; 2],
    current: usize,
    /// The preallocated size of a segment, in bytes.
    limit: u64,
    salt: Salt,
    buffer: Vec<u8>,
}

/// The CRC salt, derived from the store's id.
#[derive(Clone, Copy, Debug)]
struct Salt(u32);

/// What was found when the journal was opened.
#[derive(Debug)]
pub(super) struct Found {
    /// Oldest first.
    pub(super) entries: Vec<Entry>,
    /// The highest sequence of an intact record after an invalid one; 0 if there is none.
    pub(super) beyond: u64,
}

#[derive(Debug)]
struct Segment {
    file: File,
    path: PathBuf,
    /// Where the next record goes.
    end: u64,
    /// The sequence of the segment's last record; 0 if it is empty.
    last: u64,
}

#[derive(Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) sequence: u64,
    pub(super) batch: Batch,
}

impl Journal {
    /// Creates an empty journal. The files are filled with zeros so that later writes allocate no blocks.
    pub(super) fn create(dir: &Path, limit: u64) -> Result<(), DiskError> {
        let made = DirBuilder::new().mode(0o700).create(dir);
        made.map_err(DiskError::failed_to("create", dir))?;
        for name in NAMES {
            let path = dir.join(name);
            let written = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).and_then(|file| {
                // Not `io::repeat`, which is slow in the unoptimized programs of the tests.
                for at in (0..limit).step_by(ZEROS.len()) {
                    file.write_all_at(&ZEROS[..(limit - at).min(ZEROS.len() as u64) as usize], at)?;
                }
                file.sync_all()
            });
            written.map_err(DiskError::failed_to("write", &path))?;
        }
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(DiskError::failed_to("flush", dir))
    }

    pub(super) fn open(dir: &Path, limit: u64, store: u64) -> Result<(Self, Found), ReadError> {
        let salt = Salt(checksum(0, &store.to_be_bytes()));
        let (first, in_first) = Segment::open(dir.join(NAMES[0]), salt)?;
        let (second, in_second) = Segment::open(dir.join(NAMES[1]), salt)?;
        let beyond = in_first.beyond.max(in_second.beyond);
        let mut segments = [first, second];
        let mut found = [in_first.entries, in_second.entries];
        let current = usize::from(segments[1].last > segments[0].last);
        let newest = std::mem::take(&mut found[current]);
        let mut entries = std::mem::take(&mut found[1 - current]);
        match (entries.last(), newest.first()) {
            // Stale records from an earlier use of the segment; sled has all of them.
            (Some(before), Some(after)) if before.sequence + 1 != after.sequence => {
                entries.clear();
                segments[1 - current].last = 0;
            }
            _ => {}
        }
        entries.extend(newest);
        Ok((Self { segments, current, limit, salt, buffer: Vec::new() }, Found { entries, beyond }))
    }

    /// Starts over once sled has everything. Existing records may be overwritten, and new sequences need not follow
    /// them.
    pub(super) fn restart(&mut self) {
        self.current = 0;
        for segment in &mut self.segments {
            (segment.end, segment.last) = (0, 0);
        }
    }

    /// The sequence up to which sled must have everything before this batch can be appended.
    pub(super) fn needs_checkpoint(&self, batch: &Batch) -> Option<u64> {
        self.needs_switch(batch).then_some(self.segments[1 - self.current].last)
    }

    /// A segment cannot grow on a full disk, so it grows only for a batch that is larger than all of it.
    fn needs_switch(&self, batch: &Batch) -> bool {
        self.used() > 0 && self.used() + encoded_length(batch) > self.limit
    }

    /// Bytes used in the current segment.
    pub(super) fn used(&self) -> u64 {
        self.segments[self.current].end
    }

    /// Appends a batch, which is durable on return. The checkpoint that [`Self::needs_checkpoint`] asked for must be
    /// done. After a failure, the same call may be repeated.
    pub(super) fn append(&mut self, sequence: u64, batch: &Batch) -> Result<(), DiskError> {
        if self.needs_switch(batch) {
            self.current = 1 - self.current;
            self.segments[self.current].end = 0;
        }
        self.buffer.clear();
        encode(self.salt, sequence, batch, &mut self.buffer);
        debug_assert_eq!(self.buffer.len() as u64, encoded_length(batch));
        let segment = &mut self.segments[self.current];
        let written = segment.file.write_all_at(&self.buffer, segment.end).and_then(|()| segment.file.sync_data());
        written.map_err(DiskError::failed_to("write", &segment.path))?;
        segment.end += self.buffer.len() as u64;
        segment.last = sequence;
        Ok(())
    }
}

impl Segment {
    fn open(path: PathBuf, salt: Salt) -> Result<(Self, Found), ReadError> {
        let disk_error = DiskError::failed_to("read", &path);
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Damage::JournalMissing.into()),
            opened => opened.map_err(&disk_error)?,
        };
        let mut entries: Vec<Entry> = Vec::new();
        let mut end = 0;
        while let Some((entry, length)) = read(&file, end, salt).map_err(&disk_error)? {
            if entries.last().is_some_and(|before| before.sequence + 1 != entry.sequence) {
                break;
            }
            entries.push(entry);
            end += length;
        }
        let last = entries.last().map_or(0, |entry| entry.sequence);
        let beyond = beyond(&file, end, last, salt).map_err(&disk_error)?;
        Ok((Self { file, path, end, last }, Found { entries, beyond }))
    }
}

/// The highest sequence above `last` among the intact records from offset `from` on, or 0.
fn beyond(file: &File, from: u64, last: u64, salt: Salt) -> io::Result<u64> {
    const AT_ONCE: u64 = 128;
    let length = file.metadata()?.len();
    let mut highest = 0;
    let mut block = vec![0; (AT_ONCE * ALIGNMENT) as usize];
    for start in (from..length).step_by(block.len()) {
        let bytes = block.len().min((length - start) as usize);
        file.read_exact_at(&mut block[..bytes], start)?;
        for (number, head) in block[..bytes].chunks(ALIGNMENT as usize).enumerate() {
            // The sequence alone rules out most stale records, without computing a checksum.
            let sequence = head.get(8..HEADER).and_then(|bytes| Fields(bytes).u64()).unwrap_or(0);
            if sequence > last.max(highest) && read(file, start + number as u64 * ALIGNMENT, salt)?.is_some() {
                highest = sequence;
            }
        }
    }
    Ok(highest)
}

/// The record at offset `at`, and its padded length. Reads only that part of the file.
fn read(file: &File, at: u64, salt: Salt) -> io::Result<Option<(Entry, u64)>> {
    let Some(length) = length_at(file, at)? else { return Ok(None) };
    if length > file.metadata()?.len().saturating_sub(at) {
        return Ok(None);
    }
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, at)?;
    Ok(decode(salt, &bytes).map(|entry| (entry, length.next_multiple_of(ALIGNMENT))))
}

/// The length that the header at offset `at` declares; `None` at the end of the file.
fn length_at(file: &File, at: u64) -> io::Result<Option<u64>> {
    let mut length = [0; 4];
    match file.read_exact_at(&mut length, at) {
        Ok(()) => Ok(Some(HEADER as u64 + u64::from(u32::from_be_bytes(length)))),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}

fn encode(salt: Salt, sequence: u64, batch: &Batch, buffer: &mut Vec<u8>) {
    buffer.resize(HEADER, 0);
    let mut part = |bytes: &[u8]| {
        let length = u32::try_from(bytes.len()).expect("a key or record is far smaller than 4 GiB");
        buffer.extend(length.to_be_bytes());
        buffer.extend(bytes);
    };
    for (key, record) in &batch.puts {
        part(key);
        part(record);
    }
    // An empty key, which is otherwise invalid, separates the puts from the removals.
    part(&[]);
    batch.removals.iter().for_each(|key| part(key));
    let length = u32::try_from(buffer.len() - HEADER).expect("a batch is far smaller than 4 GiB");
    buffer[8..HEADER].copy_from_slice(&sequence.to_be_bytes());
    let crc = checksum(salt.0, &buffer[8..]);
    buffer[..4].copy_from_slice(&length.to_be_bytes());
    buffer[4..8].copy_from_slice(&crc.to_be_bytes());
    buffer.resize(buffer.len().next_multiple_of(ALIGNMENT as usize), 0);
}

fn encoded_length(batch: &Batch) -> u64 {
    let parts = batch.puts.iter().flat_map(|(key, record)| [key, record]).chain(&batch.removals);
    let payload = size_of::<u32>() + parts.map(|part| size_of::<u32>() + part.len()).sum::<usize>();
    ((HEADER + payload) as u64).next_multiple_of(ALIGNMENT)
}

/// Decodes the record at the start of `bytes`.
fn decode(salt: Salt, bytes: &[u8]) -> Option<Entry> {
    let mut fields = Fields(bytes);
    let (length, crc) = (fields.u32()?, fields.u32()?);
    let end = HEADER.checked_add(length as usize)?;
    if checksum(salt.0, bytes.get(8..end)?) != crc {
        return None;
    }
    let sequence = fields.u64()?;
    let mut fields = Fields(&bytes[HEADER..end]);
    let mut part = || {
        let length = fields.u32()? as usize;
        let (part, rest) = fields.0.split_at_checked(length)?;
        fields.0 = rest;
        Some(part.to_vec())
    };
    let mut batch = Batch::default();
    loop {
        match part()? {
            key if key.is_empty() => break,
            key => batch.puts.push((key, part()?)),
        }
    }
    while let Some(key) = part() {
        batch.removals.push(key);
    }
    Some(Entry { sequence, batch })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    const LIMIT: u64 = 4096;
    const STORE: u64 = 7;

    fn batch(sequence: u64) -> Batch {
        let key = sequence.to_be_bytes().to_vec();
        Batch { puts: vec![(key.clone(), vec![7; 80]), (b"head".to_vec(), key.clone())], removals: vec![key] }
    }

    fn journal() -> (TempDir, PathBuf) {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("journal");
        Journal::create(&path, LIMIT).unwrap();
        (dir, path)
    }

    fn sequences(path: &Path) -> Vec<u64> {
        let (_, found) = Journal::open(path, LIMIT, STORE).unwrap();
        for entry in &found.entries {
            assert_eq!(entry.batch, batch(entry.sequence));
        }
        assert_eq!(found.beyond, 0);
        found.entries.into_iter().map(|entry| entry.sequence).collect()
    }

    /// Appends the batches, and returns the first sequence that the journal must still contain.
    fn append(path: &Path, from: u64, until: u64) -> u64 {
        let (mut journal, _) = Journal::open(path, LIMIT, STORE).unwrap();
        let mut checkpoint = 0;
        for sequence in from..=until {
            checkpoint = journal.needs_checkpoint(&batch(sequence)).unwrap_or(checkpoint).max(checkpoint);
            journal.append(sequence, &batch(sequence)).unwrap();
        }
        checkpoint + 1
    }

    #[test]
    fn appended_batches_survive_segment_switches_and_reopening() {
        let (_dir, path) = journal();
        assert!(sequences(&path).is_empty());
        let mut next = 1;
        let mut oldest = 1;
        for count in [1, 2, 5, 30, 3, 40] {
            oldest = append(&path, next, next + count - 1).max(oldest);
            next += count;
            let found = sequences(&path);
            assert_eq!(found.last(), Some(&(next - 1)));
            assert!(found[0] <= oldest, "{found:?} from {oldest}");
            assert!(found.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{found:?}");
        }
    }

    /// The length of a record, without and with padding.
    fn length(path: &Path) -> (usize, usize) {
        let bytes = fs::read(path.join(NAMES[0])).unwrap();
        let length = HEADER + Fields(&bytes).u32().unwrap() as usize;
        (length, length.next_multiple_of(ALIGNMENT as usize))
    }

    #[test]
    fn a_record_that_was_not_finished_ends_the_journal() {
        let (_dir, path) = journal();
        append(&path, 1, 4);
        let file = path.join(NAMES[0]);
        let whole = fs::read(&file).unwrap();
        let (length, place) = length(&path);
        for lost in 1..length {
            let mut torn = whole.clone();
            torn[3 * place + length - lost..].fill(0);
            fs::write(&file, torn).unwrap();
            assert_eq!(sequences(&path), [1, 2, 3], "without {lost} bytes");
        }
    }

    #[test]
    fn intact_records_after_damage_are_reported() {
        let (_dir, path) = journal();
        append(&path, 1, 6);
        let file = path.join(NAMES[0]);
        let whole = fs::read(&file).unwrap();
        let (_, place) = length(&path);
        // Corrupt a payload byte, a length field, and whole records.
        for (at, bytes) in [(place + HEADER + 9, 1), (place, 4), (place, 3 * place), (0, place)] {
            let mut damaged = whole.clone();
            damaged[at..at + bytes].fill(0xa5);
            fs::write(&file, damaged).unwrap();
            let (_, found) = Journal::open(&path, LIMIT, STORE).unwrap();
            assert_eq!((found.entries.len(), found.beyond), (at / place, 6), "{bytes} bytes at {at}");
        }
        // With another store's id, no record is valid.
        let (_, found) = Journal::open(&path, LIMIT, STORE + 1).unwrap();
        assert!(found.entries.is_empty() && found.beyond == 0);
        fs::remove_file(&file).unwrap();
        let missing = Journal::open(&path, LIMIT, STORE).unwrap_err();
        assert!(matches!(missing, ReadError::Damage(Damage::JournalMissing)));
    }

    #[test]
    fn after_a_restart_older_records_are_not_found() {
        let (_dir, path) = journal();
        append(&path, 1, 12);
        let (mut journal, found) = Journal::open(&path, LIMIT, STORE).unwrap();
        assert_eq!(found.entries.last().unwrap().sequence, 12);
        journal.restart();
        // Sequence 13 is skipped: only sled has it.
        journal.append(14, &batch(14)).unwrap();
        journal.append(15, &batch(15)).unwrap();
        assert_eq!(sequences(&path), [14, 15]);
    }
}
