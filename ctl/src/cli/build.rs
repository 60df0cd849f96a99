//! Arguments of `rctl build`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use clap_complete::ArgValueCompleter;
use roster_model::units::bytes;

use crate::complete;

pub(super) const HELP: &str = "\
The same directory or name is always built on the same node, to reuse its build cache. A second node stores the image, \
and the others fetch it on demand. A .dockerignore file excludes files from the build context.

Examples:
  rctl build -t shop:1.4 .
  rctl build -t shop:test --target test --build-arg VERSION=1.4 -f deploy/Dockerfile .
  rctl build -t shop --secret id=npm,src=$HOME/.npmrc .
  rctl build -t tools - < Dockerfile
  rctl build -t shop --ssh default https://git.example/shop.git#main
  rctl build                     every service of compose.yaml that has `build`; `rctl apply` builds them too";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StepNetwork {
    /// The same connectivity as containers.
    Default,
    Host,
    None,
}

/// Options of `docker build` that are accepted for scripts and ignored: they are the default here, or do not apply.
#[derive(Debug, Args)]
pub struct IgnoredOptions {
    /// Ignored: the image is always stored on the nodes
    #[arg(long, hide = true)]
    load: bool,
    /// Ignored: intermediate containers are always removed
    #[arg(long, hide = true)]
    rm: bool,
    /// Ignored: containers of failed steps are always removed
    #[arg(long, hide = true)]
    force_rm: bool,
    /// Ignored: there is only one progress format
    #[arg(long, hide = true)]
    progress: Option<String>,
    /// Ignored: the build node has its own cache
    #[arg(long, hide = true)]
    cache_from: Vec<String>,
    /// Ignored: the build node has its own cache
    #[arg(long, hide = true)]
    cache_to: Vec<String>,
    /// Ignored: images are built without provenance
    #[arg(long, hide = true)]
    provenance: Option<String>,
    /// Ignored: images are built without an SBOM
    #[arg(long, hide = true)]
    sbom: Option<String>,
}

#[derive(Debug, Args)]
pub struct Build {
    /// A service of the project, or the build context: a directory, or a git repository as URL.git#REF:DIR; - reads only a
    /// Dockerfile from standard input [default: all services of the project]
    #[arg(value_name = "SERVICE|DIR", value_hint = clap::ValueHint::DirPath)]
    pub folder: Option<PathBuf>,
    /// Further services of the project
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// A name for the image; can be repeated
    #[arg(short, long = "tag", value_name = "NAME:TAG")]
    pub tags: Vec<String>,
    /// The Dockerfile; - reads it from standard input [default: DIR/Dockerfile]
    #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub file: Option<PathBuf>,
    /// Build only this stage and its dependencies [default: the last stage]
    #[arg(long, value_name = "STAGE")]
    pub target: Option<String>,
    /// Set an ARG; NAME alone takes the value from rctl's environment. Can be repeated
    #[arg(long = "build-arg", value_name = "NAME=VALUE")]
    pub args: Vec<String>,
    /// Set a label on the image; can be repeated
    #[arg(long = "label", value_name = "NAME=VALUE")]
    pub labels: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    pub no_cache: bool,
    /// Check the registries for newer base images
    #[arg(long)]
    pub pull: bool,
    /// A secret for `RUN --mount=type=secret`: id=ID,src=FILE or id=ID,env=VARIABLE. Can be repeated
    #[arg(long = "secret", value_name = "SECRET")]
    pub secrets: Vec<String>,
    /// An SSH agent or key for `RUN --mount=type=ssh`: default (your SSH agent), ID=SOCKET or ID=KEY. Can be repeated
    #[arg(long, value_name = "AGENT")]
    pub ssh: Vec<String>,
    /// A named context for FROM and --from: a directory, a git repository or docker-image://NAME. Can be repeated
    #[arg(long = "build-context", value_name = "NAME=DIR")]
    pub contexts: Vec<String>,
    /// The network mode for RUN; host uses the node's network
    #[arg(long, value_enum, value_name = "NETWORK")]
    pub network: Option<StepNetwork>,
    /// Add a host name for RUN; the address host-gateway means the node. Can be repeated
    #[arg(long = "add-host", value_name = "NAME:ADDRESS")]
    pub hosts: Vec<String>,
    /// The size of /dev/shm for RUN, such as 256m [default: 64m]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    pub shm_size: Option<u64>,
    /// A ulimit for RUN, such as nofile=1024:4096; can be repeated
    #[arg(long = "ulimit", value_name = "NAME=SOFT:HARD")]
    pub ulimits: Vec<String>,
    /// The platform, such as linux/amd64; must match the node's
    #[arg(long, value_name = "PLATFORM")]
    pub platform: Option<String>,
    /// Build on this node
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
    pub node: Option<String>,
    /// Write the image's id to this file
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub iidfile: Option<PathBuf>,
    #[command(flatten)]
    pub moot: IgnoredOptions,
    /// Push the image to its registry afterwards, like `rctl push`
    #[arg(long)]
    pub push: bool,
    /// Print only the image's id
    #[arg(short, long)]
    pub quiet: bool,
}
