//! The body of `POST /containers/create`.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::RangeInclusive,
    path::PathBuf,
    time::Duration,
};

use roster_model::{
    collect::CollectBTree,
    id::NetworkName,
    spec::{
        Connection, Device, ExposedPort, ExtraHost, HealthTest, Healthcheck, IpcMode, MemorySwap, Mount, NetworkMode,
        PidMode, Port, RestartCondition, RestartPolicy, Seccomp, ServiceSpec, TaskSpec, Ulimit, rules,
    },
    units,
};
use serde_json::Value;

use super::{
    fields::Fields,
    logging::log_driver,
    mounts::{self, Volumes},
};
use crate::error::{Error, Result};

/// Docker counts a container's restarts until it is started again. Here, a run of this length resets the count.
const RETRY_WINDOW: Duration = Duration::from_secs(30 * 24 * 3600);

/// Finds a network by its name or ID.
pub type FindNetwork<'a> = &'a dyn Fn(&str) -> Result<NetworkName>;

/// A port, and the range from which its host port is to be chosen.
pub type PortRange = (Port, RangeInclusive<u16>);

#[derive(Debug)]
pub struct Creation {
    pub spec: ServiceSpec,
    pub volumes: Volumes,
    pub auto_remove: bool,
    pub publish_all: bool,
    /// These ports are not in the spec yet.
    pub port_ranges: Vec<PortRange>,
    /// The names or IDs of linked containers, by alias.
    pub links: BTreeMap<String, String>,
    pub warnings: Vec<String>,
}

pub fn creation(fields: &mut Fields, network: FindNetwork<'_>) -> Result<Creation> {
    let (mut spec, anonymous) = config(fields)?;
    spec.grant_by_label().map_err(|error| fields.wrong("Labels", error))?;
    let mut creation = Creation {
        spec,
        volumes: Volumes::new(),
        auto_remove: false,
        publish_all: false,
        port_ranges: Vec::new(),
        links: BTreeMap::new(),
        warnings: Vec::new(),
    };
    let mode = fields.object("HostConfig", |host| host_config(host, &mut creation))?;
    let task = &mut creation.spec.task;
    for target in anonymous {
        if !task.mounts.iter().any(|mount| mount.target() == target) {
            task.mounts.push(Mount::volume(None, target));
        }
    }
    let mode = if fields.get("NetworkDisabled")? { "none".to_owned() } else { mode };
    fields.object("NetworkingConfig", |config| networks(&mut creation, &mode, config, network))?;
    Ok(creation)
}

/// The settings that an image has too, and the paths of `Volumes`.
pub(crate) fn config(fields: &mut Fields) -> Result<(ServiceSpec, Vec<PathBuf>)> {
    let mut spec = ServiceSpec::of_image(fields.get::<String>("Image")?, 1);
    let task = &mut spec.task;
    (task.hostname, task.names.domainname) = (fields.set("Hostname")?, fields.set("Domainname")?);
    (task.user, task.working_dir) = (fields.set("User")?, fields.set("WorkingDir")?);
    (task.tty, task.stdin_open) = (fields.get("Tty")?, fields.get("OpenStdin")?);
    (task.labels, task.stop_signal) = (fields.get("Labels")?, fields.set("StopSignal")?);
    task.command = fields.words("Cmd")?.filter(|words| !words.is_empty());
    // Both `[]` and `[""]` clear the image's entrypoint.
    task.entrypoint = fields.words("Entrypoint")?.map(|words| if words == [""] { Vec::new() } else { words });
    task.healthcheck = fields.optional_object("Healthcheck", healthcheck)?;
    if let Some(seconds) = fields.optional("StopTimeout")? {
        task.stop_grace_period = grace_period(seconds);
    }
    environment(task, fields.get("Env")?);
    for port in fields.get::<BTreeMap<String, Value>>("ExposedPorts")?.keys() {
        spec.expose.extend(exposed(port)?);
    }
    fields.ignore(&["AttachStdin", "AttachStdout", "AttachStderr", "StdinOnce", "ArgsEscaped", "OnBuild", "Shell"]);
    Ok((spec, fields.get::<BTreeMap<String, Value>>("Volumes")?.keys().map(|target| mounts::clean(target)).collect()))
}

/// A negative number means that Docker waits for ever.
pub(crate) fn grace_period(seconds: i64) -> Duration {
    const LONGEST: u64 = 24 * 3600;
    Duration::from_secs(u64::try_from(seconds).unwrap_or(LONGEST).min(LONGEST))
}

/// A name without a value removes the image's variable.
pub(super) fn environment(task: &mut TaskSpec, variables: Vec<String>) {
    for variable in variables {
        match variable.split_once('=') {
            Some((name, value)) => _ = task.environment.insert(name.to_owned(), value.to_owned()),
            None => _ = task.environment_unset.insert(variable),
        }
    }
}

pub(super) fn healthcheck(fields: &mut Fields) -> Result<Healthcheck> {
    let test = match fields.get::<Vec<String>>("Test")?.split_first() {
        None => HealthTest::Inherit,
        Some((kind, _)) if kind == "NONE" => HealthTest::Disabled,
        Some((kind, words)) if kind == "CMD" => HealthTest::Command(words.to_vec()),
        Some((kind, words)) if kind == "CMD-SHELL" => HealthTest::Shell(words.join(" ")),
        Some(_) => return Err(fields.wrong("Test", "it must begin with NONE, CMD or CMD-SHELL")),
    };
    Ok(Healthcheck {
        test,
        interval: duration(fields, "Interval")?,
        timeout: duration(fields, "Timeout")?,
        retries: fields.positive("Retries")?,
        start_period: duration(fields, "StartPeriod")?,
        start_interval: duration(fields, "StartInterval")?,
    })
}

pub(super) fn duration(fields: &mut Fields, key: &str) -> Result<Option<Duration>> {
    Ok(fields.positive(key)?.map(Duration::from_nanos))
}

fn exposed(text: &str) -> Result<impl Iterator<Item = ExposedPort>> {
    ExposedPort::parse(text).ok_or_else(|| Error::invalid(format!("invalid port {text:?}: write PORT/tcp or PORT/udp")))
}

/// Returns `NetworkMode`.
fn host_config(host: &mut Fields, creation: &mut Creation) -> Result<String> {
    (creation.auto_remove, creation.publish_all) = (host.get("AutoRemove")?, host.get("PublishAllPorts")?);
    creation.spec.restart = host.object("RestartPolicy", restart_policy)?;
    let task = &mut creation.spec.task;
    task.mounts = host.get::<Vec<String>>("Binds")?.iter().map(|text| mounts::bind(text)).collect::<Result<_>>()?;
    task.mounts.extend(host.list("Mounts", |mount| mounts::mount(mount, &mut creation.volumes))?);
    for (target, options) in host.get::<BTreeMap<String, String>>("Tmpfs")? {
        task.mounts.push(mounts::tmpfs(&target, &options)?);
    }
    (task.ports, creation.port_ranges) = ports(host, &mut creation.spec.public_ports)?;
    creation.links = links(host)?;
    (task.read_only, task.init) = (host.get("ReadonlyRootfs")?, host.get("Init")?);
    task.runtime = host.set::<String>("Runtime")?.filter(|name| name != "runc");
    let names = &mut task.names;
    (names.dns, names.dns_search, names.dns_options) =
        (host.get("Dns")?, host.get("DnsSearch")?, host.get("DnsOptions")?);
    for entry in host.get::<Vec<String>>("ExtraHosts")? {
        let (name, address) = entry.split_once('=').or_else(|| entry.split_once(':')).unwrap_or_default();
        names.extra_hosts.push(extra_host(name, address)?);
    }
    kernel(task, host)?;
    resources(task, host)?;
    rights(task, host)?;
    set_pids_limit(&mut creation.spec, host.get("PidsLimit")?);
    let limits = &mut creation.spec.log_limits;
    creation.warnings.extend(host.object("LogConfig", |log| log_driver(limits, log, "Type", "Config"))?);
    host.allow("VolumeDriver", &["local"])?;
    host.allow("CgroupnsMode", &["private"])?;
    host.allow("Isolation", &["default"])?;
    host.ignore(&["ConsoleSize", "ContainerIDFile", "Annotations"]);
    host.get("NetworkMode")
}

pub(crate) fn extra_host(name: &str, address: &str) -> Result<ExtraHost> {
    let address = roster_compose::host_address(address)
        .ok_or_else(|| Error::invalid(format!("invalid address {address:?} for the host {name}")))?;
    Ok(ExtraHost { name: name.to_owned(), address })
}

fn restart_policy(policy: &mut Fields) -> Result<RestartPolicy> {
    let condition = match policy.get::<String>("Name")?.as_str() {
        "" | "no" => RestartCondition::Never,
        "on-failure" => RestartCondition::OnFailure,
        "always" | "unless-stopped" => RestartCondition::Always,
        other => return Err(policy.wrong("Name", format!("invalid restart policy {other:?}"))),
    };
    let max_attempts = policy.positive("MaximumRetryCount")?;
    Ok(RestartPolicy {
        condition,
        max_attempts,
        window: max_attempts.map(|_| RETRY_WINDOW),
        ..RestartPolicy::default()
    })
}

/// As with Docker, the ports are published on the container's node only.
fn ports(host: &mut Fields, public_ports: &mut BTreeSet<ExposedPort>) -> Result<(Vec<Port>, Vec<PortRange>)> {
    let (mut ports, mut ranges) = (Vec::new(), Vec::new());
    for (port, bindings) in host.get::<BTreeMap<String, Option<Vec<Value>>>>("PortBindings")? {
        let ExposedPort { port: target, protocol } =
            exposed(&port)?.next().ok_or_else(|| host.wrong("PortBindings", "no port"))?;
        for binding in bindings.into_iter().flatten() {
            let (address, published) =
                Fields::new(binding)?.read(|it| Ok((it.set::<String>("HostIp")?, it.set::<String>("HostPort")?)))?;
            let invalid = |what: &str| host.wrong("PortBindings", format!("{port} has an invalid {what}"));
            let host_ip =
                address.map(|address| address.parse::<IpAddr>().map_err(|_| invalid("HostIp"))).transpose()?;
            let published = host_ports(published.as_deref().unwrap_or("0"))
                .ok_or_else(|| invalid("HostPort: write PORT or FIRST-LAST"))?;
            let first = Some(*published.start()).filter(|port| *port != 0);
            let mut port = Port { target, published: first, host_ip, protocol, host_mode: true };
            public_ports.extend(port.take_wildcard_address());
            if published.start() < published.end() {
                ranges.push((port, published));
            } else if !ports.contains(&port) {
                ports.push(port);
            }
        }
    }
    ranges.dedup();
    Ok((ports, ranges))
}

/// `PORT` or `FIRST-LAST`. The single port 0 stands for any.
fn host_ports(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (first.parse().ok()?, last.parse().ok()?);
    (first == last || (1..last).contains(&first)).then_some(first..=last)
}

/// Each link is `NAME`, `NAME:ALIAS` or, as inspections show it, `/NAME:/OWN_NAME/ALIAS`.
fn links(fields: &mut Fields) -> Result<BTreeMap<String, String>> {
    let link = |text: &String| {
        let (name, alias) = text.split_once(':').unwrap_or((text, text));
        (alias.rsplit('/').next().unwrap_or(alias).to_ascii_lowercase(), name.trim_start_matches('/').to_owned())
    };
    Ok(fields.get::<Vec<String>>("Links")?.iter().map(link).collect_map())
}

pub(super) fn ulimits(fields: &mut Fields) -> Result<BTreeMap<String, Ulimit>> {
    let limit = |it: &mut Fields, key| Ok::<_, Error>(u64::try_from(it.get::<i64>(key)?).ok());
    let read = |it: &mut Fields| Ok((it.get("Name")?, Ulimit { soft: limit(it, "Soft")?, hard: limit(it, "Hard")? }));
    Ok(fields.list("Ulimits", read)?.into_iter().collect_map())
}

fn kernel(task: &mut TaskSpec, host: &mut Fields) -> Result<()> {
    let kernel = &mut task.kernel;
    (kernel.ulimits, kernel.sysctls) = (ulimits(host)?, host.get("Sysctls")?);
    (kernel.shm_size, kernel.oom_score_adj) = (host.positive("ShmSize")?, host.set("OomScoreAdj")?);
    Ok(())
}

/// Clients send 0 if the user has set nothing, so only a negative number removes the default limit.
pub(super) fn set_pids_limit(spec: &mut ServiceSpec, limit: i64) {
    spec.task.resources.limits.pids = u64::try_from(limit).ok().filter(|limit| *limit > 0);
    spec.unlimited_pids = limit < 0;
}

fn resources(task: &mut TaskSpec, host: &mut Fields) -> Result<()> {
    let (limits, controls) = (&mut task.resources.limits, &mut task.resources.controls);
    (limits.nano_cpus, limits.memory) = (host.positive("NanoCpus")?, host.positive("Memory")?);
    limits.disk = host.object("StorageOpt", |it| {
        it.set::<String>("size")?.map(|size| units::bytes(&size).map_err(Error::invalid)).transpose()
    })?;
    task.resources.reservations.memory = host.positive("MemoryReservation")?;
    controls.memory_swap = match (limits.memory, u64::try_from(host.get::<i64>("MemorySwap")?)) {
        (None, _) => None,
        (Some(_), Err(_)) => Some(MemorySwap::Unlimited),
        // Docker's default.
        (Some(memory), Ok(0)) => Some(MemorySwap::Bytes(memory.saturating_mul(2))),
        (Some(_), Ok(total)) => Some(MemorySwap::Bytes(total)),
    };
    controls.swappiness = host.optional::<i64>("MemorySwappiness")?.and_then(|percent| percent.try_into().ok());
    (controls.oom_kill_disable, controls.cpuset) = (host.get("OomKillDisable")?, host.set("CpusetCpus")?);
    (controls.cpu_shares, controls.cpu_period) = (host.positive("CpuShares")?, host.positive("CpuPeriod")?);
    controls.cpu_quota = host.positive("CpuQuota")?;
    let block = &mut controls.block;
    block.weight = host.positive("BlkioWeight")?;
    block.device_weights =
        host.list("BlkioWeightDevice", |it| Ok((it.get("Path")?, it.get("Weight")?)))?.into_iter().collect_map();
    for (key, rates) in [
        ("BlkioDeviceReadBps", &mut block.read_bps),
        ("BlkioDeviceWriteBps", &mut block.write_bps),
        ("BlkioDeviceReadIOps", &mut block.read_iops),
        ("BlkioDeviceWriteIOps", &mut block.write_iops),
    ] {
        rates.extend(host.list(key, |it| Ok((it.get::<PathBuf>("Path")?, it.get::<u64>("Rate")?)))?);
    }
    Ok(())
}

pub(super) fn capabilities(fields: &mut Fields, key: &str) -> Result<std::collections::BTreeSet<String>> {
    let names = fields.words(key)?.unwrap_or_default();
    names.iter().map(|name| rules::capability(name).map_err(|error| fields.wrong(key, error))).try_collect_set()
}

fn rights(task: &mut TaskSpec, host: &mut Fields) -> Result<()> {
    let rights = &mut task.rights;
    (rights.privileged, rights.group_add) = (host.get("Privileged")?, host.get("GroupAdd")?);
    (rights.cap_add, rights.cap_drop) = (capabilities(host, "CapAdd")?, capabilities(host, "CapDrop")?);
    rights.device_rules = host.get("DeviceCgroupRules")?;
    rights.devices = host.list("Devices", |it| {
        let (source, target) = (it.get::<PathBuf>("PathOnHost")?, it.set("PathInContainer")?);
        let access = it.set("CgroupPermissions")?.unwrap_or_else(|| "rwm".to_owned());
        Ok(Device { target: target.unwrap_or_else(|| source.clone()), source, access })
    })?;
    rights.ipc = match host.get::<String>("IpcMode")?.as_str() {
        "" | "private" | "shareable" => IpcMode::Private,
        "none" => IpcMode::None,
        "host" => IpcMode::Host,
        _ => return Err(host.wrong("IpcMode", NO_SHARING)),
    };
    rights.pid = match host.get::<String>("PidMode")?.as_str() {
        "" => PidMode::Private,
        "host" => PidMode::Host,
        _ => return Err(host.wrong("PidMode", NO_SHARING)),
    };
    // Docker's default.
    rights.no_new_privileges = Some(false);
    for option in host.get::<Vec<String>>("SecurityOpt")? {
        match option.split_once(['=', ':']).unwrap_or((&option, "true")) {
            ("no-new-privileges", value) => rights.no_new_privileges = Some(value != "false"),
            ("seccomp", "unconfined") => rights.seccomp = Seccomp::Unconfined,
            // Like Docker on a host without SELinux, Roster ignores labels.
            ("seccomp", "builtin") | ("label", _) => {}
            ("seccomp", profile) => rights.seccomp = Seccomp::Profile(profile.to_owned()),
            ("apparmor", profile) => rights.apparmor = Some(profile.to_owned()),
            _ => return Err(host.wrong("SecurityOpt", format!("Roster does not support {option:?}"))),
        }
    }
    // `--security-opt systempaths=unconfined` arrives as two empty lists.
    let paths = [host.optional::<Vec<String>>("MaskedPaths")?, host.optional("ReadonlyPaths")?];
    if paths.iter().flatten().any(|paths| !paths.is_empty()) {
        return Err(host.wrong("MaskedPaths", "Roster masks either Docker's default paths or none"));
    }
    rights.unmasked = paths.iter().all(Option::is_some);
    Ok(())
}

const NO_SHARING: &str =
    "plain containers cannot share namespaces; use `service:NAME` in a Compose file with `rctl apply`";

fn networks(creation: &mut Creation, mode: &str, config: &mut Fields, network: FindNetwork<'_>) -> Result<()> {
    let task = &mut creation.spec.task;
    let is_builtin = |name: &str| ["", "default", "bridge", "host", "none"].contains(&name);
    task.network = match mode {
        "host" => NetworkMode::Host,
        "none" => NetworkMode::None,
        _ if mode.starts_with("container:") => {
            return Err(Error::invalid(format!("HostConfig.NetworkMode: {NO_SHARING}")));
        }
        _ => NetworkMode::Bridge,
    };
    let read = |name: &str, it: &mut Fields| {
        creation.links.extend(links(it)?);
        (!is_builtin(name)).then(|| endpoint(network(name)?, it)).transpose()
    };
    task.networks = config.each("EndpointsConfig", read)?.into_iter().flatten().collect();
    if let Some(network) = (!is_builtin(mode)).then(|| network(mode)).transpose()?
        && !task.networks.iter().any(|connection| connection.network == network)
    {
        task.networks.push(Connection { network, aliases: Default::default(), address: None, gateway_priority: 0 });
    }
    task.networks.sort_by(|a, b| a.network.cmp(&b.network));
    if task.network != NetworkMode::Bridge {
        task.ports.clear();
        creation.port_ranges.clear();
    }
    Ok(())
}

pub(crate) fn endpoint(network: NetworkName, fields: &mut Fields) -> Result<Connection> {
    let aliases = fields.get::<Vec<String>>("Aliases")?.iter().map(|alias| alias.to_ascii_lowercase()).collect_set();
    let address = fields.object("IPAMConfig", |ipam| {
        ipam.set::<String>("IPv4Address")?
            .map(|text| text.parse().map_err(|error| ipam.wrong("IPv4Address", error)))
            .transpose()
    })?;
    // Clients that create a container from the inspection of another send these results back.
    fields.ignore(&["NetworkID", "EndpointID", "Gateway", "IPAddress", "IPPrefixLen", "DNSNames"]);
    Ok(Connection { network, aliases, address, gateway_priority: fields.get("GwPriority")? })
}

#[cfg(test)]
mod tests;
