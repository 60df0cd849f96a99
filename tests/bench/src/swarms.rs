//! Docker Swarm on several hosts: one dockerd on each host of a lab, all in one swarm.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    net::Ipv4Addr,
    process::{Child, Command, Stdio},
};

use roster_tests::{
    cluster::repository,
    lab::{Host, cluster::TestCluster},
    netns::Netns,
    processes::{run, sleepers, wait_for, wait_for_count},
};

const PORT: u16 = 2377;
const OVERLAY: &str = "bench";
/// Timeout in seconds. A manager without a leader can take long to report that, so the client tries the others instead.
const ANSWER: &str = "2";
const ROLLOUT: &str = "900";

/// Whether Swarm can publish a port on all hosts, which needs IPVS. Prints a note if it cannot.
pub fn has_ingress() -> bool {
    let is_there = || std::path::Path::new("/proc/net/ip_vs").exists();
    let has = is_there() || (run(Command::new("modprobe").arg("ip_vs")).is_ok() && is_there());
    if !has {
        eprintln!("bench: this kernel has no IPVS, so Swarm's published ports are not compared with (tests/vm bench)");
    }
    has
}

#[derive(Debug)]
pub struct Swarms<'a> {
    cluster: &'a TestCluster,
    daemons: Vec<Option<Child>>,
    image: String,
    iptables: bool,
}

impl<'a> Swarms<'a> {
    /// The hosts that have a controller in the lab are managers.
    pub fn start(cluster: &'a TestCluster) -> Result<Self, String> {
        Self::with_iptables(cluster, false)
    }

    /// Docker uses iptables by default. Without it, Docker publishes no ports and containers have no outside access.
    pub fn with_iptables(cluster: &'a TestCluster, iptables: bool) -> Result<Self, String> {
        let mut swarms =
            Self { cluster, daemons: cluster.lab.hosts.iter().map(|_| None).collect(), image: String::new(), iptables };
        let archive = cluster.lab.place.data.join("hello.tar").display().to_string();
        run(Command::new(repository().join("deploy/hello/build")).arg(&archive))?;
        for number in 0..swarms.daemons.len() {
            swarms.start_daemon(number)?;
            swarms.docker(number, &["load", "--input", &archive])?;
        }
        let first = &cluster.lab.hosts[0];
        swarms.docker(0, &["swarm", "init", &advertise(first), &listen(first)])?;
        for (number, host) in cluster.lab.hosts.iter().enumerate().skip(1) {
            let role = if host.has_controller { "manager" } else { "worker" };
            let token = swarms.docker(0, &["swarm", "join-token", "--quiet", role])?;
            let to = format!("{}:{PORT}", first.address());
            swarms.docker(number, &["swarm", "join", "--token", token.trim(), &advertise(host), &listen(host), &to])?;
        }
        let id = swarms.docker(0, &["image", "inspect", "--format={{.Id}}", "roster-hello"])?;
        id.trim().clone_into(&mut swarms.image);
        Ok(swarms)
    }

    pub fn start_daemon(&mut self, number: usize) -> Result<(), String> {
        let host = &self.cluster.lab.hosts[number];
        let path = |name: &str| host.data.join("docker").join(name).display().to_string();
        fs::create_dir_all(path("")).map_err(|error| format!("a folder: {error}"))?;
        let log = File::options().create(true).append(true).open(path("log")).map_err(|error| error.to_string())?;
        let mut command = host.command("dockerd").map_err(|error| error.to_string())?;
        command
            .args(["--bridge=none", "--storage-driver=overlay2"])
            .arg(format!("--iptables={}", self.iptables))
            .arg(format!("--data-root={}", path("data")))
            .arg(format!("--exec-root={}", host.run.join("docker").display()))
            .arg(format!("--pidfile={}", host.run.join("docker.pid").display()))
            .arg(format!("--cgroup-parent=/{}", host.cgroup_parent))
            .arg(format!("--host=unix://{}", host.run.join("docker.sock").display()));
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        self.daemons[number] = Some(child.map_err(|error| format!("cannot start dockerd: {error}"))?);
        let answers = wait_for(|| self.docker(number, &["version"]).ok());
        answers.map(drop).ok_or_else(|| format!("dockerd on {} does not answer", host.name))
    }

    fn docker(&self, number: usize, arguments: &[&str]) -> Result<String, String> {
        run(self.docker_command("120", number).args(arguments))
    }

    fn docker_command(&self, seconds: &str, number: usize) -> Command {
        let socket = self.cluster.lab.hosts[number].run.join("docker.sock");
        let mut command = Command::new("timeout");
        command.args([seconds, "docker"]).env("DOCKER_HOST", format!("unix://{}", socket.display()));
        command
    }

    pub fn leader(&self) -> Result<usize, String> {
        let found = wait_for(|| {
            let managers = (0..self.daemons.len()).filter(|number| self.cluster.lab.hosts[*number].has_controller);
            managers.into_iter().find_map(|number| {
                let text = self.docker(number, &["node", "ls", "--format={{.Hostname}} {{.ManagerStatus}}"]).ok()?;
                let name = text.lines().find_map(|line| line.strip_suffix(" Leader"))?.to_owned();
                self.cluster.lab.hosts.iter().position(|host| host.name == name)
            })
        });
        found.ok_or_else(|| "Swarm has no leader".to_owned())
    }

    /// Whether every node is Ready and every manager is reachable.
    pub fn is_whole(&self) -> bool {
        let format = "--format={{.Status}} {{.ManagerStatus}}";
        let text = self.docker(0, &["node", "ls", format]).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines.len() == self.daemons.len()
            && lines.iter().all(|line| line.starts_with("Ready") && !line.contains("Unreachable"))
    }

    /// Kills dockerd and the containerd that it started.
    pub fn kill(&mut self, number: usize) -> Result<(), String> {
        let Some(mut child) = self.daemons[number].take() else { return Ok(()) };
        child.kill().map_err(|error| format!("kill dockerd: {error}"))?;
        child.wait().map_err(|error| format!("wait for dockerd: {error}"))?;
        let host: &Host = &self.cluster.lab.hosts[number];
        for process in host.processes().map_err(|error| error.to_string())? {
            if process.comm == "containerd" {
                run(Command::new("kill").args(["-KILL", &process.pid.to_string()]))?;
            }
        }
        Ok(())
    }

    /// Makes a change through any manager except `not_by`.
    pub fn write(&self, not_by: usize, value: &str) -> bool {
        let label = format!("--label-add=n={value}");
        let managers = (0..self.daemons.len()).filter(|number| self.cluster.lab.hosts[*number].has_controller);
        managers.filter(|number| *number != not_by).any(|number| {
            let mut command = self.docker_command(ANSWER, number);
            run(command.args(["service", "update", "--detach", &label, "s"])).is_ok()
        })
    }

    pub fn create(&self, marker: &str, replicas: usize) -> Result<BTreeSet<u32>, String> {
        let replicas_word = format!("--replicas={replicas}");
        let fixed = ["service", "create", "--detach", "--name=s", "--network=host", "--no-resolve-image"];
        let more = ["--restart-delay=0s", "--stop-grace-period=0s", &replicas_word, &self.image, "sleep", marker];
        self.docker(0, &[&fixed[..], &more].concat())?;
        wait_for_count(marker, replicas)
    }

    /// Starts a container on each host, all on one overlay network. Returns the PID and address of each.
    pub fn on_overlay(&self) -> Result<Vec<(u32, Ipv4Addr)>, String> {
        let create = ["network", "create", "--driver=overlay", "--attachable", "--subnet=10.201.0.0/16", OVERLAY];
        self.docker(0, &create)?;
        let start = |number: usize| {
            let network = format!("--network={OVERLAY}");
            let run = || self.docker(number, &["run", "--detach", &network, &self.image, "sleep", "inf"]);
            // Retry once: Docker times out after 20 s, which the first start can exceed on a slow machine.
            let id = run().or_else(|_| run())?;
            let format = "--format={{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
            let reported = self.docker(number, &["inspect", format, id.trim()])?;
            let found = reported.trim().split_once(' ');
            let found = found.and_then(|(pid, address)| Some((pid.parse().ok()?, address.parse().ok()?)));
            found.ok_or_else(|| format!("docker inspect says {reported:?}"))
        };
        (0..self.daemons.len()).map(start).collect()
    }

    /// Starts one replica on the last host, behind a port that all hosts publish. Returns its PID.
    pub fn behind_port(&self, port: u16) -> Result<u32, String> {
        let last = self.daemons.len() - 1;
        let (port, place) = (format!("--publish={port}:{port}"), &self.cluster.lab.hosts[last].name);
        self.serve("server", &[&port, &format!("--constraint=node.hostname=={place}")], &["sleep", "inf"])?;
        let id = self.docker(last, &["ps", "--quiet", "--filter=name=server"])?;
        let reported = self.docker(last, &["inspect", "--format={{.State.Pid}}", id.trim()])?;
        reported.trim().parse().map_err(|_| format!("docker inspect says {reported:?}"))
    }

    /// Creates a service and waits until it runs.
    pub fn serve(&self, name: &str, options: &[&str], command: &[&str]) -> Result<(), String> {
        let create = ["service", "create", "--quiet", "--no-resolve-image", "--name", name];
        run(self.docker_command(ROLLOUT, 0).args(create).args(options).arg(&self.image).args(command))?;
        self.cluster.lab.hosts.iter().try_for_each(let_ingress_forward)
    }

    /// Replaces all replicas of the service and waits until that is done.
    pub fn update(&self, name: &str, version: usize) -> Result<(), String> {
        let update = ["service", "update", "--quiet", &format!("--env-add=VERSION={version}"), name];
        run(self.docker_command(ROLLOUT, 0).args(update)).map(drop)
    }

    pub fn remove(&self, marker: &str) -> Result<(), String> {
        self.docker(0, &["service", "rm", "s"])?;
        wait_for(|| sleepers(marker).is_empty().then_some(())).ok_or_else(|| "containers are left over".to_owned())
    }
}

/// Docker expects its ingress namespace to inherit IP forwarding, but it inherits from this machine, not from the lab
/// host.
fn let_ingress_forward(host: &Host) -> Result<(), String> {
    let path = host.run.join("docker/netns/ingress_sbox");
    let failed = |error| format!("{}: {error}", path.display());
    let netns = Netns::open(&path).map_err(failed)?.ok_or_else(|| format!("there is no {}", path.display()))?;
    netns.within(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1")).map_err(failed)
}

fn advertise(host: &Host) -> String {
    format!("--advertise-addr={}", host.address())
}

fn listen(host: &Host) -> String {
    format!("--listen-addr={}:{PORT}", host.address())
}

impl Drop for Swarms<'_> {
    /// Whatever the daemons leave behind is removed when the lab's hosts are powered off.
    fn drop(&mut self) {
        for number in 0..self.daemons.len() {
            if let Err(error) = self.kill(number) {
                eprintln!("{error}");
            }
        }
    }
}
