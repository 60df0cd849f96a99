//! The records of tar-split data, which describe an archive as literal bytes and references to the files of a layer.
//!
//! ```text
//! { 0 LENGTH BYTES | 1 LENGTH PATH SIZE }*     numbers: 8 bytes, little-endian; paths: relative to the layer
//! ```

use std::{
    ffi::OsString,
    io::{self, Read, Write},
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::{Path, PathBuf},
};

/// In an image archive, a layer whose name is this and the digits of an image ID is a patch: compressed tar-split data
/// that refers to the files of that image's only layer.
pub const PATCH_PREFIX: &str = "patch-of/";

const LITERAL: u8 = 0;
const CONTENT: u8 = 1;
/// Maximum length of a path.
const MAX_PATH: u64 = 4096;
/// Maximum length of one record's literal bytes.
const MAX_LITERAL: usize = (1 << 20) + (128 << 10);

#[derive(Debug)]
pub enum Part<'p> {
    Literal(&'p [u8]),
    /// The path and the size of a file.
    Content(PathBuf, u64),
}

pub fn write_literal(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    for piece in bytes.chunks(MAX_LITERAL) {
        out.write_all(&[LITERAL])?;
        out.write_all(&(piece.len() as u64).to_le_bytes())?;
        out.write_all(piece)?;
    }
    Ok(())
}

pub fn write_content(out: &mut impl Write, path: &Path, size: u64) -> io::Result<()> {
    let path = path.as_os_str().as_bytes();
    out.write_all(&[CONTENT])?;
    out.write_all(&(path.len() as u64).to_le_bytes())?;
    out.write_all(path)?;
    out.write_all(&size.to_le_bytes())
}

/// Calls `each` with every record.
pub fn read(mut input: impl Read, each: &mut dyn FnMut(Part<'_>) -> io::Result<()>) -> io::Result<()> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the layer's tar-split data is damaged");
    let mut kind = [0];
    while input.read(&mut kind)? == 1 {
        let length = read_number(&mut input)?;
        let most = if kind[0] == CONTENT { MAX_PATH } else { MAX_LITERAL as u64 };
        if length > most || kind[0] > CONTENT {
            return Err(damaged());
        }
        let mut bytes = vec![0; usize::try_from(length).map_err(|_| damaged())?];
        input.read_exact(&mut bytes)?;
        match kind[0] {
            LITERAL => each(Part::Literal(&bytes))?,
            _ => each(Part::Content(OsString::from_vec(bytes).into(), read_number(&mut input)?))?,
        }
    }
    Ok(())
}

fn read_number(input: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
