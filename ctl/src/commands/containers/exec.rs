//! `exec`: runs another program in a running container.

use roster_client::ConnectOptions;
use roster_ctl_common::{
    error::{Error, Outcome},
    terminal,
};
use roster_ctl_project_files::notes::Notes;
use roster_proto::wire::{self, live_client::LiveClient, live_work::Work};

use crate::{
    cli::Exec,
    containers::{
        environment::{environment, service_environment},
        live::{
            session::{Session, SessionResult},
            streams::{Streams, must_be_at_terminal},
        },
        plain,
    },
};

pub(crate) async fn run(args: Exec, options: &ConnectOptions) -> Result<Outcome, Error> {
    let Exec { inside, detach, no_tty, leaving, target, command } = args;
    let transport = roster_client::connected(options).await?;
    let (client, control) = (LiveClient::new(transport.clone()), roster_client::control_over(transport.clone()));
    // The session reports any error of this lookup.
    let is_service = async || plain::find(&control, &target).await.is_err();
    let Streams { input, tty: terminal } = match detach {
        true => Streams { input: false, tty: inside.tty },
        false => {
            Streams { input: inside.interactive || no_tty, tty: inside.tty }.with_defaults(&target, is_service()).await
        }
    };
    must_be_at_terminal(terminal, input)?;
    let has_bare_name = inside.env.iter().any(|variable| !variable.contains('='));
    let env =
        if has_bare_name && is_service().await { service_environment(&inside.env)? } else { environment(&inside.env)? };
    let program = wire::Program {
        args: command,
        env,
        user: inside.user,
        working_dir: inside.workdir,
        input,
        terminal: terminal.then(terminal::size),
        privileged: inside.privileged,
        tools: false,
        detached: detach,
    };
    let notes = Notes::new(std::slice::from_ref(&target), &transport).await;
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
    match notes.with_difference(notes.with_fetch(Box::pin(session.watch(client)))).await? {
        SessionResult::Ended(ending) | SessionResult::Interrupted(ending) => Ok(ending),
        SessionResult::Detached(name) => {
            if !detach {
                anstream::eprintln!("detached from {name}; the program keeps running, and `rctl top {name}` shows it");
            }
            Ok(Outcome::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::env;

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
