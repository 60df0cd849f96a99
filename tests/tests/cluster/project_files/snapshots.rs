//! `x-snapshots` at the top of a file covers the project's stored directories.

use roster_tests::{drive::Rctl, wait};

use super::{SLEEPER, Site, git_init, write};

#[test]
#[ignore = "needs root"]
fn a_rollback_returns_the_stored_directories_that_are_not_exempt() {
    let site = Site::new(|_| {});
    let compose = |version: u32| {
        format!(
            "x-snapshots: 1h
services:
  db:
    {{{SLEEPER}, environment: {{VERSION: {version}}},
     volumes: ['./data:/data', {{type: bind, source: ./cache, target: /cache, x-snapshots: false}}]}}
"
        )
    };
    write(&site.checkout(), &[("compose.yaml", &compose(1))]);
    git_init(&site.checkout());
    site.apply();
    site.shell("db", "echo good | tee /data/rows /cache/rows");
    wait::until("the node to report the writes", || {
        let volumes = site.cluster.json(&["volume", "ls", "-o", "json"]);
        if volumes.iter().any(|volume| volume["as_sent"] == true) { Err(volumes) } else { Ok(()) }
    });
    write(&site.checkout(), &[("compose.yaml", &compose(2))]);
    site.apply();
    site.shell("db", "echo bad | tee /data/rows /cache/rows");
    site.ok(&["rollback", "--data", "--yes", "--settle=1s"]);
    assert_eq!(site.shell("db", "cat /data/rows /cache/rows"), "good\nbad\n");
    site.cluster.down();
}
