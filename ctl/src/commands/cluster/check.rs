//! `cluster check`: verifies a running cluster from end to end.
//!
//! [`hosts`] judges what the daemons report. A temporary [`stack`] runs `roster-probe` on the nodes, and [`containers`]
//! has it make the probes, between the [`pairs`] of hosts too. [`routes`] uses it to connect to the HTTP proxies.

mod containers;
mod hosts;
mod pairs;
mod routes;
mod stack;
mod subnets;

use std::time::Duration;

use futures::future::join;
use roster_client::{ConnectOptions, Transport, all};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    text,
};
use roster_model::node::Node;
use roster_proto::wire::{self, checks_client::ChecksClient};
use roster_views::check::{Check, Report};

use self::{hosts::Reports, stack::Stack};
use crate::{
    console::interrupt::Interrupt,
    render::{self, Format},
};

/// For the containers to start. A failure is reported sooner, so this only limits the wait for a host that hangs.
const START_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(format: Format, skip: &[Check], options: &ConnectOptions) -> Result<Outcome, Error> {
    run_without(&[], format, skip, options).await
}

/// Like [`run`], but leaves these hosts out of the report and the exit code.
pub(super) async fn run_without(
    skipped_hosts: &[&str],
    format: Format,
    skip: &[Check],
    options: &ConnectOptions,
) -> Result<Outcome, Error> {
    let transport = roster_client::connected(options).await?;
    let mut interrupt = Interrupt::listen()?;
    let reports = match interrupt.or(reports(&transport)).await {
        Some(Ok(reports)) => reports,
        Some(Err(error)) => {
            interrupt.or(report_without_leader(&transport, format)).await.transpose()?;
            return Err(error);
        }
        None => return Ok(Outcome::Detached),
    };
    let mut findings = reports.findings();
    let Some(overlaps) = interrupt.or(subnets::check(&transport, &reports)).await else { return Ok(Outcome::Detached) };
    findings.extend(overlaps?);

    // Only the waits can be interrupted: a change that is under way could otherwise take effect after the removal.
    let stack = Stack::new(transport.clone());
    let probed = async {
        let (hosts, failures) = stack.create(reports.usable()).await?;
        findings.extend(failures);
        let probe = async {
            let tasks = stack.started(&hosts, START_TIMEOUT).await?;
            let (probed, route_ports) = join(
                containers::probe(&transport, &hosts, &tasks, reports.overlay_port()),
                routes::check(&transport, &reports, &tasks),
            )
            .await;
            Ok::<_, Error>([probed, route_ports?].concat())
        };
        interrupt.or(probe).await.transpose()
    };
    let probed = probed.await;
    let removed = interrupt.or(stack.remove()).await.unwrap_or_else(|| Err(Error::Usage("interrupted".to_owned())));
    if let Err(error) = &removed {
        anstream::eprintln!("{}", text::problem(&format!("warning: {}", stack.not_removed(error))));
    }
    let Some(probed) = probed? else { return Ok(Outcome::Detached) };

    findings.extend(probed);
    findings.retain(|finding| !skip.contains(&finding.check) && !skipped_hosts.contains(&finding.host.as_str()));
    let report = Report::new(findings);
    print(&report, format)?;
    match report.passed {
        true => removed.map(|()| Outcome::Done),
        false => Err(Error::Missed("the cluster has failed the check".to_owned())),
    }
}

/// Warnings about the ranges that overlap the site's network, from the check `subnets` alone.
pub(super) async fn subnet_warnings(transport: &Transport) -> Result<Vec<String>, Error> {
    Ok(subnets::warnings(subnets::check(transport, &reports(transport).await?).await?))
}

fn print(report: &Report, format: Format) -> Result<(), Error> {
    write_out(&format.document(report).unwrap_or_else(|| render::check::report(report, format == Format::Wide)))
}

/// The checks cannot run without a leader, but the controllers' problems explain why there is none.
async fn report_without_leader(transport: &Transport, format: Format) -> Result<(), Error> {
    let status =
        roster_client::cluster_over(transport.clone()).status(wire::ClusterStatusRequest {}).await?.into_inner();
    let report = Report::new(status.controllers.iter().filter_map(hosts::controller_problem).collect());
    if status.leader != 0 || report.passed { Ok(()) } else { print(&report, format) }
}

async fn reports(transport: &Transport) -> Result<Reports, Error> {
    let examined = ChecksClient::new(transport.clone()).examine(wire::ExamineRequest {}).await?.into_inner();
    let status = roster_client::cluster_over(transport.clone()).status(wire::ClusterStatusRequest {}).await?;
    let listed = roster_client::nodes(&roster_client::control_over(transport.clone())).await?;
    let nodes: Vec<Node> = all(listed.nodes)?;
    if nodes.is_empty() {
        return Err(Error::Missed("the cluster has no node: `rctl node add USER@HOST` adds one".to_owned()));
    }
    Ok(Reports { status: status.into_inner(), nodes, connections: listed.connections, examined })
}
