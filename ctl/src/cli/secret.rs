//! Arguments of `secret` and `config`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;

use super::Listing;
use crate::complete;

/// Subcommands shared by `secret` and `config`.
#[derive(Debug, Subcommand)]
pub enum Kept {
    /// List secrets or configs with their size, their users, and when they last changed
    #[command(after_help = "\
No command prints the content of a secret.

Examples:
  rctl secret ls
  rctl config ls --filter stack=shop -o json")]
    Ls(Listing),

    /// Store a file in the cluster, for Compose files that declare it `external`
    #[command(after_help = "\
This is not needed if the Compose file specifies the source of its secrets (`file: ./password.txt`). With --replace, \
the services that use it get the new content when their stack is applied again.

Examples:
  rctl secret create db_password password.txt
  openssl rand -hex 16 | tr -d '\\n' | rctl secret create db_password -
  rctl secret create --replace db_password password.txt
  rctl config create nginx.conf nginx.conf")]
    Create(CreateKept),

    /// Remove secrets or configs that no service uses
    #[command(after_help = "Examples:\n  rctl secret rm db_password\n  rctl config rm nginx.conf")]
    #[command(alias = "remove")]
    Rm {
        /// The names of the secrets or configs
        #[arg(required = true, value_name = "NAME", add = ArgValueCompleter::new(complete::kept))]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct CreateKept {
    /// The name of the secret or config
    #[arg(value_name = "NAME")]
    pub name: String,
    /// The file, at most 1 MiB; - reads standard input
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub file: PathBuf,
    /// Replace the content if the name already exists
    #[arg(long)]
    pub replace: bool,
}
