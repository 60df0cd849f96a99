//! Runs commands on a pseudo-terminal. Only there does `rctl apply` end when a failure keeps repeating.

use std::{
    fmt,
    fs::File,
    io::Read,
    os::unix::fs::OpenOptionsExt,
    process::Child,
    thread::{self, sleep},
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    fcntl::OFlag,
    pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt},
};
use serde::{Deserialize, Serialize};

use super::{sandbox::Result, systems::command};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Exit {
    /// `None` if the command still ran at the timeout, and was killed.
    pub code: Option<i32>,
    pub elapsed: Duration,
}

impl Exit {
    pub(super) fn is_success(self) -> bool {
        self.code == Some(0)
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            Some(code) => write!(formatter, "exit code {code} after {} s", self.elapsed.as_secs()),
            None => write!(formatter, "no exit within {} s", self.elapsed.as_secs()),
        }
    }
}

/// Runs the command lines in turn until one fails, with one timeout for all. Appends their output to `transcript`.
pub(super) fn run(lines: &[String], directory: &str, timeout: Duration, transcript: &mut String) -> Result<Exit> {
    let began = Instant::now();
    let mut code = Some(0);
    for line in lines {
        let (mut master, terminal) = open()?;
        // The temporary `Command` closes this process's descriptors of the terminal, so that reading can end.
        let mut child = command(line)
            .current_dir(directory)
            .env("NO_COLOR", "1")
            .stdout(terminal.try_clone()?)
            .stderr(terminal)
            .spawn()?;
        let reader = thread::spawn(move || {
            let mut output = Vec::new();
            match master.read_to_end(&mut output) {
                // Linux reports a closed terminal as EIO.
                Err(error) if error.raw_os_error() != Some(Errno::EIO as i32) => Err(error),
                _ => Ok(output),
            }
        });
        code = wait(&mut child, began + timeout)?;
        let output = reader.join().expect("the reader does not panic")?;
        transcript.push_str(&format!("$ {line}\n{}", String::from_utf8_lossy(&output).replace('\r', "")));
        if code != Some(0) {
            break;
        }
    }
    Ok(Exit { code, elapsed: began.elapsed() })
}

/// With `openpty`, the commands that other threads start would inherit both descriptors.
fn open() -> Result<(PtyMaster, File)> {
    let master = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC)?;
    grantpt(&master)?;
    unlockpt(&master)?;
    let terminal = File::options().write(true).custom_flags(OFlag::O_NOCTTY.bits()).open(ptsname_r(&master)?)?;
    Ok((master, terminal))
}

fn wait(child: &mut Child, deadline: Instant) -> Result<Option<i32>> {
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status.code().ok_or_else(|| format!("the command ended with {status}"))?));
        }
        sleep(POLL_INTERVAL);
    }
    child.kill()?;
    child.wait()?;
    Ok(None)
}

/// The end of a transcript. Most of the rest is the progress display, drawn again and again.
pub(super) fn last_lines(transcript: &str) -> String {
    const LINES: usize = 15;
    let lines: Vec<&str> = transcript.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}
