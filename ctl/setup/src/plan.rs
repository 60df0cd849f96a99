//! Decides from the surveys what to do on each host, or why nothing may be done. Does no I/O.
//!
//! A plan has only the steps that are missing, so a run after an interruption continues, and one after a success is
//! empty.

use std::{cmp::Reverse, collections::BTreeSet, net::SocketAddrV4};

use crate::{
    inventory::KnownHost,
    settings::Settings,
    survey::{Survey, is_too_old},
};

pub const NO_PACKAGE: &str =
    "there is no package to install: name a release's directory or URL with --package, or build one with deploy/deb";

/// The cluster that the hosts are to belong to.
#[derive(Debug, Default)]
pub struct Existing {
    /// `None`: it is yet to be started.
    pub id: Option<String>,
    /// Names. Empty also if its start was interrupted.
    pub controllers: Vec<String>,
    /// The controllers' IDs.
    pub peers: Vec<u64>,
    pub nodes: Vec<String>,
    /// The nodes that are Down.
    pub down: Vec<String>,
    /// Those of the controllers that respond.
    pub addresses: Vec<String>,
    pub known: Vec<KnownHost>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Steps {
    pub install: bool,
    /// The changes to `roster.env`.
    pub settings: Settings,
    pub controller: bool,
    pub agent: bool,
}

/// `controllers`: how many the cluster should have. The first hosts that have none make up the number.
pub fn steps(hosts: &[Survey], cluster: &Existing, controllers: usize) -> Vec<Steps> {
    let mut missing = controllers.saturating_sub(cluster.controllers.len());
    let steps = |host: &Survey| {
        // A controller that was admitted just before an interruption is counted, but has not saved its identity.
        let is_counted = cluster.controllers.contains(&host.name);
        let is_member = host.controller.is_some() && !cluster.controllers.is_empty();
        let is_new = !is_member && !is_counted && missing > 0;
        missing -= usize::from(is_new);
        let rejoins = cluster.down.contains(&host.name);
        Steps {
            install: host.installed.is_none()
                || host.clusters().next().is_none() && (host.differs_from_package() || host.is_too_old()),
            settings: host.setting_changes.clone(),
            controller: is_new || is_counted && !is_member,
            // A node that was removed still has its certificate, which is revoked.
            agent: host.agent_cluster.is_none() || !cluster.nodes.contains(&host.name) || rejoins,
        }
    };
    hosts.iter().map(steps).collect()
}

/// Why the hosts cannot take their steps.
pub fn problems(hosts: &[Survey], steps: &[Steps], cluster: &Existing) -> Vec<String> {
    let mut problems = Vec::new();
    for (index, (host, steps)) in hosts.iter().zip(steps).enumerate() {
        let starts_cluster = index == 0 && cluster.id.is_none();
        let found = membership_problem(host, cluster.id.as_deref())
            .or_else(|| member_problem(host, steps, cluster))
            .or_else(|| host.kernel_problem.clone().filter(|_| steps.agent))
            .or_else(|| steps.install.then(|| package_problem(host)).flatten())
            .or_else(|| {
                (steps.agent || steps.controller).then(|| join_problem(host, starts_cluster, cluster)).flatten()
            });
        let found = found.into_iter().chain(duplicates(host, &hosts[..index], &cluster.known));
        problems.extend(found.map(|problem| format!("{}: {problem}", host.destination)));
    }
    problems
}

pub fn membership_problem(host: &Survey, cluster: Option<&str>) -> Option<String> {
    if !host.is_supported {
        return Some(format!("it runs {} without systemd; deploy/install works on such a system", host.system));
    }
    if let Some(other) = host.clusters().find(|its| Some(*its) != cluster) {
        return Some(format!(
            "it belongs to another cluster, {other}; get a context for that one with `rctl user add`, or see \"Uninstalling\" \
             in the manual"
        ));
    }
    host.is_unpackaged.then(|| {
        "it has Roster from a checkout; remove that with `deploy/quickstart down` or `deploy/install uninstall`"
            .to_owned()
    })
}

fn member_problem(host: &Survey, steps: &Steps, cluster: &Existing) -> Option<String> {
    if host.controller.as_ref().is_some_and(|it| !cluster.peers.is_empty() && !cluster.peers.contains(&it.id)) {
        return Some("its controller was removed from the cluster; run `rctl cluster leave --force` on it".to_owned());
    }
    let needs_upgrade = host.is_too_old() && !steps.install && (steps.agent || steps.controller);
    needs_upgrade.then(|| "its version of Roster is too old for this rctl; run `rctl cluster upgrade` first".to_owned())
}

pub fn package_problem(host: &Survey) -> Option<String> {
    let Some(package) = &host.package else {
        return Some(host.missing_package.clone().unwrap_or_else(|| NO_PACKAGE.to_owned()));
    };
    let version = &package.build.version;
    Some(if package.name != "roster" {
        format!("the package is {}, not roster: build the right one with deploy/deb", package.name)
    } else if package.architecture != host.architecture {
        let (built, own) = (&package.architecture, &host.architecture);
        let location = &package.location;
        format!("its architecture is {own}, but the package is for {built} ({location}): name a release that has {own}")
    } else if let Some(libc) = &package.needs_libc {
        format!("the package needs glibc {libc}, which {} lacks: releases need 2.34 or newer", host.system)
    } else if let Some(missing) = host.missing_dependencies.as_ref().filter(|_| !package.installs_dependencies) {
        format!("the tarball needs these packages, which are missing there: {missing}")
    } else if is_too_old(&package.build.version) {
        format!("the package's version, {version}, is too old for this rctl: build a current one with deploy/deb")
    } else if package.is_downgrade {
        format!("it has a newer version than the package's, {version}: name a current one with --package")
    } else {
        format!("port {} is in use: `ss -lntup` there shows by which program", host.busy_ports.as_ref()?)
    })
}

fn join_problem(host: &Survey, starts_cluster: bool, cluster: &Existing) -> Option<String> {
    if host.is_standalone && !starts_cluster {
        return Some(
            "it runs services of its own, which joining would stop; remove them, or name it first in a new cluster"
                .to_owned(),
        );
    }
    let name = &host.name;
    let is_taken = host.clusters().next().is_none()
        && (cluster.nodes.contains(name) || cluster.controllers.contains(name) && host.installed.is_none());
    is_taken.then(|| {
        format!(
            "the cluster already has a host named {name}; rename this one with `hostnamectl set-hostname NAME`, or remove \
             the other with `rctl node rm {name}` and, if it had a controller, `rctl cluster remove {name}`"
        )
    })
}

/// What a cloned VM shares with an earlier host of the list, or with another host of the cluster.
fn duplicates(host: &Survey, earlier: &[Survey], known: &[KnownHost]) -> impl Iterator<Item = String> {
    let name = earlier.iter().find(|other| other.name == host.name).map(|other| {
        format!(
            "it has the same name as {}, {}; change it with `hostnamectl set-hostname NAME`",
            other.destination, host.name
        )
    });
    let known = known.iter().filter(|other| other.name != host.name).map(|it| (&it.machine_id, &it.destination));
    let mut others = earlier.iter().map(|it| (&it.machine_id, &it.destination)).chain(known);
    let id = others.find(|(id, _)| !id.is_empty() && **id == host.machine_id).map(|(_, other)| {
        format!(
            "it has the same machine ID as {other}, so DHCP may give both one address; on a cloned VM, run `rm -f \
             /etc/machine-id /var/lib/dbus/machine-id && systemd-machine-id-setup && reboot`"
        )
    });
    name.into_iter().chain(id)
}

/// The addresses that a host's controller could advertise, as HOST:PORT. One that another host has too, as on the NAT
/// interface of VirtualBox, identifies neither.
pub fn candidates(host: &Survey, hosts: &[Survey]) -> Vec<String> {
    if let Some(configured) = &host.advertise {
        return vec![configured.clone()];
    }
    let is_unique = |address: &&_| hosts.iter().filter(|other| other.addresses.contains(address)).count() == 1;
    host.addresses.iter().filter(is_unique).map(|address| format!("{address}:{}", host.controller_port)).collect()
}

/// `result`: what `scripts/reach.sh` has reported. `listening`: the candidates at which a program accepts connections.
/// Elsewhere, a refused connection is the only sign that packets pass in both directions.
pub fn is_reached(host: &Survey, target: &str, result: Option<&str>, cluster: &Existing, listening: &[String]) -> bool {
    if cluster.addresses.iter().all(|address| address != target) {
        return if listening.iter().any(|it| it == target) { result == Some("accepted") } else { result.is_some() };
    }
    let is_own = target.parse().is_ok_and(|target: SocketAddrV4| host.addresses.contains(target.ip()));
    result == Some("accepted") && (!is_own || host.controller.is_some())
}

/// Chooses each new controller's address among those that all hosts reach, on the network of the first controller if
/// possible. `reached`: by host, the candidates and the cluster's addresses that it reaches.
pub fn addresses(
    hosts: &[Survey],
    steps: &[Steps],
    cluster: &Existing,
    reached: &[BTreeSet<String>],
) -> Result<Vec<Option<String>>, Vec<String>> {
    let blocked = |address: &String| -> Vec<&str> {
        hosts.iter().zip(reached).filter(|(_, its)| !its.contains(address)).map(|(host, _)| &*host.name).collect()
    };
    let explained = |address: &String| format!("{address} is not reached from {}", blocked(address).join(", "));
    let fix = "allow TCP ports 7640 and 7641 and UDP ports 7638 to 7640 in the firewalls, or see \"Hosts behind NAT\" in the manual";
    let unreached = cluster.addresses.iter().filter(|address| !blocked(address).is_empty());
    let mut problems: Vec<String> = unreached.map(|it| format!("the controller at {}; {fix}", explained(it))).collect();
    let (mut chosen, mut first) = (Vec::new(), cluster.addresses.first().cloned());
    for (host, steps) in hosts.iter().zip(steps) {
        let all = if steps.controller { candidates(host, hosts) } else { Vec::new() };
        let usable = all.iter().filter(|address| blocked(address).is_empty());
        let best = usable.min_by_key(|address| Reverse(common_prefix(address, first.as_deref()))).cloned();
        if steps.controller && best.is_none() {
            let why = match &all[..] {
                [] => "it has no IPv4 address of its own; give each host one on a shared network".to_owned(),
                _ => format!("{}; {fix}", all.iter().map(explained).collect::<Vec<_>>().join(", and ")),
            };
            problems.push(format!("{}: {why}", host.destination));
        }
        first = first.or_else(|| best.clone());
        chosen.push(best);
    }
    if problems.is_empty() { Ok(chosen) } else { Err(problems) }
}

/// The number of leading bits that two addresses share.
fn common_prefix(one: &str, other: Option<&str>) -> Option<u32> {
    let bits = |address: &str| Some(address.parse::<SocketAddrV4>().ok()?.ip().to_bits());
    Some((bits(one)? ^ bits(other?)?).leading_zeros())
}

/// The host to upgrade next: the controllers first, so that no agent is newer than they are, and of them the leader
/// last, so that leadership moves only once. A host whose upgrade is `unfinished` precedes all, because it may be down.
pub fn next_to_upgrade(remaining: &[&Survey], leader: u64, unfinished: Option<&str>) -> Option<usize> {
    let rank = |host: &Survey| host.controller.as_ref().map_or(2, |it| u8::from(it.id == leader));
    (0..remaining.len()).min_by_key(|index| (Some(&*remaining[*index].name) != unfinished, rank(remaining[*index])))
}

#[cfg(test)]
mod tests;
