//! Reassembles long lines from their pieces in the log. No I/O.

use roster_model::report::LogStream;

use super::Entry;

/// Maximum length of a reassembled line. A longer one is delivered in parts, all but the last marked as partial.
pub(super) const MAX_LINE_BYTES: usize = 1 << 20;

/// The pieces of each stream's unfinished line.
#[derive(Debug, Default)]
pub(super) struct Joiner([Option<Begun>; 2]);

#[derive(Debug)]
struct Begun {
    stream: LogStream,
    /// When its last piece was written.
    nanos: u64,
    line: Vec<u8>,
}

/// Whether the entry is the last piece of its line. An empty partial piece ends a run's last line, which had no newline.
pub(super) fn ends_line(entry: &Entry<'_>) -> bool {
    !entry.partial || entry.line.is_empty()
}

impl Joiner {
    /// Adds the next log entry. Passes to `take` the line that it completes, or a part of a line that is too long.
    /// Either has the timestamp of its last piece.
    pub(super) fn add<T>(&mut self, entry: Entry<'_>, take: impl FnOnce(Entry<'_>) -> T) -> Option<T> {
        let slot = &mut self.0[entry.stream as usize];
        let Entry { nanos, stream, partial, line: piece } = entry;
        match slot {
            None if !partial => Some(take(entry)),
            None if piece.is_empty() => None,
            None => {
                *slot = Some(Begun { stream, nanos, line: piece.to_vec() });
                None
            }
            Some(begun) => {
                begun.nanos = nanos;
                begun.line.extend_from_slice(piece);
                let whole = ends_line(&entry) || begun.line.len() >= MAX_LINE_BYTES;
                slot.take_if(|_| whole).map(|begun| take(Entry { nanos, stream, partial, line: &begun.line }))
            }
        }
    }

    /// Whether any stream has an unfinished line of at least this length.
    pub(super) fn has_begun(&self, min_bytes: usize) -> bool {
        self.0.iter().flatten().any(|begun| begun.line.len() >= min_bytes)
    }

    /// Takes the unfinished lines, marked as partial.
    pub(super) fn parts<T>(&mut self, take: impl Fn(Entry<'_>) -> T) -> Vec<T> {
        let begun = self.0.iter_mut().filter_map(Option::take);
        begun.map(|Begun { stream, nanos, line }| take(Entry { nanos, stream, partial: true, line: &line })).collect()
    }
}
