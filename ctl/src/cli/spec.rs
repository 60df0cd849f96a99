//! Options that select Compose files and control how they are read.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use roster_compose::Options;

use super::{Kept, Reveal, values};

#[derive(Debug, Args)]
pub struct Files {
    /// The Compose file; - reads standard input [default: the files in COMPOSE_FILE, or spec.yaml, compose.yaml or
    /// docker-compose.yml in this or a parent directory]
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub file: Option<PathBuf>,

    /// The Compose file, as in `docker compose -f` and `kubectl apply -f`; repeat it to merge several files, where
    /// later ones override earlier ones
    #[arg(short = 'f', long = "file", value_name = "FILE", conflicts_with = "file", value_hint = clap::ValueHint::FilePath)]
    pub named: Vec<PathBuf>,

    #[command(flatten)]
    pub reading: ComposeOptions,
}

/// Options that control how Compose files are read.
#[derive(Debug, Args)]
pub struct ComposeOptions {
    /// The stack's name, instead of the file's `name` or its directory's name
    #[arg(short, long, value_name = "NAME", env = "COMPOSE_PROJECT_NAME", value_parser = values::stack)]
    pub project_name: Option<String>,

    /// Include the services of this profile; repeat it for several, or write '*' for all [env: COMPOSE_PROFILES]
    #[arg(long = "profile", value_name = "PROFILE")]
    pub profiles: Vec<String>,

    /// Read variables from this file instead of the .env next to the Compose file; can be repeated
    #[arg(long = "env-file", value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub env_files: Vec<PathBuf>,
}

#[derive(Debug, Args)]
// After -f, the first argument is a service.
#[command(mut_arg("named", |named| named.conflicts_with(clap::builder::Resettable::Reset)))]
pub struct SpecFile {
    #[command(flatten)]
    pub files: Files,
    /// Only these services, and their dependencies that are not deployed yet. FILE can be omitted before them
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub reveal: Reveal,

    /// Also remove the stack's services that are not in the file
    #[arg(long, alias = "remove-orphans")]
    pub prune: bool,

    /// Add the new files of mounted directories that Git ignores, and store those outside Git, without asking. Also send files that the nodes have
    #[arg(long)]
    pub send_files: bool,

    /// Use this `pull_policy` for all services. With `always`, databases get their tags' current images too
    #[arg(long, value_name = "POLICY")]
    pub pull: Option<PullPolicy>,

    /// Build nothing: a service with `build` uses the available image of its name
    #[arg(long)]
    pub no_build: bool,

    /// Use this number of replicas instead of the file's; can be repeated
    #[arg(long, value_name = "SERVICE=N", value_parser = values::replicas)]
    pub scale: Vec<(String, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PullPolicy {
    Always,
    Missing,
}

pub(super) const FETCH: &str = "\
Fetches new and changed files, such as migrations, lock files and notebooks, from the directories that Roster stores \
for the project's writable mounts. No container needs to run. Files that Git ignores are skipped unless you name their \
path. If a file has also changed in the checkout, nothing is fetched. A file that a container changes during the \
fetch, such as a live database, is skipped; the exit code is then 1 if you named paths.

Examples:
  rctl fetch
  rctl fetch web
  rctl fetch ./results
  rctl fetch --overwrite Gemfile.lock
  rctl fetch --keep-local package.json
  rctl fetch --replaced db.sqlite3";

#[derive(Debug, Args)]
pub struct Fetch {
    /// Only the mounts of this service, and only these paths of the checkout
    #[arg(value_name = "SERVICE|PATH", value_hint = clap::ValueHint::AnyPath)]
    pub targets: Vec<String>,

    /// The Compose file; can be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub files: Vec<PathBuf>,

    #[command(flatten)]
    pub reading: ComposeOptions,

    /// At a conflict, replace the checkout's file with the container's
    #[arg(long)]
    pub overwrite: bool,

    /// Keep the checkout's file, and let the next apply send it: at a conflict, for a named file, and for a tracked file that a container deleted
    #[arg(long, conflicts_with = "overwrite")]
    pub keep_local: bool,

    /// Instead, copy the containers' versions that applies have replaced to .rctl-replaced in the project directory
    #[arg(long, conflicts_with_all = ["overwrite", "keep_local"])]
    pub replaced: bool,

    /// Only list the files
    #[arg(long)]
    pub dry_run: bool,

    /// The node to fetch from, if a global service has a directory on each
    #[arg(long)]
    pub node: Option<String>,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Config {
    #[command(subcommand)]
    pub kept: Option<Kept>,

    #[command(flatten)]
    pub files: Files,

    /// Print only the services' names
    #[arg(long)]
    pub services: bool,

    /// Print only the images' names
    #[arg(long, conflicts_with = "services")]
    pub images: bool,

    /// Only validate the files, and print nothing
    #[arg(short, long, conflicts_with_all = ["services", "images", "output"])]
    pub quiet: bool,

    /// The output format
    #[arg(short, long, alias = "format", value_enum, default_value_t = Document::Yaml, value_name = "FORMAT")]
    pub output: Document,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Document {
    Yaml,
    Json,
}

impl Files {
    /// Empty if the default files should be searched for.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.file.iter().chain(&self.named).cloned().collect()
    }

    pub fn options(&self) -> Options {
        self.reading.options()
    }
}

impl ComposeOptions {
    pub fn options(&self) -> Options {
        let mut options = roster_ctl_common::project::compose_options();
        options.profiles.extend(self.profiles.clone());
        options.env_files.extend(self.env_files.clone());
        // The command's own name may be from the environment, which an option overrides.
        options.project_name = options.project_name.or_else(|| self.project_name.clone());
        options
    }
}
