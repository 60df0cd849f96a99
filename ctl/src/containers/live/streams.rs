//! Decides whether a program gets rctl's standard input and a terminal.
//!
//! For a service, Compose attaches both by default. Scripts rely on rctl not reading their own input, as in `while read`,
//! so a script's input is passed on only if it is meant for this command, and the service is the project's.

use std::{
    fs::{self, File},
    io::{self, IsTerminal, Seek},
    os::{
        fd::AsFd,
        unix::{
            fs::{FileTypeExt, MetadataExt},
            process::parent_id,
        },
    },
};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use roster_ctl_common::{error::Error, notice, project, terminal};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Streams {
    pub(crate) input: bool,
    pub(crate) tty: bool,
}

#[derive(PartialEq, Eq)]
enum Input {
    Empty,
    Terminal,
    /// A file that nothing has read from, as in `< dump.sql`.
    UnreadFile,
    /// A pipe, or the rest of a file. It may be meant for another command, as in `while read`.
    Shared,
}

impl Streams {
    /// Adds the defaults to what the flags ask for, and says if input is then ignored.
    pub(crate) async fn with_defaults(self, target: &str, is_service: impl Future<Output = bool>) -> Self {
        if self.input {
            return self;
        }
        let input = input().unwrap_or(Input::Empty);
        let is_interactive = input == Input::Terminal && io::stdout().is_terminal();
        let is_attended = terminal::is_attended() || terminal::is_in_foreground(io::stdout());
        let is_for_program = match input {
            Input::Empty => false,
            Input::Terminal => is_interactive && is_attended,
            Input::UnreadFile if is_attended => true,
            Input::UnreadFile | Input::Shared => {
                project::is_selected() || has_own_input().unwrap_or(false) && project::has_service(target)
            }
        };
        if is_for_program && !self.tty && is_service.await {
            return Self { input: true, tty: is_interactive };
        }
        if matches!(input, Input::UnreadFile | Input::Shared) {
            notice::note("standard input is ignored; -i passes it to the program");
        }
        self
    }
}

fn input() -> io::Result<Input> {
    let mut stdin = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let metadata = stdin.metadata()?;
    if stdin.is_terminal() {
        return Ok(Input::Terminal);
    }
    if metadata.is_file() {
        return Ok(match stdin.stream_position()? {
            position if position >= metadata.len() => Input::Empty,
            0 => Input::UnreadFile,
            _ => Input::Shared,
        });
    }
    let mut polled = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
    poll(&mut polled, PollTimeout::ZERO)?;
    let is_stream = metadata.file_type().is_fifo() || metadata.file_type().is_socket();
    Ok(if is_stream && polled[0].revents() != Some(PollFlags::POLLHUP) { Input::Shared } else { Input::Empty })
}

/// Whether standard input differs from the parent process's, as in `cat dump.sql | rctl exec`. Fails without `/proc`, as
/// on macOS, and if the parent belongs to another user.
fn has_own_input() -> io::Result<bool> {
    let (own, parent) = (fs::metadata("/proc/self/fd/0")?, fs::metadata(format!("/proc/{}/fd/0", parent_id()))?);
    Ok((own.dev(), own.ino()) != (parent.dev(), parent.ino()))
}

/// `-it` requires that rctl's own stdin is a terminal.
pub(crate) fn must_be_at_terminal(tty: bool, interactive: bool) -> Result<(), Error> {
    if tty && interactive && !io::stdin().is_terminal() {
        return Err(Error::Usage(
            "-t with -i: standard input is not a terminal; omit -t to pass data through unchanged".to_owned(),
        ));
    }
    Ok(())
}
