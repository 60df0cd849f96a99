//! The harness of the system tests: the real binaries on the real kernel. Each test has its own network namespace,
//! cgroup parent and directories, so tests can run in parallel and next to a real installation.
//! Their names contain `roster_util::testing::unique_id`, by which `tests/isolate` cleans up after an interruption.
//!
//! [`cluster::Cluster`] starts one controller and one agent, and [`lab::cluster::TestCluster`] several controllers and
//! many hosts. Both remove everything on drop, even if the test failed. Tests [drive](drive::Rctl) them through
//! `rctl`, as a user would. [`lab`] also implements `deploy/lab`.
//!
//! The tests are in `tests/`: `node` (one host), `cluster` (several hosts) and `packaging`, which need root, and
//! `layout`. The scripts `tests/upgrade` and `tests/vm` run `upgrade` and `machines`. `CONTRIBUTING.md` has the tiers.
//!
//! Deliberately absent: sleeps. [`wait`] polls a predicate until a deadline and reports the last value that it saw.

pub mod clients;
pub mod cluster;
pub mod docker_api;
pub mod dockerd;
pub mod drive;
pub mod experiment;
pub mod heartbeat;
pub mod lab;
pub mod leftovers;
pub mod names;
pub mod netns;
pub mod processes;
pub mod rng;
pub mod slow_registry;
pub mod stand_in_images;
pub mod tmpfs;
pub mod ui;
pub mod wait;
