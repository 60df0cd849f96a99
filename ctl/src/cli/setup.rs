//! Arguments of the commands that set up, upgrade and check a cluster.

use std::path::PathBuf;

use clap::{
    Args, ValueHint,
    builder::{PossibleValuesParser, TypedValueParser},
};
use roster_client::context;
use roster_views::check::Check;

use super::Output;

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
