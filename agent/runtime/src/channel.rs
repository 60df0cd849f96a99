//! Messages between a container's init process and its parent, sent as packets over a socket pair.
//!
//! exec closes the init process's end. So EOF after [`InitMessage::Executing`] means that the program is running, and EOF
//! before it means that the process was killed.

use std::{
    fs::File,
    io::{self, IoSlice, IoSliceMut},
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
    path::Path,
};

use nix::{
    cmsg_space,
    fcntl::{FcntlArg, fcntl},
    libc,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::socket::{
        AddressFamily, Backlog, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, UnixAddr, accept4,
        bind, connect, listen, recv, recvmsg, sendmsg, socket, socketpair,
    },
};

use crate::{
    error::{StartError, Step},
    seccomp::Filter,
    sys,
};

/// Maximum packet size; error messages are much shorter.
const MAX_PACKET: usize = 64 * 1024;
/// The largest binary packet must fit: a tag, plus a seccomp filter's flags and instructions.
const _: () = assert!(1 + size_of::<libc::c_ulong>() + libc::BPF_MAXINSNS as usize * 8 <= MAX_PACKET);

/// The shell's exit code for a program that cannot be run.
pub const EXIT_NOT_RUN: i32 = 127;

#[derive(Debug)]
pub enum InitMessage {
    /// The process is in its namespaces and waits for [`InitMessage::Go`], because hooks must run before it continues.
    Namespaces,
    /// The process may continue.
    Go,
    /// The seccomp filter that the parent has compiled meanwhile.
    Filter(Filter),
    /// The master side of the process's pseudo-terminal.
    Terminal(OwnedFd),
    /// The pidfd of the program's process, sent by its reaper.
    Program(OwnedFd),
    /// The container is created, and the process waits to be started.
    Waiting,
    /// The process continues, but could not do everything as configured.
    Warning(String),
    /// The process is about to execute the program.
    Executing,
    Failed(StartError),
}

impl InitMessage {
    /// Parses a packet and the file descriptor sent with it. Returns `None` for an empty packet, which means EOF.
    pub fn parse(packet: &[u8], descriptor: Option<OwnedFd>) -> io::Result<Option<Self>> {
        let misheard = || io::Error::new(io::ErrorKind::InvalidData, "unknown message from the container's process");
        let Some((tag, text)) = packet.split_first() else { return Ok(None) };
        Ok(Some(match tag {
            b'n' => InitMessage::Namespaces,
            b'g' => InitMessage::Go,
            b'f' => InitMessage::Filter(Filter::from_bytes(text).ok_or_else(misheard)?),
            b't' => InitMessage::Terminal(descriptor.ok_or_else(misheard)?),
            b'p' => InitMessage::Program(descriptor.ok_or_else(misheard)?),
            b'w' => InitMessage::Waiting,
            b'?' => InitMessage::Warning(String::from_utf8_lossy(text).into_owned()),
            b'+' => InitMessage::Executing,
            b'!' => InitMessage::Failed(serde_json::from_slice(text)?),
            _ => return Err(misheard()),
        }))
    }
}

#[derive(Debug)]
pub struct Channel(OwnedFd);

impl Channel {
    /// Returns the parent's end and the child's end.
    pub fn pair() -> io::Result<(Self, Self)> {
        let (maker, process) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        Ok((Self(maker), Self(process)))
    }

    /// Connects to the process that listens on this socket; `None` if none does.
    pub fn to(dir: &Path, name: &str) -> io::Result<Option<Self>> {
        let directory = File::open(dir)?;
        let socket = seqpacket()?;
        match connect(socket.as_raw_fd(), &address_in(&directory, name)?) {
            Ok(()) => Ok(Some(Self(socket))),
            Err(nix::Error::ENOENT | nix::Error::ECONNREFUSED) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Closes the channel in a process that lives on next to the one that will exec, so that the parent sees EOF.
    ///
    /// # Safety
    /// The value must never be used or dropped again.
    pub(crate) unsafe fn close_copy(&self) {
        // SAFETY: guaranteed by the caller. The result is ignored: it only depends on the descriptor being open.
        unsafe { libc::close(self.0.as_raw_fd()) };
    }

    pub fn send_message(&self, word: &InitMessage) -> io::Result<()> {
        let (tag, text, descriptor) = match word {
            InitMessage::Namespaces => (b'n', Vec::new(), None),
            InitMessage::Go => (b'g', Vec::new(), None),
            InitMessage::Filter(filter) => (b'f', filter.to_bytes(), None),
            InitMessage::Terminal(master) => (b't', Vec::new(), Some(master.as_raw_fd())),
            InitMessage::Program(pidfd) => (b'p', Vec::new(), Some(pidfd.as_raw_fd())),
            InitMessage::Waiting => (b'w', Vec::new(), None),
            InitMessage::Warning(words) => (b'?', words.clone().into_bytes(), None),
            InitMessage::Executing => (b'+', Vec::new(), None),
            InitMessage::Failed(error) => (b'!', serde_json::to_vec(error)?, None),
        };
        let descriptors: Vec<RawFd> = descriptor.into_iter().collect();
        let control = [ControlMessage::ScmRights(&descriptors)];
        let control = if descriptors.is_empty() { &[][..] } else { &control[..] };
        let tag = [tag];
        let parts = [IoSlice::new(&tag), IoSlice::new(&text)];
        sendmsg::<()>(self.0.as_raw_fd(), &parts, control, MsgFlags::MSG_NOSIGNAL, None)?;
        Ok(())
    }

    /// `None`: the other end is closed.
    pub fn recv_message(&self) -> io::Result<Option<InitMessage>> {
        let socket = self.0.as_raw_fd();
        let mut bytes = Vec::new();
        let mut space = cmsg_space!(RawFd);
        let (length, descriptor) = loop {
            // Allocate only what is needed: a process that stays with a container keeps all memory it ever used.
            let heard = recv(socket, &mut [], MsgFlags::MSG_PEEK | MsgFlags::MSG_TRUNC).and_then(|length| {
                bytes.resize(length.min(MAX_PACKET), 0);
                let mut parts = [IoSliceMut::new(&mut bytes)];
                let message = recvmsg::<()>(socket, &mut parts, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)?;
                Ok((message.bytes, received(message.cmsgs()?)))
            });
            match heard {
                Ok(heard) => break heard,
                // ECONNRESET: the peer closed with unread data. It is reported before the peer's messages, so retry.
                Err(nix::Error::EINTR | nix::Error::ECONNRESET) => {}
                Err(error) => return Err(error.into()),
            }
        };
        InitMessage::parse(&bytes[..length], descriptor)
    }

    /// Waits until the other end is closed; earlier messages can be received afterwards. This saves time, because
    /// waking the parent for each message costs the child more than sending it.
    pub(crate) fn await_end(&self) -> io::Result<()> {
        loop {
            match poll(&mut [PollFd::new(self.as_fd(), PollFlags::empty())], PollTimeout::NONE) {
                Ok(_) => return Ok(()),
                Err(nix::Error::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reports why the program cannot run, and exits.
    pub fn fail(&self, error: StartError) -> ! {
        let reported = self.send_message(&InitMessage::Failed(error));
        std::process::exit(if reported.is_ok() { EXIT_NOT_RUN } else { EXIT_NOT_RUN - 1 })
    }

    /// Asks the parent to do its part, and waits until it is done.
    pub fn ask(&self, word: &InitMessage) -> Result<(), StartError> {
        let step = || "wait for the parent process".to_owned();
        self.send_message(word).step(step)?;
        match self.recv_message().step(step)? {
            Some(InitMessage::Go) => Ok(()),
            _ => Err(io::Error::other("it is gone")).step(step),
        }
    }

    pub(crate) fn recv_filter(&self) -> Result<Filter, StartError> {
        let step = || "receive the seccomp filter from the parent process".to_owned();
        match self.recv_message().step(step)? {
            Some(InitMessage::Filter(filter)) => Ok(filter),
            _ => Err(io::Error::other("it is gone")).step(step),
        }
    }

    /// Closes all file descriptors except this channel, `others`, and those below `first`.
    pub(crate) fn close_other_fds<'a>(
        &mut self,
        first: RawFd,
        others: impl IntoIterator<Item = &'a mut OwnedFd>,
    ) -> Result<(), StartError> {
        let step = || "close descriptors".to_owned();
        let keep = |fd: &mut OwnedFd| -> Result<RawFd, StartError> {
            if fd.as_raw_fd() < first {
                let higher = fcntl(&*fd, FcntlArg::F_DUPFD_CLOEXEC(first)).step(step)?;
                // SAFETY: the descriptor is new and has no other owner.
                *fd = unsafe { OwnedFd::from_raw_fd(higher) };
            }
            Ok(fd.as_raw_fd())
        };
        let mut kept = vec![keep(&mut self.0)?];
        for other in others {
            kept.push(keep(other)?);
        }
        kept.sort_unstable();
        let mut from = first;
        for fd in kept {
            if fd > from {
                // SAFETY: the caller is about to exec or exit and touches no other descriptor.
                unsafe { sys::close_range(from, fd - 1) }.step(step)?;
            }
            from = fd + 1;
        }
        // SAFETY: as above.
        unsafe { sys::close_range(from, RawFd::MAX) }.step(step)
    }
}

/// The socket on which a created container waits to be started. The accepted connection is its next channel.
#[derive(Debug)]
pub struct Listener(OwnedFd);

impl Listener {
    pub fn bind(dir: &Path, name: &str) -> io::Result<Self> {
        let directory = File::open(dir)?;
        let socket = seqpacket()?;
        bind(socket.as_raw_fd(), &address_in(&directory, name)?)?;
        listen(&socket, Backlog::new(1)?)?;
        Ok(Self(socket))
    }

    pub(crate) fn descriptor(&mut self) -> &mut OwnedFd {
        &mut self.0
    }

    pub(crate) fn accept(self) -> io::Result<Channel> {
        Ok(Channel(accept4(&self.0, SockFlag::SOCK_CLOEXEC)?))
    }
}

fn seqpacket() -> io::Result<OwnedFd> {
    Ok(socket(AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC, None)?)
}

/// Works for a directory path of any length: a socket address holds only 107 bytes, unix(7).
fn address_in(directory: &File, name: &str) -> io::Result<UnixAddr> {
    Ok(UnixAddr::new(format!("/proc/self/fd/{}/{name}", directory.as_raw_fd()).as_str())?)
}

fn received(messages: impl Iterator<Item = ControlMessageOwned>) -> Option<OwnedFd> {
    let mut all = messages.flat_map(|message| match message {
        ControlMessageOwned::ScmRights(descriptors) => descriptors,
        _ => Vec::new(),
    });
    // SAFETY: the kernel just created the descriptor for us; the buffer has space for only one.
    all.next().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Parent side: reads messages until EOF, and succeeds if the program was executed.
pub fn await_exec(channel: &Channel, mut warn: impl FnMut(String)) -> Result<(), StartError> {
    let step = || "read from the container's process".to_owned();
    let mut executing = false;
    loop {
        match channel.recv_message().step(step)? {
            Some(InitMessage::Executing) => executing = true,
            Some(InitMessage::Warning(words)) => warn(words),
            Some(InitMessage::Failed(error)) => return Err(error),
            Some(other) => return Err(io::Error::other(format!("unexpected message {other:?}"))).step(step),
            None if executing => return Ok(()),
            None => return Err(killed()),
        }
    }
}

pub fn killed() -> StartError {
    let error = "its first process was killed before it could run the program".to_owned();
    StartError::Step { step: "create the container".to_owned(), error }
}

/// Requests SIGKILL when the parent dies, and fails if the parent is already dead.
pub fn die_with(maker: &Channel) -> Result<(), StartError> {
    let step = || "set the parent-death signal".to_owned();
    sys::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong).step(step)?;
    let mut polled = [PollFd::new(maker.as_fd(), PollFlags::empty())];
    poll(&mut polled, PollTimeout::ZERO).step(step)?;
    match polled[0].revents() {
        Some(events) if events.contains(PollFlags::POLLHUP) => {
            Err(io::Error::other("the parent has exited")).step(step)
        }
        _ => Ok(()),
    }
}
