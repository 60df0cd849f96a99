//! Arguments of `events` and `incidents` (failures and their recovery times).

use clap::Args;
use clap_complete::ArgValueCompleter;

use super::{
    Output, Shape,
    values::{Moment, Since, moment},
};
use crate::{complete, render::Filter};

pub(super) const EVENTS: &str = "\
Shows the last 1000 events, oldest first; with --since, older ones too, also of what is gone. The last 100000 are kept, \
by all controllers. In JSON, each event has a `cursor`: passed to --since, it gives what followed, with nothing twice and \
nothing missed.

Examples:
  rctl events
  rctl events -f --since 1m
  rctl events --since 2h --until 1h shop    also if the stack is gone
  rctl events --filter kind=node
  rctl events -f -o json web
  rctl events -o json --since 4711.2        what followed the event with that cursor";

pub(super) const INCIDENTS: &str = "\
One line for each replica that failed, turned unhealthy or was lost with its node. In milliseconds:
  DETECT   from the failure until the controllers knew; for a lost node, from its last sign of life
  DECIDE   until a node was chosen for the replacement, with the delay of its restart policy
  ASSIGN   until that node's agent began, with all other time that messages were under way
  PULL     until the image was ready there
  START    until the program ran
  READY    until its healthcheck succeeded, where it has one, and ports led to it
  SUM      all of it: so long the replica was missing
A step is blank if its start or end is unknown, as after a change of leader or a restart of the agent. Below several \
incidents are the percentiles of each column.

Examples:
  rctl incidents                   all that are kept
  rctl incidents --since 10m web   one service, since the experiment began
  rctl incidents -o json           for programs";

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
    /// Only events with this value, such as kind=node; != excludes. Repeat it to combine filters
    #[arg(long, value_name = "FIELD=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub output: Output,
    #[command(flatten)]
    pub shape: Shape,
}
