//! `fault`: fault injection.

use std::time::Duration;

use roster_client::{ConnectOptions, Faults, all, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    fault_requests::{begin, network_fault},
    output::write_out,
    text::escaped_lines,
};
use roster_model::fault::{Fault, Slowness};
use roster_proto::wire::{self, begin_fault_request::Fault as FaultKind};
use roster_views::fault::FaultView;

use crate::{
    cli::{self, Cut, Daemon, EndFaults, FaultDuration, KillFault, Listing, Slow, Squeeze},
    commands::containers::signals,
    console::listing::{note_if_empty, print_listing},
    render::fault,
};

pub(crate) async fn run(args: cli::Fault, options: &ConnectOptions) -> Result<Outcome, Error> {
    let (wanted, lasting) = match args {
        cli::Fault::Kill(KillFault { target, daemon: None }) => {
            let kill = cli::Kill { signal: "SIGKILL".to_owned(), targets: vec![target] };
            return signals::kill(kill, options).await;
        }
        cli::Fault::Kill(KillFault { target, daemon: Some(daemon) }) => {
            let daemon = match daemon {
                Daemon::Agent => wire::kill_fault::Daemon::Agent,
                Daemon::Controller => wire::kill_fault::Daemon::Controller,
            };
            let kill = wire::KillFault { node: target, daemon: daemon.into() };
            (FaultKind::Kill(kill), FaultDuration { lasts: Duration::ZERO, long: false })
        }
        cli::Fault::Cut(Cut { node, from, lasting }) => (network_fault(node, from, None)?, lasting),
        cli::Fault::Slow(Slow { node, other, delay, loss, rate, lasting }) => {
            let slowness = Slowness { delay: delay.unwrap_or_default(), loss: loss.unwrap_or_default(), rate };
            (network_fault(node, other, Some(slowness))?, lasting)
        }
        cli::Fault::Squeeze(Squeeze { target, cpus, freeze, lasting }) => {
            (FaultKind::Squeeze(wire::SqueezeFault { target, nano_cpus: cpus.unwrap_or_default(), freeze }), lasting)
        }
        cli::Fault::Ls(listing) => return ls(&listing, &mut roster_client::faults(options).await?).await,
        cli::Fault::End(args) => return end(args, &mut roster_client::faults(options).await?).await,
    };
    let mut faults = roster_client::faults(options).await?;
    let fault = begin(&mut faults, wanted, lasting.lasts, lasting.long).await?;
    write_out(&fault::begun(&fault))?;
    Ok(Outcome::Done)
}

async fn ls(listing: &Listing, faults: &mut Faults) -> Result<Outcome, Error> {
    let answer = faults.list(wire::ListFaultsRequest {}).await?.into_inner();
    let found: Vec<Fault> = all(answer.faults)?;
    note_if_empty(listing, &found, "no active faults");
    let is_silent = |fault: &Fault| answer.silent.iter().any(|node| node == fault.what.node().as_str());
    print_listing(
        listing,
        found,
        |fault| FaultView::new(fault, is_silent(fault)),
        |faults, _| fault::list(faults, is_silent, now()),
    )?;
    Ok(Outcome::Done)
}

async fn end(args: EndFaults, faults: &mut Faults) -> Result<Outcome, Error> {
    let answer = faults.end(wire::EndFaultsRequest { ids: args.ids }).await?.into_inner();
    let ended: Vec<Fault> = all(answer.ended)?;
    write_out(&ended.iter().map(fault::ended).collect::<String>())?;
    match &answer.failures[..] {
        [] => Ok(Outcome::Done),
        failures => Err(Error::Refused(escaped_lines(failures))),
    }
}
