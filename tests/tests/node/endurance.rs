//! Months of restarts, builds and one-off commands need no prune, and the daemons' resource usage levels off.

use std::fs;

use nix::sys::statvfs::statvfs;
use roster_tests::{cluster::Cluster, drive::Rctl, wait};

/// Each round has one build.
const ROUNDS: usize = 200;
const RESTARTS_PER_ROUND: u64 = 50;
const ONE_OFFS_PER_ROUND: usize = 6;
/// Memory rises and falls with the log's snapshots, and disk usage with garbage collection.
const TOLERANCE_PERCENT: u64 = 20;
const CRASH_LOOP: &str = "name: crash\nservices:\n  s: {image: roster-hello, command: ['false'], \
                          deploy: {replicas: 5, restart_policy: {delay: 0s}}}\n";

#[test]
#[ignore = "needs root"]
fn resource_usage_levels_off_on_a_small_disk() {
    let rounds = std::env::var("ROSTER_ENDURANCE_ROUNDS").map_or(ROUNDS, |text| text.parse().expect("a number"));
    let mut cluster = Cluster::start_on_a_small_disk("agent", "96m");
    cluster.stop_agent();
    cluster.start_agent_with(&["--log-retention-size=32m".to_owned()]);
    let context = tempfile::tempdir().expect("a directory");
    let mut samples = Vec::new();
    for round in 0..rounds {
        cluster.ok(&["apply", "--detach", &cluster.spec(CRASH_LOOP).to_string_lossy()]);
        wait::until("the restarts", || {
            let restarts: u64 = cluster.tasks().iter().filter_map(|task| task["restarts"].as_u64()).sum();
            if restarts >= RESTARTS_PER_ROUND { Ok(()) } else { Err(restarts) }
        });
        cluster.ok(&["rm", "crash"]);
        let dockerfile =
            format!("FROM roster-hello\nRUN echo {round} > /version && head -c 5000000 /dev/zero > /large\n");
        fs::write(context.path().join("Dockerfile"), dockerfile).expect("the directory is writable");
        cluster.apply(&format!(
            "name: shop\nservices:\n  web: {{build: '{}', init: true, command: [sleep, '1000'], \
             deploy: {{update_config: {{monitor: 0s}}}}}}\n",
            context.path().display()
        ));
        for _ in 0..ONE_OFFS_PER_ROUND {
            cluster.ok(&["run", "shop/web", "true"]);
        }
        samples.push(usage(&cluster));
        println!("round {round}: {:?}", samples[round]);
    }
    let (third_quarter, last_quarter) = samples[rounds / 2..].split_at(rounds / 4);
    for (index, (name, _)) in samples[0].iter().enumerate() {
        let [before, after] = [third_quarter, last_quarter]
            .map(|part| part.iter().map(|sample| sample[index].1).max().expect("at least four rounds"));
        assert!(after * 100 <= before * (100 + TOLERANCE_PERCENT), "{name} rose from {before} to {after}");
    }
    cluster.down();
}

fn usage(cluster: &Cluster) -> [(&'static str, u64); 5] {
    let [controller, agent] = [cluster.controller_pid(), cluster.agent_pid()].map(|pid| pid.expect("it has started"));
    let descriptors = |pid: u32| fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").count() as u64;
    let memory = |pid: u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("it runs");
        line.trim_end_matches("kB").trim().parse().expect("a number")
    };
    let disk = statvfs(&cluster.path("agent")).expect("the disk is mounted");
    [
        ("controller KiB", memory(controller)),
        ("agent KiB", memory(agent)),
        ("controller descriptors", descriptors(controller)),
        ("agent descriptors", descriptors(agent)),
        ("disk blocks", disk.blocks() - disk.blocks_free()),
    ]
}
