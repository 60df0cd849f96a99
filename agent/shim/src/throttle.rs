//! Fault injection that throttles a container's CPU or freezes it for a limited time ("squeeze").
//!
//! The agent requests it through a socket in the bundle. The shim then restores the previous state on its own timer,
//! even while the agent is stopped, stuck or dead. If it cannot, it exits together with the container, which is then
//! replaced: no container stays throttled.
//!
//! Only one such fault is active at a time; a new one replaces it.

use std::{
    fs,
    io::{self, BufRead, BufReader, Write},
    os::{
        fd::{AsFd, AsRawFd},
        unix::net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    poll::{PollFd, PollFlags},
    sys::{
        time::TimeSpec,
        timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags},
    },
};
use roster_model::fault::Squeeze;
use roster_runtime::cgroup::{CgroupDirs, Hierarchies, Quota};
use serde::{Deserialize, Serialize};

use crate::{
    clock::BootTime,
    record::{BundleDir, Squeezed},
};

const SOCKET: &str = "squeeze.sock";
/// Timeout for freezing the processes. The shim reads no container output meanwhile.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for reading the peer's message.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    Begin(Squeezed),
    /// Stops the fault with this id. Does nothing if another one or none is active.
    End(String),
}

#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("the container was started by an earlier release that does not support this: `rctl restart` replaces it")]
    Earlier,
    #[error("cannot communicate with the container's shim: {0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Refused(String),
}

/// Sends a request from the agent to the shim, and blocks until it is done.
pub fn order(bundle: &BundleDir, order: &Order) -> Result<(), OrderError> {
    let directory = fs::File::open(&bundle.0)?;
    let mut shim = UnixStream::connect(address(&directory)).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => OrderError::Earlier,
        _ => error.into(),
    })?;
    shim.set_read_timeout(Some(READ_TIMEOUT))?;
    send_message(&mut shim, order)?;
    let answer: Result<(), String> = recv_message(&shim)?;
    answer.map_err(OrderError::Refused)
}

/// Works for a directory path of any length: a socket address holds only 107 bytes, unix(7).
fn address(directory: &fs::File) -> PathBuf {
    Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(SOCKET)
}

fn send_message(to: &mut UnixStream, what: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(what)?;
    line.push(b'\n');
    to.write_all(&line)
}

fn recv_message<T: for<'a> Deserialize<'a>>(from: &UnixStream) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(from).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

/// The shim's side: applies and reverts faults.
#[derive(Debug)]
pub(crate) struct Throttler<'a> {
    bundle: &'a BundleDir,
    cgroup: &'a CgroupDirs,
    listener: UnixListener,
    timer: TimerFd,
    on: Option<(Squeezed, Before)>,
}

/// The state to restore.
#[derive(Clone, Copy, Debug)]
enum Before {
    Quota { was: Quota, is: Quota },
    Moving,
}

impl<'a> Throttler<'a> {
    pub(crate) fn listen(bundle: &'a BundleDir, cgroup: &'a CgroupDirs) -> io::Result<Self> {
        let listener = UnixListener::bind(address(&fs::File::open(&bundle.0)?))?;
        listener.set_nonblocking(true)?;
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
        Ok(Self { bundle, cgroup, listener, timer, on: None })
    }

    /// The file descriptors to poll before calling [`Self::serve`].
    pub(crate) fn polled(&self) -> [PollFd<'_>; 2] {
        [self.listener.as_fd(), self.timer.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN))
    }

    /// Reverts an expired fault, then handles a new request.
    pub(crate) fn serve(&mut self) -> io::Result<()> {
        if self.on.as_ref().is_some_and(|(squeezed, _)| squeezed.until <= BootTime::now().0) {
            self.end()?;
        }
        match self.listener.accept() {
            Ok((agent, _)) => self.answer(agent),
            // The client has disconnected, or there was none.
            Err(_) => Ok(()),
        }
    }

    /// Handles one request. The agent sees a protocol error as a closed connection.
    fn answer(&mut self, mut agent: UnixStream) -> io::Result<()> {
        let asked = agent.set_nonblocking(false).and_then(|()| agent.set_read_timeout(Some(READ_TIMEOUT)));
        let Ok(order) = asked.and_then(|()| recv_message(&agent)) else { return Ok(()) };
        let answer = match order {
            Order::Begin(squeezed) => {
                self.end()?;
                self.begin(squeezed)?
            }
            Order::End(id) => {
                if self.on.as_ref().is_some_and(|(squeezed, _)| squeezed.id == id) {
                    self.end()?;
                }
                Ok(())
            }
        };
        // An agent that has disconnected reads the record instead.
        let _ = send_message(&mut agent, &answer);
        Ok(())
    }

    /// The inner error is the reason why the fault was not applied.
    fn begin(&mut self, squeezed: Squeezed) -> io::Result<Result<(), String>> {
        // Write the record first, so that the freeze is not mistaken for a pause.
        self.bundle.write_squeezed(&squeezed)?;
        match self.apply(&squeezed) {
            Ok(before) => {
                let at = Expiration::OneShot(TimeSpec::from_duration(squeezed.until));
                self.on = Some((squeezed, before));
                self.timer.set(at, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
                Ok(Ok(()))
            }
            Err(why) => {
                self.bundle.forget_squeezed()?;
                Ok(Err(why))
            }
        }
    }

    fn apply(&self, squeezed: &Squeezed) -> Result<Before, String> {
        let words = |error: io::Error| format!("cannot limit its CPU: {error}");
        match squeezed.how {
            Squeeze::Cpus(nano) => {
                let was = self.cgroup.quota().map_err(words)?;
                let is = Quota::of(nano, was.period);
                if was.time.is_some_and(|time| Some(time) <= is.time) {
                    return Err("its own CPU limit is already that low: specify a lower value".to_owned());
                }
                self.cgroup.set_quota(is).map_err(words)?;
                Ok(Before::Quota { was, is })
            }
            Squeeze::Frozen => {
                let hierarchies = Hierarchies::open().map_err(|error| error.to_string())?;
                if hierarchies.is_frozen(&squeezed.group).map_err(|error| error.to_string())? {
                    return Err("it is paused: `rctl unpause` it first".to_owned());
                }
                hierarchies.freeze(&squeezed.group, FREEZE_TIMEOUT).map_err(|error| error.to_string())?;
                Ok(Before::Moving)
            }
        }
    }

    fn end(&mut self) -> io::Result<()> {
        let Some((squeezed, before)) = self.on.take() else { return Ok(()) };
        match before {
            // The quota was changed meanwhile; keep the new one.
            Before::Quota { is, .. } if self.cgroup.quota()? != is => {}
            Before::Quota { was, .. } => self.cgroup.set_quota(was)?,
            Before::Moving => {
                Hierarchies::open().and_then(|all| all.thaw(&squeezed.group)).map_err(io::Error::other)?;
            }
        }
        self.timer.unset()?;
        self.bundle.forget_squeezed()
    }
}
