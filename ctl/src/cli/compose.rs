//! The options before a command, and `up`, `down` and `pull`, as in Docker Compose.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use roster_compose::Options;

use super::{Apply, Nodes, spec::ComposeOptions, values};

#[derive(Debug, Args)]
pub struct Project {
    /// Before the command: the project's Compose file; can be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    files: Vec<PathBuf>,
    /// Before the command: the name of the project's stack
    #[arg(short, long, value_name = "NAME", value_parser = values::stack)]
    project_name: Option<String>,
    /// Before the command: the base of relative paths [default: the first Compose file's directory]
    #[arg(long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    project_directory: Option<PathBuf>,
    /// Before the command: include the services of this profile; can be repeated
    #[arg(long = "profile", value_name = "PROFILE")]
    profiles: Vec<String>,
    /// Before the command: read variables from this file instead of .env; can be repeated
    #[arg(long = "env-file", value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    env_files: Vec<PathBuf>,
    /// Ignored: there is only one progress format
    #[arg(long, hide = true)]
    progress: Option<String>,
}

impl Project {
    pub fn into_options(self) -> Options {
        let Self { files, project_name, project_directory, profiles, env_files, .. } = self;
        Options { files, project_name, project_directory, profiles, env_files, ..Options::default() }
    }
}

#[derive(Debug, Args)]
#[command(mut_arg("detach", |detach| detach.help("Do not print the output of named services that have finished")))]
pub struct UpStack {
    #[command(flatten)]
    apply: Apply,
    /// Like --timeout, in seconds
    #[arg(long, value_name = "SECONDS", conflicts_with = "timeout")]
    wait_timeout: Option<u32>,
    /// Ignored: without a terminal, downloads print little
    #[arg(long, hide = true, alias = "quiet-build")]
    quiet_pull: bool,
}

impl UpStack {
    pub fn into_apply(self) -> Apply {
        let mut apply = self.apply;
        apply.prints_finished = !(apply.waiting.detach || apply.wait || apply.quiet);
        apply.wait = true;
        if let Some(seconds) = self.wait_timeout {
            apply.waiting.timeout = Some(Duration::from_secs(seconds.into()));
        }
        apply
    }
}

#[derive(Debug, Args)]
pub struct DownStack {
    /// Only these services
    #[arg(value_name = "SERVICE", conflicts_with = "volumes")]
    pub services: Vec<String>,
    /// The Compose file; can be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub files: Vec<PathBuf>,
    #[command(flatten)]
    pub reading: ComposeOptions,
    /// Also remove the stack's volumes, with all their data
    #[arg(short, long)]
    pub volumes: bool,
    /// The grace period in seconds [default: each service's stop_grace_period]
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
    /// Also remove the services' images and their earlier builds, except those that another stack or a container uses
    #[arg(long, value_name = "WHICH")]
    pub rmi: Option<RemovedImages>,
    /// Ignored: all services of the stack are removed
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RemovedImages {
    /// Those of services that have `build` but no `image`
    Local,
    /// Those of all services
    All,
}

#[derive(Debug, Args)]
pub struct Pull {
    /// Services of the project, or else images [default: all services of the project]
    #[arg(value_name = "SERVICE|IMAGE")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub nodes: Nodes,
    /// Only warn of an image that cannot be pulled
    #[arg(long)]
    pub ignore_pull_failures: bool,
    /// Do not list the pulled images
    #[arg(short, long)]
    pub quiet: bool,
    /// Ignored: the nodes always pull at the same time
    #[arg(long, hide = true)]
    parallel: bool,
}
