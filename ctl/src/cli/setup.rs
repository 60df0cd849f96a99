//! Arguments of the commands that set up, upgrade and check a cluster.

use std::path::PathBuf;

use clap::{
    Args, ValueHint,
    builder::{PossibleValuesParser, TypedValueParser},
};
use roster_client::context;
use roster_views::check::Check;

use super::Output;

/// Has a line `#NAME=VALUE` for each setting.
const SETTINGS_TEMPLATE: &str = include_str!("../../../deploy/roster.env");
/// Settings that identify a host, or locate its data and its network.
const PER_HOST_SETTINGS: [&str; 12] = [
    "ROSTER_ADVERTISE",
    "ROSTER_BRIDGE",
    "ROSTER_CONTROLLER_ADVERTISE",
    "ROSTER_CONTROLLER_DATA_DIR",
    "ROSTER_CONTROLLER_LISTEN",
    "ROSTER_CONTROLLER_SOCKET",
    "ROSTER_DATA_DIR",
    "ROSTER_IMAGE_PORT",
    "ROSTER_NFT_TABLE",
    "ROSTER_NODE",
    "ROSTER_RUN_DIR",
    "ROSTER_SUBNET",
];

#[derive(Debug, Args)]
pub struct Up {
    /// The hosts, as you would name them to ssh; the first ones get the controllers
    #[arg(required = true, value_name = "[USER@]HOST", value_parser = destination, value_hint = ValueHint::Hostname)]
    pub hosts: Vec<String>,
    /// The number of controllers [default: 3, or 1 with fewer than three hosts]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub controllers: Option<u8>,
    /// The name of the new context [default: the first host's name]
    #[arg(long, value_parser = context::valid_name)]
    pub name: Option<String>,
    /// Write a setting, such as HTTPS_PROXY or ROSTER_REGISTRY_MIRRORS, to roster.env on these hosts and on those that
    /// you add later; an empty value removes it. Can be repeated
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,
    #[command(flatten)]
    pub remote: Remote,
}

#[derive(Debug, Args)]
pub struct AddNodes {
    /// The hosts, as you would name them to ssh
    #[arg(required = true, value_name = "[USER@]HOST", value_parser = destination, value_hint = ValueHint::Hostname)]
    pub hosts: Vec<String>,
    /// Also run a controller on each
    #[arg(long)]
    pub controller: bool,
    #[command(flatten)]
    pub remote: Remote,
}

#[derive(Debug, Args)]
pub struct Upgrade {
    /// The hosts, including all with a controller [default: those that `cluster up` and `node add` were given]
    #[arg(value_name = "[USER@]HOST", value_parser = destination, value_hint = ValueHint::Hostname)]
    pub hosts: Vec<String>,
    /// Write the backup to this file [default: a new file next to rctl's configuration]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub backup: Option<PathBuf>,
    #[command(flatten)]
    pub remote: Remote,
}

#[derive(Debug, Args)]
pub struct Remote {
    /// What to install: a release's directory or URL, or one .deb or tarball [default: rctl's own release; in a
    /// checkout, what deploy/release or deploy/deb has built last]
    #[arg(long, value_name = "PATH|URL", value_hint = ValueHint::AnyPath)]
    pub package: Option<PathBuf>,
    /// Have ssh read this file instead of ~/.ssh/config; `node add`, and `cluster upgrade` without hosts, remember it
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub ssh_config: Option<PathBuf>,
    /// Only check the hosts and show the plan; exit with 2 if there is something to do
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub skip: Skip,
}

#[derive(Debug, Args)]
pub struct CheckCluster {
    #[command(flatten)]
    pub output: Output,
    #[command(flatten)]
    pub skip: Skip,
}

#[derive(Debug, Args)]
pub struct Skip {
    /// Leave these checks out of the report and the exit code; separate several with commas
    #[arg(long = "skip", value_name = "CHECK", value_delimiter = ',', value_parser = check())]
    pub checks: Vec<Check>,
}

fn check() -> impl TypedValueParser<Value = Check> {
    let named = |name: String| Check::ALL.into_iter().find(|(_, its)| *its == name).expect("clap has checked it").0;
    PossibleValuesParser::new(Check::ALL.map(|(_, name)| name)).map(named)
}

fn destination(text: &str) -> Result<String, String> {
    match text.is_empty() || text.starts_with('-') || text.chars().any(|c| c.is_whitespace() || c.is_control()) {
        true => Err("write HOST, USER@HOST or ssh://USER@HOST:PORT".to_owned()),
        false => Ok(text.to_owned()),
    }
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, or NAME= to remove the setting")?;
    let name = name.to_ascii_uppercase();
    if PER_HOST_SETTINGS.contains(&name.as_str()) {
        return Err(format!("{name} cannot be set for all hosts: edit /etc/roster/roster.env on each"));
    }
    let assignments = SETTINGS_TEMPLATE.lines().filter_map(|line| line.strip_prefix('#')?.split_once('='));
    let known: Vec<&str> = assignments
        .map(|(name, _)| name)
        .filter(|name| !name.contains(' ') && !PER_HOST_SETTINGS.contains(name))
        .collect();
    if !known.contains(&name.as_str()) {
        return Err(format!("there is no such setting: use one of {}", known.join(", ")));
    }
    if value.contains(char::is_control) {
        return Err("the value must be one line, without control characters".to_owned());
    }
    // The agent would ignore a proxy that is not a URL.
    let is_url =
        matches!(value.split_once("://"), Some(("http" | "https", host)) if !host.is_empty() && !host.contains(' '));
    if matches!(name.as_str(), "HTTP_PROXY" | "HTTPS_PROXY") && !value.is_empty() && !is_url {
        return Err("write the proxy as a URL, such as http://proxy.lan:3128".to_owned());
    }
    Ok((name, value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_that_all_hosts_can_share_are_accepted() {
        assert_eq!(setting("https_proxy="), Ok(("HTTPS_PROXY".to_owned(), String::new())));
        assert_eq!(setting("ROSTER_REGISTRY_MIRRORS=ghcr.io=https://lan").unwrap().1, "ghcr.io=https://lan");
        for (text, expected) in [
            ("NO_PROXY", "write NAME=VALUE"),
            ("ROSTER_MIRROR=lan", "ROSTER_REGISTRY_MIRRORS"),
            ("ROSTER_NODE=vm1", "cannot be set for all hosts"),
            ("NO_PROXY=lan\nROSTER_NODE=vm1", "one line"),
            ("HTTP_PROXY=lan 3128", "as a URL"),
        ] {
            assert!(setting(text).unwrap_err().contains(expected), "{text}");
        }
    }
}
