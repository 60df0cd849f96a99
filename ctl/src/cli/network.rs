//! The grammar of what is about networks.

use std::net::Ipv4Addr;

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;
use roster_model::{subnet::Subnet, subnet6::Subnet6};

use super::{Listing, Output, Shape};
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Network {
    /// List the networks: whose they are, their subnets, and how full they are
    #[command(after_help = "\
USED counts the addresses that services and their replicas have, of all that the network can give.

Examples:
  rctl network ls
  rctl network ls --filter stack=shop -o json")]
    Ls(Listing),

    /// Show everything about a network, with who is on it
    #[command(
        after_help = "Examples:\n  rctl network inspect shop_default\n  rctl network inspect shop_default -o yaml"
    )]
    #[command(mut_arg("format", |format| format.short('f')))]
    Inspect {
        /// Its name
        #[arg(value_name = "NETWORK", add = ArgValueCompleter::new(complete::networks))]
        network: String,
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        shape: Shape,
    },

    /// Explain what a name means to a service, or why it does not find it
    #[command(after_help = "\
Goes by the services' latest specs and by what their nodes report; no container is asked.

Examples:
  rctl network why web db
  rctl network why shop/web tasks.db -o json")]
    Why {
        /// Whose containers ask
        #[arg(add = ArgValueCompleter::new(complete::services))]
        service: String,
        /// What they ask for
        name: String,
        #[command(flatten)]
        output: Output,
    },

    /// Create a network that several stacks can use
    #[command(after_help = "\
A stack's own networks need no such command: its file makes them, and they go with it. A file uses one that you \
create by `external: true` below `networks`.

Examples:
  rctl network create web
  rctl network create --subnet 10.7.0.0/24 --internal back
  rctl network create --ipv6 web
  rctl network create --ipv6=fd12:3456:789a::/64 web")]
    Create(CreateNetwork),

    /// Remove networks that `rctl network create` made
    #[command(after_help = "Examples:\n  rctl network rm web")]
    Rm {
        /// Their names
        #[arg(required = true, value_name = "NETWORK", add = ArgValueCompleter::new(complete::networks))]
        networks: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct CreateNetwork {
    /// Its name
    #[arg(value_name = "NETWORK")]
    pub name: String,
    /// Has no effect: every network spans all hosts
    #[arg(short, long, value_parser = ["bridge", "overlay"])]
    pub driver: Option<String>,
    /// Its addresses, such as 10.7.0.0/24 [default: some that no host uses]
    #[arg(long, value_name = "CIDR")]
    pub subnet: Option<Subnet>,
    /// The host, as containers see it [default: the first address of the subnet]
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Option<Ipv4Addr>,
    /// Give addresses only from this part of the subnet
    #[arg(long, value_name = "CIDR")]
    pub ip_range: Option<Subnet>,
    /// Give its containers IPv6 addresses as well [default: some of a private subnet]
    #[arg(long, value_name = "CIDR", num_args = 0..=1, require_equals = true)]
    pub ipv6: Option<Option<Subnet6>>,
    /// Let its containers reach one another only, and nothing outside
    #[arg(long)]
    pub internal: bool,
    /// The largest packet [default: that of the host's uplink]
    #[arg(long, value_name = "BYTES")]
    pub mtu: Option<u32>,
    /// Set a label, as KEY=VALUE; repeat it for more
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
}
