//! Arguments of `rebalance` and `simulate`.

use clap::Args;
use clap_complete::ArgValueCompleter;
use roster_model::units::{bytes, cpus};

use super::{Files, Output, Waiting};
use crate::complete;

pub(super) const REBALANCE: &str = "\
The cluster rebalances automatically after a node joins, returns or is activated, unless disabled with `rctl cluster \
set rebalance=off`. This command rebalances now, regardless of that setting. Each replica is started on its new node \
first, and a few move at a time, according to update_config.

Examples:
  rctl rebalance --dry-run       which replicas would move, and where to
  rctl rebalance                 all services
  rctl rebalance shop/web";

pub(super) const SIMULATE: &str = "\
A controller schedules onto simulated nodes as it would onto real ones. No container is started, and the cluster is \
not changed. Lists of values are assigned to the nodes round robin. The same seed always fails the same nodes.

Examples:
  rctl simulate spec.yaml --nodes 20 --cpus 4 --memory 8g
  rctl simulate spec.yaml --nodes 6 --label zone=a,b,c --lose 2
  rctl simulate spec.yaml --nodes 10 --memory 8g,8g,32g -o json";

#[derive(Debug, Args)]
pub struct Rebalance {
    /// Services or stacks [default: all]
    #[arg(value_name = "SERVICE", add = ArgValueCompleter::new(complete::stacks_and_services))]
    pub services: Vec<String>,
    /// Only show which replicas would move
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub output: Output,
    #[command(flatten)]
    pub waiting: Waiting,
}

#[derive(Debug, Args)]
pub struct Simulate {
    #[command(flatten)]
    pub files: Files,
    /// The number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub nodes: u32,
    /// CPUs per node
    #[arg(long, value_name = "N", default_value = "4", value_delimiter = ',', value_parser = cpus)]
    pub cpus: Vec<u64>,
    /// Memory per node
    #[arg(long, value_name = "SIZE", default_value = "8g", value_delimiter = ',', value_parser = bytes)]
    pub memory: Vec<u64>,
    /// A node label; can be repeated
    #[arg(long = "label", value_name = "NAME=VALUE,...", value_parser = label)]
    pub labels: Vec<Label>,
    /// The number of managers: nodes that also run a controller
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub managers: u32,
    /// The nodes' architecture, x86_64 or aarch64
    #[arg(long, value_name = "ARCH", default_value = "x86_64")]
    pub arch: String,
    /// Then simulate losing this many nodes at once
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub lose: u32,
    /// The random seed that selects the lost nodes
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u64,
    #[command(flatten)]
    pub output: Output,
}

/// A label whose values are assigned to the nodes round robin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub name: String,
    pub values: Vec<String>,
}

fn label(text: &str) -> Result<Label, String> {
    match text.split_once('=') {
        Some((name, values)) if !name.is_empty() => {
            Ok(Label { name: name.to_owned(), values: values.split(',').map(str::to_owned).collect() })
        }
        _ => Err("write NAME=VALUE, or NAME=VALUE,VALUE to assign the values to the nodes round robin".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_one_value_or_several() {
        let values = |text| label(text).map(|label| label.values);
        assert_eq!(values("disk=ssd"), Ok(vec!["ssd".to_owned()]));
        assert_eq!(values("zone=a,b"), Ok(vec!["a".to_owned(), "b".to_owned()]));
        assert!(label("zone").is_err() && label("=a").is_err());
    }
}
