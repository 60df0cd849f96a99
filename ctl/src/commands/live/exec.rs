//! `exec`: runs another program in a running container.

use std::{
    env,
    io::{self, IsTerminal},
};

use roster_client::Transport;
use roster_proto::wire::{self, live_client::LiveClient, live_work::Work};

use super::session::{Session, SessionResult};
use crate::{
    cli::Exec,
    error::{Error, Outcome},
    terminal,
};

pub(in crate::commands) async fn run(args: Exec, client: LiveClient<Transport>) -> Result<Outcome, Error> {
    let Exec { inside, detach, leaving, target, command } = args;
    // A detached program gets no input.
    let (input, terminal) = (inside.interactive && !detach, inside.tty);
    must_be_at_terminal(terminal, input)?;
    let program = wire::Program {
        args: command,
        env: environment(&inside.env)?,
        user: inside.user,
        working_dir: inside.workdir,
        input,
        terminal: terminal.then(terminal::size),
        privileged: inside.privileged,
        tools: false,
        detached: detach,
    };
    let session = Session {
        target,
        failed: false,
        work: Work::Program(program),
        input,
        terminal: Some(terminal),
        signals: true,
        detach: Some(leaving.detach_keys),
        lasting: false,
        explains: false,
    };
    match session.watch(client).await? {
        SessionResult::Ended(ending) | SessionResult::Insisted(ending) => Ok(ending),
        SessionResult::Detached(name) => {
            if !detach {
                anstream::eprintln!("detached from {name}; the program keeps running, and `rctl top {name}` shows it");
            }
            Ok(Outcome::Done)
        }
    }
}

/// `-it` requires that rctl's own stdin is a terminal.
pub(super) fn must_be_at_terminal(tty: bool, interactive: bool) -> Result<(), Error> {
    if tty && interactive && !io::stdin().is_terminal() {
        return Err(Error::Usage(
            "-t with -i: standard input is not a terminal; omit -t to pass data through unchanged".to_owned(),
        ));
    }
    Ok(())
}

/// A name without a value takes it from rctl's environment, if it is set there.
pub(super) fn environment(wanted: &[String]) -> Result<Vec<String>, Error> {
    let mut found = Vec::with_capacity(wanted.len());
    for variable in wanted {
        if variable.split('=').next().is_none_or(str::is_empty) {
            return Err(Error::Usage(format!(
                "-e {variable:?}: write NAME=VALUE, or NAME to use the value from rctl's environment"
            )));
        }
        if variable.contains('=') {
            found.push(variable.clone());
        } else if let Some(value) = env::var_os(variable) {
            let value = value
                .into_string()
                .map_err(|_| Error::Usage(format!("-e {variable}: its value is not valid UTF-8")))?;
            found.push(format!("{variable}={value}"));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_given_or_taken_from_here() {
        let wanted = |words: &[&str]| environment(&words.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(wanted(&["A=1", "B=", "C=x=y"]).unwrap(), ["A=1", "B=", "C=x=y"]);
        let path = format!("PATH={}", env::var("PATH").unwrap());
        assert_eq!(wanted(&["PATH", "NO_SUCH_VARIABLE_HERE"]).unwrap(), [path]);
        assert!(wanted(&["=x"]).is_err() && wanted(&[""]).is_err());
    }
}
