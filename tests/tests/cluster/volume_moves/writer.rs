//! A service that appends consecutive numbers to a file in its volume, and acknowledges each in a directory that all
//! hosts of the lab share. Lost data, or a second writer with a copy of the data, makes it acknowledge a number twice.

use std::fs;

use roster_tests::{
    drive::{Rctl, is_running},
    lab::cluster::TestCluster,
    wait,
};
use tempfile::TempDir;

use crate::node;

pub(super) const VOLUME: &str = "shop_data";

const SPEC: &str = "name: shop
services:
  db:
    image: roster-hello
    network_mode: none
    stop_grace_period: 2m
    command:
      - sh
      - -c
      - |
        trap 'touch /stopping /shared/stopping' TERM
        touch /data/log
        n=$$(wc -l < /data/log)
        while [ ! -e /stopping ] || [ -e /shared/hold ]; do
          n=$$((n + 1))
          echo $$n >> /data/log && echo $$n >> /shared/acknowledged
          sleep 0.05
        done
    volumes: ['data:/data', {type: bind, source: SHARED, target: /shared, x-pin: false}]
volumes: {data: {}}
";

pub(super) struct Writer(TempDir);

impl Writer {
    /// Needs three hosts.
    pub(super) fn start_on_h2(cluster: &TestCluster) -> Self {
        let writer = Self(TempDir::with_prefix("roster-test-writer-").unwrap());
        cluster.ok(&["node", "pause", "h1", "h3"]);
        cluster.apply(&SPEC.replace("SHARED", &writer.0.path().to_string_lossy()));
        cluster.ok(&["node", "activate", "h1", "h3"]);
        writer.assert_complete_on(cluster, "h2");
        writer
    }

    /// Makes it keep writing after SIGTERM, until [`release_stop`](Self::release_stop).
    pub(super) fn hold_stop(&self) {
        fs::write(self.0.path().join("hold"), "").unwrap();
        _ = fs::remove_file(self.0.path().join("stopping"));
    }

    pub(super) fn until_stopping(&self) {
        wait::until("the writer to get SIGTERM", || fs::metadata(self.0.path().join("stopping")));
    }

    pub(super) fn release_stop(&self) {
        fs::remove_file(self.0.path().join("hold")).unwrap();
    }

    fn acknowledged(&self) -> Vec<usize> {
        numbers(&fs::read_to_string(self.0.path().join("acknowledged")).unwrap_or_default())
    }

    /// Waits until it writes on `host`, and asserts that the volume has every acknowledged number.
    #[track_caller]
    pub(super) fn assert_complete_on(&self, cluster: &TestCluster, host: &str) {
        cluster.until_tasks(&format!("the writer to run on {host}"), 1, |task| is_running(task) && node(task) == host);
        let before = self.acknowledged().len();
        let acknowledged =
            wait::until("a write", || Some(self.acknowledged()).filter(|it| it.len() > before).ok_or(()));
        assert!(acknowledged.is_sorted_by(|a, b| a < b), "a number was acknowledged twice: {acknowledged:?}");
        let stored = numbers(&cluster.ok(&["exec", "db", "cat", "/data/log"]));
        assert!(stored.iter().copied().eq(1..=stored.len()) && stored.last() >= acknowledged.last(), "{stored:?}");
    }
}

/// Ignores a last line that is still being written.
fn numbers(text: &str) -> Vec<usize> {
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(|line| line.parse().unwrap()).collect()
}
