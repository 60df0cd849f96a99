//! The workload and the measurements, which are the same for every system. They use only the sandbox's process list,
//! its cgroup, and the service's port.

use std::{
    collections::BTreeSet,
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    time::ClockId,
    unistd::Pid,
};
use roster_tests::{
    netns::Netns,
    processes::{ProcessCounter, TIMEOUT, sleepers},
};
use serde::{Deserialize, Serialize};

use super::{
    deployment::{Deployment, FIRST_PORT},
    sandbox::{ADDRESS, Result},
    selection::Selection,
    systems::{self, System},
};
use crate::{
    service::{Client, poll_interval, script},
    weight,
};

const ROUNDS_WITH_ONE: usize = 5;
const ROUNDS_WITH_MANY: usize = 3;
/// A system has finished its previous work when it uses less than this percentage of a CPU.
const QUIET: f64 = 20.0;
const QUIET_PERIOD: Duration = Duration::from_millis(500);
const IDLE_PERIOD: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
pub struct Workload<'a> {
    /// The size of the large service.
    pub replicas: usize,
    /// An upper limit.
    pub rounds: u16,
    pub cases: Selection<'a>,
}

/// Milliseconds for each round, from before the system's CLI starts or from the SIGKILL.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Times {
    /// Until the process list shows that all servers listen.
    pub listens: Vec<f64>,
    /// Until all have responded through the load-balanced port. Empty for a system without one.
    pub answers: Vec<f64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Samples {
    pub first: Times,
    pub one: Times,
    pub recovery: Times,
    pub many: Times,
    pub many_cpu: Vec<f64>,
    pub idle_cpu: f64,
    pub pss: f64,
    pub anonymous: f64,
}

pub(super) fn measure(system: System, workload: Workload<'_>) -> Result<Samples> {
    let mut samples = Samples::default();
    let mut service = Service { system, port: FIRST_PORT };
    // This replica stays, so that no system has to set up its network again in each round.
    service.create(1, &mut samples.first)?;
    settle(usize::MAX)?;
    let processes = system_processes()?.len();

    // Each round has a new service, so that every kill is a first failure and no backoff applies.
    let rounds = ROUNDS_WITH_ONE.min(workload.rounds.into());
    for round in 0..rounds {
        service.port += 1;
        service.create(1, &mut samples.one)?;
        // The start must be complete, and the kills must not be in phase with a system that polls every second.
        sleep(Duration::from_secs_f64(1.1 + round as f64 / rounds as f64));
        service.kill(&mut samples.recovery)?;
        service.remove(processes)?;
    }
    for round in 0..ROUNDS_WITH_MANY.min(workload.rounds.into()) {
        if round > 0 {
            service.remove(processes)?;
        }
        service.port += 1;
        let before = cpu_seconds()?;
        service.create(workload.replicas, &mut samples.many)?;
        samples.many_cpu.push(cpu_seconds()? - before);
    }
    sleep(IDLE_PERIOD);
    samples.idle_cpu = cpu_percent(IDLE_PERIOD)?;
    let pids = system_processes()?;
    Ok(Samples { pss: weight::total(&pids, "Pss"), anonymous: weight::total(&pids, "Anonymous"), ..samples })
}

struct Service {
    system: System,
    port: u16,
}

impl Service {
    fn create(&self, replicas: usize, times: &mut Times) -> Result<()> {
        let service = Deployment::new(self.port, replicas, &script(&self.port.to_string()));
        let command = Deployment { is_immediate: true, ..service }.submit_command(self.system)?;
        let status = self.time(replicas, times, || systems::spawn(command))?.wait()?;
        if status.success() { Ok(()) } else { Err(format!("cannot create a service: {status}").into()) }
    }

    fn kill(&self, times: &mut Times) -> Result<()> {
        let pid = *self.replicas().first().ok_or("no replica runs")?;
        self.time(1, times, || Ok(kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL)?))
    }

    fn remove(&self, remaining_processes: usize) -> Result<()> {
        self.system.remove(self.port)?;
        until("the replicas to exit", || Ok(self.replicas().is_empty()))?;
        settle(remaining_processes)
    }

    fn replicas(&self) -> BTreeSet<u32> {
        sleepers(&self.port.to_string())
    }

    /// Records the time from `action` until `count` new replicas are there.
    fn time<T>(&self, count: usize, times: &mut Times, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let mut client = Client::at(&Netns::of(std::process::id())?, (ADDRESS, self.port).into());
        let (counter, old) = (ProcessCounter::new(&self.port.to_string()), self.replicas());
        let began = Instant::now();
        let result = action()?;
        until("the replicas to listen", || Ok(counter.count().difference(&old).count() >= count))?;
        times.listens.push(began.elapsed().as_secs_f64() * 1e3);
        if self.system.has_port() {
            client.wait_for_new(count)?;
            times.answers.push(began.elapsed().as_secs_f64() * 1e3);
        }
        Ok(result)
    }
}

/// Waits until the system is quiet and has at most this many processes, so that no round pays for another.
fn settle(processes: usize) -> Result<()> {
    until("shims and loggers to exit", || Ok(system_processes()?.len() <= processes))?;
    until("the system to be idle", || Ok(cpu_percent(QUIET_PERIOD)? < QUIET))
}

pub(super) fn until(what: &str, is_done: impl Fn() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !is_done()? {
        if began.elapsed() > TIMEOUT {
            return Err(format!("waited {TIMEOUT:?} for {what}").into());
        }
        sleep(poll_interval(began));
    }
    Ok(())
}

/// The daemons, shims and loggers: everything except the containers' programs, PID 1 and the observer.
fn system_processes() -> Result<Vec<u32>> {
    let pids = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_system = |pid: &u32| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline"));
        line.is_ok_and(|line| !matches!(line.split('\0').next(), Some("" | "sh" | "sleep" | "httpd")))
    };
    Ok(pids.filter(|pid| *pid != std::process::id()).filter(is_system).collect())
}

/// The CPU time of the system, its CLI and its containers, without the observer and kernel threads.
fn cpu_seconds() -> Result<f64> {
    let read = |file| fs::read_to_string(format!("/sys/fs/cgroup/{file}"));
    let total = match read("cpuacct/cpuacct.usage").or_else(|_| read("cpu,cpuacct/cpuacct.usage")) {
        Ok(nanoseconds) => nanoseconds.trim().parse::<f64>()? / 1e9,
        Err(_) => read("cpu.stat")?.split_whitespace().nth(1).ok_or("cpu.stat is empty")?.parse::<f64>()? / 1e6,
    };
    Ok(total - Duration::from(ClockId::CLOCK_PROCESS_CPUTIME_ID.now()?).as_secs_f64())
}

fn cpu_percent(period: Duration) -> Result<f64> {
    let (before, began) = (cpu_seconds()?, Instant::now());
    sleep(period);
    Ok((cpu_seconds()? - before) / began.elapsed().as_secs_f64() * 100.0)
}
