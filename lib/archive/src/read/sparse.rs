//! Reads the maps of sparse files, in the four formats of GNU tar's manual, "Storing Sparse Files".

use std::io::Read;

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{BLOCK, TarError, TarReader};

/// Maximum number of extents in one file, which bounds its map to 32 MiB of memory.
pub const MAX_EXTENTS: usize = 1 << 21;
/// The number of decimal digits of `u64::MAX`.
const MAX_DIGITS: usize = 20;

/// The layout of a file with holes. The entry's content is the data of all extents, concatenated.
#[derive(Debug, PartialEq, Eq)]
pub struct Sparse {
    /// The file's size, including holes.
    pub size: u64,
    /// Offsets and lengths: ascending, not overlapping, and within `size`.
    pub extents: Vec<(u64, u64)>,
}

/// What the headers say about a sparse file, before validation.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// The file's name. The entry has another, under which programs without sparse support extract it.
    pub(super) path: Option<Vec<u8>>,
    size: Option<u64>,
    /// In pax format 1.0, the map precedes the data.
    has_map_in_content: bool,
    extents: Vec<(u64, u64)>,
}

impl Records {
    /// Adds a pax record. Returns `None` if it is malformed.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        match key {
            b"GNU.sparse.name" => self.path = Some(value.to_vec()),
            b"GNU.sparse.size" | b"GNU.sparse.realsize" => self.size = Some(number(value)?),
            b"GNU.sparse.major" => self.has_map_in_content = number(value).filter(|major| *major <= 1)? == 1,
            b"GNU.sparse.offset" => self.push(number(value)?, 0)?,
            b"GNU.sparse.numbytes" => self.extents.last_mut()?.1 = number(value)?,
            b"GNU.sparse.map" => {
                let mut numbers = value.split(|byte| *byte == b',').map(number);
                while let Some(offset) = numbers.next() {
                    self.push(offset?, numbers.next()??)?;
                }
            }
            _ => {}
        }
        Some(())
    }

    fn add_gnu(&mut self, extents: &[GnuSparseHeader]) -> Option<()> {
        let mut used = extents.iter().filter(|extent| !extent.is_empty());
        used.try_for_each(|extent| self.push(extent.offset().ok()?, extent.length().ok()?))
    }

    fn push(&mut self, offset: u64, length: u64) -> Option<()> {
        (self.extents.len() < MAX_EXTENTS).then(|| self.extents.push((offset, length)))
    }

    /// Returns `None` unless the extents fit into the file and have `stored` bytes in total.
    fn validated(self, stored: u64) -> Option<Sparse> {
        let size = self.size.filter(|size| i64::try_from(*size).is_ok())?;
        let (mut end, mut total) = (0, 0);
        for &(offset, length) in &self.extents {
            end = offset.checked_add(length).filter(|next| end <= offset && *next <= size)?;
            total += length;
        }
        (total == stored).then_some(Sparse { size, extents: self.extents })
    }
}

impl<R: Read> TarReader<R> {
    /// Reads the old GNU format, whose map begins in the header and continues in the blocks after it.
    pub(super) fn gnu_sparse_records(&mut self, header: &Header) -> Result<Records, TarError> {
        let header = header.as_gnu().ok_or_else(malformed)?;
        let mut records = Records { size: header.real_size().ok(), ..Records::default() };
        records.add_gnu(&header.sparse).ok_or_else(malformed)?;
        let mut continues = header.isextended != [0];
        while continues {
            let mut next = GnuExtSparseHeader::new();
            *next.as_mut_bytes() = self.block()?.ok_or_else(|| self.cut_off())?;
            records.add_gnu(next.sparse()).ok_or_else(malformed)?;
            continues = next.isextended != [0];
        }
        Ok(records)
    }

    /// Completes and validates the current entry's map. Afterwards, only the extents' data is left of its content.
    pub(super) fn sparse_map(&mut self, mut records: Records) -> Result<Sparse, TarError> {
        if records.has_map_in_content {
            let stored = self.body;
            for _ in 0..self.number_line()? {
                records.push(self.number_line()?, self.number_line()?).ok_or_else(malformed)?;
            }
            let used = ((stored - self.body) % BLOCK as u64) as usize;
            self.content().read_exact(&mut [0; BLOCK][..(BLOCK - used) % BLOCK])?;
        }
        records.validated(self.body).ok_or_else(malformed)
    }

    fn number_line(&mut self) -> Result<u64, TarError> {
        let mut line = [0; MAX_DIGITS + 1];
        for length in 0..line.len() {
            if self.body == 0 {
                break;
            }
            self.content().read_exact(&mut line[length..=length])?;
            if line[length] == b'\n' {
                return number(&line[..length]).ok_or_else(malformed);
            }
        }
        Err(malformed())
    }
}

fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn malformed() -> TarError {
    TarError::Bad(format!("the map of a sparse file is malformed, or has more than {MAX_EXTENTS} extents"))
}
