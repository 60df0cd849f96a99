//! How to give back a layer's archive, byte for byte, from the directory that it was unpacked into.
//!
//! Everything of the archive but the content of files: headers, their order, padding. Compressed that is a few bytes a file.
//!
//! ```text
//! zstd( { 0 LENGTH BYTES | 1 LENGTH PATH SIZE }* )     numbers of 8 bytes, little-endian; a path counts from the directory
//! ```
//!
//! The content of a file that a later entry replaces is in the recipe itself. There is none for a layer that does so with
//! more files than are to be kept in mind.

use std::{
    cell::RefCell,
    collections::HashMap,
    ffi::OsString,
    fmt,
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::{OsStrExt, OsStringExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    beneath::{self, Root},
    growth::Growth,
};
use crate::layers::open_plain;

const LITERAL: u8 = 0;
const CONTENT: u8 = 1;
/// What is written of the archive itself is kept back until so much has come together.
const PIECE: usize = 64 << 10;
/// A path has no more.
const MAX_PATH: u64 = 4096;
/// Of memory, for files that later entries replace.
const REPLACED_BYTES: usize = 16 << 20;
/// Bytes of the archive between two moments at which those who follow it are shown more.
const STEP: usize = 256 << 10;
/// Fast, for headers are nearly all zeros.
const LEVEL: i32 = 1;

/// Writes a recipe while its layer is unpacked.
pub(super) struct Recorder {
    out: Option<Encoder>,
    path: PathBuf,
    literal: Vec<u8>,
    /// Bytes to come that are a file's.
    content: u64,
    /// Files whose content was left to the layer's directory.
    files: usize,
    /// Those that are there no longer, by their paths.
    replaced: HashMap<PathBuf, Vec<Replaced>>,
    replaced_bytes: usize,
    /// What was in them, one after another.
    contents: Option<File>,
    failure: Option<io::Error>,
    growth: Arc<Growth>,
    /// Bytes that passed since it was told.
    untold: usize,
}

type Encoder = zstd::Encoder<'static, BufWriter<File>>;

struct Replaced {
    /// [`Recorder::files`] by then: the last one before is meant.
    files: usize,
    /// Where its content begins.
    at: u64,
}

impl Recorder {
    /// `growth` is told how far it is.
    pub(super) fn create(path: &Path, growth: Arc<Growth>) -> io::Result<Self> {
        Ok(Self {
            out: Some(encoder(path)?),
            path: path.to_owned(),
            literal: Vec::new(),
            content: 0,
            files: 0,
            replaced: HashMap::new(),
            replaced_bytes: 0,
            contents: None,
            failure: None,
            growth,
            untold: 0,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The next so many bytes are those of the file there.
    pub(super) fn file(&mut self, path: &Path, size: u64) {
        if size == 0 {
            return;
        }
        self.flush();
        self.write(|out| write_content(out, path, size));
        self.content = size;
        self.files += 1;
    }

    /// What has that name in the directory is about to be replaced, with all that is in it.
    pub(super) fn replace(&mut self, dir: &OwnedFd, path: &Path) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default();
        if self.out.is_none() {
            return Ok(());
        }
        if let Some(mut file) = open_plain(dir, name)? {
            self.growth.spoil();
            let contents = match &mut self.contents {
                Some(contents) => contents,
                None => {
                    let spool = self.path.with_extension("replaced");
                    let file = File::options().read(true).write(true).create_new(true).open(&spool)?;
                    fs::remove_file(&spool)?;
                    self.contents.insert(file)
                }
            };
            let at = contents.stream_position()?;
            io::copy(&mut file, contents)?;
            self.replaced.entry(path.to_owned()).or_default().push(Replaced { files: self.files, at });
            self.replaced_bytes += path.as_os_str().len() + size_of::<Replaced>();
            if self.replaced_bytes > REPLACED_BYTES {
                self.out = None;
            }
        } else if let Ok(dir) = beneath::open_dir_at(dir, name) {
            let names = fs::read_dir(Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()))?;
            let dir = OwnedFd::from(dir);
            for entry in names {
                self.replace(&dir, &path.join(entry?.file_name()))?;
            }
        }
        Ok(())
    }

    fn saw(&mut self, mut data: &[u8]) {
        let of_file = usize::try_from(self.content).unwrap_or(usize::MAX).min(data.len());
        self.content -= of_file as u64;
        self.untold += data.len();
        data = &data[of_file..];
        self.literal.extend_from_slice(data);
        if self.literal.len() >= PIECE {
            self.flush();
        }
        if self.untold >= STEP {
            self.untold = 0;
            self.flush();
            self.write(Encoder::flush);
            self.growth.grow();
        }
    }

    fn flush(&mut self) {
        let literal = std::mem::take(&mut self.literal);
        if !literal.is_empty() {
            self.write(|out| write_literal(out, &literal));
        }
    }

    fn write(&mut self, write: impl FnOnce(&mut Encoder) -> io::Result<()>) {
        let Some(out) = &mut self.out else { return };
        if let Err(error) = write(out) {
            self.failure = Some(error);
            self.out = None;
        }
    }

    /// Only what is whole stays.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.flush();
        match (self.failure.take(), self.out.take()) {
            (Some(error), _) => Err(error),
            (None, Some(out)) => {
                out.finish()?.flush()?;
                self.contents.take().map_or(Ok(()), |contents| self.take_in(&contents))
            }
            (None, None) => fs::remove_file(&self.path),
        }
    }

    /// Writes the recipe again, with what is no longer in the layer's directory.
    fn take_in(&self, mut contents: &File) -> io::Result<()> {
        let whole = self.path.with_extension("whole");
        let (mut out, mut files) = (encoder(&whole)?, 0);
        read(File::open(&self.path)?, &mut |part| match part {
            Part::Literal(bytes) => write_literal(&mut out, bytes),
            Part::Content(path, size) => {
                files += 1;
                let replaced = self.replaced.get(&path).and_then(|all| {
                    let next = all.partition_point(|replaced| replaced.files < files);
                    all.get(next)
                });
                let Some(replaced) = replaced else { return write_content(&mut out, &path, size) };
                contents.seek(SeekFrom::Start(replaced.at))?;
                let (mut left, mut piece) = (size, vec![0; PIECE]);
                while left > 0 {
                    let length = usize::try_from(left).unwrap_or(PIECE).min(PIECE);
                    contents.read_exact(&mut piece[..length])?;
                    write_literal(&mut out, &piece[..length])?;
                    left -= length as u64;
                }
                Ok(())
            }
        })?;
        out.finish()?.flush()?;
        fs::rename(whole, &self.path)
    }
}

fn encoder(path: &Path) -> io::Result<Encoder> {
    zstd::Encoder::new(BufWriter::new(File::create_new(path)?), LEVEL)
}

fn write_literal(out: &mut Encoder, bytes: &[u8]) -> io::Result<()> {
    out.write_all(&[LITERAL])?;
    out.write_all(&(bytes.len() as u64).to_le_bytes())?;
    out.write_all(bytes)
}

fn write_content(out: &mut Encoder, path: &Path, size: u64) -> io::Result<()> {
    let path = path.as_os_str().as_bytes();
    out.write_all(&[CONTENT])?;
    out.write_all(&(path.len() as u64).to_le_bytes())?;
    out.write_all(path)?;
    out.write_all(&size.to_le_bytes())
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Passes a reader's bytes on, and shows them to the recorder.
pub(super) struct Recorded<'r, R> {
    pub(super) inner: R,
    pub(super) recorder: Option<&'r RefCell<Recorder>>,
}

impl<R: Read> Read for Recorded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        if let Some(recorder) = self.recorder {
            recorder.borrow_mut().saw(&buffer[..read]);
        }
        Ok(read)
    }
}

/// The bytes of the archive.
pub(super) fn length(recipe: &Path) -> io::Result<u64> {
    let mut total = 0;
    read(File::open(recipe)?, &mut |part| {
        total += match part {
            Part::Literal(bytes) => bytes.len() as u64,
            Part::Content(_, size) => size,
        };
        Ok(())
    })?;
    Ok(total)
}

/// Writes the archive.
pub(super) fn follow(recipe: &Path, layer: &Path, out: &mut impl Write) -> io::Result<()> {
    retrace(File::open(recipe)?, &Root::open(layer)?, out, |file| file)
}

/// The same, with what is open already. `reader`: by which a file's content is read.
pub(super) fn retrace<C: Read>(
    recipe: impl Read,
    layer: &Root,
    out: &mut impl Write,
    reader: impl Fn(File) -> C,
) -> io::Result<()> {
    read(recipe, &mut |part| match part {
        Part::Literal(bytes) => out.write_all(bytes),
        Part::Content(path, size) => {
            let parent = layer.at(path.parent().unwrap_or(Path::new("")))?;
            let file = open_plain(&parent, path.file_name().unwrap_or_default())?;
            let file = file.ok_or_else(|| io::Error::other(format!("{} is no file", path.display())))?;
            let step = usize::try_from(size).map_or(STEP, |size| size.min(STEP));
            let copied = io::copy(&mut BufReader::with_capacity(step, reader(file).take(size)), out)?;
            if copied == size { Ok(()) } else { Err(io::Error::other(format!("{} has changed", path.display()))) }
        }
    })
}

enum Part<'p> {
    Literal(&'p [u8]),
    Content(PathBuf, u64),
}

fn read(recipe: impl Read, each: &mut dyn FnMut(Part<'_>) -> io::Result<()>) -> io::Result<()> {
    let mut input = BufReader::new(zstd::Decoder::new(recipe)?);
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "how the layer was packed is damaged");
    let mut kind = [0];
    while input.read(&mut kind)? == 1 {
        let length = number(&mut input)?;
        let most = if kind[0] == CONTENT { MAX_PATH } else { 2 * PIECE as u64 + (1 << 20) };
        if length > most || kind[0] > CONTENT {
            return Err(damaged());
        }
        let mut bytes = vec![0; usize::try_from(length).map_err(|_| damaged())?];
        input.read_exact(&mut bytes)?;
        match kind[0] {
            LITERAL => each(Part::Literal(&bytes))?,
            _ => each(Part::Content(OsString::from_vec(bytes).into(), number(&mut input)?))?,
        }
    }
    Ok(())
}

fn number(input: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
