//! Reads the files that a build keeps in memory.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

/// Reads at most one byte more than `limit`, so that huge and endless files are refused quickly.
pub fn read_limited(from: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it is larger than {} MiB", limit >> 20)));
    }
    Ok(bytes)
}

pub fn read_file(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    read_limited(File::open(path)?, limit)
}
