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

pub(crate) const VOLUME: &str = "shop_data";

const SPEC: &str = "name: shop
services:
  SERVICE:
    image: roster-hello
    network_mode: none
    stop_grace_period: 2m
    command:
      - sh
      - -c
      - |
        trap ': > /stopping; : > /shared/stopping' TERM
        touch /data/log
        n=$$(wc -l < /data/log) || exit
        while [ ! -e /stopping ] || [ -e /shared/hold ]; do
          n=$$((n + 1))
          echo $$n >> /data/log && echo $$n >> /shared/acknowledged
          sleep 0.05
        done
    volumes: ['data:/data', {type: bind, source: SHARED, target: /shared, x-pin: false}]
volumes: {data: {}}
";

pub(crate) struct Writer(TempDir);

impl Writer {
    pub(crate) fn new() -> Self {
        Self(TempDir::with_prefix("roster-test-writer-").unwrap())
    }

    pub(crate) fn spec(&self, service: &str) -> String {
        SPEC.replace("SERVICE", service).replace("SHARED", &self.shared_directory())
    }

    pub(crate) fn shared_directory(&self) -> String {
        self.0.path().to_string_lossy().into_owned()
    }

    /// Needs three hosts.
    pub(crate) fn start_on_h2(cluster: &TestCluster) -> Self {
        let writer = Self::new();
        cluster.ok(&["node", "pause", "h1", "h3"]);
        cluster.apply(&writer.spec("db"));
        cluster.ok(&["node", "activate", "h1", "h3"]);
        writer.assert_complete_on(cluster, "h2");
        writer
    }

    /// Makes it keep writing after SIGTERM, until [`release_stop`](Self::release_stop).
    pub(crate) fn hold_stop(&self) {
        fs::write(self.0.path().join("hold"), "").unwrap();
        _ = fs::remove_file(self.0.path().join("stopping"));
    }

    pub(crate) fn until_stopping(&self) {
        wait::until("the writer to get SIGTERM", || fs::metadata(self.0.path().join("stopping")));
    }

    pub(crate) fn release_stop(&self) {
        fs::remove_file(self.0.path().join("hold")).unwrap();
    }

    fn acknowledged(&self) -> Vec<usize> {
        numbers(&fs::read_to_string(self.0.path().join("acknowledged")).unwrap_or_default())
    }

    /// Waits until it writes on `host`, and asserts that the volume has every acknowledged number.
    #[track_caller]
    pub(crate) fn assert_complete_on(&self, cluster: &TestCluster, host: &str) {
        cluster.until_tasks(&format!("the writer to run on {host}"), 1, |task| is_running(task) && node(task) == host);
        self.assert_complete(|| cluster.ok(&["exec", "db", "cat", "/data/log"]));
    }

    /// Waits for `count` more writes, and returns all acknowledged numbers.
    #[track_caller]
    pub(crate) fn until_written(&self, count: usize) -> Vec<usize> {
        let wanted = self.acknowledged().len() + count;
        wait::until("a write", || Some(self.acknowledged()).filter(|it| it.len() >= wanted).ok_or(()))
    }

    /// Waits for a write, and asserts that the volume's file `log` has every acknowledged number.
    #[track_caller]
    pub(crate) fn assert_complete(&self, read_log: impl FnOnce() -> String) {
        let acknowledged = self.until_written(1);
        assert!(acknowledged.is_sorted_by(|a, b| a < b), "a number was acknowledged twice: {acknowledged:?}");
        let stored = numbers(&read_log());
        assert!(stored.iter().copied().eq(1..=stored.len()) && stored.last() >= acknowledged.last(), "{stored:?}");
    }
}

/// Ignores a last line that is still being written.
fn numbers(text: &str) -> Vec<usize> {
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(|line| line.parse().unwrap()).collect()
}
