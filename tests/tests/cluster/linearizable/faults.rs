//! Faults for the controllers, one at a time, most often for the leader.

use std::{
    thread,
    time::{Duration, Instant},
};

use nix::sys::signal::Signal;
use roster_tests::{
    lab::{Cut, Daemon, cluster::TestCluster},
    rng::Rng,
};

#[derive(Debug)]
enum Fault {
    Killed(String),
    /// Kills the whole host, which loses its state in memory.
    PowerCut(String),
    /// SIGSTOP: the controller later resumes as if no time had passed, and may believe that it is still the leader.
    Stopped(String),
    CutFromAll(String),
    CutBetween(String, String),
}

impl Fault {
    fn roll(rng: &mut Rng, cluster: &TestCluster) -> Self {
        let names: Vec<String> = cluster.lab.controllers().map(|host| host.name.clone()).collect();
        let victim = if rng.roll(3) > 0 { cluster.leader() } else { rng.pick(&names).clone() };
        match rng.roll(6) {
            0 | 1 => Self::Killed(victim),
            2 => Self::PowerCut(victim),
            3 => Self::Stopped(victim),
            4 => Self::CutFromAll(victim),
            _ => {
                let others: Vec<&String> = names.iter().filter(|name| **name != victim).collect();
                Self::CutBetween(victim, (*rng.pick(&others)).clone())
            }
        }
    }

    fn begin(&self, cluster: &TestCluster) {
        match self {
            Self::Killed(host) => cluster.signal(host, Daemon::Controller, Signal::SIGKILL),
            Self::PowerCut(host) => cluster.kill(host),
            Self::Stopped(host) => cluster.signal(host, Daemon::Controller, Signal::SIGSTOP),
            Self::CutFromAll(host) => cluster.done(cluster.lab.cut(&Cut::FromAll(host.clone()))),
            Self::CutBetween(host, other) => cluster.cut_between(host, other),
        }
    }

    fn end(&self, cluster: &TestCluster) {
        match self {
            Self::Killed(host) => cluster.start_daemon(host, Daemon::Controller),
            Self::PowerCut(host) => {
                cluster.done(cluster.lab.switch_on(cluster.host(host)));
                cluster.start_daemon(host, Daemon::Controller);
            }
            Self::Stopped(host) => cluster.signal(host, Daemon::Controller, Signal::SIGCONT),
            Self::CutFromAll(_) | Self::CutBetween(..) => cluster.heal(),
        }
    }
}

/// Injects random faults for `length`. All controllers are healthy afterwards.
pub(crate) fn inject_faults(cluster: &TestCluster, rng: &mut Rng, length: Duration) {
    let began = Instant::now();
    while began.elapsed() < length {
        let fault = Fault::roll(rng, cluster);
        // Some faults end before they are detected, and others outlast an election and its aftermath.
        let lasting = Duration::from_millis(100 * (1 + rng.roll(25) as u64));
        eprintln!("{:6.1} s  {fault:?} for {lasting:?}", began.elapsed().as_secs_f64());
        fault.begin(cluster);
        thread::sleep(lasting);
        fault.end(cluster);
        // Sometimes the next fault starts before the cluster has recovered from this one.
        thread::sleep(Duration::from_millis(100 * rng.roll(10) as u64));
    }
}
