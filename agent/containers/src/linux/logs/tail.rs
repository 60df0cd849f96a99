//! Finds where the last N lines of a log start, by scanning backwards from its end.
//!
//! A long line is stored in pieces, and entries of the other stream may lie between them. So complete lines after the
//! start offset may not be among the last N. Their number is returned too.

use std::{collections::VecDeque, fs::File, io, os::unix::fs::FileExt};

use super::{
    Entry,
    join::{MAX_LINE_BYTES, ends_line},
};

/// Bytes read at a time.
const BLOCK: usize = 32 * 1024;
/// Enough bytes of an entry to parse its timestamp, stream and partial flag.
const HEAD: usize = 64;

/// The position at which to start reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Start {
    /// Index of the file, oldest first.
    pub(super) file: usize,
    pub(super) offset: u64,
    /// Number of complete lines to skip.
    pub(super) pass_over: u64,
}

struct Search {
    wanted: u64,
    /// Per stream: whether an entry was seen (`seen`), and whether the last one seen belongs to a wanted line that may
    /// start earlier (`open`).
    seen: [bool; 2],
    open: [bool; 2],
    /// Number of complete lines seen that are not wanted.
    unwanted: u64,
    start: Option<Start>,
    /// Bytes read since the last wanted line's end was found.
    looked_back: usize,
}

impl Search {
    /// Processes the next entry, going backwards. Returns false when the search is finished.
    fn see(&mut self, file: usize, offset: u64, entry: Entry<'_>) -> bool {
        let stream = entry.stream as usize;
        // A stream's final piece counts as the end of a line even if it is partial.
        let ends = ends_line(&entry) || !self.seen[stream];
        self.seen[stream] = true;
        if ends {
            self.open[stream] = self.wanted > 0;
            if self.wanted > 0 {
                self.wanted -= 1;
                self.looked_back = 0;
            } else if ends_line(&entry) {
                self.unwanted += 1;
            }
        }
        if self.open[stream] {
            self.start = Some(Start { file, offset, pass_over: self.unwanted });
        }
        self.wanted > 0 || self.open.contains(&true)
    }
}

/// `ends` is the offset at which each file's search starts. Returns `None` if the whole log is wanted.
pub(super) fn start_of_last(files: &VecDeque<File>, ends: &[u64], lines: u64) -> io::Result<Option<Start>> {
    if lines == 0 {
        let last = files.len().saturating_sub(1);
        let Some((file, end)) = files.get(last).zip(ends.get(last)) else { return Ok(None) };
        return Ok(Some(Start { file: last, offset: last_line_end(file, *end)?, pass_over: 0 }));
    }
    let mut search =
        Search { wanted: lines, seen: [false; 2], open: [false; 2], unwanted: 0, start: None, looked_back: 0 };
    for (index, (file, end)) in files.iter().zip(ends).enumerate().rev() {
        if !search_file(&mut search, index, file, *end)? {
            return Ok(search.start);
        }
    }
    Ok(search.start.filter(|_| search.wanted == 0))
}

/// Searches one file backwards. Returns false when the search is finished.
fn search_file(search: &mut Search, index: usize, file: &File, mut end: u64) -> io::Result<bool> {
    // The start of the following block, for an entry whose header crosses the block boundary.
    let mut behind = Vec::new();
    // The first entry found, after the last newline, is not completely written yet.
    let mut is_whole = false;
    while end > 0 {
        let from = end.saturating_sub(BLOCK as u64);
        let length = (end - from) as usize;
        let mut block = vec![0; length];
        file.read_exact_at(&mut block, from)?;
        block.extend_from_slice(&behind);
        for at in (0..=length).rev() {
            let begins = if at == 0 { from == 0 } else { block[at - 1] == b'\n' };
            if !begins {
                continue;
            }
            let head = &block[at..block.len().min(at + HEAD)];
            let head = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
            // Skip invalid entries, as the reader does.
            let entry = Entry::parse(head).filter(|_| is_whole);
            is_whole = true;
            if entry.is_some_and(|entry| !search.see(index, from + at as u64, entry)) {
                return Ok(false);
            }
        }
        search.looked_back += length;
        // Stop: no reassembled line is this long, so one stream has simply been silent.
        if search.wanted == 0 && search.looked_back > 2 * MAX_LINE_BYTES {
            return Ok(false);
        }
        block.truncate(HEAD);
        behind = block;
        end = from;
    }
    Ok(true)
}

/// The offset just past the last newline before `end`.
fn last_line_end(file: &File, mut end: u64) -> io::Result<u64> {
    while end > 0 {
        let from = end.saturating_sub(BLOCK as u64);
        let mut block = vec![0; (end - from) as usize];
        file.read_exact_at(&mut block, from)?;
        if let Some(at) = block.iter().rposition(|byte| *byte == b'\n') {
            return Ok(from + at as u64 + 1);
        }
        end = from;
    }
    Ok(0)
}
