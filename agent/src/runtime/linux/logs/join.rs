//! Long lines, put together again from the pieces in which the log has them. Pure.

use roster_model::report::LogStream;

use super::Entry;

/// Bytes of the longest line that comes whole; of one that is longer come parts, all but the last marked as such.
pub(super) const LONGEST_LINE: usize = 1 << 20;

/// Of each stream, the pieces of a line whose end was not seen yet.
#[derive(Debug, Default)]
pub(super) struct Joiner([Option<Begun>; 2]);

#[derive(Debug)]
struct Begun {
    stream: LogStream,
    /// When its last piece was written.
    nanos: u64,
    line: Vec<u8>,
}

impl Joiner {
    /// Takes the next entry of the log; hands on the line that ends with it, or a part of one that is too long. Either has
    /// the moment of its last piece.
    pub(super) fn add<T>(&mut self, entry: Entry<'_>, take: impl FnOnce(Entry<'_>) -> T) -> Option<T> {
        let slot = &mut self.0[entry.stream as usize];
        let Entry { nanos, stream, partial, line: piece } = entry;
        match slot {
            None if !partial => Some(take(entry)),
            None => {
                *slot = Some(Begun { stream, nanos, line: piece.to_vec() });
                None
            }
            Some(begun) => {
                begun.nanos = nanos;
                begun.line.extend_from_slice(piece);
                let whole = !partial || begun.line.len() >= LONGEST_LINE;
                slot.take_if(|_| whole).map(|begun| take(Entry { nanos, stream, partial, line: &begun.line }))
            }
        }
    }

    /// There are pieces of a line that goes on.
    pub(super) fn has_begun(&self) -> bool {
        self.0.iter().any(Option::is_some)
    }

    /// What there is of them, marked as parts.
    pub(super) fn parts<T>(&mut self, take: impl Fn(Entry<'_>) -> T) -> Vec<T> {
        let begun = self.0.iter_mut().filter_map(Option::take);
        begun.map(|Begun { stream, nanos, line }| take(Entry { nanos, stream, partial: true, line: &line })).collect()
    }
}
