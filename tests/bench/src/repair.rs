//! How soon the overlay network recovers: on every host the routes, rules and names match the controller's state, and a
//! published port responds. The times include one check of all that.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, TcpStream},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use nix::sys::signal::Signal;
use roster_tests::{
    drive::{Rctl, is_running, pid},
    lab::{Daemon, Host, cluster::TestCluster},
    names::DnsClient,
    netns::Netns,
    processes::{TIMEOUT, run, wait_for},
    rng::Rng,
};

pub const HOSTS: u8 = 5;
/// The target of all events that are not random. The first host runs the controller and the replicas that are scaled.
const VICTIM: &str = "h3";
const OTHER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 99);
const PORT: u16 = 8080;
const TO_CONNECT: Duration = Duration::from_millis(100);
const LONG_CUT: Duration = Duration::from_secs(30);
/// Wait between events, because an agent checks less often while its work is repeatedly undone.
const CALM: Duration = Duration::from_millis(2500);

const SPEC: &str = "name: bench
services:
  asker: {image: roster-hello, command: [sleep, inf], stop_grace_period: 0s, deploy: {mode: global}}
  web:
    image: roster-hello
    stop_grace_period: 0s
    ports: ['8080:8080']
    deploy: {placement: {constraints: [node.role == manager]}}
";

#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// Runs a command in the host's router namespace.
    InRouter(&'static str),
    OnHost(&'static str),
    NewAddress,
    /// Timed from the end of the partition.
    LongCut,
    /// Timed from `rctl node rm`.
    Leaves,
    /// Timed from the host's boot.
    Joins,
    /// A partition of up to three seconds, a killed agent, or neither. Timed from its end.
    Random,
}

#[derive(Debug)]
pub struct Repairs<'a> {
    cluster: &'a TestCluster,
    rng: Rng,
    replicas: usize,
    /// The victim's address, while it is powered on.
    address: Option<Ipv4Addr>,
}

impl<'a> Repairs<'a> {
    pub fn begin(cluster: &'a TestCluster) -> Self {
        cluster.apply(SPEC);
        Self { cluster, rng: Rng::seeded(0x5eed), replicas: 1, address: Some(cluster.host(VICTIM).address()) }
    }

    /// Triggers the event and returns the recovery time in seconds.
    pub fn after(&mut self, event: Event) -> Result<f64, String> {
        self.until_right().map_err(|why| format!("before {event:?}: {why}"))?;
        if !matches!(event, Event::Random) {
            thread::sleep(CALM + Duration::from_millis(self.rng.roll(1000) as u64));
        }
        let began = self.cause(event)?;
        self.until_right().map_err(|why| format!("after {event:?}: {why}"))?;
        Ok(began.elapsed().as_secs_f64())
    }

    /// Triggers the event and returns the start time of the measurement.
    fn cause(&mut self, event: Event) -> Result<Instant, String> {
        let (cluster, began) = (self.cluster, Instant::now());
        let victim = cluster.host(VICTIM);
        let on_host = |script: &str| run(cluster.done(victim.command("sh")).args(["-c", script]));
        match event {
            Event::InRouter(script) => drop(run(router(victim)?.command("sh").args(["-c", script]))?),
            Event::OnHost(script) => drop(on_host(script)?),
            Event::NewAddress => {
                let new = if self.address == Some(OTHER_ADDRESS) { victim.address() } else { OTHER_ADDRESS };
                on_host(&format!("ip -4 address flush dev eth0 && ip address add {new}/24 dev eth0"))?;
                self.address = Some(new);
            }
            Event::LongCut => {
                cluster.cut(VICTIM);
                self.scale();
                thread::sleep(LONG_CUT);
                cluster.heal();
                return Ok(Instant::now());
            }
            Event::Leaves => {
                cluster.done(cluster.lab.stop(victim));
                cluster.until_nodes("Down", &[VICTIM]);
                run(Command::new("rm").arg("-r").arg(victim.agent_data().join("identity")))?;
                self.address = None;
                let began = Instant::now();
                cluster.ok(&["node", "rm", VICTIM]);
                return Ok(began);
            }
            Event::Joins => {
                cluster.done(cluster.lab.up(|_| {}));
                self.address = Some(victim.address());
            }
            Event::Random => return Ok(self.at_random()),
        }
        Ok(began)
    }

    fn at_random(&mut self) -> Instant {
        let cluster = self.cluster;
        let host = &self.rng.pick(&cluster.lab.hosts[1..]).name;
        let pause = Duration::from_millis(self.rng.roll(3000) as u64);
        match self.rng.roll(3) {
            0 => {
                cluster.cut(host);
                self.scale();
                thread::sleep(pause);
                cluster.heal();
            }
            1 => {
                cluster.signal(host, Daemon::Agent, Signal::SIGKILL);
                self.scale();
                thread::sleep(pause);
                cluster.start_daemon(host, Daemon::Agent);
            }
            _ => self.scale(),
        }
        Instant::now()
    }

    /// Changes the replica count, which every host must learn of.
    fn scale(&mut self) {
        self.replicas = (self.replicas + self.rng.roll(5)) % 6 + 1;
        self.cluster.ok(&["scale", "--detach", &format!("web={}", self.replicas)]);
    }

    fn until_right(&self) -> Result<(), String> {
        match wait_for(|| self.is_right().ok()) {
            Some(()) => Ok(()),
            None => self.is_right().map_err(|why| format!("for {TIMEOUT:?}, {why}")),
        }
    }

    fn is_right(&self) -> Result<(), String> {
        let cluster = self.cluster;
        let outside = cluster.done(cluster.lab.operator());
        let addresses =
            cluster.lab.hosts.iter().map(|host| if host.name == VICTIM { self.address } else { Some(host.address()) });
        for address in addresses.flatten() {
            let connected = outside.within(|| TcpStream::connect_timeout(&(address, PORT).into(), TO_CONNECT));
            connected.map_err(|error| format!("the port of {address}: {error}"))?;
        }
        let tasks = cluster.tasks();
        let of =
            |service: &'static str| tasks.iter().filter(move |task| is_running(task) && task["service"] == service);
        let web: BTreeSet<Ipv4Addr> = of("web").filter_map(|task| task["address"].as_str()?.parse().ok()).collect();
        let hosts = usize::from(HOSTS) - usize::from(self.address.is_none());
        if (web.len(), of("asker").count()) != (self.replicas, hosts) {
            return Err(format!("the tasks are {tasks:?}"));
        }
        for asker in of("asker") {
            let found = Netns::of(pid(asker)).and_then(|netns| DnsClient::within(&netns)?.ask("tasks.web"));
            if found.as_ref().ok() != Some(&web) {
                return Err(format!("{} finds {found:?}, and {web:?} run", asker["node"]));
            }
        }
        cluster.all_reach_all()
    }
}

fn router(host: &Host) -> Result<Netns, String> {
    let router = Netns::open(&host.agent_run().join("router/netns")).map_err(|error| error.to_string())?;
    router.ok_or_else(|| format!("{} has no router", host.name))
}
