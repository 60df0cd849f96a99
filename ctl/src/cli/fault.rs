//! Arguments of `fault` (fault injection).

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;
use roster_model::fault::{cpus, loss, rate};

use super::{Listing, duration};
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Fault {
    /// Kill a replica, or the agent or the controller of a node
    #[command(after_help = "\
A replica gets SIGKILL, as with `rctl kill`, and its restart policy applies. A daemon exits as in a crash: its \
containers keep running, and systemd restarts it.

Examples:
  rctl fault kill web.1
  rctl fault kill vm2 agent
  rctl fault kill vm2 controller")]
    Kill(KillFault),

    /// Partition a node from all other nodes, or two nodes or groups from each other
    #[command(after_help = "\
Packets are dropped in both directions, as if the cable were unplugged. Port 22 and traffic within the node are \
unaffected: its containers still reach each other, and `rctl` works there if it has the only controller. The partition \
expires in the node's kernel, even if no daemon is running.

Examples:
  rctl fault cut vm3 --for 30s
  rctl fault cut vm3 vm2 --for 30s        only between these two
  rctl fault cut site=a site=b --for 30s  between the nodes with these labels")]
    Cut(Cut),

    /// Degrade a node's network: packet loss, limited bandwidth, delay
    #[command(after_help = "\
Loss and rate apply to incoming and outgoing traffic, delay only to outgoing traffic. Traffic within the node and port \
22 are unaffected. Packets that exceed the rate are dropped.

With OTHER, only the containers' traffic between the two sides is affected. Delay, loss and rate then apply to each \
pair of nodes, in each direction.

Examples:
  rctl fault slow vm2 --loss 5% --for 1m
  rctl fault slow vm2 --rate 1mbit --for 1m
  rctl fault slow vm2 --delay 50ms --for 1m
  rctl fault slow site=a site=b --delay 20ms --for 5m")]
    Slow(Slow),

    /// Throttle a replica's CPU, or freeze it
    #[command(after_help = "\
A frozen replica still accepts connections but does not respond, and its healthcheck fails; `rctl pause` suspends the \
healthcheck instead. Running this again for the same replica replaces the earlier fault.

Examples:
  rctl fault squeeze web.2 --cpus 0.2 --for 1m
  rctl fault squeeze web.2 --freeze --for 20s")]
    Squeeze(Squeeze),

    /// List the active faults, and when they expire
    #[command(after_help = "Examples:\n  rctl fault ls\n  rctl fault ls -o json")]
    Ls(Listing),

    /// End faults before they expire
    #[command(after_help = "\
A partitioned node cannot be reached, so its faults last until they expire.

Examples:
  rctl fault end 3f9a1b2c
  rctl fault end --all")]
    End(EndFaults),
}

#[derive(Debug, Args)]
pub struct KillFault {
    /// A replica, a service, or a task id; with DAEMON, a node
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(complete::targets_and_nodes))]
    pub target: String,
    /// Kill this daemon of the node TARGET
    #[arg(value_name = "DAEMON", value_enum)]
    pub daemon: Option<Daemon>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Daemon {
    Agent,
    Controller,
}

#[derive(Debug, Args)]
pub struct Cut {
    /// The node; with OTHER, also LABEL=VALUE
    #[arg(value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
    pub node: String,
    /// Partition it only from this node, or from those with LABEL=VALUE
    #[arg(value_name = "OTHER", add = ArgValueCompleter::new(complete::nodes))]
    pub from: Option<String>,
    #[command(flatten)]
    pub lasting: FaultDuration,
}

#[derive(Debug, Args)]
#[group(id = "slowness", required = true, multiple = true, args = ["delay", "loss", "rate"])]
pub struct Slow {
    /// The node; with OTHER, also LABEL=VALUE
    #[arg(value_name = "NODE", add = ArgValueCompleter::new(complete::nodes))]
    pub node: String,
    /// Degrade only the link to this node, or to those with LABEL=VALUE
    #[arg(value_name = "OTHER", add = ArgValueCompleter::new(complete::nodes))]
    pub other: Option<String>,
    /// Delay each outgoing packet, such as by 50ms; needs a kernel with netem
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub delay: Option<Duration>,
    /// Drop this percentage of packets, such as 5%
    #[arg(long, value_name = "PERCENT", value_parser = loss)]
    pub loss: Option<u32>,
    /// Limit the bandwidth, such as to 500kbit or 1mbit per second
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub rate: Option<u64>,
    #[command(flatten)]
    pub lasting: FaultDuration,
}

#[derive(Debug, Args)]
#[group(id = "squeeze", required = true, multiple = false, args = ["cpus", "freeze"])]
pub struct Squeeze {
    /// A replica, a service with one replica, or a task id or id prefix
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub target: String,
    /// Limit it to this many CPUs, such as 0.2
    #[arg(long, value_name = "CPUS", value_parser = cpus)]
    pub cpus: Option<u64>,
    /// Freeze all its processes
    #[arg(long)]
    pub freeze: bool,
    #[command(flatten)]
    pub lasting: FaultDuration,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct FaultDuration {
    /// How long the fault lasts, such as 30s or 5m
    #[arg(long = "for", required = true, value_name = "DURATION", value_parser = duration)]
    pub lasts: Duration,
    /// Allow more than ten minutes, up to a day
    #[arg(long)]
    pub long: bool,
}

#[derive(Debug, Args)]
#[group(id = "which", required = true, multiple = false, args = ["ids", "all"])]
pub struct EndFaults {
    /// Fault ids or id prefixes
    #[arg(value_name = "ID", add = ArgValueCompleter::new(complete::faults))]
    pub ids: Vec<String>,
    /// End all active faults
    #[arg(long)]
    pub all: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_with_units_are_understood() {
        assert_eq!((loss("5%"), loss("0.25"), loss("100 %")), (Ok(50_000), Ok(2_500), Ok(1_000_000)));
        assert_eq!((rate("1mbit"), rate("1.5Mbit"), rate("64kbit")), (Ok(1_000_000), Ok(1_500_000), Ok(64_000)));
        assert_eq!(cpus("0.2"), Ok(200_000_000));
        for wrong in ["", "0", "-1", "101%", "many", "NaN", "inf"] {
            assert!(loss(wrong).is_err() && rate(wrong).is_err() && cpus(wrong).is_err(), "{wrong:?}");
        }
    }
}
