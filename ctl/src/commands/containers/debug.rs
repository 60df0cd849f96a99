//! `debug`: runs one of the node's programs in a running or failed container.

use std::io::{self, IsTerminal};

use roster_client::Transport;
use roster_ctl_common::{
    error::{Error, Outcome},
    terminal,
};
use roster_proto::wire::{self, live_client::LiveClient, live_work::Work};

use crate::{
    cli::Debug,
    containers::{
        environment::environment,
        live::{
            session::{Session, SessionResult},
            streams,
        },
    },
};

const SHELL: &str = "sh";

pub(crate) async fn run(args: Debug, client: LiveClient<Transport>) -> Result<Outcome, Error> {
    let Debug { mut inside, failed, target, command, .. } = args;
    let at_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    inside.tty |= at_terminal;
    // Without a command, the shell reads its commands from stdin.
    inside.interactive |= at_terminal || command.is_empty();
    let (input, terminal) = (inside.interactive, inside.tty);
    streams::must_be_at_terminal(terminal, input)?;
    let args = if command.is_empty() { vec![SHELL.to_owned()] } else { command };
    let program = wire::Program {
        args,
        env: environment(&inside.env)?,
        user: inside.user,
        working_dir: inside.workdir,
        input,
        terminal: terminal.then(terminal::size),
        privileged: inside.privileged,
        tools: true,
        detached: false,
    };
    let work = Work::Program(program);
    let session = Session {
        target,
        failed,
        work,
        input,
        terminal: Some(terminal),
        signals: true,
        detach: None,
        lasting: false,
        explains: false,
    };
    match session.watch(client).await? {
        SessionResult::Ended(ending) | SessionResult::Interrupted(ending) => Ok(ending),
        SessionResult::Detached(name) => {
            Err(Error::Refused(format!("{name}'s node detached from the program unexpectedly")))
        }
    }
}
