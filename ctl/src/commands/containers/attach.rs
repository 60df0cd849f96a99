//! `attach`: connects to the container's main process.

use roster_client::Transport;
use roster_ctl_common::{
    error::{Error, Outcome},
    terminal,
};
use roster_proto::wire::{self, live_client::LiveClient, live_work::Work};

use crate::{
    cli::Attach,
    containers::live::session::{Session, SessionResult},
};

pub(crate) async fn run(args: Attach, client: LiveClient<Transport>) -> Result<Outcome, Error> {
    let Attach { no_stdin, sig_proxy, leaving, target } = args;
    let input = !no_stdin;
    let work = Work::Attach(wire::Attach { input, terminal: Some(terminal::size()) });
    let session = Session {
        target,
        failed: false,
        work,
        input,
        terminal: None,
        signals: sig_proxy,
        detach: Some(leaving.detach_keys),
        lasting: true,
        explains: true,
    };
    match session.watch(client).await? {
        SessionResult::Ended(ending) | SessionResult::Interrupted(ending) => Ok(ending),
        SessionResult::Detached(name) => {
            anstream::eprintln!("detached from {name}");
            Ok(Outcome::Done)
        }
    }
}
