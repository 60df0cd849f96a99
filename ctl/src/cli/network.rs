//! Arguments of `network`.

use std::net::Ipv4Addr;

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;
use roster_model::{subnet::Subnet, subnet6::Subnet6};

use super::{Listing, Output, Shape};
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Network {
    /// List the networks with their stacks, subnets and address usage
    #[command(after_help = "\
USED is the number of addresses assigned to services and replicas, out of all that the network has.

Examples:
  rctl network ls
  rctl network ls --filter stack=shop -o json")]
    Ls(Listing),

    /// Show details of a network and its members
    #[command(
        after_help = "Examples:\n  rctl network inspect shop_default\n  rctl network inspect shop_default -o yaml"
    )]
    #[command(mut_arg("format", |format| format.short('f')))]
    Inspect {
        /// The network's name
        #[arg(value_name = "NETWORK", add = ArgValueCompleter::new(complete::networks))]
        network: String,
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        shape: Shape,
    },

    /// Explain how a name resolves for a service, or why it does not
    #[command(after_help = "\
Uses the services' latest specs and the state that their nodes report; no container is queried.

Examples:
  rctl network why web db
  rctl network why shop/web tasks.db -o json")]
    Why {
        /// The service that looks up the name
        #[arg(add = ArgValueCompleter::new(complete::services))]
        service: String,
        /// The name to resolve
        name: String,
        #[command(flatten)]
        output: Output,
    },

    /// Create a network that several stacks can use
    #[command(after_help = "\
A stack's own networks are created from its Compose file and removed with the stack. To use a network created with \
this command, declare it with `external: true` under `networks`.

Examples:
  rctl network create web
  rctl network create --subnet 10.7.0.0/24 --internal back
  rctl network create --ipv6 web
  rctl network create --ipv6=fd12:3456:789a::/64 web")]
    Create(CreateNetwork),

    /// Remove networks created with `rctl network create`
    #[command(after_help = "Examples:\n  rctl network rm web")]
    #[command(alias = "remove")]
    Rm {
        /// The networks' names
        #[arg(required = true, value_name = "NETWORK", add = ArgValueCompleter::new(complete::networks))]
        networks: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct CreateNetwork {
    /// The network's name
    #[arg(value_name = "NETWORK")]
    pub name: String,
    /// Has no effect: every network spans all hosts
    #[arg(short, long, value_parser = ["bridge", "overlay"])]
    pub driver: Option<String>,
    /// The subnet, such as 10.7.0.0/24 [default: one that no host uses]
    #[arg(long, value_name = "CIDR")]
    pub subnet: Option<Subnet>,
    /// The gateway: the host's address in the network [default: the first address of the subnet]
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Option<Ipv4Addr>,
    /// Allocate addresses only from this part of the subnet
    #[arg(long, value_name = "CIDR")]
    pub ip_range: Option<Subnet>,
    /// Also assign IPv6 addresses to containers [default: from a private subnet]
    #[arg(long, value_name = "CIDR", num_args = 0..=1, require_equals = true)]
    pub ipv6: Option<Option<Subnet6>>,
    /// Allow traffic only between the network's containers, with no external access
    #[arg(long)]
    pub internal: bool,
    /// The MTU [default: that of the host's uplink]
    #[arg(long, value_name = "BYTES")]
    pub mtu: Option<u32>,
    /// Set a label, as KEY=VALUE; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
}
