//! Commands for the cluster and its nodes.
//!
//! This module has `cluster`, for the controllers as a whole. Its subcommands that only this host's controller accepts
//! are in [`host`].

mod addresses;
mod backup;
mod check;
pub(super) mod docker_api;
pub(super) mod events;
mod host;
pub(super) mod incidents;
pub(super) mod node;
pub(super) mod system;
pub(super) mod token;
pub(super) mod ui;
pub(super) mod up;
mod upgrade;

use std::time::Duration;

use roster_client::{ConnectOptions, Transport, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::{warn_of, write_out},
};
use roster_proto::wire::{self, cluster_client::ClusterClient};
use roster_views::cluster::{ClusterView, peer};

use crate::{
    cli::{Cluster, Setting},
    console::confirmation::confirm,
    render::{Format, cluster},
};

pub(super) async fn run(args: Cluster, options: &ConnectOptions) -> Result<Outcome, Error> {
    let request = |controller: String| wire::ControllerRequest { controller };
    match args {
        Cluster::Up(args) => up::up(args, options).await,
        Cluster::Check(args) => check::run(args.output.output, &args.skip.checks, options).await,
        Cluster::Upgrade(args) => upgrade::run(args, options).await,
        Cluster::Init(args) => host::init(args, options).await,
        Cluster::Join(args) if !args.what.at.is_empty() => addresses::add(&args.what.at, &args.agent, options).await,
        Cluster::Join(args) => host::join(args, options).await,
        Cluster::Leave { force, sure } => host::leave(force, sure, options).await,
        Cluster::Restore(args) => backup::restore(args, options).await,
        Cluster::Recover { lost, sure } => host::recover(lost, sure, options).await,
        Cluster::Backup { file } => backup::backup(&file, &mut roster_client::cluster(options).await?).await,
        Cluster::Promote(args) => {
            let status =
                roster_client::cluster(options).await?.promote(request(args.controller.clone())).await?.into_inner();
            done(&status, &format!("{} is now a voter.", args.controller))
        }
        Cluster::Demote(args) => {
            let status =
                roster_client::cluster(options).await?.demote(request(args.controller.clone())).await?.into_inner();
            done(&status, &format!("{} is now a spare.", args.controller))
        }
        Cluster::Transfer(args) => {
            let answer =
                roster_client::cluster(options).await?.transfer_leadership(request(args.controller.clone())).await?;
            done(&answer.into_inner(), &format!("{} is now the leader.", args.controller))
        }
        Cluster::Remove { controller, sure } => {
            let name = controller.controller;
            // Do not ask for confirmation if the controller does not exist.
            let known = status(&mut roster_client::cluster(options).await?).await?.controllers;
            if !known.iter().any(|known| known.name == name || peer(known.id) == name) {
                return Err(Error::NotFound(format!(
                    "there is no controller {name:?}: `rctl cluster status` lists them"
                )));
            }
            confirm(&sure, &format!("Permanently remove controller {name} from the cluster?"))?;
            let answer = roster_client::cluster(options).await?.remove_controller(request(name.clone())).await?;
            done(&answer.into_inner(), &format!("{name} was removed from the cluster."))
        }
        Cluster::Status(output) => {
            let status = status(&mut roster_client::cluster(options).await?).await?;
            show(&status, output.output)
        }
        Cluster::Set { settings } => set(settings, &roster_client::connected(options).await?).await,
        Cluster::Release => {
            let mut client = roster_client::cluster(options).await?;
            let held = status(&mut client).await?.brake.is_some();
            // Release even if the brake (rescheduling pause) was off a moment ago, because it may be on by now.
            client.release_brake(wire::ReleaseBrakeRequest {}).await?;
            write_out(match held {
                true => "Released: tasks of nodes that are Down now start elsewhere.\n",
                false => "The brake is not on: there is nothing to release.\n",
            })?;
            Ok(Outcome::Done)
        }
        Cluster::RotateCa => {
            let mut client = roster_client::cluster(options).await?;
            let status = client.rotate_authority(wire::RotateAuthorityRequest {}).await?.into_inner();
            done(
                &status,
                "A new CA signs certificates from now on; the old one is trusted until all are renewed. Controllers \
                 and agents renew automatically, users with `rctl context set NAME --refresh`.",
            )
        }
    }
}

pub(super) async fn status(client: &mut ClusterClient<Transport>) -> Result<wire::ClusterStatus, Error> {
    Ok(client.status(wire::ClusterStatusRequest {}).await?.into_inner())
}

/// Prints what was done, then the cluster's status.
fn done(status: &wire::ClusterStatus, words: &str) -> Result<Outcome, Error> {
    write_out(&format!("{words}\n\n"))?;
    show(status, Format::Table)
}

fn show(status: &wire::ClusterStatus, format: Format) -> Result<Outcome, Error> {
    let view = ClusterView::new(status, now());
    let text = format.document(&view).unwrap_or_else(|| cluster::status(&view, format == Format::Wide));
    write_out(&text)?;
    Ok(Outcome::Done)
}

/// The request carries all settings, so those that were not specified are sent with their current values.
async fn set(settings: Vec<Setting>, transport: &Transport) -> Result<Outcome, Error> {
    let mut client = roster_client::cluster_over(transport.clone());
    let sets_pool = settings.iter().any(|setting| matches!(setting, Setting::SubnetPool(_)));
    let mut wanted = status(&mut client).await?.settings.unwrap_or_default();
    let micros = |value: Duration| u64::try_from(value.as_micros()).unwrap_or(u64::MAX);
    for setting in settings {
        match setting {
            Setting::ReplaceControllerAfter(value) => wanted.replace_controller_after = micros(value),
            Setting::BrakeFor(value) => wanted.brake_for = micros(value),
            Setting::CertificateLifetime(value) => wanted.certificate_lifetime = micros(value),
            Setting::RenewExpiredFor(value) => wanted.renew_expired_for = Some(micros(value)),
            Setting::OverlayPort(port) => wanted.overlay_port = port.into(),
            Setting::OverlayEncryption(encrypt) => wanted.overlay_encryption = Some(encrypt),
            Setting::Rebalance(rebalance) => wanted.rebalance = Some(rebalance),
            Setting::SubnetPool(pool) => wanted.subnet_pool = Some(pool.to_string()),
            Setting::AcmeDirectory(url) => wanted.acme_directory = Some(url),
            Setting::TrustedProxies(subnets) => wanted.trusted_proxies = Some(subnets),
        }
    }
    let now = client.configure(wanted).await?.into_inner();
    write_out(&cluster::settings(&now))?;
    if sets_pool {
        let warnings = check::subnet_warnings(transport).await;
        warn_of(&warnings.unwrap_or_else(|error| vec![format!("cannot check the subnet pool for overlaps: {error}")]));
    }
    Ok(Outcome::Done)
}
