//! Arguments of the list and inspect commands, and their output options.

use clap::{Args, ValueEnum};
use clap_complete::ArgValueCompleter;
use roster_proto::pattern::{self, PatternError};

use super::values::{self, Moment, Tail, moment, tail};
use crate::{
    complete,
    render::{Filter, Format, Template},
};

#[derive(Debug, Args)]
pub struct Output {
    /// The output format
    #[arg(short, long, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    pub output: Format,
}

/// Output and filter options of a list.
#[derive(Debug, Args)]
pub struct Listing {
    #[command(flatten)]
    pub output: Output,
    /// Print only ids, or names where there are no ids
    #[arg(short, long, conflicts_with_all = ["output", "format"])]
    pub quiet: bool,
    /// Only entries with this value, such as state=running, name=web or label=disk=ssd; != excludes. Repeat it to
    /// combine filters
    #[arg(short, long, value_name = "FIELD=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub shape: Shape,
}

impl Listing {
    /// Whether the output is a table for a human reader, who also sees notes printed with it.
    pub fn is_for_people(&self) -> bool {
        matches!(self.output.output, Format::Table | Format::Wide) && self.shape.format.is_none() && !self.quiet
    }
}

#[derive(Debug, Args)]
pub struct Shape {
    /// Format each entry with a template over the fields of `-o json`, such as '{{.Name}} {{.State}}'; or json
    #[arg(long, value_name = "TEMPLATE", conflicts_with = "output")]
    pub format: Option<Template>,
}

#[derive(Debug, Args)]
pub struct Ps {
    /// A stack, a service, or a replica [default: all]
    #[arg(add = ArgValueCompleter::new(complete::targets))]
    pub target: Option<String>,
    /// Also show tasks that exited and were replaced, while they are retained
    #[arg(short, long)]
    pub all: bool,
    /// Only tasks of this node
    #[arg(long, add = ArgValueCompleter::new(complete::nodes))]
    pub node: Option<String>,
    /// For `compose ps`: on a terminal, default to the project
    #[arg(long, hide = true)]
    pub compose: bool,
    #[command(flatten)]
    pub listing: Listing,
}

#[derive(Debug, Args)]
pub struct Services {
    /// Only services of this stack
    #[arg(value_parser = values::stack, add = ArgValueCompleter::new(complete::stacks))]
    pub stack: Option<String>,
    #[command(flatten)]
    pub listing: Listing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    Service,
    Task,
    Node,
}

// `-f` is the format, as in `docker inspect`; in lists it is the filter.
#[derive(Debug, Args)]
#[command(mut_arg("format", |format| format.short('f')))]
pub struct Inspect {
    /// A service, a replica, a task id or id prefix, or a node
    #[arg(add = ArgValueCompleter::new(complete::targets_and_nodes))]
    pub target: String,
    /// The type of TARGET, if the name is ambiguous
    #[arg(long = "type", value_enum, value_name = "KIND")]
    pub kind: Option<Kind>,
    /// Print a stack, or a service's stack, as a Compose file that `rctl apply` accepts
    #[arg(long, conflicts_with_all = ["output", "format"])]
    pub compose: bool,
    #[command(flatten)]
    pub output: Output,
    #[command(flatten)]
    pub shape: Shape,
}

#[derive(Debug, Default, Args)]
pub struct Logs {
    /// Stacks, services, replicas, or task ids or id prefixes, even removed ones [default: the project]
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub targets: Vec<String>,
    /// Show the logs of the replica's last failed container
    #[arg(long)]
    pub failed: bool,
    /// Only each replica's last container that has ended
    #[arg(short, long, conflicts_with_all = ["failed", "follow"])]
    pub previous: bool,
    /// Only the container that began each replica's latest series of failures
    #[arg(long, conflicts_with_all = ["failed", "follow", "previous"])]
    pub first_failure: bool,
    /// Show the failed HTTP requests to services with x-route or x-balance instead
    #[arg(long, conflicts_with_all = ["failed", "previous", "first_failure"])]
    pub failed_requests: bool,
    /// Only lines that match this regular expression; the nodes filter them
    #[arg(short, long, value_name = "PATTERN", value_parser = pattern, allow_hyphen_values = true)]
    pub grep: Option<String>,
    /// Let --grep match upper and lower case alike
    #[arg(short, long, requires = "grep")]
    pub ignore_case: bool,
    /// Keep printing new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Only lines since this time: 10m (ago), 22:00, 2026-01-31T12:00:00Z, or without the Z in the local time zone
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub since: Option<Moment>,
    /// Only lines up to this time; --follow stops there
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub until: Option<Moment>,
    /// Only the last N lines of each replica, or all
    #[arg(short = 'n', long, value_name = "N", value_parser = tail, default_value = "all", hide_default_value = true)]
    pub tail: Tail,
    /// Prefix each line with its timestamp
    #[arg(short, long)]
    pub timestamps: bool,
    /// Do not prefix lines with their replica's name
    #[arg(long)]
    pub no_log_prefix: bool,
    /// Do not colour the prefixes
    #[arg(long)]
    pub no_color: bool,
}

fn pattern(text: &str) -> Result<String, PatternError> {
    pattern::compile(text).map(|_| text.to_owned())
}
