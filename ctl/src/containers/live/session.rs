//! One live call, which connects the local standard streams, signals and terminal to a container.
//!
//! Guarantees: standard input is read only as far as the remote side's window allows; signals and terminal resizes get
//! through even if other data is blocked; all of the program's output is written before its exit is reported.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use bytes::Bytes;
use roster_client::{Transport, detach_keys::DetachKeys};
use roster_ctl_common::{
    error::{Error, Outcome},
    live_call::{Call, next},
    terminal::{self, Raw},
};
use roster_model::live::INPUT_WINDOW;
use roster_proto::wire::{
    self, live_client::LiveClient, live_input::Input, live_output::Output, live_request, live_work::Work,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    signal::unix::{Signal, SignalKind, signal},
    sync::{Semaphore, mpsc},
    time::{Instant, sleep_until},
};
use tonic::Streaming;

/// Maximum bytes per read from standard input.
const CHUNK_BYTES: u32 = 128 * 1024;
/// After this many interrupts that the program ignores, rctl exits, which kills an `exec` program.
const MAX_INTERRUPTS: u32 = 3;
/// Timeout for the remote side to confirm a detach, and that it received all earlier input.
const DETACH_TIMEOUT: Duration = Duration::from_secs(10);
/// The same timeout for a program that keeps running even without that confirmation.
const SHORT_DETACH_TIMEOUT: Duration = Duration::from_secs(1);
/// The terminal's size is read again this long after SIGWINCH. For a pseudoterminal, Linux sends the signal before it
/// stores the new size, so the first read may return the old one.
const RESIZE_DELAY: Duration = Duration::from_millis(250);

pub(crate) struct Session {
    pub(crate) target: String,
    /// Use the target's last failed container.
    pub(crate) failed: bool,
    pub(crate) work: Work,
    /// Forward standard input.
    pub(crate) input: bool,
    /// Whether the remote side has a terminal; `None`: if the container's main process has one.
    pub(crate) terminal: Option<bool>,
    /// Forward signals.
    pub(crate) signals: bool,
    /// The detach keys, if the program can keep running without rctl.
    pub(crate) detach: Option<DetachKeys>,
    /// The program keeps running however rctl disconnects.
    pub(crate) lasting: bool,
    /// Print how to detach, because the user may not intend to stop the program.
    pub(crate) explains: bool,
}

/// How a call finished without an error.
pub(crate) enum SessionResult {
    /// The program exited.
    Ended(Outcome),
    /// The user detached and the program keeps running; holds the container's name.
    Detached(String),
    /// A signal made rctl stop waiting for the program.
    Interrupted(Outcome),
}

impl Session {
    pub(crate) async fn watch(self, mut client: LiveClient<Transport>) -> Result<SessionResult, Error> {
        // Install the handlers first, so that no signal is missed.
        let signals = Signals::listen().map_err(|error| Error::io("cannot listen for signals", error))?;
        let begun_detached = matches!(&self.work, Work::Program(program) if program.detached);
        let stack = self.target.split_once('/').map(|(stack, _)| format!("{stack}/")).unwrap_or_default();
        let Call { requests, mut replies, mut target } =
            Call::open(&mut client, self.target, self.failed, self.work).await?;
        // Keep the stack prefix, so that the name works in the commands that messages suggest.
        target.name.insert_str(0, &stack);
        let terminal = self.terminal.unwrap_or(target.terminal);
        let raw = match self.input && terminal && io::stdin().is_terminal() {
            true => Some(Raw::enter().map_err(|error| Error::io("cannot use this terminal", error))?),
            false => None,
        };
        let detach = self.detach.filter(|_| raw.is_some());
        if self.explains && io::stderr().is_terminal() {
            anstream::eprint!("{}{}", detach_hint(&target.name, detach.as_ref(), self.signals), ending(raw.is_some()));
        }
        let credit = Semaphore::new(INPUT_WINDOW as usize);
        let feeding = InputForwarder {
            requests: requests.clone(),
            signals,
            input: self.input,
            terminal,
            proxy: self.signals,
            detach,
        };
        let ended = tokio::select! {
            over = show(&mut replies, &credit) => over,
            left = feeding.feed(&credit) => left.map(|signal| signal.map_or(SessionEnd::Keys, SessionEnd::Signal)),
        };
        let ended = match ended {
            Ok(SessionEnd::Keys) => match request_detach(&requests, &mut replies, &credit, self.lasting).await {
                Ok(over) => Ok(over),
                Err(_) if self.lasting => Ok(SessionEnd::LetGo),
                Err(error) => Err(detach_unconfirmed(&target.name, &error)),
            },
            Err(error @ Error::BrokenOff(_)) if begun_detached => Err(detach_unconfirmed(&target.name, &error)),
            ended => ended,
        };
        drop(raw);
        let exit = match ended {
            Ok(SessionEnd::Exit(exit)) => exit,
            Ok(SessionEnd::LetGo | SessionEnd::Keys) => return Ok(SessionResult::Detached(target.name)),
            Ok(SessionEnd::Signal(number)) => {
                return Ok(SessionResult::Interrupted(Outcome::Program(u8::try_from(128 + number).unwrap_or(u8::MAX))));
            }
            // A broken connection does not stop a program that outlives its session.
            Err(Error::BrokenOff(words)) if self.lasting => {
                return Err(Error::Refused(format!("the connection broke: {words}")));
            }
            Err(error) => return Err(error),
        };
        if !exit.message.is_empty() {
            anstream::eprintln!("error: {}", exit.message);
        }
        Ok(SessionResult::Ended(Outcome::Program(u8::try_from(exit.code).unwrap_or(u8::MAX))))
    }
}

/// The line ending: a terminal in raw mode does not add the carriage return.
fn ending(raw: bool) -> &'static str {
    if raw { "\r\n" } else { "\n" }
}

fn detach_hint(name: &str, detach: Option<&DetachKeys>, signals: bool) -> String {
    match (detach, signals) {
        (Some(keys), _) => {
            format!("attached to {name}: {keys} leaves it running; Ctrl-C goes to the program and may stop it")
        }
        (None, true) => format!(
            "attached to {name}: Ctrl-C is passed to the program and may stop it. To only watch: `rctl logs -f {name}`, or \
             `rctl attach --no-stdin --sig-proxy=false {name}`"
        ),
        (None, false) => format!("attached to {name}: Ctrl-C leaves it running"),
    }
}

enum SessionEnd {
    Exit(wire::LiveExit),
    /// The remote side confirmed the detach; the program keeps running.
    LetGo,
    /// The user typed the detach keys.
    Keys,
    Signal(i32),
}

/// Returns flow control credit for the input that the remote side consumed.
pub(crate) fn grant(credit: &Semaphore, taken: &wire::LiveTaken) {
    credit.add_permits(usize::try_from(taken.bytes.min(INPUT_WINDOW)).unwrap_or(0));
    if taken.closed {
        credit.close();
    }
}

/// Sends input. Returns false if the call has finished; its final response is still to come.
pub(crate) async fn say(requests: &mpsc::Sender<wire::LiveRequest>, input: Input) -> bool {
    let part = live_request::Part::Input(wire::LiveInput { input: Some(input) });
    requests.send(wire::LiveRequest { part: Some(part) }).await.is_ok()
}

/// Requests a detach. The response confirms that all input arrived. Unless `lasting`, the program survives only if the
/// request arrives.
async fn request_detach(
    requests: &mpsc::Sender<wire::LiveRequest>,
    replies: &mut Streaming<wire::LiveResponse>,
    credit: &Semaphore,
    lasting: bool,
) -> Result<SessionEnd, Error> {
    let answered = async {
        say(requests, Input::Detach(wire::LiveDetach {})).await;
        show(replies, credit).await
    };
    let silent = |_| Err(Error::Refused("the container's node does not respond".to_owned()));
    tokio::time::timeout(if lasting { SHORT_DETACH_TIMEOUT } else { DETACH_TIMEOUT }, answered)
        .await
        .unwrap_or_else(silent)
}

/// The error for a detach request whose outcome is unknown.
fn detach_unconfirmed(name: &str, error: &Error) -> Error {
    let words = match error {
        Error::BrokenOff(words) => format!("the connection broke: {words}"),
        error => error.to_string(),
    };
    Error::Refused(format!("{words}\nthe program may still run in {name}: `rctl top {name}` shows it"))
}

/// Writes the remote side's output until its final message.
async fn show(replies: &mut Streaming<wire::LiveResponse>, credit: &Semaphore) -> Result<SessionEnd, Error> {
    let (mut stdout, mut stderr) = (tokio::io::stdout(), tokio::io::stderr());
    loop {
        let written = match next(replies).await? {
            Output::Stdout(data) => write(&mut stdout, &data).await,
            Output::Stderr(data) => write(&mut stderr, &data).await,
            Output::Taken(taken) => {
                grant(credit, &taken);
                Ok(())
            }
            Output::Exit(exit) => return Ok(SessionEnd::Exit(exit)),
            Output::Detached(_) => return Ok(SessionEnd::LetGo),
        };
        written.map_err(|error| Error::io("cannot print", error))?;
    }
}

async fn write(to: &mut (impl AsyncWriteExt + Unpin), data: &Bytes) -> io::Result<()> {
    to.write_all(data).await?;
    to.flush().await
}

struct InputForwarder {
    requests: mpsc::Sender<wire::LiveRequest>,
    signals: Signals,
    input: bool,
    terminal: bool,
    proxy: bool,
    detach: Option<DetachKeys>,
}

impl InputForwarder {
    /// Forwards input and signals. Returns only when a signal makes rctl quit (`Some`), or the user detaches (`None`).
    async fn feed(mut self, credit: &Semaphore) -> Result<Option<i32>, Error> {
        let mut stdin = tokio::io::stdin();
        let mut buffer = vec![0; CHUNK_BYTES as usize];
        let mut impatience = 0;
        let mut resize_again = None;
        loop {
            tokio::select! {
                () = sleep_until(resize_again.unwrap_or_else(Instant::now)), if resize_again.is_some() => {
                    resize_again = None;
                    self.say(Input::Resize(terminal::size())).await;
                }
                signal = self.signals.next() => {
                    let number = match signal {
                        Received::Resized if self.terminal => {
                            resize_again = Some(Instant::now() + RESIZE_DELAY);
                            self.say(Input::Resize(terminal::size())).await;
                            continue;
                        }
                        Received::Resized => continue,
                        // The terminal is gone, so no user is left to watch or stop the program.
                        Received::Signal(number @ nix::libc::SIGHUP) => return Ok(Some(number)),
                        Received::Signal(number) if !self.proxy => return Ok(Some(number)),
                        Received::Signal(number) => number,
                    };
                    if matches!(number, nix::libc::SIGINT | nix::libc::SIGTERM | nix::libc::SIGQUIT) {
                        impatience += 1;
                    }
                    if impatience >= MAX_INTERRUPTS {
                        return Ok(Some(number));
                    }
                    self.say(Input::Signal(number.unsigned_abs())).await;
                }
                read = read_chunk(&mut stdin, &mut buffer, credit), if self.input => match read {
                    Ok(Some(0)) => {
                        self.input = false;
                        self.say(Input::End(wire::LiveEnd {})).await;
                    }
                    Ok(Some(length)) => {
                        let typed = Bytes::copy_from_slice(&buffer[..length]);
                        let (typed, detached) = match &mut self.detach {
                            Some(keys) => keys.filter(&typed),
                            None => (typed, false),
                        };
                        if !typed.is_empty() {
                            self.say(Input::Data(typed)).await;
                        }
                        if detached {
                            return Ok(None);
                        }
                    }
                    Ok(None) => self.input = false,
                    Err(error) => return Err(Error::io("cannot read standard input", error)),
                }
            }
        }
    }

    async fn say(&self, input: Input) {
        say(&self.requests, input).await;
    }
}

/// Reads from stdin; `None` if the remote side has stopped reading. Cancel safe: data already read stays buffered in
/// `stdin`.
async fn read_chunk(stdin: &mut tokio::io::Stdin, buffer: &mut [u8], credit: &Semaphore) -> io::Result<Option<usize>> {
    let Ok(mut room) = credit.acquire_many(CHUNK_BYTES).await else { return Ok(None) };
    let read = stdin.read(buffer).await?;
    if let Some(used) = room.split(read) {
        used.forget();
    }
    Ok(Some(read))
}

enum Received {
    Resized,
    Signal(i32),
}

/// Handlers for the forwarded signals and for SIGWINCH.
struct Signals(Vec<(i32, Signal)>);

impl Signals {
    fn listen() -> io::Result<Self> {
        use nix::libc::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
        let all = [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGWINCH];
        let listen = |number| Ok((number, signal(SignalKind::from_raw(number))?));
        Ok(Self(all.into_iter().map(listen).collect::<io::Result<_>>()?))
    }

    async fn next(&mut self) -> Received {
        let any = self.0.iter_mut().map(|(number, signal)| {
            let number = *number;
            Box::pin(async move {
                if signal.recv().await.is_none() {
                    std::future::pending::<()>().await;
                }
                number
            })
        });
        match futures::future::select_all(any).await.0 {
            nix::libc::SIGWINCH => Received::Resized,
            number => Received::Signal(number),
        }
    }
}
