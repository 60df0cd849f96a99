//! Decompresses gzip, zstd, xz and bzip2 streams with bounded memory. Uncompressed streams pass through.
//!
//! A zstd stream declares how much output the decoder must retain: its window (RFC 8878, 3.1.1.1). Usual windows are up
//! to 8 MiB; `zstd --long` and the highest levels need up to 128 MiB. Only [`WIDE_STREAMS`] such streams are decoded at
//! a time, and the others wait. Every xz stream counts as one, because xz declares its memory needs only per block.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bzip2::bufread::MultiBzDecoder;
use lzma_rust2::XzReader;
use parking_lot::{Condvar, Mutex};

use super::error::ImageError;

const BUFFER: usize = 64 << 10;
const GZIP: &[u8] = &[0x1f, 0x8b];
const XZ: &[u8] = b"\xfd7zXZ\0";
/// Followed by a digit for the block size and the first block's magic number. That is checked too, because a file name
/// in a tar may start with `BZh`.
const BZIP2: &[u8] = b"BZh";
const BZIP2_BLOCK: &[u8] = b"1AY&SY";
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Magic number of a skippable frame, after a first byte of 0x50 to 0x5f. `pzstd` output starts with such a frame.
const ZSTD_SKIPPABLE: &[u8] = &[0x2a, 0x4d, 0x18];
/// Bytes needed for detection: pzstd's skippable frame (four bytes of payload), plus a frame header up to its window
/// size.
const HEAD: usize = 12 + 14;

/// Base-2 logarithm of the window allowed for any stream: the size that RFC 8878 recommends every decoder to support.
const USUAL_WINDOW_LOG: u32 = 23;
/// Base-2 logarithm of the largest window: 128 MiB, the default decompression limit of `zstd` itself.
const MAX_WINDOW_LOG: u32 = 27;
/// Memory that xz needs in addition to its window, in KiB.
const XZ_OVERHEAD_KIB: u32 = 1024;
/// Maximum number of large-window streams decoded at a time: 512 MiB in total.
const WIDE_STREAMS: usize = 4;

/// The compression format of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompressionFormat {
    Plain,
    Gzip,
    Bzip2,
    Xz,
    Zstd { window: u64 },
}

pub fn decompress<'r>(input: impl Read + 'r, place: &str) -> io::Result<Box<dyn Read + 'r>> {
    let (packing, whole) = CompressionFormat::of(input)?;
    packing.decoder_for(whole, place)
}

impl CompressionFormat {
    /// Detects the format from the first bytes, because media types are unreliable. Also returns the complete stream.
    pub(super) fn of(mut input: impl Read) -> io::Result<(Self, impl Read)> {
        let mut head = Vec::with_capacity(HEAD);
        input.by_ref().take(HEAD as u64).read_to_end(&mut head)?;
        let packing = if head.starts_with(GZIP) {
            Self::Gzip
        } else if head.starts_with(XZ) {
            Self::Xz
        } else if head.starts_with(BZIP2) && head.get(4..).is_some_and(|rest| rest.starts_with(BZIP2_BLOCK)) {
            Self::Bzip2
        } else {
            zstd_window(&head).map_or(Self::Plain, |window| Self::Zstd { window })
        };
        Ok((packing, Cursor::new(head).chain(input)))
    }

    pub(super) fn decoder_for<'r>(self, input: impl Read + 'r, place: &str) -> io::Result<Box<dyn Read + 'r>> {
        let input = BufReader::with_capacity(BUFFER, input);
        Ok(match self {
            Self::Plain => Box::new(input),
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
            Self::Bzip2 => Box::new(MultiBzDecoder::new(input)),
            Self::Xz => {
                let decoder = XzReader::new_mem_limit(input, true, (1 << (MAX_WINDOW_LOG - 10)) + XZ_OVERHEAD_KIB);
                let what = "its xz compression takes more than 128 MiB of memory to unpack: use xz -9 at most";
                let decoder = Bounded { decoder, excess: ImageError::bad(place, what) };
                Box::new(Wide { decoder, _turn: Permit::take() })
            }
            Self::Zstd { window } => zstd_decoder(input, window, place)?,
        })
    }
}

fn zstd_decoder<'r>(input: impl BufRead + 'r, window: u64, place: &str) -> io::Result<Box<dyn Read + 'r>> {
    if window > 1 << MAX_WINDOW_LOG {
        let what = format!(
            "its zstd compression takes {} MiB of memory to unpack, at most {} are allowed: compress it without --ultra, \
             and with --long=27 at most",
            window >> 20,
            (1u64 << MAX_WINDOW_LOG) >> 20,
        );
        return Err(ImageError::bad(place, what).into());
    }
    let mut decoder = zstd::Decoder::with_buffer(input)?;
    let is_wide = window > 1 << USUAL_WINDOW_LOG;
    let window_log = if is_wide { MAX_WINDOW_LOG } else { USUAL_WINDOW_LOG };
    decoder.window_log_max(window_log)?;
    let what = format!(
        "a later part of its zstd compression takes more than {} MiB of memory to unpack, unlike the first: compress it \
         as a whole, with --long=27 at most",
        (1u64 << window_log) >> 20,
    );
    let decoder = Bounded { decoder, excess: ImageError::bad(place, what) };
    Ok(if is_wide { Box::new(Wide { decoder, _turn: Permit::take() }) } else { Box::new(decoder) })
}

/// Returns the window size from the header of the first frame, or `None` if the stream is not zstd.
fn zstd_window(head: &[u8]) -> Option<u64> {
    if head.get(1..4) == Some(ZSTD_SKIPPABLE) && head[0] & 0xf0 == 0x50 {
        let size: [u8; 4] = head.get(4..8)?.try_into().ok()?;
        let next = usize::try_from(u32::from_le_bytes(size)).ok()?.saturating_add(8);
        // After a longer skippable frame the next header is not in `head`, so assume the largest window.
        let follows = head.get(next..).and_then(frame_window);
        return Some(follows.unwrap_or(1 << MAX_WINDOW_LOG));
    }
    frame_window(head)
}

fn frame_window(frame: &[u8]) -> Option<u64> {
    let rest = frame.strip_prefix(&ZSTD)?;
    let (&descriptor, rest) = rest.split_first()?;
    let is_single_segment = descriptor & 0x20 != 0;
    if !is_single_segment {
        let &window = rest.first()?;
        let base = 1u64 << (10 + (window >> 3));
        return Some(base + base / 8 * u64::from(window & 7));
    }
    // In a single-segment frame the window is the content size, which follows the dictionary id.
    let dictionary = [0, 1, 2, 4][usize::from(descriptor & 3)];
    let (length, least) = [(1, 0), (2, 256), (4, 0), (8, 0)][usize::from(descriptor >> 6)];
    let mut size = [0; 8];
    size[..length].copy_from_slice(rest.get(dictionary..dictionary + length)?);
    Some(u64::from_le_bytes(size) + least)
}

/// A decoder, and the error to return if it exceeds its memory limit.
struct Bounded<R> {
    decoder: R,
    excess: ImageError,
}

impl<R: Read> Read for Bounded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.decoder.read(buffer).map_err(|error| {
            // The zstd library reports this only as message text, not as an error kind.
            let is_excess = error.kind() == io::ErrorKind::OutOfMemory || error.to_string().contains("too much memory");
            if is_excess { self.excess.clone().into() } else { error }
        })
    }
}

/// A large-window decoder and its permit.
struct Wide<R> {
    decoder: R,
    _turn: Permit,
}

impl<R: Read> Read for Wide<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.decoder.read(buffer)
    }
}

static TAKEN: Mutex<usize> = Mutex::new(0);
static PERMIT_RELEASED: Condvar = Condvar::new();

struct Permit;

impl Permit {
    /// Blocks until a permit is available.
    fn take() -> Self {
        let mut taken = TAKEN.lock();
        PERMIT_RELEASED.wait_while(&mut taken, |taken| *taken >= WIDE_STREAMS);
        *taken += 1;
        Self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *TAKEN.lock() -= 1;
        PERMIT_RELEASED.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::Write,
        process::{Command, Stdio},
    };

    use super::*;

    const CONTENT: usize = 1 << 20;

    /// Compresses in streaming mode, so that the encoder cannot shrink the window to the content size.
    fn packed(window_log: u32) -> Vec<u8> {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(window_log).unwrap();
        encoder.write_all(&vec![7; CONTENT]).unwrap();
        encoder.finish().unwrap()
    }

    fn length(stream: &[u8]) -> io::Result<usize> {
        io::copy(&mut decompress(stream, "the layer")?, &mut io::sink()).map(|length| length as usize)
    }

    #[test]
    fn zstd_windows_are_taken_up_to_128_mib() {
        for window_log in [20, 23, 24, 25, 27] {
            let stream = packed(window_log);
            assert_eq!(zstd_window(&stream), Some(1 << window_log));
            assert_eq!(length(&stream).unwrap(), CONTENT, "a window of 2^{window_log}");
        }
        let error = ImageError::reading("the layer", length(&packed(28)).unwrap_err());
        assert_eq!(
            error.to_string(),
            "not a usable image: its zstd compression takes 256 MiB of memory to unpack, at most 128 are allowed: \
             compress it without --ultra, and with --long=27 at most (in the layer)"
        );
    }

    #[test]
    fn a_later_frame_with_a_wider_window_is_named() {
        let both = [packed(20), packed(24)].concat();
        let error = ImageError::reading("the layer", length(&both).unwrap_err()).to_string();
        assert!(error.contains("a later part of its zstd compression takes more than 8 MiB of memory"), "{error}");
        assert_eq!(length(&[packed(24), packed(20)].concat()).unwrap(), 2 * CONTENT);
    }

    /// Uses the real `xz` and `bzip2` programs to compress.
    #[test]
    fn xz_and_bzip2_are_unpacked_too() {
        if roster_util::testing::skip_without(&["xz", "bzip2"]) {
            return;
        }
        let by = |program: &str, option: &str| {
            let mut packer = Command::new(program);
            let mut packer = packer.args([option, "-c"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            packer.stdin.take().unwrap().write_all(b"content").unwrap();
            packer.wait_with_output().unwrap().stdout
        };
        for (program, option) in [("xz", "-0"), ("xz", "-9"), ("bzip2", "-1"), ("bzip2", "-9")] {
            let stream = by(program, option);
            let mut read = String::new();
            decompress(&[&stream[..], &stream].concat()[..], "the layer").unwrap().read_to_string(&mut read).unwrap();
            assert_eq!(read, "contentcontent", "{program} {option}");
            assert!(length(&stream[..stream.len() - 5]).is_err(), "{program} {option}, cut short");
        }
        let error = ImageError::reading("the layer", length(&by("xz", "--lzma2=dict=256MiB")).unwrap_err()).to_string();
        assert!(error.contains("takes more than 128 MiB of memory to unpack: use xz -9 at most"), "{error}");
        assert_eq!(length(b"BZh9 is a file").unwrap(), 14);
    }

    #[test]
    fn the_window_of_a_frame_that_knows_its_size_is_that_size() {
        for size in [0usize, 200, 255, 256, 300, 65_791, 65_792, 100_000] {
            let stream = zstd::bulk::compress(&vec![7; size], 1).unwrap();
            assert_eq!(zstd_window(&stream), Some(size as u64));
            assert_eq!(length(&stream).unwrap(), size);
        }
    }

    #[test]
    fn a_stream_may_begin_with_a_skippable_frame() {
        let content = zstd::encode_all(&b"content"[..], 1).unwrap();
        for skipped in [0usize, 4, 300] {
            let head = [&[0x50, 0x2a, 0x4d, 0x18][..], &(skipped as u32).to_le_bytes(), &vec![9; skipped]].concat();
            let mut read = String::new();
            decompress(&[head, content.clone()].concat()[..], "the layer").unwrap().read_to_string(&mut read).unwrap();
            assert_eq!(read, "content", "after {skipped} bytes");
        }
    }

    #[test]
    fn more_wide_streams_than_may_be_read_at_once_wait_for_their_turn() {
        let wide = packed(24);
        std::thread::scope(|scope| {
            let reads: Vec<_> = (0..3 * WIDE_STREAMS).map(|_| scope.spawn(|| length(&wide).unwrap())).collect();
            for read in reads {
                assert_eq!(read.join().unwrap(), CONTENT);
            }
        });
        // Other tests of this process take permits too, so the count is known only while this one holds them all.
        let decoders: Vec<_> = (0..WIDE_STREAMS).map(|_| decompress(&wide[..], "the layer").unwrap()).collect();
        assert_eq!(*TAKEN.lock(), decoders.len());
    }
}
