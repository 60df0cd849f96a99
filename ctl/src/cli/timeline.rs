//! Arguments of `events` and `incidents` (failures and their recovery times).

use clap::Args;
use clap_complete::ArgValueCompleter;
use roster_model::event::Severity;

use super::{
    Output, Shape,
    values::{Moment, Since, moment},
};
use crate::{complete, render::Filter};

pub(super) const EVENTS: &str = "\
Shows the last 1000 events, oldest first; with --since, also older ones, including those of removed objects. All \
controllers retain the last 100000. An event that keeps repeating is shown once, at its last time and with \
its count. In JSON, each event has a `cursor`: pass it to --since to get the following events, with no duplicates and \
no gaps.

Examples:
  rctl events
  rctl events -f --since 1m
  rctl events --since 12h --severity error
  rctl events --since 2h --until 1h shop    even if the stack was removed
  rctl events --filter user=ann             what this user did
  rctl events --filter action=scale
  rctl events -f -o json web
  rctl events -o json --since 4711.2        the events after that cursor";

pub(super) const INCIDENTS: &str = "\
One line for each replica that failed, became unhealthy or was lost with its node. In milliseconds:
  DETECT   from the failure until the controllers detected it; for a lost node, from its last heartbeat
  DECIDE   until a node was chosen for the replacement, including the restart policy's delay
  ASSIGN   until that node's agent started work, including all other message latency
  PULL     until the image was ready there
  START    until the program was running
  READY    until its healthcheck passed, if it has one, and ports routed to it
  SUM      the total time for which the replica was missing
A step is blank if its start or end is unknown, such as after a leader change or an agent restart. If there are \
several incidents, the percentiles of each column follow.

Examples:
  rctl incidents                   all retained incidents
  rctl incidents --since 10m web   one service, since the experiment began
  rctl incidents -o json           for scripts";

#[derive(Debug, Args)]
pub struct Incidents {
    /// A stack, a service, a replica, or a node [default: all]
    #[arg(add = ArgValueCompleter::new(complete::targets_and_nodes))]
    pub target: Option<String>,
    /// Only failures since this time: 10m (ago), or 2026-01-31T12:00:00Z
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub since: Option<Moment>,
    #[command(flatten)]
    pub output: Output,
}

#[derive(Debug, Args)]
pub struct Events {
    /// A stack, a service, a replica or a node, even a removed one [default: all]
    #[arg(add = ArgValueCompleter::new(complete::targets_and_nodes))]
    pub target: Option<String>,
    /// Print the last 10 events (JSON and YAML: all), or those since --since, and keep printing new ones
    #[arg(short, long)]
    pub follow: bool,
    /// Only events since this time: 10m (ago), or 2026-01-31T12:00:00Z; or those after a cluster version or an event's
    /// `cursor` in JSON; 0 means all retained events
    #[arg(long, value_name = "WHEN")]
    pub since: Option<Since>,
    /// Only events up to this time; --follow stops there
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub until: Option<Moment>,
    /// Only events whose text, subject, user, action or node contains this, in any case
    #[arg(long, visible_alias = "grep", value_name = "TEXT")]
    pub search: Option<String>,
    /// Only events of at least this severity: info, warning or error
    #[arg(long, value_name = "LEVEL")]
    pub severity: Option<Severity>,
    /// Show each repetition [default with --follow, --format, a cursor, JSON, YAML, and --filter in a pipe]
    #[arg(long)]
    pub no_group: bool,
    /// Only events with this value, such as kind=node; != excludes. Repeat it to combine filters
    #[arg(long, value_name = "FIELD=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub output: Output,
    #[command(flatten)]
    pub shape: Shape,
}
