//! Reconnects the members of an existing cluster, and this machine's context, before `cluster up` uses the API.
//!
//! Everything goes over SSH and the controllers' local sockets, so it needs neither a quorum nor valid credentials.

use std::{net::Ipv4Addr, time::Duration};

use roster_client::context::Config;
use roster_ctl_common::{error::Error, output::write_out};
use roster_model::subnet::Subnet;
use roster_views::cluster::peer;
use serde::Deserialize;
use tokio::time::timeout;

use crate::{
    access::{self, until},
    plan::{self, Existing, Steps},
    scripts,
    ssh::{Ssh, SshError, parallel},
    survey::{Survey, UNCHANGED, all_or_errors, refuse},
};

const STOPPED: &str = "the repair has stopped; the same command continues it after these problems are fixed";
/// For agents to connect with the certificates that they have.
const AGENT_TIMEOUT: Duration = Duration::from_secs(20);
/// Credentials that were issued further in the future are replaced.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(5 * 60);

/// What `scripts/health.sh` reports from a controller that has a leader.
#[derive(Clone, Deserialize)]
struct Health {
    controllers: Vec<Controller>,
    #[serde(skip)]
    down: Vec<String>,
}

#[derive(Clone, Deserialize)]
struct Controller {
    id: String,
    address: String,
    problem: Option<String>,
}

/// Returns whether anything needed a repair. A dry run only prints it.
pub async fn run(context: &str, connections: &[Ssh], hosts: &mut [Survey], dry_run: bool) -> Result<bool, Error> {
    let controllers = || hosts.iter().filter(|host| host.controller.is_some());
    if controllers().next().is_none() || controllers().any(Survey::is_too_old) {
        return Ok(false);
    }
    let cluster = Existing { id: hosts[0].clusters().next().map(str::to_owned), ..Default::default() };
    let no_steps: Vec<Steps> = hosts.iter().map(|_| Steps::default()).collect();
    refuse(&plan::problems(hosts, &no_steps, &cluster), UNCHANGED)?;

    let settings: Vec<String> = hosts.iter_mut().map(replace_stale_settings).collect();
    let hosts = &*hosts;
    let mut health = examine(connections, hosts).await?;
    // An election, or a busy host that misses one probe, needs no repair.
    if !controller_problems(hosts, &health).is_empty() {
        health = examine(connections, hosts).await?;
    }
    let mut reasons = [controller_problems(hosts, &health), agent_problems(hosts, &health)].concat();
    let changed = hosts.iter().zip(&settings).filter(|(_, settings)| !settings.is_empty());
    reasons
        .extend(changed.map(|(host, new)| format!("{}: roster.env has a former address, and gets {new}", host.name)));
    if !reasons.is_empty() {
        write_out(&format!("Repair: give the members the controllers' addresses.\n  {}\n", reasons.join("\n  ")))?;
        if !dry_run {
            reconnect(connections, hosts, &settings).await?;
            health = wait_for_members(connections, hosts).await?;
        }
    }
    let serving = health.iter().enumerate().find_map(|(index, health)| Some((index, health.as_ref()?)));
    let Some((index, health)) = serving else { return Ok(true) };
    Ok(repair_context(context, &connections[index], &hosts[index], health, dry_run).await? || !reasons.is_empty())
}

/// By host. `None`: it has no controller, or that has no leader.
async fn examine(connections: &[Ssh], hosts: &[Survey]) -> Result<Vec<Option<Health>>, Error> {
    let results = parallel(connections.iter().zip(hosts).map(|(ssh, host)| examine_host(ssh, host))).await;
    all_or_errors(hosts.iter().map(|host| &host.destination).zip(results), STOPPED)
}

async fn examine_host(ssh: &Ssh, host: &Survey) -> Result<Option<Health>, SshError> {
    if host.controller.is_none() {
        return Ok(None);
    }
    let results = ssh.run(include_str!("scripts/health.sh"), &[]).await?;
    let Some(status) = results.get("status") else { return Ok(None) };
    let mut health: Health = serde_json::from_str(status)
        .map_err(|error| SshError::Command(format!("cannot read the output of `rctl cluster status`: {error}")))?;
    health.down = results.get("down").unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    Ok(Some(health))
}

fn controller_problems(hosts: &[Survey], health: &[Option<Health>]) -> Vec<String> {
    let problem = |(host, own): (&Survey, &Option<Health>)| {
        let id = peer(host.controller.as_ref()?.id);
        if let Some(cluster) = health.iter().flatten().next() {
            // The plan reports a controller that was removed.
            if let Some(problem) = &cluster.controllers.iter().find(|it| it.id == id)?.problem {
                return Some(format!("{}: its controller has a problem: {problem}", host.name));
            }
        }
        own.is_none().then(|| format!("{}: its controller is not running or has no leader", host.name))
    };
    hosts.iter().zip(health).filter_map(problem).collect()
}

fn agent_problems(hosts: &[Survey], health: &[Option<Health>]) -> Vec<String> {
    let members = hosts.iter().filter(|host| host.agent_cluster.is_some());
    let down = members.filter(|host| health.iter().flatten().any(|it| it.down.contains(&host.name)));
    down.map(|host| format!("{}: its node is Down", host.name)).collect()
}

/// Replaces each configured address that a member has lost with its address on the same link, and returns the new
/// settings. An address outside its links is kept, because it may be a public address behind NAT.
fn replace_stale_settings(host: &mut Survey) -> String {
    let is_member = host.clusters().next().is_some();
    let Survey { addresses, routes, advertise, listen, agent_advertise, .. } = host;
    let replacement = |value: &str| {
        let (address, port) = value.split_at(value.find(':').unwrap_or(value.len()));
        let lost = address.parse::<Ipv4Addr>().ok().filter(|it| is_member && !addresses.contains(it))?;
        let links = routes.iter().filter(|it| !it.has_gateway).filter_map(|it| Subnet::new(it.network, it.prefix).ok());
        let link = links.filter(|link| link.contains(lost)).max_by_key(Subnet::prefix)?;
        addresses.iter().find(|own| link.contains(**own)).map(|own| format!("{own}{port}"))
    };
    let mut settings = Vec::new();
    for (name, value) in [
        ("ROSTER_CONTROLLER_ADVERTISE", advertise),
        ("ROSTER_CONTROLLER_LISTEN", listen),
        ("ROSTER_ADVERTISE", agent_advertise),
    ] {
        if let Some(new) = value.as_deref().and_then(replacement) {
            settings.push(format!("{name}={new}"));
            *value = Some(new);
        }
    }
    settings.join(" ")
}

async fn reconnect(connections: &[Ssh], hosts: &[Survey], settings: &[String]) -> Result<(), Error> {
    let controllers = hosts.iter().filter(|host| host.controller.is_some());
    let addresses = controllers.flat_map(|host| plan::candidates(host, hosts)).collect::<Vec<_>>().join(",");
    let reconnect = async |index: usize| {
        let (ssh, host) = (&connections[index], &hosts[index]);
        if !settings[index].is_empty() {
            ssh.run(scripts::CONFIGURE, &[("settings", settings[index].as_str())]).await?;
        }
        if !host.is_too_old() && host.clusters().next().is_some() {
            let has_controller = if host.controller.is_some() { "yes" } else { "" };
            let inputs = [("addresses", addresses.as_str()), ("has_controller", has_controller)];
            ssh.run(include_str!("scripts/reconnect.sh"), &inputs).await?;
        }
        Ok::<_, SshError>(())
    };
    let results = parallel((0..hosts.len()).map(reconnect)).await;
    all_or_errors(hosts.iter().map(|host| &host.destination).zip(results), STOPPED).map(drop)
}

async fn wait_for_members(connections: &[Ssh], hosts: &[Survey]) -> Result<Vec<Option<Health>>, Error> {
    anstream::eprintln!("Waiting for a leader");
    let heading = "the repair has stopped. Name every host with a controller, allow TCP and UDP port 7640 between the \
                   hosts, and check the addresses in /etc/roster/roster.env and `journalctl -u roster-controller`";
    let health = until(async || {
        let health = examine(connections, hosts).await?;
        refuse(&controller_problems(hosts, &health), heading).map(|()| health)
    })
    .await?;
    let agents = until(async || refuse(&agent_problems(hosts, &examine(connections, hosts).await?), STOPPED));
    // A timeout is no failure: the plan has the remaining agents join again with a token.
    timeout(AGENT_TIMEOUT, agents).await.unwrap_or(Ok(())).map(|()| health)
}

/// Returns whether the context was unusable. Its credentials are judged by the clock of the host, which verifies them.
async fn repair_context(name: &str, ssh: &Ssh, host: &Survey, health: &Health, dry_run: bool) -> Result<bool, Error> {
    let Some(identity) = access::identity(&Config::load()?, name) else { return Ok(false) };
    let addresses: Vec<String> = health.controllers.iter().map(|it| it.address.clone()).collect();
    let has_moved = !addresses.iter().any(|it| identity.controllers.contains(it));
    if has_moved {
        write_out(&format!("Repair: point context {name} to {}.\n", addresses.join(", ")))?;
        if !dry_run {
            access::set_controllers(name, addresses)?;
        }
    }
    let certificate = identity.certificate().ok().zip(host.clock);
    let is_invalid = certificate.is_some_and(|(it, now)| it.expires <= now || it.issued > now.plus(MAX_CLOCK_OFFSET));
    if is_invalid {
        write_out(&format!(
            "Repair: replace the credentials of context {name}, which are expired or not yet valid.\n"
        ))?;
        if !dry_run {
            access::add_admin(name, ssh).await?;
        }
    }
    Ok(has_moved || is_invalid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::{Member, Route};

    fn member(number: u8) -> Survey {
        Survey {
            name: format!("vm{number}"),
            addresses: vec![[10, 0, 0, number].into()],
            routes: vec![
                Route { network: [10, 0, 0, 0].into(), prefix: 24, has_gateway: false },
                Route { network: [10, 0, 0, 0].into(), prefix: 8, has_gateway: true },
            ],
            controller: Some(Member { cluster: "ours".into(), id: number.into() }),
            agent_cluster: Some("ours".into()),
            ..Default::default()
        }
    }

    #[test]
    fn a_lost_address_is_replaced_but_one_behind_nat_is_kept() {
        for (configured, expected) in [
            ("10.0.0.9:7000", "ROSTER_CONTROLLER_ADVERTISE=10.0.0.1:7000"),
            ("10.0.0.1:7640", ""),
            ("10.5.0.9:7640", ""),
            ("203.0.113.7:7640", ""),
            ("vm1.example:7640", ""),
        ] {
            let mut host =
                Survey { advertise: Some(configured.into()), listen: Some("0.0.0.0:7640".into()), ..member(1) };
            assert_eq!(replace_stale_settings(&mut host), expected);
            assert_eq!(replace_stale_settings(&mut host), "");
        }
    }

    #[test]
    fn only_members_that_have_moved_or_are_disconnected_need_a_repair() {
        let hosts = [member(1), member(2)];
        let health = |problem: Option<&str>| {
            let controllers = vec![Controller {
                id: peer(1),
                address: "203.0.113.7:7640".into(),
                problem: problem.map(str::to_owned),
            }];
            [Some(Health { controllers, down: vec!["vm2".into(), "vm9".into()] }), None]
        };
        assert_eq!(controller_problems(&hosts, &[None, None]).len(), 2);
        assert_eq!(controller_problems(&hosts, &health(None)), [""; 0], "vm2's controller was removed");
        assert!(controller_problems(&hosts, &health(Some("timeout")))[0].contains("timeout"));
        assert_eq!(agent_problems(&hosts, &health(None)), ["vm2: its node is Down"]);
    }
}
