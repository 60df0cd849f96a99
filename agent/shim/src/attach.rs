//! Attached clients ("watchers"): they receive a container's output as it goes to the log.
//!
//! Each client connects to a socket in the bundle. The first packet gives the kind of input that the container has,
//! with its file descriptor. Each later packet is a chunk of output, prefixed by a byte for the stream. The last one
//! gives the exit status. The connection is closed once that is recorded.
//!
//! Guarantees: at most [`MAX_WATCHERS`] clients are attached. A client that does not read blocks the container for at most
//! [`WRITE_TIMEOUT`] and is then disconnected. The exception is the client for which the container was started: like a pipe,
//! it blocks the container for as long as it is connected and the container runs. Earlier output is not replayed; it is
//! in the log.

use std::{
    fs::File,
    io::{self, IoSlice},
    os::fd::{AsFd, AsRawFd, OwnedFd, RawFd},
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::socket::{
        AddressFamily, Backlog, ControlMessage, MsgFlags, SockFlag, SockType, UnixAddr, accept4, bind, listen, sendmsg,
        socket,
    },
};
use roster_model::report::LogStream;
use serde::{Deserialize, Serialize};

use crate::{create::Streams, exit::Ended, record::BundleDir};

/// The socket's name in the bundle.
pub const SOCKET: &str = "attach.sock";
/// Tags of the first packet: the kind of input.
pub const TERMINAL: u8 = b't';
pub const PIPE: u8 = b'p';
pub const NOTHING: u8 = b'n';
/// Tags of all later packets.
pub const STDOUT: u8 = b'o';
pub const STDERR: u8 = b'e';
pub const END: u8 = b'x';

/// The JSON payload after [`END`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Last {
    pub ended: Ended,
    /// Why the program never ran; empty if it did.
    pub words: String,
}

const MAX_WATCHERS: usize = 16;
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Watchers {
    listener: OwnedFd,
    all: Vec<Watcher>,
    /// The container has exited, and other processes are waiting for the shim to exit.
    has_ended: bool,
}

#[derive(Debug)]
struct Watcher {
    socket: OwnedFd,
    /// A packet that did not fit into the socket buffer, and since when it has been waiting.
    waiting: Option<(Vec<u8>, Instant)>,
    /// The container was started for this client.
    is_first: bool,
}

impl Watchers {
    pub(crate) fn listen(bundle: &BundleDir) -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let listener = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None)?;
        let directory = File::open(&bundle.0)?;
        bind(listener.as_raw_fd(), &address_in(&directory)?)?;
        listen(&listener, Backlog::new(8)?)?;
        Ok(Self { listener, all: Vec::new(), has_ended: false })
    }

    /// The file descriptors to poll before calling [`Watchers::serve`].
    pub(crate) fn polled(&self) -> impl Iterator<Item = PollFd<'_>> {
        let wanted =
            |watcher: &Watcher| if watcher.waiting.is_some() { PollFlags::POLLOUT } else { PollFlags::empty() };
        let all = self.all.iter().map(move |watcher| PollFd::new(watcher.socket.as_fd(), wanted(watcher)));
        std::iter::once(PollFd::new(self.listener.as_fd(), PollFlags::POLLIN)).chain(all)
    }

    /// Whether a client has not yet read the pending output.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.all.iter().any(|watcher| watcher.waiting.is_some())
    }

    /// When the next stalled client is disconnected.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let limited = self.all.iter().filter(|watcher| watcher.is_limited(self.has_ended));
        limited.filter_map(|watcher| watcher.waiting.as_ref().map(|(_, since)| *since + WRITE_TIMEOUT)).min()
    }

    /// Accepts new clients, and sends pending packets to those that can receive again.
    pub(crate) fn serve(&mut self, streams: &Streams) -> io::Result<()> {
        loop {
            match accept4(&self.listener, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK) {
                Ok(socket) => {
                    // Drop a client that is already gone or exceeds the limit.
                    if self.all.len() < MAX_WATCHERS && send_input_fd(&socket, streams).is_ok() {
                        self.all.push(Watcher { socket, waiting: None, is_first: false });
                    }
                }
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR | Errno::ECONNABORTED | Errno::EMFILE | Errno::ENFILE) => break,
                Err(error) => return Err(error.into()),
            }
        }
        self.send_pending();
        Ok(())
    }

    /// Sends a chunk of the container's output to all clients.
    pub(crate) fn show(&mut self, stream: LogStream, bytes: &[u8]) {
        if self.all.is_empty() {
            return;
        }
        let tag = match stream {
            LogStream::Stdout => STDOUT,
            LogStream::Stderr => STDERR,
        };
        let mut packet = Vec::with_capacity(bytes.len() + 1);
        packet.push(tag);
        packet.extend_from_slice(bytes);
        let now = Instant::now();
        for watcher in &mut self.all {
            watcher.waiting = Some((packet.clone(), now));
        }
        self.send_pending();
    }

    pub(crate) fn has_any(&self) -> bool {
        !self.all.is_empty()
    }

    /// Marks the first client as the one for which the container is started.
    pub(crate) fn begin(&mut self) {
        if let Some(first) = self.all.first_mut() {
            first.is_first = true;
        }
    }

    /// Sends the exit status. All earlier output must have been delivered.
    pub(crate) fn send_exit(&mut self, last: &Last) -> io::Result<()> {
        let text = serde_json::to_vec(last)?;
        let packet = [&[END], &text[..]].concat();
        for watcher in &mut self.all {
            watcher.waiting = Some((packet.clone(), Instant::now()));
        }
        self.settle()
    }

    /// From now on the write timeout applies to all clients.
    pub(crate) fn enforce_timeouts(&mut self) {
        self.has_ended = true;
    }

    /// Blocks until every client has received the pending packet or has been disconnected.
    pub(crate) fn settle(&mut self) -> io::Result<()> {
        self.send_pending();
        while self.is_backlogged() {
            let mut polled: Vec<PollFd<'_>> = self.polled().skip(1).collect();
            match poll(&mut polled, poll_timeout(self.deadline())) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
            drop(polled);
            self.send_pending();
        }
        Ok(())
    }

    fn send_pending(&mut self) {
        let has_ended = self.has_ended;
        self.all.retain_mut(|watcher| watcher.send_pending(has_ended));
    }
}

impl Watcher {
    /// Tries to send the pending packet. Returns false if the client is gone or too slow.
    fn send_pending(&mut self, has_ended: bool) -> bool {
        let is_limited = self.is_limited(has_ended);
        let Some((packet, since)) = &self.waiting else { return !self.is_gone() };
        match sendmsg::<()>(self.socket.as_raw_fd(), &[IoSlice::new(packet)], &[], MsgFlags::MSG_NOSIGNAL, None) {
            Ok(_) => {
                self.waiting = None;
                true
            }
            Err(Errno::EAGAIN | Errno::EINTR | Errno::ENOBUFS) => !is_limited || since.elapsed() < WRITE_TIMEOUT,
            Err(_) => false,
        }
    }

    fn is_limited(&self, has_ended: bool) -> bool {
        has_ended || !self.is_first
    }

    fn is_gone(&self) -> bool {
        let mut polled = [PollFd::new(self.socket.as_fd(), PollFlags::empty())];
        poll(&mut polled, PollTimeout::ZERO).is_ok() && polled[0].any().unwrap_or(false)
    }
}

fn send_input_fd(socket: &OwnedFd, streams: &Streams) -> nix::Result<()> {
    let (tag, input) = match (&streams.outputs[..], &streams.input) {
        // A terminal is both input and output.
        ([(_, terminal)], _) => (TERMINAL, Some(terminal)),
        (_, Some(input)) => (PIPE, Some(input)),
        (_, None) => (NOTHING, None),
    };
    let numbers: Vec<RawFd> = input.iter().map(|fd| fd.as_raw_fd()).collect();
    let control = [ControlMessage::ScmRights(&numbers)];
    let control = if numbers.is_empty() { &[][..] } else { &control[..] };
    let tag = [tag];
    sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(&tag)], control, MsgFlags::MSG_NOSIGNAL, None).map(drop)
}

/// Works for a directory path of any length: a socket address holds only 107 bytes, unix(7).
pub fn address_in(directory: &File) -> io::Result<UnixAddr> {
    Ok(UnixAddr::new(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()).as_str())?)
}

/// Rounds up, because poll(2) counts milliseconds and would otherwise return before the deadline.
pub(crate) fn poll_timeout(deadline: Option<Instant>) -> PollTimeout {
    deadline.map_or(PollTimeout::NONE, |deadline| {
        let remaining = deadline.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
        PollTimeout::try_from(remaining).unwrap_or(PollTimeout::MAX)
    })
}
