//! How soon several hosts run a service with a large image, compared with one host. All share this machine's CPUs and
//! disk.

use std::{
    fs::{self, File},
    io::{self, Read},
    time::{Duration, Instant},
};

use roster_tests::{
    cluster::IMAGE,
    drive::Rctl,
    lab::{Slowness, cluster::TestCluster},
    processes::ProcessCounter,
};

const MARKER: &str = "770041";
const NAME: &str = "bench:big";
/// Number of layers. Each has `LAYER` bytes of incompressible data.
const LAYERS: usize = 5;
const LAYER: u64 = 100_000_000;
/// Bandwidth of each host's link.
const RATE: &str = "1gbit";

/// Returns the seconds for one host, and for all hosts except the first, which has the image.
pub fn measure(cluster: &TestCluster, rounds: usize) -> Result<[Vec<f64>; 2], String> {
    let [first, others @ ..] = &cluster.lab.hosts[..] else { return Err("no hosts".to_owned()) };
    make(cluster, &first.name).map_err(|error| format!("an image of random bytes: {error}"))?;
    let slowness = Slowness { delay: None, rate: Some(RATE.to_owned()), loss: None };
    for host in &cluster.lab.hosts {
        cluster.lab.slow(host, &slowness).map_err(|error| error.to_string())?;
    }
    let one = [others.first().ok_or("one host is too few")?.name.as_str()];
    let all: Vec<&str> = others.iter().map(|host| host.name.as_str()).collect();
    let mut took = [Vec::new(), Vec::new()];
    for _ in 0..rounds {
        for (took, hosts) in took.iter_mut().zip([&one[..], &all]) {
            took.push(run(cluster, hosts)?.as_secs_f64());
        }
    }
    Ok(took)
}

fn make(cluster: &TestCluster, host: &str) -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let mut dockerfile = format!("FROM {IMAGE}\n");
    for layer in 0..LAYERS {
        let mut random = File::open("/dev/urandom")?.take(LAYER);
        io::copy(&mut random, &mut File::create(directory.path().join(layer.to_string()))?)?;
        dockerfile += &format!("COPY {layer} /{layer}\n");
    }
    fs::write(directory.path().join("Dockerfile"), dockerfile)?;
    cluster.ok(&["build", "-t", NAME, &directory.path().to_string_lossy()]);
    let archive = directory.path().join("image.tar").to_string_lossy().into_owned();
    cluster.ok(&["image", "save", "-o", &archive, NAME]);
    cluster.ok(&["image", "rm", NAME]);
    cluster.ok(&["image", "prune", "--all"]);
    cluster.ok(&["image", "load", "--node", host, &archive]);
    Ok(())
}

/// Time from apply until a replica runs on each of these hosts. Removes the image from them afterwards.
fn run(cluster: &TestCluster, hosts: &[&str]) -> Result<Duration, String> {
    let others = cluster.lab.hosts.iter().map(|host| host.name.as_str()).filter(|name| !hosts.contains(name));
    let constraints: Vec<String> = others.map(|host| format!("'node.hostname != {host}'")).collect();
    let spec = cluster.spec(&format!(
        "name: bench\nservices:\n  big:\n    image: {NAME}\n    command: [sleep, '{MARKER}']\n    stop_grace_period: 0s\n    \
         network_mode: none\n    deploy: {{mode: global, placement: {{constraints: [{}]}}}}\n",
        constraints.join(", ")
    ));
    let census = ProcessCounter::new(MARKER);
    let began = Instant::now();
    cluster.ok(&["apply", "--detach", "--quiet", &spec.to_string_lossy()]);
    census.wait_for(hosts.len())?;
    let took = began.elapsed();
    cluster.ok(&["rm", "bench"]);
    census.wait_for(0)?;
    let named = hosts.iter().flat_map(|host| ["--node", host]);
    cluster.ok(&["image", "rm"].into_iter().chain(named).chain([NAME]).collect::<Vec<_>>());
    Ok(took)
}
