//! The stack `habits`, whose `pre_start` step and seeder each add a line to a volume. It goes through Compose's `up`
//! and `down`.

use std::fs;

use roster_tests::{drive::Rctl, lab::cluster::TestCluster};

use super::commands::{retry, stacks, until_listed};

const FILE: &str = "
name: habits
services:
  app:
    image: roster-hello
    init: true
    volumes: ['data:/data']
    pre_start: [{command: [sh, -c, 'echo migrated >> /data/log']}]
    deploy: {update_config: {monitor: 1s}}
  seed:
    image: roster-hello
    command: [sh, -c, 'echo seeded >> /data/seeds']
    volumes: ['data:/data']
volumes: {data: {}}
";

/// The step and the seeder run once for each deployment, and only `down -v` removes the volume.
pub(super) fn run(cluster: &TestCluster) {
    let path = cluster.spec_file().with_file_name("habits.yaml");
    fs::write(&path, FILE).unwrap();
    let file = path.to_string_lossy();
    for (deployments, flags) in [(1, &[][..]), (2, &["-v"])] {
        for _ in 0..2 {
            retry(cluster, &["-f", &file, "up", "-d", "--scale", "app=1"]);
            assert_eq!(cluster.ok(&["exec", "habits/app", "cat", "/data/log"]), "migrated\n".repeat(deployments));
            until_listed(cluster, "the seeder to finish", &["services", "habits"], |services| {
                services.iter().any(|service| service["service"] == "seed" && service["state"] == "finished")
            });
            assert_eq!(cluster.ok(&["exec", "habits/app", "cat", "/data/seeds"]), "seeded\n".repeat(deployments));
        }
        retry(cluster, &[&["down", "-f", &file], flags].concat());
        assert!(!stacks(cluster).contains("habits"));
    }
    assert!(!cluster.ok(&["volume", "ls", "-q"]).contains("habits"));
}
