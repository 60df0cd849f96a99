//! Failures of hosts, daemons, containers and the network, while a client applies stacks.

use std::{collections::BTreeMap, fs, sync::mpsc, thread, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::{
    drive::Rctl,
    lab::{Cut, Daemon, Host, Slowness, cluster::TestCluster},
    rng::Rng,
};

use super::{
    commands::TIMEOUT,
    observer::{container_pids, in_background},
};
use crate::sleepers;

pub(super) const STACK_PREFIX: &str = "written-";
/// A node is Down after 6 s: longer than a busy machine stalls, and shorter than half of the faults.
pub(super) const HEARTBEAT: &str = "2s";

#[derive(Debug)]
enum Fault {
    PowerCut,
    Kill(Daemon),
    FreezeController,
    Partition(Cut),
    PacketLoss,
    /// Kills the container process with this index, modulo their number on all hosts.
    KillProcess(usize),
}

impl Fault {
    /// Returns a host and its fault.
    fn random<'a>(cluster: &'a TestCluster, rng: &mut Rng) -> (&'a str, Self) {
        let host = rng.pick(&cluster.lab.hosts).name.as_str();
        let controller = *rng.pick(&cluster.lab.controllers().collect::<Vec<_>>());
        let others: Vec<&Host> = cluster.lab.hosts.iter().filter(|other| other.name != host).collect();
        match rng.roll(9) {
            0 => (host, Self::PowerCut),
            1 => (host, Self::Kill(Daemon::Agent)),
            2 | 3 => (&controller.name, Self::Kill(Daemon::Controller)),
            4 => (&controller.name, Self::FreezeController),
            5 => (host, Self::Partition(Cut::FromAll(host.to_owned()))),
            6 => (host, Self::Partition(Cut::Between(host.to_owned(), rng.pick(&others).name.clone()))),
            7 => (host, Self::PacketLoss),
            _ => (host, Self::KillProcess(rng.roll(1000))),
        }
    }

    fn inject(&self, cluster: &TestCluster, host: &str) {
        match self {
            Self::PowerCut => cluster.kill(host),
            Self::Kill(daemon) => cluster.signal(host, *daemon, Signal::SIGKILL),
            Self::FreezeController => cluster.signal(host, Daemon::Controller, Signal::SIGSTOP),
            Self::Partition(cut) => cluster.done(cluster.lab.cut(cut)),
            Self::PacketLoss => {
                let slowness = Slowness { delay: None, rate: None, loss: Some(20) };
                cluster.done(cluster.lab.slow(cluster.host(host), &slowness));
            }
            Self::KillProcess(index) => {
                if let Some(pid) = container_pids(cluster).iter().cycle().nth(*index) {
                    // The process may have exited already.
                    _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
                }
            }
        }
    }

    fn repair(&self, cluster: &TestCluster, host: &str) {
        match self {
            Self::PowerCut | Self::Kill(_) => cluster.start(host),
            Self::FreezeController => cluster.signal(host, Daemon::Controller, Signal::SIGCONT),
            Self::Partition(_) | Self::PacketLoss => cluster.heal(),
            Self::KillProcess(_) => {}
        }
    }
}

/// Injects one or two faults, and repairs them after a random time. Does not wait for the cluster to recover.
pub(super) fn inject_and_repair(cluster: &TestCluster, rng: &mut Rng) {
    // One fault per host, because a host that is off cannot have another.
    let faults: BTreeMap<_, _> = (0..=rng.roll(2)).map(|_| Fault::random(cluster, rng)).collect();
    let duration = Duration::from_secs(1 + rng.roll(12) as u64);
    eprintln!("    {faults:?} for {duration:?}");
    faults.iter().for_each(|(host, fault)| fault.inject(cluster, host));
    thread::sleep(duration);
    faults.iter().for_each(|(host, fault)| fault.repair(cluster, host));
}

/// Applies one empty stack after another during `work`, and returns those that were acknowledged.
pub(super) fn apply_stacks_during(cluster: &TestCluster, work: impl FnOnce()) -> Vec<String> {
    let file = cluster.spec_file().with_file_name("written.yaml");
    let (sender, receiver) = mpsc::channel();
    let mut number = 0;
    let apply = || {
        number += 1;
        let stack = format!("{STACK_PREFIX}{number}");
        fs::write(&file, sleepers(&stack, 0)).unwrap();
        if cluster.rctl(&["apply", "--detach", "--quiet", &file.to_string_lossy()]).code == 0 {
            sender.send(stack).unwrap();
        }
    };
    let mut acknowledged = Vec::new();
    in_background(Duration::from_millis(100), apply, || {
        work();
        acknowledged.push(receiver.recv_timeout(TIMEOUT).expect("at least one apply is acknowledged"));
    });
    acknowledged.extend(receiver.try_iter());
    acknowledged
}
