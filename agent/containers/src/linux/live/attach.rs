//! Attaches to a container's main process through its shim.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, IoSliceMut},
    os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use nix::{
    cmsg_space,
    errno::Errno,
    sys::socket::{AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, connect, recvmsg, socket},
};
use roster_model::id::TaskId;
use roster_proto::wire::{self, live_output::Output};
use roster_shim::{
    attach::{END, Last, STDERR, STDOUT, TERMINAL, address_in},
    record::BundleDir,
};

use super::{
    InputForwarder, LiveError, LiveInput, LiveOutput, Recipient, cannot, cells, output_message, stream::Stream,
};
use crate::{
    Ended, Exit, Phase,
    linux::{containers::Containers, readiness::process_end},
};

/// Larger than any packet that a shim sends.
const PACKET: usize = 64 * 1024;
/// Buffer for a container's final output when the reader is slow. It exceeds what the pipes and the shim's socket can
/// hold.
const LAST_BYTES: usize = 4 << 20;

pub(in crate::linux) async fn attach(
    containers: Arc<Containers>,
    task: &TaskId,
    bundle: &Path,
    wanted: wire::Attach,
    input: LiveInput,
    output: LiveOutput,
) -> Result<(), LiveError> {
    let shim = connected(bundle)?;
    let (tag, reads) = greeting(&shim).await.map_err(cannot("read from the shim"))?;
    let reads = reads.map(Stream::new).transpose().map_err(cannot("use the container's input"))?.map(Arc::new);
    let terminal = reads.clone().filter(|_| tag == TERMINAL);
    if let (Some(terminal), Some(size)) = (&terminal, &wanted.terminal) {
        // Resize twice, so that the size changes and a full-screen program redraws.
        let (rows, columns) = cells(size);
        let resized = terminal.resize(rows, columns.saturating_sub(1)).and_then(|()| terminal.resize(rows, columns));
        resized.map_err(cannot("resize the terminal"))?;
    }
    let feeding = InputForwarder {
        sink: reads.filter(|_| wanted.input),
        terminal,
        recipient: Recipient::Container(containers.clone(), task.clone()),
        // Do not close stdin: the program keeps running after this client leaves, and other clients may be attached.
        ends: false,
        may_detach: true,
        waiting: VecDeque::new(),
        queued: 0,
        taken: 0,
        closed: false,
    };
    let shown = show(&shim, ended(bundle), &output);
    let last = tokio::select! {
        shown = shown => shown?,
        detached = feeding.feed(input, &output) => {
            detached?;
            return super::detached(&output).await;
        }
    };
    // The shim closes the connection after recording the exit. The record may already have been removed.
    let last = match (last, containers.phase(task)) {
        (Some(last), _) => last,
        (None, Ok(Phase::Ended(ended))) => Last { ended, words: String::new() },
        (None, _) => return Err(LiveError::TooSlow),
    };
    let mut exit = exit(&last.ended);
    if !last.words.is_empty() {
        exit.message = last.words;
    }
    // If this fails, the client is gone.
    let _ = output.send(output_message(Output::Exit(exit))).await;
    Ok(())
}

/// Forwards the shim's output at the reader's pace, and returns its final message. Once the container has exited, the
/// rest is buffered here at once, because the shim's exit is being waited for.
async fn show(shim: &Stream, ended: impl Future<Output = ()>, output: &LiveOutput) -> Result<Option<Last>, LiveError> {
    let mut ended = std::pin::pin!(ended);
    let (mut packet, mut has_ended) = (vec![0; PACKET], false);
    let (mut waiting, mut bytes, mut last) = (VecDeque::new(), 0, None);
    loop {
        if waiting.is_empty()
            && let Some(last) = last
        {
            return Ok(last);
        }
        let reads = last.is_none() && (waiting.is_empty() || has_ended && bytes < LAST_BYTES);
        tokio::select! {
            length = shim.read(&mut packet), if reads => {
                let length = length.map_err(cannot("read from the shim"))?;
                let piece = packet[..length].split_first().map(|(tag, piece)| (*tag, Bytes::copy_from_slice(piece)));
                bytes += length;
                match piece {
                    None => last = Some(None),
                    Some((STDOUT, piece)) => waiting.push_back((length, Output::Stdout(piece))),
                    Some((STDERR, piece)) => waiting.push_back((length, Output::Stderr(piece))),
                    Some((END, text)) => {
                        last = Some(Some(serde_json::from_slice(&text).map_err(|_| LiveError::ShimDied)?));
                    }
                    Some(_) => return Err(LiveError::ShimDied),
                }
            }
            room = output.reserve(), if !waiting.is_empty() => {
                // The client is gone.
                let Ok(room) = room else { return std::future::pending().await };
                if let Some((length, piece)) = waiting.pop_front() {
                    bytes -= length;
                    room.send(output_message(piece));
                }
            }
            () = &mut ended, if !has_ended => has_ended = true,
        }
    }
}

/// Resolves when the container's init process has exited. Never resolves if that cannot be determined.
async fn ended(bundle: &Path) {
    let running = BundleDir(bundle.to_owned()).running().ok().flatten();
    let has_ended = match running.map(|running| running.init.pidfd()) {
        Some(Ok(Some(init))) => process_end(init).await.is_ok(),
        Some(Ok(None)) => true,
        _ => false,
    };
    if !has_ended {
        std::future::pending().await
    }
}

fn exit(ended: &Ended) -> wire::LiveExit {
    let (code, message) = match ended.how {
        Exit::Code(code) => (code, String::new()),
        Exit::Signal(signal) => (signal.saturating_add(128), String::new()),
        Exit::OutOfMemory { .. } => (137, "it was killed: out of memory".to_owned()),
        Exit::ShimLost => (137, "it was killed: its shim died".to_owned()),
        Exit::Severed => (137, "the container whose namespaces it shares exited".to_owned()),
        Exit::Unattended => (137, "no client attached to it in time".to_owned()),
        Exit::LeaseLost => (137, "it was stopped: its node lost contact with the cluster".to_owned()),
    };
    wire::LiveExit { code: code.unsigned_abs(), message }
}

fn connected(bundle: &Path) -> Result<Stream, LiveError> {
    let doing = || cannot("connect to the container's shim");
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket =
        socket(AddressFamily::Unix, SockType::SeqPacket, flags, None).map_err(|error| doing()(error.into()))?;
    let directory = File::open(bundle).map_err(doing())?;
    match connect(socket.as_raw_fd(), &address_in(&directory).map_err(doing())?) {
        Ok(()) => Stream::new(socket).map_err(doing()),
        Err(Errno::ENOENT) => Err(LiveError::CannotAttach),
        Err(error) => Err(doing()(error.into())),
    }
}

async fn greeting(shim: &Stream) -> io::Result<(u8, Option<OwnedFd>)> {
    shim.read_with(|fd| {
        let (mut tag, mut space) = ([0], cmsg_space!(RawFd));
        let mut parts = [IoSliceMut::new(&mut tag)];
        let message = recvmsg::<()>(fd.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)?;
        let length = message.bytes;
        let mut received = None;
        for control in message.cmsgs()? {
            if let ControlMessageOwned::ScmRights(numbers) = control {
                // SAFETY: the kernel just created the descriptor for us, and the buffer has room for only one.
                received = numbers.into_iter().map(|number| unsafe { OwnedFd::from_raw_fd(number) }).next();
            }
        }
        match length {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
            _ => Ok((tag[0], received)),
        }
    })
    .await
}
