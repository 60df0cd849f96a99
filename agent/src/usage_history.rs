//! A day of resource usage samples, in files of bounded total size.
//!
//! Each file in `DATA/history/usage` has a sequence number as its name, and holds up to an hour of length-delimited
//! [`Frame`]s. A writer never appends to a file after an error or a restart, so only a file's end can be torn, and a
//! reader stops there. Nothing is flushed: a power failure may lose the last samples.

pub(crate) mod rates;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};

use prost::Message;
use roster_model::time::Timestamp;
use roster_proto::wire::{self, UsagePoint};

/// The longest time range of a query.
const MAX_RANGE: Duration = Duration::from_secs(25 * 3600);
const MAX_BYTES: u64 = 10 << 20;
/// Enough for a day with some restarts. Files are not deleted by age, because a wrong clock would then delete all.
const MAX_FILES: usize = 48;
/// A file is closed at this age or size, and deleted as a whole.
const FILE_AGE: Duration = Duration::from_secs(3600);
const FILE_BYTES: u64 = 256 << 10;
/// A file takes whole blocks.
const BLOCK: u64 = 4096;

/// The samples of one moment.
#[derive(Message)]
struct Frame {
    #[prost(uint64, tag = "1")]
    at: u64,
    /// Extends the file's list of series: `STACK/SERVICE.SLOT`, or empty for the host.
    #[prost(string, repeated, tag = "2")]
    names: Vec<String>,
    /// For each point, the position of its series in that list.
    #[prost(uint32, repeated, tag = "3")]
    series: Vec<u32>,
    #[prost(message, repeated, tag = "4")]
    points: Vec<UsagePoint>,
}

#[derive(Debug)]
pub(crate) struct Writer {
    directory: PathBuf,
    current: Option<Current>,
}

#[derive(Debug)]
struct Current {
    file: File,
    began: Timestamp,
    bytes: u64,
    series: BTreeMap<String, u32>,
}

impl Writer {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, current: None }
    }

    /// `points` are by the name of their series.
    pub(crate) fn append(&mut self, at: Timestamp, points: BTreeMap<String, UsagePoint>) -> io::Result<()> {
        let has_room = |it: &Current| it.bytes < FILE_BYTES && (it.began..it.began.plus(FILE_AGE)).contains(&at);
        let mut current = self.current.take().filter(has_room).map_or_else(|| self.next_file(at), Ok)?;
        let mut frame = Frame { at: at.0, ..Frame::default() };
        for (name, point) in points {
            let next = current.series.len() as u32;
            frame.series.push(*current.series.entry(name).or_insert_with_key(|name| {
                frame.names.push(name.clone());
                next
            }));
            frame.points.push(point);
        }
        let bytes = frame.encode_length_delimited_to_vec();
        current.file.write_all(&bytes)?;
        current.bytes += bytes.len() as u64;
        self.current = Some(current);
        Ok(())
    }

    /// Deletes old files, and creates the next.
    fn next_file(&self, now: Timestamp) -> io::Result<Current> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let files = files(&self.directory)?;
        // The last frame may take the new file beyond its size.
        let mut total = 2 * FILE_BYTES;
        for (newer, path) in (1..).zip(files.values().rev()) {
            total += fs::metadata(path)?.len().next_multiple_of(BLOCK);
            if total > MAX_BYTES || newer >= MAX_FILES {
                fs::remove_file(path)?;
            }
        }
        let number = files.last_key_value().map_or(0, |(number, _)| number + 1);
        let file = File::create_new(self.directory.join(number.to_string()))?;
        Ok(Current { file, began: now, bytes: 0, series: BTreeMap::new() })
    }
}

fn files(directory: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        files.extend(entry.file_name().to_str().and_then(|name| Some((name.parse().ok()?, entry.path()))));
    }
    Ok(files)
}

/// The series that the query selects. Their step is a multiple of `interval`, so that none lacks a sample.
pub(crate) fn read(
    directory: &Path,
    query: &wire::ReadUsage,
    interval: Duration,
) -> io::Result<Vec<wire::UsageSeries>> {
    let interval = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX);
    let since = query.since.max(query.until.saturating_sub(Timestamp(0).plus(MAX_RANGE).0));
    let step =
        query.until.saturating_sub(since).div_ceil(query.points.max(1).into()).div_ceil(interval).max(1) * interval;
    let is_wanted = |name: &str| match name.rsplit_once('.') {
        None => query.host,
        Some((service, _)) => {
            !query.host
                && (query.service.is_empty() || query.service == service)
                && (query.stack.is_empty() || service.split('/').next() == Some(&query.stack))
        }
    };
    let mut all: BTreeMap<String, BTreeMap<u64, rates::Summary>> = BTreeMap::new();
    for path in absent_is_empty(files(directory))?.values() {
        let bytes = absent_is_empty(fs::read(path))?;
        let (mut rest, mut names) = (&bytes[..], Vec::new());
        while let Ok(frame) = Frame::decode_length_delimited(&mut rest) {
            names.extend(frame.names.into_iter().map(|name| Some(name).filter(|name| is_wanted(name))));
            let points = frame.series.iter().zip(&frame.points).filter(|_| (since..=query.until).contains(&frame.at));
            for (name, point) in points.filter_map(|(index, point)| Some((names.get(*index as usize)?.clone()?, point)))
            {
                all.entry(name).or_default().entry(frame.at / step * step).or_default().include(point);
            }
        }
    }
    let series = |(name, steps): (String, BTreeMap<u64, rates::Summary>)| {
        let (service, slot) = name.rsplit_once('.').unwrap_or_default();
        let points = steps.into_iter().map(|(at, summary)| summary.point(at)).collect();
        wire::UsageSeries { service: service.to_owned(), slot: slot.to_owned(), step, points, ..Default::default() }
    };
    Ok(all.into_iter().map(series).collect())
}

/// The directory does not exist before the first sample, and the writer may delete a file at any time.
fn absent_is_empty<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

#[cfg(test)]
mod tests;
