//! The records of the protocol, as Protocol Buffers. A message is a sequence of length-delimited records.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt, path::Path};

use bytes::Bytes;
use prost::{Message, Oneof};

use crate::error::{Result, SyncError};

/// Raise it with any change that an earlier release would misread. `Hello::version` and `Failure` must stay readable.
pub(crate) const VERSION: u32 = 1;

/// The limit for the texts in a [`Failure`], in characters or bytes. Paths can be longer than a message.
const MAX_FAILURE: usize = 8192;

/// From the sender to the receiver.
#[derive(Message)]
pub(crate) struct RequestRecord {
    #[prost(oneof = "Request", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    pub request: Option<Request>,
}

#[derive(Oneof)]
pub(crate) enum Request {
    /// The first record. It is answered with the inventory, and [`Reply::Done`].
    #[prost(message, tag = 1)]
    Hello(Hello),
    #[prost(message, tag = 2)]
    Failure(Failure),
    /// It is answered with [`Reply::Done`].
    #[prost(message, tag = 3)]
    Ping(()),
    /// Ends a pass. It is answered with [`Reply::Done`].
    #[prost(message, tag = 4)]
    End(End),
    /// Begins a directory. Its entries follow, up to the next `Directory` or `End`.
    #[prost(message, tag = 5)]
    Directory(Directory),
    /// The name of an entry that is a directory. Its own `Directory` record comes later, unless it vanishes.
    #[prost(bytes = "bytes", tag = 6)]
    Subdirectory(Bytes),
    /// The name of an entry that is the same as in the previous pass.
    #[prost(bytes = "bytes", tag = 7)]
    Unchanged(Bytes),
    #[prost(message, tag = 8)]
    HardLink(HardLink),
    #[prost(message, tag = 9)]
    Special(Special),
    /// Begins a regular file. The `Data` and `Hole` records that follow are the differences in its content.
    #[prost(message, tag = 10)]
    File(File),
    #[prost(message, tag = 11)]
    Data(Data),
    #[prost(message, tag = 12)]
    Hole(Hole),
}

/// From the receiver to the sender.
#[derive(Message)]
pub(crate) struct ReplyRecord {
    #[prost(oneof = "Reply", tags = "1, 2, 3, 4")]
    pub reply: Option<Reply>,
}

#[derive(Oneof)]
pub(crate) enum Reply {
    #[prost(message, tag = 1)]
    Done(()),
    #[prost(message, tag = 2)]
    Failure(Failure),
    /// A segment of the next `File` of the inventory.
    #[prost(message, tag = 3)]
    Segment(SegmentHash),
    /// The key of a file of the inventory, after all of its segments.
    #[prost(bytes = "bytes", tag = 4)]
    File(Bytes),
}

#[derive(Message)]
pub(crate) struct Hello {
    #[prost(uint32, tag = 1)]
    pub version: u32,
    #[prost(uint64, tag = 2)]
    pub roots: u64,
    #[prost(bytes = "bytes", tag = 3)]
    pub hash_key: Bytes,
}

#[derive(Message)]
pub(crate) struct Failure {
    #[prost(string, tag = 1)]
    pub message: String,
    /// The path that could not be written, if the disk is full.
    #[prost(bytes = "bytes", optional, tag = 2)]
    pub disk_full: Option<Bytes>,
}

#[derive(Message)]
pub(crate) struct End {
    #[prost(bool, tag = 1)]
    pub is_final: bool,
    #[prost(bytes = "bytes", tag = 2)]
    pub digest: Bytes,
}

#[derive(Message)]
pub(crate) struct Directory {
    #[prost(uint64, tag = 1)]
    pub root: u64,
    /// Relative to the root, and empty for the root itself.
    #[prost(bytes = "bytes", tag = 2)]
    pub path: Bytes,
    #[prost(message, required, tag = 3)]
    pub attributes: Attributes,
}

#[derive(Message)]
pub(crate) struct HardLink {
    #[prost(bytes = "bytes", tag = 1)]
    pub name: Bytes,
    /// An earlier entry of this pass, relative to the root.
    #[prost(bytes = "bytes", tag = 2)]
    pub target: Bytes,
}

/// A symlink, pipe or device.
#[derive(Message)]
pub(crate) struct Special {
    #[prost(bytes = "bytes", tag = 1)]
    pub name: Bytes,
    #[prost(message, required, tag = 2)]
    pub attributes: Attributes,
    #[prost(bytes = "bytes", tag = 3)]
    pub symlink_target: Bytes,
    #[prost(uint64, tag = 4)]
    pub device: u64,
}

#[derive(Message)]
pub(crate) struct File {
    #[prost(bytes = "bytes", tag = 1)]
    pub name: Bytes,
    #[prost(message, required, tag = 2)]
    pub attributes: Attributes,
    #[prost(uint64, tag = 3)]
    pub size: u64,
    /// Whether the differences apply to the existing file. Otherwise an empty file replaces whatever has the name.
    #[prost(bool, tag = 4)]
    pub in_place: bool,
}

#[derive(Message)]
pub(crate) struct Data {
    #[prost(uint64, tag = 1)]
    pub offset: u64,
    #[prost(bytes = "bytes", tag = 2)]
    pub bytes: Bytes,
}

#[derive(Message)]
pub(crate) struct Hole {
    #[prost(uint64, tag = 1)]
    pub offset: u64,
    #[prost(uint64, tag = 2)]
    pub length: u64,
}

#[derive(Message)]
pub(crate) struct SegmentHash {
    #[prost(uint64, tag = 1)]
    pub offset: u64,
    #[prost(bytes = "bytes", tag = 2)]
    pub hash: Bytes,
}

#[derive(Message)]
pub(crate) struct Attributes {
    /// With the file type.
    #[prost(uint32, tag = 1)]
    pub mode: u32,
    #[prost(uint32, tag = 2)]
    pub uid: u32,
    #[prost(uint32, tag = 3)]
    pub gid: u32,
    #[prost(message, required, tag = 4)]
    pub accessed: Time,
    #[prost(message, required, tag = 5)]
    pub modified: Time,
    #[prost(message, repeated, tag = 6)]
    pub xattrs: Vec<Xattr>,
}

#[derive(Clone, Copy, Message, PartialEq)]
pub(crate) struct Time {
    #[prost(int64, tag = 1)]
    pub seconds: i64,
    #[prost(int64, tag = 2)]
    pub nanoseconds: i64,
}

#[derive(Message, PartialEq)]
pub(crate) struct Xattr {
    #[prost(bytes = "vec", tag = 1)]
    pub name: Vec<u8>,
    #[prost(bytes = "vec", tag = 2)]
    pub value: Vec<u8>,
}

impl From<Request> for RequestRecord {
    fn from(request: Request) -> Self {
        Self { request: Some(request) }
    }
}

impl From<Reply> for ReplyRecord {
    fn from(reply: Reply) -> Self {
        Self { reply: Some(reply) }
    }
}

impl Failure {
    pub(crate) fn text(&self) -> String {
        self.message.chars().take(MAX_FAILURE).collect()
    }
}

impl From<&SyncError> for Failure {
    fn from(error: &SyncError) -> Self {
        let disk_full = match error {
            SyncError::DiskFull { path } => {
                Some(path.as_os_str().as_bytes().iter().copied().take(MAX_FAILURE).collect())
            }
            _ => None,
        };
        Self { message: error.to_string().chars().take(MAX_FAILURE).collect(), disk_full }
    }
}

impl From<Failure> for SyncError {
    fn from(failure: Failure) -> Self {
        match failure.disk_full {
            Some(path) => Self::DiskFull { path: OsStr::from_bytes(&path[..path.len().min(MAX_FAILURE)]).into() },
            None => Self::Peer(failure.text()),
        }
    }
}

pub(crate) fn encode_path(path: impl AsRef<OsStr>) -> Bytes {
    Bytes::copy_from_slice(path.as_ref().as_bytes())
}

/// Accepts only the name of an entry, which cannot lead out of its directory.
pub(crate) fn parse_name(name: &[u8]) -> Result<&Path> {
    if matches!(name, b"" | b"." | b"..") || name.contains(&b'/') || name.contains(&0) {
        return Err(SyncError::Protocol("a file name is not allowed"));
    }
    Ok(Path::new(OsStr::from_bytes(name)))
}

/// Accepts only a sequence of such names, which may be empty.
pub(crate) fn parse_path(path: &[u8]) -> Result<&Path> {
    if !path.is_empty() {
        path.split(|byte| *byte == b'/').try_for_each(|name| parse_name(name).map(drop))?;
    }
    Ok(Path::new(OsStr::from_bytes(path)))
}

pub(crate) fn parse_array<const N: usize>(bytes: &[u8]) -> Result<[u8; N]> {
    bytes.try_into().map_err(|_| SyncError::Protocol("a hash or key has the wrong length"))
}
