//! Arguments of `node`.

use std::{str::FromStr, time::Duration};

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;

use super::{AddNodes, Listing, MoveLimits, Output, Shape, duration};
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Node {
    /// List the nodes with their state, availability and load
    #[command(after_help = "\
STATE is Ready or Down (no heartbeats, or it still has to stop tasks that were moved away). AVAILABILITY is set by \
you: Active accepts tasks, Pause accepts no new ones, Drain is being emptied, Maintenance keeps its tasks even if the \
node does not respond. TASKS counts tasks that have not exited.

Examples:
  rctl node ls
  rctl node ls -o wide          with capacity and reservations
  rctl node ls -o json | jq -r '.[] | select(.state == \"Down\") | .name'")]
    Ls(Listing),

    /// Install Roster on hosts over SSH, and join them to the cluster
    #[command(after_help = "\
It works like `rctl cluster up`, and needs an admin's context.

Examples:
  rctl node add lab@vm5
  rctl node add --controller lab@vm2 lab@vm3")]
    Add(AddNodes),

    /// Show details of a node and its tasks
    #[command(after_help = "Examples:\n  rctl node inspect vm1\n  rctl node inspect vm1 -o yaml")]
    #[command(mut_arg("format", |format| format.short('f')))]
    Inspect {
        /// The node's name
        #[arg(value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
        node: String,
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        shape: Shape,
    },

    /// Move all tasks off nodes, and place no new ones there
    #[command(after_help = "\
Tasks move as in an update of their service, with its order and parallelism, however many nodes are drained. Replicas \
that are down count against the parallelism, unless you pass --force. A task that fits on no other node stays, and \
shows the reason. Waits until the nodes are empty and the moved replicas are up again, and reports where each task \
moved. If tasks remain after --timeout, or only replicas that must stay are left, rctl lists them with the reasons \
and exits with code 3; the nodes stay drained, and the tasks move as soon as they can. Ctrl-C only stops the wait.

A replica with a named volume stays, unless --volumes moves the volumes too, one after another as `rctl volume move` \
does. A single replica with a writable bind mount stays unless another node shares that directory. Anonymous volumes \
move with their replicas, and so do project directories that no container wrote to. A container with \
`restart: \"no\"` runs to completion.

Examples:
  rctl node drain vm1
  rctl node drain vm1 vm2 --timeout 15m
  rctl node drain vm1 --volumes
  rctl node drain vm1 && ssh vm1 reboot; rctl node activate vm1")]
    Drain(Drain),

    /// Let nodes accept tasks again, after a drain, a pause or maintenance
    #[command(after_help = "\
New tasks go to the emptiest nodes first. After 30 seconds, replicas move back until services are spread evenly.

Examples:
  rctl node activate vm1 vm2")]
    Activate(Nodes),

    /// Place no new tasks on nodes; running tasks stay
    #[command(after_help = "Examples:\n  rctl node pause vm1\n  rctl node activate vm1")]
    Pause(Nodes),

    /// Suspend rescheduling for nodes while you work on them
    #[command(after_help = "\
The node's containers keep running and are not replaced, even if its agent does not respond; it accepts no new ones. \
Maintenance ends when it expires or with `rctl node activate`. If the node is then unresponsive, its containers start \
elsewhere. A container with `x-singleton: true` still stops 3 s after its agent, and then starts on another node.

Examples:
  rctl node maintenance vm1
  rctl node maintenance vm1 --for 2h; ssh vm1 apt full-upgrade; rctl node activate vm1")]
    Maintenance(Maintain),

    /// Set or remove a node's labels
    #[command(after_help = "\
These labels override those that the node's agent was started with.

Examples:
  rctl node label vm1 zone=a disk=ssd
  rctl node label vm1 disk-")]
    Label(Label),

    /// Confirm that nodes are powered off, so that their volumes and singletons can be recovered
    #[command(after_help = "\
While a node does not respond, only you can know whether its containers still run. After a fence, `rctl volume revert` \
and `rctl volume import --replace` can restore its volumes on another node, and its single replicas that write \
to shared storage or have `x-singleton: available` are replaced.

Make sure that the host is off first, or two databases or singletons will run at once. A node that responds cannot be \
fenced; a fenced node that returns is used again.

Examples:
  rctl node fence vm3
  rctl node fence vm2 && rctl volume revert shop_data")]
    Fence(Nodes),

    /// Remove nodes from the cluster, and revoke their certificates
    #[command(after_help = "\
A node must be Down, or drained and empty. It must not have the only copy of a named or anonymous volume, a pinned \
directory, sent files, or a loaded or built image. If it responds, the snapshots from before a stack's last change are \
first copied to another node. To rejoin, a host needs a new token (`rctl token create`).

With --force it is removed in any state, and nothing is copied: replicas that need its data wait for the data, others \
start elsewhere, and containers still on the node keep running until its agent stops. A node that responds and has \
singletons is first drained, and stops those.

A controller on the same host stays a member until `rctl cluster remove`.

Examples:
  rctl node drain vm1 && rctl node rm vm1
  rctl node rm vm7 --force          a host that has just died")]
    #[command(alias = "remove")]
    Rm(RemoveNodes),
}

#[derive(Debug, Args)]
pub struct Nodes {
    /// The nodes' names
    #[arg(required = true, value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
    pub nodes: Vec<String>,
}

#[derive(Debug, Args)]
#[command(mut_group("MoveLimits", |limits| limits.requires("volumes")))]
pub struct Drain {
    #[command(flatten)]
    pub nodes: Nodes,
    /// Return immediately, without waiting until the nodes are empty
    #[arg(short, long)]
    pub detach: bool,
    /// How long to wait until the nodes are empty, such as 90s or 5m; 0 waits forever
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = duration)]
    pub timeout: Duration,
    /// Also move the nodes' named volumes, used or not. Copying does not count towards --timeout
    #[arg(long, conflicts_with = "detach")]
    pub volumes: bool,
    /// Stop replicas at once, even while others or their dependencies are down. Replacements still wait for dependencies
    #[arg(long, conflicts_with = "detach")]
    pub force: bool,
    #[command(flatten)]
    pub limits: MoveLimits,
}

#[derive(Debug, Args)]
pub struct Maintain {
    #[command(flatten)]
    pub nodes: Nodes,
    /// How long from now, such as 45m or 2h. Run the command again to change it
    #[arg(long = "for", default_value = "30m", value_name = "DURATION", value_parser = duration)]
    pub duration: Duration,
}

#[derive(Debug, Args)]
pub struct Label {
    /// The node's name
    #[arg(value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
    pub node: String,
    /// KEY=VALUE sets a label, KEY- removes it
    #[arg(required = true, value_name = "CHANGE")]
    pub changes: Vec<LabelChange>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LabelChange {
    Set(String, String),
    Remove(String),
}

#[derive(Debug, Args)]
pub struct RemoveNodes {
    #[command(flatten)]
    pub nodes: Nodes,
    /// Remove the node even if tasks may still run there, or it has the only copy of some data
    #[arg(long)]
    pub force: bool,
}

impl FromStr for LabelChange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const HINT: &str = "write KEY=VALUE to set a label, or KEY- to remove it";
        match (text.split_once('='), text.strip_suffix('-')) {
            (Some(("", _)), _) | (None, Some("") | None) => Err(HINT),
            (Some((key, value)), _) => Ok(Self::Set(key.to_owned(), value.to_owned())),
            (None, Some(key)) => Ok(Self::Remove(key.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_set_and_removed_as_they_are_written() {
        let set = |key: &str, value: &str| Ok(LabelChange::Set(key.to_owned(), value.to_owned()));
        assert_eq!("zone=a".parse(), set("zone", "a"));
        assert_eq!("zone=".parse(), set("zone", ""));
        assert_eq!("zone=a=b-".parse(), set("zone", "a=b-"));
        assert_eq!("zone-".parse(), Ok(LabelChange::Remove("zone".to_owned())));
        for wrong in ["", "zone", "-", "=a"] {
            assert!(wrong.parse::<LabelChange>().is_err(), "{wrong:?}");
        }
    }
}
