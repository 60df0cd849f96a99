//! Tar-split data (the "recipe"): reproduces a layer's archive byte for byte from the directory that it was unpacked
//! into.
//!
//! It holds everything in the archive except file contents: headers, their order, and padding. Compressed, that is a
//! few bytes per file. A recipe is one zstd stream of the records in [`roster_archive::tar_split`].
//!
//! The content of a sparse file, and of a file that a later entry replaces, is stored in the recipe itself. A layer
//! that replaces more files than can be tracked in memory gets no recipe.

use std::{
    cell::RefCell,
    collections::HashMap,
    fmt,
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::{fcntl::OFlag, sys::stat::SFlag};
use roster_archive::{
    Node, Root,
    fd::file_type,
    tar_split::{self, Part, write_content, write_literal},
};

use crate::{
    layer_reader::{LayerFile, LayerReader},
    progress::UnpackProgress,
};

/// Literal bytes are buffered up to this size before they are written.
const PIECE: usize = 64 << 10;
/// Memory limit for tracking files that later entries replace.
const REPLACED_BYTES: usize = 16 << 20;
/// Bytes of the archive between progress notifications to streaming readers.
const STEP: usize = 256 << 10;
/// A fast compression level is enough, because headers are mostly zeros.
const LEVEL: i32 = 1;

/// Writes a recipe while its layer is unpacked.
pub(super) struct Recorder {
    out: Option<Encoder>,
    path: PathBuf,
    literal: Vec<u8>,
    /// Remaining bytes of the current file's content.
    content: u64,
    /// Number of files recorded by reference to the layer's directory.
    files: usize,
    /// The size of the largest of them.
    largest: u64,
    /// Files that were replaced, by path.
    replaced: HashMap<PathBuf, Vec<Replaced>>,
    replaced_bytes: usize,
    /// A spool file with the concatenated contents of the replaced files.
    contents: Option<File>,
    failure: Option<io::Error>,
    growth: Arc<UnpackProgress>,
    /// Bytes of the archive that have been read.
    offset: u64,
    /// Bytes read since the last progress notification.
    untold: usize,
}

type Encoder = zstd::Encoder<'static, BufWriter<File>>;

struct Replaced {
    /// [`Recorder::files`] at the time of the replacement. The replaced file is the last one recorded under that path
    /// before then.
    files: usize,
    /// Offset of its content in the spool file.
    at: u64,
}

impl Recorder {
    /// Progress is reported to `growth`.
    pub(super) fn create(path: &Path, growth: Arc<UnpackProgress>) -> io::Result<Self> {
        Ok(Self {
            out: Some(encoder(path)?),
            path: path.to_owned(),
            literal: Vec::new(),
            content: 0,
            files: 0,
            largest: 0,
            replaced: HashMap::new(),
            replaced_bytes: 0,
            contents: None,
            failure: None,
            growth,
            offset: 0,
            untold: 0,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The position in the archive of the next byte that is read.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Declares that the next `size` bytes are the content of the file at `path`.
    pub(super) fn file(&mut self, path: &Path, size: u64) {
        if size == 0 {
            return;
        }
        self.flush();
        self.write(|out| write_content(out, path, size));
        self.content = size;
        self.files += 1;
        self.largest = self.largest.max(size);
    }

    /// Saves the content of a file or directory of the layer, because it is about to be replaced.
    pub(super) fn replace(&mut self, node: &Node) -> io::Result<()> {
        let path = &node.path;
        if self.out.is_none() {
            return Ok(());
        }
        // A larger file is sparse, so nothing refers to it, and a copy without its holes could fill the disk.
        if file_type(&node.stat) == SFlag::S_IFREG && node.size() <= self.largest {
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
            io::copy(&mut node.open(OFlag::empty())?, contents)?;
            self.replaced.entry(path.to_owned()).or_default().push(Replaced { files: self.files, at });
            self.replaced_bytes += path.as_os_str().len() + size_of::<Replaced>();
            if self.replaced_bytes > REPLACED_BYTES {
                self.out = None;
            }
        } else if node.is_dir() {
            node.children()?.try_for_each(|child| self.replace(&child?))?;
        }
        Ok(())
    }

    fn saw(&mut self, mut data: &[u8]) {
        let of_file = usize::try_from(self.content).unwrap_or(usize::MAX).min(data.len());
        self.content -= of_file as u64;
        self.offset += data.len() as u64;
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

    /// Completes the recipe, or removes it if recording was abandoned.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.flush();
        match (self.failure.take(), self.out.take()) {
            (Some(error), _) => Err(error),
            (None, Some(out)) => {
                out.finish()?.flush()?;
                self.contents.take().map_or(Ok(()), |contents| self.inline_replaced(&contents))
            }
            (None, None) => fs::remove_file(&self.path),
        }
    }

    /// Rewrites the recipe with the contents of replaced files inlined.
    fn inline_replaced(&self, mut contents: &File) -> io::Result<()> {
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

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").field("path", &self.path).finish_non_exhaustive()
    }
}

/// A reader that also feeds its bytes to the recorder.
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

/// Returns the size of the archive in bytes.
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
    reassemble(File::open(recipe)?, &Root::layer(layer)?, out, |content| Ok(content.source.file))
}

/// A file of the layer that is about to be written into the archive.
pub(super) struct Content<'p> {
    pub(super) path: &'p Path,
    pub(super) source: LayerFile,
    /// Its position in the archive.
    pub(super) offset: u64,
    /// The number of bytes that the archive takes from it.
    pub(super) size: u64,
}

/// Writes the archive from an open recipe and layer directory. `reader` wraps each file to read its content.
pub(super) fn reassemble<C: Read>(
    recipe: impl Read,
    layer: &Root,
    out: &mut impl Write,
    reader: impl Fn(Content<'_>) -> io::Result<C>,
) -> io::Result<()> {
    let mut layer = LayerReader::new(layer);
    let mut offset = 0;
    let mut buffer = vec![0; STEP];
    read(recipe, &mut |part| match part {
        Part::Literal(bytes) => {
            offset += bytes.len() as u64;
            out.write_all(bytes)
        }
        Part::Content(path, size) => {
            let Some(source) = layer.open(&path)? else {
                return Err(io::Error::other(format!("{} is not a regular file", path.display())));
            };
            let mut file = reader(Content { path: &path, source, offset, size })?.take(size);
            // `io::copy` would try to copy within the kernel, which takes several more system calls for a small file.
            while file.limit() > 0 {
                match file.read(&mut buffer)? {
                    0 => return Err(io::Error::other(format!("{} has changed", path.display()))),
                    length => out.write_all(&buffer[..length])?,
                }
            }
            offset += size;
            Ok(())
        }
    })
}

fn read(recipe: impl Read, each: &mut dyn FnMut(Part<'_>) -> io::Result<()>) -> io::Result<()> {
    tar_split::read(BufReader::new(zstd::Decoder::new(recipe)?), each)
}
