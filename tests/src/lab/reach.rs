//! Compares the containers that each host can reach, according to its kernel, with those that run.

use std::{collections::BTreeSet, net::Ipv4Addr};

use super::{cluster::TestCluster, run};
use crate::{
    drive::{Rctl, is_running},
    netns::Netns,
};

impl TestCluster {
    /// Checks that every host with networked containers routes to exactly the running containers, by their own
    /// addresses and by their services'. Assumes that every service of the cluster is on networks or has no network at
    /// all.
    pub fn all_reach_all(&self) -> Result<(), String> {
        let tasks = self.tasks();
        let address = |task: &serde_json::Value| task["address"].as_str()?.parse::<Ipv4Addr>().ok();
        let running: Vec<_> = tasks.iter().filter(|task| is_running(task)).collect();
        let all: BTreeSet<Ipv4Addr> = running.iter().filter_map(|task| address(task)).collect();
        let has_some = |name: &str| running.iter().any(|task| task["node"] == name && address(task).is_some());
        for host in self.lab.hosts.iter().filter(|host| has_some(&host.name)) {
            let router = Netns::open(&host.agent_run().join("router/netns")).map_err(|error| error.to_string())?;
            let router = router.ok_or_else(|| format!("{} has no router", host.name))?;
            let list = |program, words: &[&str]| run(router.command(program).args(words)).map_err(|it| it.to_string());
            // One route per container. Subnet routes have a prefix and are skipped.
            let routes = list("ip", &["route"])?;
            let routed = routes.lines().filter_map(|line| line.split(' ').next()?.parse().ok());
            // Every backend of a service address is in this set, because it may be load-balanced to itself (hairpin).
            let behind = list("nft", &["list", "set", "ip", "roster", "self"])?;
            let served = behind.split([' ', ',', '\n']).filter_map(|word| word.parse().ok());
            for (how, found) in [("has ways to", routed.collect::<BTreeSet<_>>()), ("serves", served.collect())] {
                if found != all {
                    return Err(format!("{} {how} {found:?}, and {all:?} run", host.name));
                }
            }
        }
        Ok(())
    }
}
