//! Arguments of `volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;

use super::{Confirm, Listing, Output, Shape};
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Volume {
    /// List the volumes, and where their data is
    #[command(after_help = "\
A volume whose name begins with _ is an anonymous volume of one replica, as in `volumes: [/data]`. \"vm2 (unknown)\" \
is data on that node's disk that the cluster has no record of.

Examples:
  rctl volume ls
  rctl volume ls --filter stack=shop
  rctl volume ls -q")]
    Ls(Listing),

    /// Show details of a volume, including its size
    #[command(
        after_help = "Examples:\n  rctl volume inspect shop_data\n  rctl volume inspect --format '{{.Nodes}}' shop_data"
    )]
    #[command(mut_arg("format", |format| format.short('f')))]
    Inspect {
        /// The volume's name
        #[arg(value_name = "VOLUME", add = ArgValueCompleter::new(complete::volumes))]
        name: String,
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        shape: Shape,
    },

    /// Create a volume, for Compose files that declare it `external`
    #[command(after_help = "\
Its data is stored on the node where it is first used, unless --opt specifies a file server. An apply creates the \
volumes of its own file automatically.

Examples:
  rctl volume create photos
  rctl volume create photos --opt type=nfs --opt o=addr=10.0.0.5,rw --opt device=:/srv/photos")]
    Create(CreateVolume),

    /// Remove volumes with all their data
    #[command(after_help = "\
A volume that a service uses is not removed. --force abandons data that is missing on its node, or is on an \
unresponsive node: a service that is waiting for it starts with an empty volume. If the node returns, that data is renamed.

Examples:
  rctl volume rm shop_data
  rctl volume rm --force shop_data       its node is permanently lost")]
    Rm(RemoveVolumes),

    /// Remove the volumes that no service uses
    #[command(after_help = "\
Removes only anonymous volumes; with --all, also named volumes, except unknown ones.

Examples:
  rctl volume prune
  rctl volume prune --all --yes")]
    Prune {
        /// Also remove named volumes
        #[arg(short, long)]
        all: bool,
        #[command(flatten)]
        sure: Confirm,
    },

    /// Export a volume's files as a tar archive
    #[command(after_help = "\
The export is not a consistent snapshot if files change: stop the service first, or have its database write a dump.

Examples:
  rctl volume export shop_data -o data.tar
  rctl volume export shop_data | gzip > data.tar.gz")]
    Export(ExportVolume),

    /// Add the files of a tar archive to a volume
    #[command(after_help = "\
Files with the same names are replaced, others are kept. The volume is created if it does not exist. The archive may \
be compressed with gzip, zstd, xz or bzip2.

Examples:
  rctl volume import shop_data data.tar
  rctl volume export old_data | rctl volume import shop_data -
  rctl volume import --node vm2 shop_data data.tar.gz    its service will then run on vm2")]
    Import(ImportVolume),
}

#[derive(Debug, Args)]
pub struct CreateVolume {
    /// The volume's name
    #[arg(value_name = "VOLUME")]
    pub name: String,
    /// An option of the `local` driver: type, o or device, as in mount(8)
    #[arg(short, long = "opt", value_name = "KEY=VALUE", value_parser = pair)]
    pub options: Vec<(String, String)>,
    /// A label
    #[arg(short, long = "label", value_name = "KEY=VALUE", value_parser = pair)]
    pub labels: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub struct RemoveVolumes {
    /// The volumes' names
    #[arg(required = true, value_name = "VOLUME", add = ArgValueCompleter::new(complete::volumes))]
    pub names: Vec<String>,
    /// Abandon data that is missing, or on unresponsive nodes
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct ExportVolume {
    /// The volume
    #[arg(value_name = "VOLUME", add = ArgValueCompleter::new(complete::volumes))]
    pub name: String,
    /// The file to write [default: standard output]
    #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub output: Option<PathBuf>,
    /// The node to export from, if several have their own copy
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
    pub node: Option<String>,
}

#[derive(Debug, Args)]
pub struct ImportVolume {
    /// The volume
    #[arg(value_name = "VOLUME", add = ArgValueCompleter::new(complete::volumes))]
    pub name: String,
    /// The archive; - reads standard input
    #[arg(value_hint = clap::ValueHint::FilePath)]
    pub file: PathBuf,
    /// The node to import to, if none has the volume's data yet or several have their own copy
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
    pub node: Option<String>,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE"),
    }
}
