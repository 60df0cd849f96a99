//! The second part of `redeploy`: POSTs that take a second, while replicas of real servers stop.
//!
//! The containers mount this machine's gunicorn and Node.js, which have their default settings.

use std::{
    fs,
    io::{self, Write},
    net::{SocketAddr, TcpStream},
    process::Command,
    sync::mpsc::{self, TryRecvError},
    thread::{self, sleep},
    time::Duration,
};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, processes};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    kubernetes,
    observer::until,
    sandbox::{ADDRESS, IMAGE, Result},
    systems::{System, run},
};
use crate::report::{Aim, Row};

const USERS: usize = 12;
const REPLICAS: usize = 4;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The load before each event.
const WARM_UP: Duration = Duration::from_secs(3);
/// Spreads the users' first requests over a second, and paces a user after a failure.
const PAUSE: Duration = Duration::from_millis(80);
/// Where `sandbox.sh` mounts this machine's `/usr`.
const USR_IN_SANDBOX: &str = "/run/host-usr";
/// Paths below `/usr`, and where the containers get them.
const MOUNTS: [(&str, &str); 3] = [("", "/usr"), ("/lib", "/lib"), (LOADER_DIRECTORY, "/lib64")];
const LOADER_DIRECTORY: &str = if cfg!(target_arch = "x86_64") { "/lib64" } else { "/lib" };
const SERVERS: [Server; 2] = [
    Server {
        name: "gunicorn",
        port: 30090,
        code: include_str!("config/server.py"),
        script: "PATH=/usr/bin; printenv CODE > server.py; exec python3 -m gunicorn --bind 0.0.0.0:80 server",
    },
    Server {
        name: "Node.js",
        port: 30091,
        code: include_str!("config/server.js"),
        script: "PATH=/usr/bin; printenv CODE > server.js; exec node server.js",
    },
];

struct Server {
    name: &'static str,
    port: u16,
    code: &'static str,
    script: &'static str,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Outcome {
    name: String,
    requests: usize,
    failed: usize,
}

pub(super) fn check_installed() -> Result<()> {
    for (program, arguments) in [("/usr/bin/python3", ["-c", "import gunicorn"]), ("/usr/bin/node", ["-e", "0"])] {
        processes::run(Command::new(program).args(arguments))
            .map_err(|error| format!("redeploy needs gunicorn and Node.js (deploy/bench --peers): {error}"))?;
    }
    Ok(())
}

/// An update and a scale-down, in the sandbox.
pub(super) fn measure(system: System) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    for server in &SERVERS {
        server.deploy(system, 0, REPLICAS)?;
        for (event, replicas) in [("update", REPLICAS), ("scale-down", 1)] {
            let request = || post((ADDRESS, server.port).into());
            outcomes.push(server.under_load(event, request, || server.deploy(system, 1, replicas))?);
        }
        system.remove(server.port)?;
    }
    Ok(outcomes)
}

/// A drain needs a second host, which only Roster's lab has.
pub(super) fn measure_drains() -> Result<Vec<Outcome>> {
    let cluster = TestCluster::up(2, 1);
    let (client, host) = (cluster.done(cluster.lab.operator()), cluster.host("h1").address());
    let mut outcomes = Vec::new();
    for server in &SERVERS {
        cluster.apply(&server.compose_file("roster-hello", "/usr", 0, REPLICAS).to_string());
        let request = || client.within(|| post((host, server.port).into()));
        outcomes.push(server.under_load("drain", request, || {
            cluster.ok(&["node", "drain", "h2"]);
            Ok(())
        })?);
        cluster.ok(&["rm", &server.stack()]);
        cluster.ok(&["node", "activate", "h2"]);
    }
    cluster.down();
    Ok(outcomes)
}

impl Server {
    fn stack(&self) -> String {
        format!("s{}", self.port)
    }

    /// Returns when the earlier replicas have exited.
    fn deploy(&self, system: System, version: u32, replicas: usize) -> Result<()> {
        if system != System::Kubernetes {
            fs::write("service", self.compose_file(IMAGE, USR_IN_SANDBOX, version, replicas).to_string())?;
            return run("rctl apply -q ./service").map(drop);
        }
        fs::write("service", self.manifest(version, replicas).to_string())?;
        run("kubectl apply --validate=false -f ./service")?;
        run(&format!("kubectl rollout status --timeout=5m deployment/{}", self.stack()))?;
        let pods = format!("kubectl get pods --output=name --selector=app={}", self.stack());
        until("the earlier pods to exit", || Ok(run(&pods)?.lines().count() == replicas))
    }

    fn compose_file(&self, image: &str, usr: &str, version: u32, replicas: usize) -> Value {
        json!({"name": self.stack(), "services": {"s": {
            "image": image, "init": true, "command": ["sh", "-c", self.script],
            "environment": {"V": version, "CODE": self.code}, "ports": [format!("{}:80", self.port)],
            "volumes": MOUNTS.map(|(source, target)| format!("{usr}{source}:{target}:ro")),
            "deploy": {"replicas": replicas},
        }}})
    }

    fn manifest(&self, version: u32, replicas: usize) -> Value {
        let mounts = MOUNTS.map(|(_, target)| json!({"name": target[1..], "mountPath": target, "readOnly": true}));
        let volumes = MOUNTS.map(
            |(source, target)| json!({"name": target[1..], "hostPath": {"path": format!("{USR_IN_SANDBOX}{source}")}}),
        );
        let container = json!({
            "name": "s", "image": IMAGE, "args": ["sh", "-c", self.script], "volumeMounts": mounts,
            "env": [{"name": "V", "value": version.to_string()}, {"name": "CODE", "value": self.code}],
            "readinessProbe": {"tcpSocket": {"port": 80}},
        });
        // As with `init`, the server is not PID 1, for which Node.js would ignore SIGTERM.
        let pod = json!({
            "containers": [container], "volumes": volumes, "shareProcessNamespace": true,
            "automountServiceAccountToken": false,
        });
        let name = self.stack();
        let service =
            json!({"type": "NodePort", "selector": {"app": name}, "ports": [{"port": 80, "nodePort": self.port}]});
        let items = [kubernetes::deployment(&name, replicas, &pod), kubernetes::service(&name, &service)];
        json!({"apiVersion": "v1", "kind": "List", "items": items})
    }

    /// Each user sends one request after another until `change` returns.
    fn under_load(
        &self,
        event: &str,
        request: impl Fn() -> io::Result<()> + Sync,
        change: impl FnOnce() -> Result<()>,
    ) -> Result<Outcome> {
        until("the first response", || Ok(request().is_ok()))?;
        thread::scope(|scope| {
            let (mut users, mut running, request) = (Vec::new(), Vec::new(), &request);
            for _ in 0..USERS {
                let (sender, stopped) = mpsc::channel::<()>();
                running.push(sender);
                users.push(scope.spawn(move || {
                    let mut results = Vec::new();
                    while stopped.try_recv() == Err(TryRecvError::Empty) {
                        results.push(request().inspect_err(|_| sleep(PAUSE)));
                    }
                    results
                }));
                sleep(PAUSE);
            }
            sleep(WARM_UP);
            change()?;
            drop(running);
            let results: Vec<_> =
                users.into_iter().flat_map(|user| user.join().expect("a user does not panic")).collect();
            let failed = results.iter().filter(|result| result.is_err()).count();
            Ok(Outcome { name: format!("{}, {event}", self.name), requests: results.len(), failed })
        })
    }
}

fn post(address: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, CLIENT_TIMEOUT)?;
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.write_all(b"POST / HTTP/1.0\r\nContent-Length: 5\r\n\r\norder")?;
    let response = io::read_to_string(stream)?;
    if response.ends_with("finished") { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

pub(super) fn rows(outcomes: Vec<Outcome>) -> Vec<Row> {
    let row = |Outcome { name, requests, failed }| {
        let metric = format!("{name}: failed requests");
        Row::new("redeploy", &metric, (failed as f64, ""), None, Aim::AtMost(0.0)).samples(requests)
    };
    outcomes.into_iter().map(row).collect()
}
