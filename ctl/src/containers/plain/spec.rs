//! Turns Docker's options into a spec, by way of a Compose file, so that both accept the same values.

use std::{collections::BTreeMap, env};

use roster_compose::{Problem, Severity};
use roster_ctl_common::{error::Error, style::BUSY};
use roster_model::{
    id::{StackName, VolumeName},
    spec::{Mount, ServiceSpec, VolumeSpec},
};
use serde_json::{Map, Value, json};

use crate::{
    cli::{Process, Settings},
    containers::environment::environment,
};

/// An option, its Compose key, and its value. Absent options have an empty value.
type Key = (&'static str, &'static str, Value);

/// A Compose file cannot name an anonymous volume, so its name has this prefix there.
const ANONYMOUS: &str = "roster-anonymous";

pub(crate) fn read(
    image: &str,
    process: &Process,
    settings: &Settings,
) -> Result<(ServiceSpec, BTreeMap<VolumeName, VolumeSpec>), Error> {
    let mounts: Vec<Value> = settings.mount.iter().map(|text| mount(text)).collect::<Result<_, _>>()?;
    let short: Vec<String> = settings.volume.iter().map(|text| as_named(text)).collect();
    let volumes: Map<_, _> =
        named_volumes(settings)?.into_iter().map(|(name, _)| (name.clone(), json!({"name": name}))).collect();
    let (network, networks) = network(settings)?;
    let mounts = short.iter().map(|text| json!(text)).chain(mounts).collect();

    let mut keys = vec![("the image", "image", json!(image)), ("--volume or --mount", "volumes", mounts), network];
    keys.extend(of_process(process)?);
    keys.extend(of_settings(settings));
    keys.retain(|(_, _, value)| !(value.is_null() || *value == false || *value == json!([])));

    // With one key on each line, a problem's line tells its option.
    let lines: String = keys.iter().map(|(_, key, value)| format!("\"{key}\": {value},\n")).collect();
    let (volumes, networks) = (Value::from(volumes), Value::from(networks));
    let text = format!(
        "{{\"services\": {{\"container\": {{\n{lines}}}}},\n\"volumes\": {volumes}, \"networks\": {networks}}}"
    );
    let described = |problem: &Problem| {
        let option = problem.location.as_ref().filter(|at| at.file == StackName::of_containers().as_str());
        let place = match (option, &problem.location) {
            (Some(at), _) => {
                at.line.checked_sub(2).and_then(|line| keys.get(line)).map(|(option, ..)| format!("{option}: "))
            }
            (None, at) => at.as_ref().map(|at| format!("{}:{}: ", at.file, at.line)),
        };
        let help = problem.help.as_ref().map(|help| format!("; {help}"));
        format!("{}{}{}", place.unwrap_or_default(), problem.message, help.unwrap_or_default())
    };
    let directory = env::current_dir().map_err(|error| Error::io("cannot determine the working directory", error))?;
    let (mut stack, warnings) = roster_compose::load_text(&StackName::of_containers(), &literal(&text), directory)
        .map_err(|problems| {
            let errors = problems.found.iter().filter(|problem| problem.severity == Severity::Error);
            Error::Usage(errors.map(described).collect::<Vec<_>>().join("\n"))
        })?;
    warnings.iter().for_each(|warning| anstream::eprintln!("{BUSY}warning:{BUSY:#} {}", described(warning)));
    let (_, mut service) = stack.services.pop_first().expect("the file has one service");
    service.grant_by_label().map_err(|error| Error::Usage(format!("--label: {error}")))?;
    for mount in &mut service.task.mounts {
        if let Mount::Volume { name: Some(name), .. } = mount
            && let Some(anonymous) = name.as_str().strip_prefix(ANONYMOUS).and_then(|it| VolumeName::new(it).ok())
            && anonymous.is_of_replica()
        {
            stack.volumes.remove(name);
            *name = anonymous;
        }
    }
    Ok((service, stack.volumes))
}

/// The named volumes of `--volume` and `--mount`, each with whether a mount of it is writable.
fn named_volumes(settings: &Settings) -> Result<Vec<(String, bool)>, Error> {
    let mut volumes = Vec::new();
    for text in &settings.volume {
        let text = as_named(text);
        let Some((source, rest)) = text.split_once(':') else { continue };
        let options = rest.split_once(':').map_or("", |(_, options)| options);
        volumes.push((source.to_owned(), options.split(',').all(|option| option != "ro")));
    }
    for text in &settings.mount {
        let fields = mount(text)?;
        if fields["type"] == "volume" {
            volumes.extend(fields["source"].as_str().map(|name| (name.to_owned(), fields["read_only"] != true)));
        }
    }
    volumes.retain(|(name, _)| !name.starts_with(['/', '.', '~']) && !name.is_empty());
    Ok(volumes)
}

/// The volumes that the container may write to, by the names that the cluster knows.
pub(crate) fn writable_volumes(settings: &Settings) -> Result<Vec<String>, Error> {
    let writable = named_volumes(settings)?.into_iter().filter(|(_, is_writable)| *is_writable);
    Ok(writable.map(|(name, _)| name.strip_prefix(ANONYMOUS).unwrap_or(&name).to_owned()).collect())
}

/// Adds [`ANONYMOUS`] to a text that begins with the name of a plain container's anonymous volume.
fn as_named(text: &str) -> String {
    let is_anonymous = text.starts_with(&format!("_{}_", StackName::of_containers()));
    format!("{}{text}", if is_anonymous { ANONYMOUS } else { "" })
}

/// Escapes what JSON leaves and YAML or Compose would interpret. The shell has already expanded variables.
fn literal(json: &str) -> String {
    let escaped = |c: char| match c {
        '$' => "$$".to_owned(),
        '\u{7f}'..='\u{a0}' | '\u{2028}' | '\u{2029}' | '\u{feff}' => format!("\\u{:04x}", u32::from(c)),
        other => other.to_string(),
    };
    json.chars().map(escaped).collect()
}

fn of_process(process: &Process) -> Result<[Key; 7], Error> {
    Ok([
        ("the command", "command", json!(process.command)),
        ("--entrypoint", "entrypoint", json!(process.entrypoint)),
        ("--env", "environment", pairs(&environment(&process.env)?)),
        ("--user", "user", json!(process.user)),
        ("--workdir", "working_dir", json!(process.workdir)),
        ("--tty", "tty", json!(process.tty)),
        ("--interactive", "stdin_open", json!(process.interactive)),
    ])
}

fn of_settings(settings: &Settings) -> Vec<Key> {
    let env_files = settings.env_file.iter().map(|path| json!({"path": path, "format": "raw"}));
    let logging = json!({"driver": settings.log_driver, "options": pairs(&settings.log_opt)});
    vec![
        ("--publish", "ports", json!(settings.publish)),
        ("--expose", "expose", json!(settings.expose)),
        ("--env-file", "env_file", env_files.collect()),
        ("--tmpfs", "tmpfs", json!(settings.tmpfs)),
        ("--hostname", "hostname", json!(settings.hostname)),
        ("--add-host", "extra_hosts", json!(settings.add_host)),
        ("--dns", "dns", json!(settings.dns)),
        ("--restart", "restart", json!(settings.restart.as_deref().unwrap_or("no"))),
        ("--cpus", "cpus", json!(settings.cpus)),
        ("--memory", "mem_limit", json!(settings.memory)),
        ("--shm-size", "shm_size", json!(settings.shm_size)),
        ("--cap-add", "cap_add", json!(settings.cap_add)),
        ("--cap-drop", "cap_drop", json!(settings.cap_drop)),
        ("--security-opt", "security_opt", json!(settings.security_opt)),
        ("--device", "devices", json!(settings.device)),
        ("--privileged", "privileged", json!(settings.privileged)),
        ("--read-only", "read_only", json!(settings.read_only)),
        ("--init", "init", json!(settings.init)),
        ("--label", "labels", pairs(&settings.label)),
        ("--log-driver or --log-opt", "logging", logging),
    ]
}

/// As in Docker, the last value for a name wins.
fn pairs(given: &[String]) -> Value {
    given.iter().map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect()
}

/// The service's key, and the file's `networks`.
fn network(settings: &Settings) -> Result<(Key, Map<String, Value>), Error> {
    let names: Vec<&str> = settings.network.iter().map(String::as_str).collect();
    match names[..] {
        [mode @ ("host" | "none")] => return Ok((("--network", "network_mode", json!(mode)), Map::new())),
        _ if names.iter().any(|name| name.contains(':') || ["host", "none"].contains(name)) => {
            let text =
                "--network takes host, none, or networks; to share a container's, use `network_mode` in a Compose file";
            return Err(Error::Usage(text.to_owned()));
        }
        _ => {}
    }
    let names = names.iter().map(|name| if *name == "bridge" { "default" } else { name });
    let names: Vec<&str> = names.chain(settings.network.is_empty().then_some("default")).collect();
    let joined = names.iter().map(|name| (*name, json!({"aliases": settings.network_alias}))).collect();
    let declared =
        names.iter().filter(|name| **name != "default").map(|name| ((*name).to_owned(), json!({"external": true})));
    Ok((("--network", "networks", joined), declared.collect()))
}

/// Compose's long form for the value of `--mount`.
fn mount(text: &str) -> Result<Value, Error> {
    let mut mount = json!({"type": "volume"});
    for field in text.split(',') {
        let (key, value) = field.split_once('=').unwrap_or((field, "true"));
        let flag = json!(!["false", "0"].contains(&value));
        match key {
            "type" => mount["type"] = json!(value),
            "source" | "src" => mount["source"] = json!(as_named(value)),
            "target" | "destination" | "dst" => mount["target"] = json!(value),
            "readonly" | "ro" => mount["read_only"] = flag,
            "bind-propagation" => mount["bind"]["propagation"] = json!(value),
            "volume-nocopy" => mount["volume"]["nocopy"] = flag,
            "volume-subpath" => mount["volume"]["subpath"] = json!(value),
            "tmpfs-size" => mount["tmpfs"]["size"] = json!(value),
            "tmpfs-mode" => mount["tmpfs"]["mode"] = json!(format!("0{value}")),
            _ => {
                return Err(Error::Usage(format!(
                    "--mount: unknown field {key:?}; use type, source, target, readonly, bind-propagation, volume-nocopy, \
                     volume-subpath, tmpfs-size or tmpfs-mode"
                )));
            }
        }
    }
    Ok(mount)
}

#[cfg(test)]
mod tests;
