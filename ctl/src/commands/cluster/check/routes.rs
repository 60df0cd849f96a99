//! The check `route-ports`: connects to each host's ports of `x-route` from another host.
//!
//! A closed port only warns, because it may be open to a load balancer alone.

use std::collections::BTreeSet;

use futures::future::join_all;
use roster_client::{Transport, all};
use roster_ctl_common::error::Error;
use roster_model::{
    probe::Probe,
    report::ServiceView,
    spec::{HTTP_PORT, HTTPS_PORT},
    task::Task,
};
use roster_proto::wire;
use roster_views::check::{Check, Finding};

use super::{
    containers::{allow_port, run},
    hosts::{Host, Reports},
    stack::{Service, Started},
};

const CHECK: Check = Check::RoutePorts;

/// A cluster without routes gets no finding.
pub(super) async fn check(transport: &Transport, reports: &Reports, started: &Started) -> Result<Vec<Finding>, Error> {
    let ports = route_ports(transport).await?;
    if ports.is_empty() {
        return Ok(Vec::new());
    }
    // Hosts that accept no containers serve routes too.
    let hosts: Vec<Host<'_>> = reports.responding().collect();
    let mut checks = Vec::new();
    for (index, target) in hosts.iter().enumerate() {
        let mut others = hosts[index + 1..].iter().chain(&hosts[..index]);
        let source = others.find_map(|host| Some((host.name(), started.task(*host, Service::Plain).ok()?)));
        checks.push(check_host(transport, *target, source, &ports));
    }
    Ok(join_all(checks).await.concat())
}

async fn route_ports(transport: &Transport) -> Result<BTreeSet<u16>, Error> {
    let client = roster_client::control_over(transport.clone());
    let listed = roster_client::services(&client, wire::ListServicesRequest::default()).await?;
    let services: Vec<ServiceView> = all(listed.services)?;
    let mut ports = BTreeSet::new();
    for route in services.iter().filter(|service| !service.removing).flat_map(|service| &service.spec.routes) {
        // An HTTPS route needs it for redirects and for the CA's validation.
        ports.insert(HTTP_PORT);
        ports.extend(route.https.then_some(HTTPS_PORT));
    }
    Ok(ports)
}

/// `source` is another host's name, with its container on the host's network.
async fn check_host(
    transport: &Transport,
    target: Host<'_>,
    source: Option<(&str, &Task)>,
    ports: &BTreeSet<u16>,
) -> Vec<Finding> {
    let (name, description) = (target.name(), &target.node.description);
    let Some((source, task)) = source else {
        return vec![CHECK.skipped(name, "there is no other host with containers")];
    };
    let Some(address) = description.tunnel else {
        return vec![CHECK.skipped(name, "it has no address for other hosts")];
    };
    let probes = ports.iter().map(|port| Probe::Connect { to: (address, *port).into() }).collect();
    let verdicts = match run(transport, task, probes).await {
        Ok(verdicts) => verdicts,
        Err(why) => return vec![CHECK.skipped(name, format!("the probe cannot run on {source}: {why}"))],
    };
    let mut findings = Vec::new();
    for (port, verdict) in ports.iter().zip(verdicts) {
        if let Err(error) = verdict {
            let cause = format!("x-route needs TCP port {port}, but {source} cannot connect to it: {error}");
            let place = "in front of the host, unless only a load balancer may connect";
            findings.push(CHECK.warning(name, cause, allow_port(name, place, (*port).into(), "tcp")));
        }
    }
    if findings.is_empty() { vec![CHECK.passed(name, "")] } else { findings }
}
