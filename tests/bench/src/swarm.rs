//! The system for comparison: Docker Swarm on a private dockerd.
//!
//! Services are on an overlay network. Times end when the processes run, because Swarm's published ports need IPVS.

use std::time::{Duration, Instant};

pub use roster_tests::dockerd::is_installed;
use roster_tests::{
    dockerd::Dockerd,
    processes::{ProcessCounter, wait_for, wait_for_count},
};

use super::{kill_to_replacement, median_of, service::script, sick_to_replacement};

const OVERLAY: &str = "bench";

#[derive(Debug)]
pub struct Swarm {
    docker: Dockerd,
    /// The image ID, because with a tag Swarm contacts a registry for every task.
    image: String,
}

impl Swarm {
    pub fn start() -> Result<Self, String> {
        let mut swarm = Self { docker: Dockerd::start()?, image: String::new() };
        swarm.docker(&["swarm", "init", "--advertise-addr=127.0.0.1", "--listen-addr=127.0.0.1:2377"])?;
        swarm.docker(&["network", "create", "--driver=overlay", "--subnet=10.201.0.0/16", OVERLAY])?;
        swarm.docker.load_hello()?;
        let id = swarm.docker(&["image", "inspect", "--format={{.Id}}", "roster-hello"])?;
        swarm.image = id.trim().to_owned();
        Ok(swarm)
    }

    fn docker(&self, arguments: &[&str]) -> Result<String, String> {
        self.docker.call(arguments)
    }

    fn create(&self, marker: &str, replicas: usize, extra: &[&str]) -> Result<(), String> {
        let replicas = format!("--replicas={replicas}");
        let network = format!("--network={OVERLAY}");
        let fixed = [
            "service",
            "create",
            "--detach",
            "--name=s",
            &network,
            "--no-resolve-image",
            "--restart-delay=0s",
            "--stop-grace-period=0s",
            &replicas,
        ];
        self.docker(&[&fixed, extra, &[self.image.as_str(), "sh", "-c", &script(marker)]].concat()).map(drop)
    }

    fn remove(&self, marker: &str) -> Result<(), String> {
        self.docker(&["service", "rm", "s"])?;
        wait_for_count(marker, 0)?;
        wait_for(|| self.docker(&["ps", "--all", "--quiet"]).ok().filter(|ids| ids.trim().is_empty()))
            .map(drop)
            .ok_or_else(|| "containers are left over".to_owned())
    }

    pub fn create_to_running(&self, marker: &str, replicas: usize) -> Result<f64, String> {
        let counter = ProcessCounter::new(marker);
        let began = Instant::now();
        self.create(marker, replicas, &[])?;
        counter.wait_for(replicas)?;
        let took = began.elapsed().as_secs_f64();
        self.remove(marker)?;
        Ok(took)
    }

    /// Swarm's counterpart of [`roster::update`](super::roster::update).
    pub fn update(
        &self,
        [old, new]: [&str; 2],
        (replicas, parallelism, order): (usize, usize, &str),
    ) -> Result<f64, String> {
        let settings = [format!("--update-parallelism={parallelism}"), format!("--update-order={order}")];
        self.create(old, replicas, &settings.each_ref().map(String::as_str))?;
        wait_for_count(old, replicas)?;
        let census = ProcessCounter::new(new);
        let began = Instant::now();
        let arguments = format!("--args=sh -c '{}'", script(new));
        self.docker(&["service", "update", "--detach", "--no-resolve-image", &arguments, "s"])?;
        census.wait_for(replicas)?;
        wait_for_count(old, 0)?;
        let took = began.elapsed().as_secs_f64();
        self.remove(new)?;
        Ok(took)
    }

    pub fn scale(&self, marker: &str, from: usize, to: usize) -> Result<f64, String> {
        self.with_running(marker, from, || {
            let counter = ProcessCounter::new(marker);
            let began = Instant::now();
            self.docker(&["service", "scale", "--detach", &format!("s={to}")])?;
            counter.wait_for(to)?;
            Ok(began.elapsed().as_secs_f64())
        })
    }

    pub fn restart(&self, marker: &str, rounds: usize) -> Result<f64, String> {
        self.with_running(marker, 1, || {
            median_of(rounds, || {
                // A process runs before Swarm has finished starting its task, which must not count as recovery time.
                std::thread::sleep(Duration::from_secs(1));
                Ok(kill_to_replacement(marker)?.seconds)
            })
        })
    }

    pub fn health(&self, marker: &str, flag: &std::path::Path, rounds: usize) -> Result<f64, String> {
        let directory = flag.parent().ok_or("the flag lies in a folder")?;
        let mount = format!("--mount=type=bind,source={},target=/flags,readonly", directory.display());
        let check = [&mount, "--health-cmd=test ! -e /flags/sick", "--health-interval=1s", "--health-retries=1"];
        self.create(marker, 1, &check)?;
        let is_healthy = || self.docker(&["ps"]).is_ok_and(|text| text.contains("(healthy)"));
        let took = median_of(rounds, || sick_to_replacement(marker, flag, is_healthy));
        self.remove(marker)?;
        took
    }

    /// dockerd and the containerd it started.
    pub fn daemons(&self) -> Vec<u32> {
        let mut pids = vec![self.docker.pid()];
        pids.extend(super::weight::named("containerd"));
        pids
    }

    pub fn with_running<T>(
        &self,
        marker: &str,
        replicas: usize,
        measure: impl FnOnce() -> Result<T, String>,
    ) -> Result<T, String> {
        self.create(marker, replicas, &[])?;
        wait_for_count(marker, replicas)?;
        let measured = measure()?;
        self.remove(marker)?;
        Ok(measured)
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        // Whatever cannot be removed cleanly is removed with dockerd.
        let _ = self.docker(&["swarm", "leave", "--force"]);
    }
}
