//! The agent's side of interactive sessions in a container: exec, attach, copy and port forwarding.
//!
//! Guarantees: all output that a program wrote before it exited is sent before its exit status; a slow reader slows
//! down only that program; at most [`INPUT_WINDOW`] bytes are queued for a program that does not read; if the future is
//! dropped before the caller detaches, the program and its descendants are killed. Not supported: resuming after a
//! disconnect, and reattaching to a detached program.

mod attach;
mod control;
mod copy;
mod forward;
mod stream;

use std::{collections::VecDeque, io, os::fd::OwnedFd, sync::Arc};

use bytes::{Buf, Bytes};
use futures::{StreamExt, TryFutureExt, stream::BoxStream};
use nix::libc;
use roster_archive::TreeError;
use roster_model::{
    id::TaskId,
    live::{INPUT_WINDOW, LAST_SIGNAL},
};
use roster_proto::wire::{self, live_input::Input, live_output::Output};
use roster_runtime::error::StartError;
use roster_shim::report::{DETACH, LiveReport, Order};
use roster_util::task::blocking;
use tokio::sync::{mpsc, watch};

pub(super) use self::{
    attach::attach,
    copy::{copy_in, copy_out},
    forward::forward,
};
use self::{
    control::{Control, Signals},
    stream::Stream,
};
use super::{containers::Containers, shim_binary::LiveShim};
use crate::RuntimeError;

/// Bytes read from a program at a time.
const PIECE: usize = 64 * 1024;
/// Maximum output drained after a program exits. It is more than any pipe holds, and stops a background process that
/// keeps writing from holding the call open.
const MAX_DRAIN_BYTES: usize = 2 << 20;
/// The terminal's EOF character (Ctrl-D).
const END_OF_TRANSMISSION: &[u8] = &[4];

/// The caller's input. The stream ends or fails when the caller disconnects.
pub type LiveInput = BoxStream<'static, Result<Input, String>>;
pub type LiveOutput = mpsc::Sender<wire::LiveOutput>;

#[derive(Debug, thiserror::Error)]
pub enum LiveError {
    #[error("task {0} has no running container on this node")]
    NotRunning(String),
    #[error("the container of task {0} has failed and is kept: only `rctl debug` and commands that read files work")]
    OnlyKept(String),
    #[error("task {0} is neither running nor kept on this node: there was no space, or it was evicted")]
    NotKept(String),
    #[error("another session is open in this failed container, and only one is possible at a time")]
    Inspected,
    #[error("the container is paused: `rctl unpause` it first")]
    Paused,
    #[error("a fault has frozen the container: `rctl fault ls` shows until when")]
    Frozen,
    #[error("another runtime created the container ({0}): only that runtime can enter it, on its node")]
    Foreign(String),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error(transparent)]
    Start(StartError),
    #[error("the caller disconnected: {0}")]
    BrokenOff(String),
    #[error("{0}")]
    Wrong(String),
    #[error("cannot {doing}")]
    Io { doing: &'static str, source: io::Error },
    #[error(transparent)]
    Tree(#[from] TreeError),
    #[error("an older agent created this container, so it cannot be attached to: `rctl restart` replaces it")]
    CannotAttach,
    #[error("the container's output was read too slowly: it continues without this client")]
    TooSlow,
    #[error("the shim that supervises the program died")]
    ShimDied,
}

fn cannot(doing: &'static str) -> impl FnOnce(io::Error) -> LiveError {
    move |source| LiveError::Io { doing, source }
}

pub(super) fn order(program: &wire::Program) -> Order {
    Order {
        args: program.args.clone(),
        env: program.env.clone(),
        user: program.user.clone(),
        working_dir: program.working_dir.clone(),
        input: program.input,
        terminal: program.terminal.as_ref().map(cells),
        privileged: program.privileged,
        tools: program.tools,
        detached: program.detached,
    }
}

fn cells(size: &wire::TerminalSize) -> (u16, u16) {
    let cells = |count| u16::try_from(count).unwrap_or(u16::MAX);
    (cells(size.rows), cells(size.columns))
}

/// Runs a program until it exits or its caller detaches.
pub(super) async fn run(
    shim: LiveShim,
    order: &Order,
    may_detach: bool,
    input: LiveInput,
    output: LiveOutput,
) -> Result<(), LiveError> {
    let mut control = Control::new(shim.socket).map_err(cannot("use the shim's socket"))?;
    control.order(order).await.map_err(cannot("send the command to the shim"))?;
    match control.report().await.map_err(cannot("read from the shim"))? {
        Some(LiveReport::Running) => {}
        Some(other) => return end(Some(other), &output).await,
        None => return Err(LiveError::ShimDied),
    }
    if order.detached {
        // If this fails, the program has already exited, but it did run.
        let _ = control.signals().send(DETACH).await;
        return detached(&output).await;
    }
    let ends = Ends::of(control.received(), order).map_err(cannot("use the program's streams"))?;
    let (ended, is_ended) = watch::channel(false);
    let feeding = InputForwarder {
        sink: ends.sink,
        terminal: ends.terminal,
        recipient: Recipient::Shim(control.signals()),
        ends: true,
        may_detach,
        waiting: VecDeque::new(),
        queued: 0,
        taken: 0,
        closed: false,
    };
    let last = async {
        let report = tokio::select! {
            report = control.report() => report.map_err(cannot("read from the shim"))?,
            detached = feeding.feed(input, &output) => {
                detached?;
                if control.signals().send(DETACH).await.is_ok() {
                    return Err(Left::Detached);
                }
                // The program has just exited.
                control.report().await.map_err(cannot("read from the shim"))?
            }
        };
        ended.send_replace(true);
        Ok(report)
    };
    let out = copy(ends.out.as_deref(), Output::Stdout, &output, is_ended.clone()).map_err(Left::from);
    let err = copy(ends.err.as_deref(), Output::Stderr, &output, is_ended).map_err(Left::from);
    match futures::try_join!(last, out, err) {
        Ok((report, (), ())) => end(report, &output).await,
        Err(Left::Detached) => detached(&output).await,
        Err(Left::Failed(error)) => Err(error),
    }
}

/// Why a session ended before the program exited.
enum Left {
    /// The program keeps running. Its unsent output is dropped, because sending it could take long.
    Detached,
    Failed(LiveError),
}

impl From<LiveError> for Left {
    fn from(error: LiveError) -> Self {
        Self::Failed(error)
    }
}

async fn detached(output: &LiveOutput) -> Result<(), LiveError> {
    // If this fails, the client is gone.
    let _ = output.send(output_message(Output::Detached(wire::LiveDetached {}))).await;
    Ok(())
}

/// The error for detaching from a program that cannot outlive its session.
pub(super) fn cannot_detach() -> LiveError {
    LiveError::Wrong("only a program in a running container can be detached from".to_owned())
}

async fn end(report: Option<LiveReport>, output: &LiveOutput) -> Result<(), LiveError> {
    let exit = match report {
        Some(LiveReport::Exited(code)) => wire::LiveExit { code: code.unsigned_abs(), message: String::new() },
        Some(LiveReport::Failed(StartError::NotRun { what, reason, code })) => {
            wire::LiveExit { code: code.unsigned_abs(), message: format!("{what}: {reason}") }
        }
        Some(LiveReport::Failed(error)) => return Err(LiveError::Start(error)),
        Some(LiveReport::Running) | None => return Err(LiveError::ShimDied),
    };
    // If this fails, the client is gone.
    let _ = output.send(output_message(Output::Exit(exit))).await;
    Ok(())
}

fn output_message(output: Output) -> wire::LiveOutput {
    wire::LiveOutput { output: Some(output) }
}

/// The program's standard streams, as received from the shim.
struct Ends {
    out: Option<Arc<Stream>>,
    err: Option<Arc<Stream>>,
    sink: Option<Arc<Stream>>,
    terminal: Option<Arc<Stream>>,
}

impl Ends {
    fn of(descriptors: Vec<OwnedFd>, order: &Order) -> io::Result<Self> {
        let mut streams = descriptors.into_iter().map(|fd| Stream::new(fd).map(Arc::new));
        let mut next = || streams.next().transpose();
        let missing = || io::Error::new(io::ErrorKind::InvalidData, "the shim sent too few descriptors");
        if order.terminal.is_some() {
            let master = next()?.ok_or_else(missing)?;
            let (out, terminal) = (Some(master.clone()), Some(master.clone()));
            return Ok(Self { out, err: None, sink: order.input.then_some(master), terminal });
        }
        let (out, err) = (next()?.ok_or_else(missing)?, next()?.ok_or_else(missing)?);
        let sink = if order.input { Some(next()?.ok_or_else(missing)?) } else { None };
        Ok(Self { out: Some(out), err: Some(err), sink, terminal: None })
    }
}

/// Forwards the program's output until it has exited and the stream is drained.
async fn copy(
    from: Option<&Stream>,
    wrap: fn(Bytes) -> Output,
    output: &LiveOutput,
    mut ended: watch::Receiver<bool>,
) -> Result<(), LiveError> {
    let Some(from) = from else { return Ok(()) };
    let mut buffer = vec![0; PIECE];
    loop {
        // Check for the exit first, or a background process that never stops writing would hide it.
        let read = tokio::select! {
            biased;
            _ = ended.wait_for(|ended| *ended) => break,
            read = from.read(&mut buffer) => read.map_err(cannot("read from the program"))?,
        };
        if read == 0 || output.send(output_message(wrap(Bytes::copy_from_slice(&buffer[..read])))).await.is_err() {
            return Ok(());
        }
    }
    let mut left = MAX_DRAIN_BYTES;
    while let Some(read) = from.read_now(&mut buffer).map_err(cannot("read from the program"))? {
        if read == 0
            || left == 0
            || output.send(output_message(wrap(Bytes::copy_from_slice(&buffer[..read])))).await.is_err()
        {
            break;
        }
        left = left.saturating_sub(read);
    }
    Ok(())
}

/// Where signals from the caller are sent.
enum Recipient {
    Shim(Signals),
    /// Signals go to the container's init process.
    Container(Arc<Containers>, TaskId),
}

impl Recipient {
    async fn signal(&self, signal: u8) -> Result<(), LiveError> {
        match self {
            // Either call fails if the program has just exited. Its exit is reported next.
            Recipient::Shim(signals) => _ = signals.send(signal).await,
            Recipient::Container(containers, task) => {
                // The signal would stay pending until the container is thawed, and then kill it unexpectedly.
                if i32::from(signal) != libc::SIGKILL {
                    containers.refuse_frozen(task).await?;
                }
                let (containers, task) = (containers.clone(), task.clone());
                _ = blocking(move || containers.signal(&task, signal.into())).await;
            }
        }
        Ok(())
    }
}

enum Taken {
    More,
    /// The end of the input.
    End,
    Detach,
}

/// Forwards the caller's input to the program.
struct InputForwarder {
    sink: Option<Arc<Stream>>,
    terminal: Option<Arc<Stream>>,
    recipient: Recipient,
    /// Whether the end of the input is sent to the terminal as EOF.
    ends: bool,
    may_detach: bool,
    waiting: VecDeque<Bytes>,
    /// Bytes in `waiting`.
    queued: u64,
    /// Bytes consumed by the program but not yet acknowledged to the caller.
    taken: u64,
    /// The program has closed its input, and the caller has not been notified yet.
    closed: bool,
}

impl InputForwarder {
    /// Returns when the caller detaches. Fails if the caller disconnects or sends invalid input.
    async fn feed(mut self, mut input: LiveInput, output: &LiveOutput) -> Result<(), LiveError> {
        let mut ending = false;
        loop {
            if ending && self.waiting.is_empty() {
                // Dropping the sink closes a pipe. A terminal stays open, because it is also read from.
                self.sink = None;
                ending = false;
            }
            let writing = async {
                match (&self.sink, self.waiting.front()) {
                    (Some(sink), Some(bytes)) => sink.write(bytes).await,
                    _ => std::future::pending().await,
                }
            };
            // Batch the acknowledgements, because each one is a message.
            let reported = self.closed || self.taken > 0 && (self.waiting.is_empty() || self.taken >= INPUT_WINDOW / 4);
            tokio::select! {
                next = input.next() => match next {
                    Some(Ok(next)) => match self.take(next).await? {
                        Taken::More => {}
                        Taken::End => ending = true,
                        Taken::Detach => return self.write_what_fits(),
                    },
                    Some(Err(why)) => return Err(LiveError::BrokenOff(why)),
                    None => return Err(LiveError::BrokenOff("its input ended unexpectedly".to_owned())),
                },
                written = writing => self.written(written)?,
                room = output.reserve(), if reported => {
                    // The client is gone.
                    let Ok(room) = room else { return std::future::pending().await };
                    let (bytes, closed) = (std::mem::take(&mut self.taken), std::mem::take(&mut self.closed));
                    room.send(output_message(Output::Taken(wire::LiveTaken { bytes, closed })));
                }
            }
        }
    }

    async fn take(&mut self, input: Input) -> Result<Taken, LiveError> {
        match input {
            Input::Data(data) => self.queue(data)?,
            Input::End(_) => {
                if self.terminal.is_some() && self.ends {
                    self.queue(Bytes::from_static(END_OF_TRANSMISSION))?;
                }
                return Ok(Taken::End);
            }
            Input::Detach(_) if self.may_detach => return Ok(Taken::Detach),
            Input::Detach(_) => return Err(cannot_detach()),
            Input::Resize(size) => {
                let (rows, columns) = cells(&size);
                if let Some(terminal) = &self.terminal {
                    terminal.resize(rows, columns).map_err(cannot("resize the terminal"))?;
                }
            }
            Input::Signal(signal @ 1..=LAST_SIGNAL) => {
                self.recipient.signal(signal as u8).await?;
            }
            Input::Signal(signal) => return Err(LiveError::Wrong(format!("there is no signal {signal}"))),
        }
        Ok(Taken::More)
    }

    /// Writes the input that was queued before the caller detached, as far as that does not block.
    fn write_what_fits(&mut self) -> Result<(), LiveError> {
        while let (Some(sink), Some(front)) = (&self.sink, self.waiting.front()) {
            match sink.write_now(front) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                written => self.written(written)?,
            }
        }
        Ok(())
    }

    fn queue(&mut self, data: Bytes) -> Result<(), LiveError> {
        if self.sink.is_none() {
            self.taken += data.len() as u64;
            self.closed = true;
            return Ok(());
        }
        self.queued += data.len() as u64;
        if self.queued > 2 * INPUT_WINDOW {
            return Err(LiveError::Wrong(format!("more than {INPUT_WINDOW} bytes of input are in flight")));
        }
        if !data.is_empty() {
            self.waiting.push_back(data);
        }
        Ok(())
    }

    fn written(&mut self, written: io::Result<usize>) -> Result<(), LiveError> {
        match written {
            Ok(length) => {
                self.queued -= length as u64;
                self.taken += length as u64;
                if let Some(front) = self.waiting.front_mut() {
                    front.advance(length);
                    if front.is_empty() {
                        self.waiting.pop_front();
                    }
                }
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            // The program has closed its input, or is exiting.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EPIPE | libc::EIO)) => {
                self.sink = None;
                self.closed = true;
                self.taken += std::mem::take(&mut self.queued);
                self.waiting.clear();
                Ok(())
            }
            Err(source) => Err(LiveError::Io { doing: "write to the program", source }),
        }
    }
}
