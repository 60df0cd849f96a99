//! A container that has less of the processors for a while, or stands still: a fault that people begin.
//!
//! The agent asks for it by a socket in the bundle. From there on it is the shim's, which puts back what was there when
//! the time is over, by its own timer: also while the agent is stopped, stuck or dead. A shim that cannot put it back
//! ends, and the container with it, which is then replaced: no container stays squeezed.
//!
//! One at a time: another one takes its place.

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

use crate::{clock::BootTime, record::BundleDir};

const SOCKET: &str = "squeeze.sock";
/// How long processes may take to stand still: meanwhile the shim reads nothing of what the container writes.
const FREEZE_PATIENCE: Duration = Duration::from_secs(2);
/// For the other side's word.
const PATIENCE: Duration = Duration::from_secs(4);

/// What is on, and on record for that long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Squeezed {
    /// The fault's.
    pub id: String,
    pub how: Squeeze,
    /// The container's cgroup, below the root of each hierarchy.
    pub group: PathBuf,
    /// Since the host's boot.
    pub until: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    Begin(Squeezed),
    /// Nothing happens where another one is on, or none.
    End(String),
}

#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("an earlier release started the container, which cannot do this: `rctl restart` replaces it")]
    Earlier,
    #[error("cannot speak with the container's shim: {0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Refused(String),
}

/// For the agent. Blocks until it is done.
pub fn order(bundle: &BundleDir, order: &Order) -> Result<(), OrderError> {
    let folder = fs::File::open(&bundle.0)?;
    let mut shim = UnixStream::connect(address(&folder)).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => OrderError::Earlier,
        _ => error.into(),
    })?;
    shim.set_read_timeout(Some(PATIENCE))?;
    say(&mut shim, order)?;
    let answer: Result<(), String> = hear(&shim)?;
    answer.map_err(OrderError::Refused)
}

/// However long the folder's path is: an address has room for 107 bytes, unix(7).
fn address(folder: &fs::File) -> PathBuf {
    Path::new("/proc/self/fd").join(folder.as_raw_fd().to_string()).join(SOCKET)
}

fn say(to: &mut UnixStream, what: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(what)?;
    line.push(b'\n');
    to.write_all(&line)
}

fn hear<T: for<'a> Deserialize<'a>>(from: &UnixStream) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(from).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

/// The shim's side.
#[derive(Debug)]
pub(crate) struct Squeezer<'a> {
    bundle: &'a BundleDir,
    cgroup: &'a CgroupDirs,
    listener: UnixListener,
    timer: TimerFd,
    on: Option<(Squeezed, Before)>,
}

/// What is to be put back.
#[derive(Clone, Copy, Debug)]
enum Before {
    Quota { was: Quota, is: Quota },
    Moving,
}

impl<'a> Squeezer<'a> {
    pub(crate) fn listen(bundle: &'a BundleDir, cgroup: &'a CgroupDirs) -> io::Result<Self> {
        let listener = UnixListener::bind(address(&fs::File::open(&bundle.0)?))?;
        listener.set_nonblocking(true)?;
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
        Ok(Self { bundle, cgroup, listener, timer, on: None })
    }

    /// What [`Self::serve`] waits for.
    pub(crate) fn polled(&self) -> [PollFd<'_>; 2] {
        [self.listener.as_fd(), self.timer.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN))
    }

    /// Ends what is over, then hears who asks for more.
    pub(crate) fn serve(&mut self) -> io::Result<()> {
        if self.on.as_ref().is_some_and(|(squeezed, _)| squeezed.until <= BootTime::now().0) {
            self.end()?;
        }
        match self.listener.accept() {
            Ok((agent, _)) => self.answer(agent),
            // It has gone again, or was not there.
            Err(_) => Ok(()),
        }
    }

    /// Of what goes wrong with the conversation the agent is told by its end.
    fn answer(&mut self, mut agent: UnixStream) -> io::Result<()> {
        let asked = agent.set_nonblocking(false).and_then(|()| agent.set_read_timeout(Some(PATIENCE)));
        let Ok(order) = asked.and_then(|()| hear(&agent)) else { return Ok(()) };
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
        // Whoever has gone finds the record.
        let _ = say(&mut agent, &answer);
        Ok(())
    }

    /// The inner error: nothing was done, for this reason.
    fn begin(&mut self, squeezed: Squeezed) -> io::Result<Result<(), String>> {
        // First, so that nobody takes it for a pause.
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
        let words = |error: io::Error| format!("cannot limit its processors: {error}");
        match squeezed.how {
            Squeeze::Cpus(nano) => {
                let was = self.cgroup.quota().map_err(words)?;
                let is = Quota::of(nano, was.period);
                if was.time.is_some_and(|time| Some(time) <= is.time) {
                    return Err("its own limit leaves it no more than that already: say less".to_owned());
                }
                self.cgroup.set_quota(is).map_err(words)?;
                Ok(Before::Quota { was, is })
            }
            Squeeze::Frozen => {
                let hierarchies = Hierarchies::open().map_err(|error| error.to_string())?;
                if hierarchies.is_frozen(&squeezed.group).map_err(|error| error.to_string())? {
                    return Err("it is paused: `rctl unpause` it first".to_owned());
                }
                hierarchies.freeze(&squeezed.group, FREEZE_PATIENCE).map_err(|error| error.to_string())?;
                Ok(Before::Moving)
            }
        }
    }

    fn end(&mut self) -> io::Result<()> {
        let Some((squeezed, before)) = self.on.take() else { return Ok(()) };
        match before {
            // Somebody has set another one meanwhile, which stays.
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
