//! Faults for the controllers, one at a time, most often for the leader.

use std::{
    thread,
    time::{Duration, Instant},
};

use nix::sys::signal::Signal;
use roster_tests::{
    lab::{Cut, Daemon, trial::TestCluster},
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
    fn roll(dice: &mut Rng, trial: &TestCluster) -> Self {
        let names: Vec<String> = trial.lab.controllers().map(|host| host.name.clone()).collect();
        let victim = if dice.roll(3) > 0 { trial.leader() } else { dice.pick(&names).clone() };
        match dice.roll(6) {
            0 | 1 => Self::Killed(victim),
            2 => Self::PowerCut(victim),
            3 => Self::Stopped(victim),
            4 => Self::CutFromAll(victim),
            _ => {
                let others: Vec<&String> = names.iter().filter(|name| **name != victim).collect();
                Self::CutBetween(victim, (*dice.pick(&others)).clone())
            }
        }
    }

    fn begin(&self, trial: &TestCluster) {
        match self {
            Self::Killed(host) => trial.signal(host, Daemon::Controller, Signal::SIGKILL),
            Self::PowerCut(host) => trial.kill(host),
            Self::Stopped(host) => trial.signal(host, Daemon::Controller, Signal::SIGSTOP),
            Self::CutFromAll(host) => trial.done(trial.lab.cut(&Cut::FromAll(host.clone()))),
            Self::CutBetween(host, other) => trial.cut_between(host, other),
        }
    }

    fn end(&self, trial: &TestCluster) {
        match self {
            Self::Killed(host) => trial.start_daemon(host, Daemon::Controller),
            Self::PowerCut(host) => {
                trial.done(trial.lab.switch_on(trial.host(host)));
                trial.start_daemon(host, Daemon::Controller);
            }
            Self::Stopped(host) => trial.signal(host, Daemon::Controller, Signal::SIGCONT),
            Self::CutFromAll(_) | Self::CutBetween(..) => trial.heal(),
        }
    }
}

/// Injects random faults for `length`. All controllers are healthy afterwards.
pub(crate) fn inject_faults(trial: &TestCluster, dice: &mut Rng, length: Duration) {
    let began = Instant::now();
    while began.elapsed() < length {
        let fault = Fault::roll(dice, trial);
        // Some faults end before they are detected, and others outlast an election and its aftermath.
        let lasting = Duration::from_millis(100 * (1 + dice.roll(25) as u64));
        eprintln!("{:6.1} s  {fault:?} for {lasting:?}", began.elapsed().as_secs_f64());
        fault.begin(trial);
        thread::sleep(lasting);
        fault.end(trial);
        // Sometimes the next fault starts before the cluster has recovered from this one.
        thread::sleep(Duration::from_millis(100 * dice.roll(10) as u64));
    }
}
