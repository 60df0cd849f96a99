//! Finds out the state of the hosts, without changing them.

use std::{collections::BTreeMap, net::Ipv4Addr, path::Path};

use base64::{Engine, engine::general_purpose::STANDARD};
use roster_ctl_common::{
    error::Error,
    text::{clean, problem},
};
use roster_model::{id::NodeId, release::Release, time::Timestamp};
use roster_tls::Certificate;

use crate::{
    artifact::Format,
    ssh::{self, Results, Ssh, SshError, parallel},
};

/// What VirtualBox and QEMU give every VM on its NAT interface, where no other VM reaches it.
const VM_NAT_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 15);
const CONTROLLER_PORT: u16 = 7640;
const SCRIPT: &str = concat!(include_str!("../../../deploy/kernel.sh"), include_str!("scripts/survey.sh"));

/// What `scripts/survey.sh` reports.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub destination: String,
    /// The name of its node and its controller.
    pub name: String,
    pub system: String,
    /// It has systemd. Otherwise nothing below is known.
    pub is_supported: bool,
    pub machine_id: String,
    pub architecture: String,
    /// Why its kernel cannot run the agent.
    pub kernel_problem: Option<String>,
    /// The version; empty with another C library.
    pub glibc: String,
    pub has_apt: bool,
    /// The packages that a tarball needs and the host lacks.
    pub missing_dependencies: Option<String>,
    /// One that drops incoming or forwarded traffic by default.
    pub firewall: Option<Firewall>,
    pub bridge: String,
    /// The best first: usually the one at which ssh arrived.
    pub addresses: Vec<Ipv4Addr>,
    /// Without default routes and Roster's own.
    pub routes: Vec<Route>,
    /// Its DNS servers and the SSH client, which it must keep reaching.
    pub remote_addresses: Vec<Ipv4Addr>,
    /// It has neither Roster's bridge nor a configured subnet for it.
    pub is_bridge_unset: bool,
    /// `ROSTER_CONTROLLER_ADVERTISE`.
    pub advertise: Option<String>,
    /// `ROSTER_CONTROLLER_LISTEN`.
    pub listen: Option<String>,
    /// `ROSTER_ADVERTISE`.
    pub agent_advertise: Option<String>,
    pub clock: Option<Timestamp>,
    pub controller_port: u16,
    /// Ports that Roster needs and another program has.
    pub busy_ports: Option<String>,
    /// Roster was installed or started from a checkout.
    pub is_unpackaged: bool,
    /// Its controller has services, but belongs to no cluster.
    pub is_standalone: bool,
    /// What Roster was installed from, perhaps incompletely.
    pub(crate) format: Option<Format>,
    pub installed: Option<Build>,
    /// A daemon has been running since before the installed package.
    pub is_outdated: bool,
    pub controller: Option<Member>,
    pub agent_cluster: Option<String>,
    pub package: Option<Offered>,
    /// Why none of the given packages is for this host.
    pub missing_package: Option<String>,
    /// The cluster's settings that differ from this host's.
    pub setting_changes: BTreeMap<String, String>,
}

#[derive(Clone, Debug)]
pub enum Firewall {
    Ufw,
    Firewalld,
    Iptables,
    /// The chains that drop packets, each as FAMILY TABLE CHAIN.
    Nftables {
        input: Vec<String>,
        forward: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub(crate) network: Ipv4Addr,
    pub(crate) prefix: u8,
    pub(crate) has_gateway: bool,
}

impl Route {
    /// Parses DESTINATION/MASK/GATEWAY, in the little-endian hexadecimal of `/proc/net/route`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('/').map(|hex| u32::from_str_radix(hex, 16).ok());
        let (network, mask, gateway) = (fields.next()??, fields.next()??, fields.next()??);
        let prefix = u8::try_from(mask.count_ones()).ok()?;
        // VPN clients install two /1 routes instead of a default route.
        (prefix > 1).then(|| Self { network: network.to_le_bytes().into(), prefix, has_gateway: gateway != 0 })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Build {
    pub version: String,
    /// A hash of all files, because packages of different commits can have the same version.
    pub(crate) digest: String,
}

#[derive(Clone, Debug)]
pub struct Member {
    pub cluster: String,
    pub id: u64,
}

/// The package, as this host sees it.
#[derive(Clone, Debug, Default)]
pub struct Offered {
    pub(crate) location: String,
    pub name: String,
    pub architecture: String,
    pub build: Build,
    pub(crate) is_downgrade: bool,
    pub(crate) installs_dependencies: bool,
    /// The version of libc that it needs, if the host's is older.
    pub(crate) needs_libc: Option<String>,
}

impl Survey {
    fn new(ssh: &Ssh, results: &Results) -> Self {
        let get = |key| results.get(key).map(clean);
        let (text, is) = (|key| get(key).unwrap_or_default(), |key| results.get(key).is_some());
        let chains = |key| text(key).split_terminator(',').map(str::to_owned).collect();
        let mut addresses: Vec<Ipv4Addr> = text("addresses").split(' ').filter_map(|it| it.parse().ok()).collect();
        addresses.sort_by_key(|address| (*address == VM_NAT_ADDRESS, Some(*address) != ssh.server_address));
        let port = get("listen").and_then(|listen| listen.rsplit_once(':')?.1.parse().ok());
        // An agent that has joined keeps its name when the host's changes.
        let certificate = get("agent_certificate").and_then(|text| STANDARD.decode(text).ok());
        let certificate = certificate.and_then(|der| Certificate::read(&der).ok());
        let clock = text("clock").parse::<u64>().ok().map(|seconds| Timestamp(seconds.saturating_mul(1_000_000)));
        let certified = certificate.map(|it| it.subject.name);
        let id = text("controller_id").parse().unwrap_or_default();
        Self {
            destination: ssh.destination.clone(),
            name: certified.or(get("node")).unwrap_or_else(|| NodeId::of_host(&text("hostname")).to_string()),
            system: get("system").unwrap_or_else(|| "an unknown system".to_owned()),
            is_supported: is("supported"),
            machine_id: text("machine_id"),
            architecture: text("architecture"),
            kernel_problem: get("kernel_problem"),
            glibc: text("glibc"),
            has_apt: is("apt"),
            missing_dependencies: get("missing_dependencies"),
            firewall: results.get("firewall").map(|name| match name {
                "ufw" => Firewall::Ufw,
                "firewalld" => Firewall::Firewalld,
                "iptables" => Firewall::Iptables,
                _ => Firewall::Nftables { input: chains("input_chains"), forward: chains("forward_chains") },
            }),
            bridge: text("bridge"),
            addresses,
            routes: text("routes").split(' ').filter_map(Route::parse).collect(),
            remote_addresses: text("dns_servers")
                .split(' ')
                .filter_map(|it| it.parse::<Ipv4Addr>().ok())
                .chain(ssh.client_address)
                .collect(),
            is_bridge_unset: is("bridge_unset"),
            advertise: get("advertise"),
            listen: get("listen"),
            agent_advertise: get("agent_advertise"),
            clock,
            controller_port: port.unwrap_or(CONTROLLER_PORT),
            busy_ports: get("busy_ports"),
            is_unpackaged: is("unpackaged"),
            is_standalone: is("standalone"),
            format: results.get("format").map(|name| if name == "deb" { Format::Deb } else { Format::Tarball }),
            installed: get("version").map(|version| Build { version, digest: text("build") }),
            is_outdated: is("outdated"),
            controller: get("controller_cluster").map(|cluster| Member { cluster, id }),
            agent_cluster: get("agent_cluster"),
            package: None,
            missing_package: None,
            setting_changes: BTreeMap::new(),
        }
    }

    /// The formats that it can install, the best first. It keeps its format, because they use different directories.
    pub(crate) fn formats(&self) -> &'static [Format] {
        match (self.format, self.has_apt) {
            (Some(Format::Deb), _) => &[Format::Deb],
            (None, true) => &[Format::Deb, Format::Tarball],
            (Some(Format::Tarball), _) | (None, false) => &[Format::Tarball],
        }
    }

    /// The clusters that its daemons belong to.
    pub fn clusters(&self) -> impl Iterator<Item = &str> {
        self.controller.iter().map(|member| member.cluster.as_str()).chain(self.agent_cluster.as_deref())
    }

    pub(crate) fn is_too_old(&self) -> bool {
        self.installed.as_ref().is_some_and(|build| is_too_old(&build.version))
    }

    /// Whether the package differs from what the host runs.
    pub fn differs_from_package(&self) -> bool {
        self.package.as_ref().is_some_and(|package| self.is_outdated || self.installed.as_ref() != Some(&package.build))
    }
}

/// Whether daemons of this version cannot be in one cluster with those of rctl's release.
pub fn is_too_old(version: &str) -> bool {
    // A Debian package writes the pre-release 0.8.0-rc1 as 0.8.0~rc1.
    Release::of(&version.replace('~', "-")) < Release::OLDEST_COMPATIBLE
}

/// A host to which ssh could not log in.
#[derive(Debug)]
pub struct Unreachable {
    pub destination: String,
    pub error: SshError,
}

/// Logs in to all hosts and surveys them. The error names every host that has failed.
pub async fn survey_all(destinations: &[String], ssh_config: Option<&Path>) -> Result<(Vec<Ssh>, Vec<Survey>), Error> {
    let results = survey_each(destinations, ssh_config).await;
    Ok(all_or_errors(destinations.iter().zip(results), UNCHANGED)?.into_iter().unzip())
}

/// Like [`survey_all`], but returns the hosts to which ssh cannot log in, if at least one other host was surveyed.
pub async fn survey_reachable(
    destinations: &[String],
    ssh_config: Option<&Path>,
) -> Result<(Vec<Ssh>, Vec<Survey>, Vec<Unreachable>), Error> {
    let results = survey_each(destinations, ssh_config).await;
    let has_surveyed_host = results.iter().any(Result::is_ok);
    let (mut reached, mut unreachable) = (Vec::new(), Vec::new());
    for (destination, result) in destinations.iter().zip(results) {
        match result {
            Err(error @ SshError::Client(_)) if has_surveyed_host => {
                unreachable.push(Unreachable { destination: destination.clone(), error });
            }
            result => reached.push((destination, result)),
        }
    }
    let (connections, hosts) = all_or_errors(reached, UNCHANGED)?.into_iter().unzip();
    Ok((connections, hosts, unreachable))
}

async fn survey_each(destinations: &[String], ssh_config: Option<&Path>) -> Vec<Result<(Ssh, Survey), SshError>> {
    anstream::eprintln!("Checking {}", destinations.join(", "));
    let survey = async |connected: Result<Ssh, SshError>| {
        let ssh = connected?;
        if ssh.is_booting {
            wait_for_cloud_init(&ssh).await?;
        }
        let survey = Survey::new(&ssh, &ssh.run(SCRIPT, &[]).await?);
        Ok((ssh, survey))
    };
    parallel(ssh::connect_all(destinations, ssh_config).await.into_iter().map(survey)).await
}

async fn wait_for_cloud_init(ssh: &Ssh) -> Result<(), SshError> {
    anstream::eprintln!("{}: waiting for cloud-init", ssh.destination);
    if ssh.run(include_str!("scripts/cloud_init.sh"), &[]).await?.get("unfinished").is_some() {
        let warning = format!("warning: {}: cloud-init has not finished in 10 minutes; continuing", ssh.destination);
        anstream::eprintln!("{}", problem(&warning));
    }
    Ok(())
}

pub const UNCHANGED: &str = "no host was changed, because of these problems";

/// Each result comes with the name of its host.
pub fn all_or_errors<'a, T>(
    results: impl IntoIterator<Item = (&'a String, Result<T, SshError>)>,
    heading: &str,
) -> Result<Vec<T>, Error> {
    let (mut values, mut problems) = (Vec::new(), Vec::new());
    for (host, result) in results {
        match result {
            Ok(value) => values.push(value),
            Err(error) => problems.push(format!("{host}: {error}")),
        }
    }
    refuse(&problems, heading).map(|()| values)
}

/// Fails if there are problems.
pub fn refuse(problems: &[String], heading: &str) -> Result<(), Error> {
    if problems.is_empty() { Ok(()) } else { Err(refusal(problems, heading)) }
}

pub fn refusal(problems: &[String], heading: &str) -> Error {
    let indented = |problem: &String| format!("\n  {}", problem.lines().map(clean).collect::<Vec<_>>().join("\n    "));
    Error::Refused(format!("{heading}:{}", problems.iter().map(indented).collect::<String>()))
}
