//! Arguments of `image`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;

use super::{Document, Listing};
use crate::{complete, render::Template};

#[derive(Debug, Args)]
pub struct Nodes {
    /// Only this node; can be repeated [default: every node that is Ready]
    #[arg(long = "node", value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
    pub nodes: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub enum Image {
    /// Load an image from a tar archive into the cluster
    #[command(after_help = "\
Accepts the output of `docker save`, `podman save` or `skopeo copy`: docker-archive or OCI layout, uncompressed or \
compressed with gzip, zstd, xz or bzip2.

Two nodes store the image, in case one of them is lost. The others fetch it from them when a container needs it.

Examples:
  rctl image load hello.tar
  rctl image load --node vm5 --node vm6 hello.tar      copies it to these nodes now
  docker save shop:1.4 | rctl image load -")]
    Load {
        /// The archive; - reads standard input
        #[arg(value_hint = clap::ValueHint::FilePath)]
        file: PathBuf,
        /// Copy it to this node now; can be repeated [default: any two]
        #[arg(long = "node", value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
        nodes: Vec<String>,
    },
    /// Create an image from a tar archive of a filesystem
    #[command(after_help = "\
The archive holds a whole filesystem: the output of `rctl export` or `docker export`, or a distribution's root \
filesystem. It may be compressed with gzip, zstd, xz or bzip2, and becomes the image's only layer. The image has no \
settings except those from --change.

Examples:
  rctl image import -c 'CMD [\"/bin/sh\"]' alpine-minirootfs.tar.gz alpine:mine
  rctl export web.2 | rctl image import - web:files")]
    Import {
        /// The archive; - reads standard input
        #[arg(value_hint = clap::ValueHint::FilePath)]
        file: PathBuf,
        /// The name for the image
        #[arg(value_name = "NAME:TAG")]
        name: Option<String>,
        /// Change the settings with a Dockerfile instruction: CMD, ENTRYPOINT, ENV, LABEL, WORKDIR, USER, EXPOSE,
        /// VOLUME or STOPSIGNAL; can be repeated
        #[arg(short, long, value_name = "INSTRUCTION")]
        change: Vec<String>,
        /// A message for the image's history
        #[arg(short, long, value_name = "TEXT")]
        message: Option<String>,
        /// Copy it to this node now; can be repeated [default: any two]
        #[arg(long = "node", value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
        nodes: Vec<String>,
    },
    /// Pull an image from a registry to the nodes
    #[command(after_help = "Examples:\n  rctl image pull 127.0.0.1:5000/shop:1.4")]
    Pull {
        /// The image, as NAME:TAG or NAME@DIGEST, with its registry if that is not docker.io
        #[arg(value_name = "IMAGE")]
        reference: String,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Add a tag to an image
    #[command(after_help = "Examples:\n  rctl image tag shop:1.4 registry.example/shop:1.4")]
    Tag {
        /// The image, by name or id
        #[arg(value_name = "IMAGE", add = ArgValueCompleter::new(complete::images))]
        reference: String,
        /// The new name
        #[arg(value_name = "NAME:TAG")]
        name: String,
    },
    /// Show an image's settings and layers
    #[command(
        after_help = "Examples:\n  rctl image inspect shop:1.4\n  rctl image inspect shop:1.4 --format '{{.Config.Cmd}}'"
    )]
    Inspect {
        /// The image, by name or id
        #[arg(value_name = "IMAGE", add = ArgValueCompleter::new(complete::images))]
        reference: String,
        /// Inspect this node's copy [default: any node that has the image]
        #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
        node: Option<String>,
        /// Format the output with a template over the default output's fields, such as '{{.Config.Cmd}}'
        #[arg(long, value_name = "TEMPLATE")]
        format: Option<Template>,
        /// The output format
        #[arg(short, long, value_enum, default_value_t = Document::Json, conflicts_with = "format")]
        #[arg(value_name = "FORMAT")]
        output: Document,
    },
    /// Show the build history of an image
    #[command(after_help = "Examples:\n  rctl image history shop:1.4")]
    History {
        /// The image, by name or id
        #[arg(value_name = "IMAGE", add = ArgValueCompleter::new(complete::images))]
        reference: String,
    },
    /// Save an image as a tar archive
    #[command(after_help = "\
The archive has the format of `docker save`, so `rctl image load` and `docker load` accept it.

Examples:
  rctl image save -o shop.tar shop:1.4
  rctl image save shop:1.4 | gzip > shop.tar.gz")]
    Save {
        /// The image, by name or id
        #[arg(value_name = "IMAGE", add = ArgValueCompleter::new(complete::images))]
        reference: String,
        /// The file to write [default: standard output]
        #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
        output: Option<PathBuf>,
        /// Read from this node [default: any node that has the image]
        #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
        node: Option<String>,
    },
    /// Remove untagged images, such as those left by builds
    #[command(after_help = "\
Images that a service on the node needs are kept. With --all, lists the images that no registry has, and asks on a \
terminal.

Examples:
  rctl image prune
  rctl image prune --all          every image that no service uses, and the build cache")]
    Prune {
        /// Also remove tagged images and the build cache
        #[arg(short, long)]
        all: bool,
        /// Do not ask for confirmation, except for what belongs to other users; --yes covers that too
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// List the nodes' images
    #[command(after_help = "\
The table has one row for each name of an image; -o wide names all its nodes. JSON, YAML and --format have one entry \
for each image and node.

Examples:\n  rctl image ls\n  rctl image ls --filter names=shop\n  rctl image ls -q web")]
    Ls {
        /// Only the images that these services or stacks use [default: all, or those of the project that options before
        /// the command name]
        #[arg(value_name = "SERVICE|STACK", add = ArgValueCompleter::new(complete::services))]
        targets: Vec<String>,
        #[command(flatten)]
        nodes: Nodes,
        #[command(flatten)]
        listing: Listing,
    },
    /// Remove images from the nodes, unless they are in use
    #[command(after_help = "\
An image stays on all nodes if a container uses it, if a service would be left without a copy, or if a node does not \
respond. The other images are still removed.

Examples:
  rctl image rm shop:1.4
  rctl image rm --node vm5 shop:1.2 shop:1.3")]
    #[command(alias = "remove")]
    Rm {
        /// The images, by name or id
        #[arg(required = true, value_name = "IMAGE", add = ArgValueCompleter::new(complete::images))]
        references: Vec<String>,
        #[command(flatten)]
        nodes: Nodes,
    },
}
