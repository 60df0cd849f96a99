//! Arguments of `login`, `logout`, `push` and `search`.

use clap::Args;
use clap_complete::ArgValueCompleter;

use super::Listing;
use crate::complete;

pub(super) const LOGIN: &str = "\
Credentials are stored where Docker stores them (~/.docker/config.json, or its credential helper), and used by `rctl \
apply`, `build`, `push` and `image pull`. Nodes store no credentials: they get private images from each other.

Examples:
  rctl login ghcr.io -u ann
  rctl login registry.example:5000 -u ann --password-stdin < token";

pub(super) const PUSH: &str = "\
A node that has the image pushes it. Layers that the registry already has are skipped.

Examples:
  rctl image tag shop:1.4 ghcr.io/team/shop:1.4
  rctl push ghcr.io/team/shop:1.4";

pub(super) const SEARCH: &str = "\
Docker Hub also searches descriptions. Other registries are searched by name, if they provide a catalog.

Examples:
  rctl search postgres --filter is-official=true
  rctl search postgres --filter stars=100      with at least 100 stars
  rctl search registry.example:5000/shop";

#[derive(Debug, Args)]
pub struct Search {
    /// Search terms for Docker Hub, or REGISTRY/PART OF A NAME
    #[arg(value_name = "TERM")]
    pub term: String,
    /// The maximum number of results
    #[arg(long, value_name = "N", default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    #[command(flatten)]
    pub listing: Listing,
}

#[derive(Debug, Args)]
pub struct Login {
    /// The registry
    #[arg(value_name = "REGISTRY", default_value = "docker.io")]
    pub registry: String,
    /// The user
    #[arg(short, long, value_name = "NAME")]
    pub username: Option<String>,
    /// Read the password from standard input, without prompting
    #[arg(long)]
    pub password_stdin: bool,
}

#[derive(Debug, Args)]
pub struct Logout {
    /// The registry
    #[arg(value_name = "REGISTRY", default_value = "docker.io")]
    pub registry: String,
}

#[derive(Debug, Args)]
pub struct Push {
    /// The image's name, including the registry
    #[arg(value_name = "IMAGE", add = ArgValueCompleter::new(complete::images))]
    pub reference: String,
    /// Push from this node [default: any node that has the image]
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
    pub node: Option<String>,
}
