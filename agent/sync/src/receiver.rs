//! The side that gets the copy.

mod directory;
mod disk;
mod file;
mod inventory;

use std::{
    io::{self, ErrorKind},
    path::PathBuf,
    sync::Arc,
    thread,
};

use self::{directory::Directory, disk::Disk};
use crate::{
    channel::{Incoming, Outgoing, Reader, Writer},
    error::{Result, SyncError},
    hash::{Hasher, Listing},
    message::{End, Reply, ReplyRecord, Request, RequestRecord, VERSION, parse_array},
    node::Node,
};

/// Serves passes until a final one is verified and synced, and `complete` has run.
///
/// The `roots` must exist, and correspond to the sender's by index. They may hold anything, such as an interrupted
/// earlier copy, whose data is reused. Fails with [`SyncError::DiskFull`] before free space falls below `reserve`
/// bytes. Errors are also sent to the sender.
pub fn receive(
    roots: Vec<PathBuf>,
    outgoing: Box<dyn Outgoing>,
    incoming: Box<dyn Incoming>,
    reserve: u64,
    complete: impl FnOnce() -> io::Result<()>,
) -> Result<()> {
    let mut receiver = Receiver { writer: Writer::new(outgoing), reader: Reader::new(incoming) };
    let result = receiver.serve(&roots, reserve, complete).map_err(|error| match error {
        SyncError::Io { path, error, .. }
            if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
        {
            SyncError::DiskFull { path }
        }
        error => error,
    });
    match &result {
        Ok(()) | Err(SyncError::Channel(_) | SyncError::Peer(_)) => {}
        Err(error) => receiver.report(error),
    }
    result
}

struct Receiver {
    writer: Writer,
    reader: Reader,
}

impl Receiver {
    fn serve(&mut self, roots: &[PathBuf], reserve: u64, complete: impl FnOnce() -> io::Result<()>) -> Result<()> {
        let hasher = self.hello(roots.len())?;
        let roots = roots.iter().map(|path| Node::root(path).map(Arc::new)).collect::<Result<Vec<_>>>()?;
        inventory::send(&roots, &hasher, &mut self.writer)?;
        let mut disk = Disk::new(reserve);
        loop {
            // Confirms the inventory or the previous pass.
            self.done()?;
            let end = self.pass(&roots, hasher, &mut disk)?;
            disk.sync(&roots)?;
            if end.is_final {
                complete().map_err(SyncError::Complete)?;
                return self.done();
            }
        }
    }

    fn hello(&mut self, roots: usize) -> Result<Hasher> {
        let Request::Hello(hello) = self.request()? else { return Err(SyncError::Protocol("the version is missing")) };
        if hello.version != VERSION {
            return Err(SyncError::Version { sender: hello.version, receiver: VERSION });
        }
        if hello.roots != roots as u64 {
            return Err(SyncError::Protocol("the number of roots differs"));
        }
        parse_array(&hello.hash_key).map(Hasher)
    }

    /// Applies and verifies one pass.
    fn pass(&mut self, roots: &[Arc<Node>], hasher: Hasher, disk: &mut Disk) -> Result<End> {
        let (mut listing, mut current) = (Listing::default(), None::<Directory>);
        loop {
            let request = self.request()?;
            if let Some(directory) = current.take_if(|_| matches!(request, Request::Directory(_) | Request::End(_))) {
                directory.finish(&mut listing)?;
            }
            match (request, &mut current) {
                (Request::Ping(()), _) => self.done()?,
                (Request::End(end), _) if end.digest == listing.digest() => return Ok(end),
                (Request::End(_), _) => return Err(SyncError::DigestMismatch),
                (Request::Directory(request), _) => current = Some(Directory::open(roots, hasher, request)?),
                (request, Some(directory)) => directory.apply(request, disk, &mut listing)?,
                (_, None) => return Err(SyncError::Protocol("an entry has no directory")),
            }
        }
    }

    fn request(&mut self) -> Result<Request> {
        match self.reader.next::<RequestRecord>()?.request {
            Some(Request::Failure(failure)) => Err(SyncError::Peer(failure.text())),
            Some(request) => Ok(request),
            None => Err(SyncError::Protocol("a request has an unknown type")),
        }
    }

    fn done(&mut self) -> Result<()> {
        self.writer.send(&ReplyRecord::from(Reply::Done(())))
    }

    /// Sends the error, and discards requests until the sender has seen it: closing the channel earlier could lose the
    /// error. Both happen at once, because the sender may be blocked in a send while its own buffer is full.
    fn report(self, error: &SyncError) {
        let Self { mut writer, mut reader } = self;
        let record = ReplyRecord::from(Reply::Failure(error.into()));
        thread::scope(|scope| {
            if thread::Builder::new().spawn_scoped(scope, || writer.send(&record)).is_ok() {
                while !matches!(
                    reader.next(),
                    Ok(RequestRecord { request: Some(Request::Failure(_)) }) | Err(SyncError::Channel(_))
                ) {}
            }
        });
    }
}
