//! Docker's CLI against Roster's Docker API and against dockerd, both with their default network.

use std::{process::Command, time::Instant};

use roster_tests::{cluster::Cluster, docker_api::DockerApi, dockerd::Dockerd, processes::run};

use crate::report::{Better, Row};

const ROUNDS: usize = 21;
const CONTAINERS: usize = 200;

pub fn measure(rounds: Option<usize>) -> Result<Vec<Row>, String> {
    let dockerd = Dockerd::start_with_bridge()?;
    dockerd.load_hello()?;
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let hosts = [api.socket(), dockerd.socket()].map(|socket| format!("unix://{}", socket.display()));
    let docker = |host: &str, arguments: &[&str]| run(Command::new("docker").env("DOCKER_HOST", host).args(arguments));
    let row = |metric, arguments: &[&str], times| {
        let mut durations = [Vec::new(), Vec::new()];
        for _ in 0..rounds.unwrap_or(ROUNDS) {
            for (host, durations) in hosts.iter().zip(&mut durations) {
                let began = Instant::now();
                docker(host, arguments)?;
                durations.push(began.elapsed().as_secs_f64() * 1e3);
            }
        }
        let [ours, theirs] = &durations;
        Ok::<_, String>(Row::in_turns("docker", metric, (ours, "ms"), ("dockerd", theirs), Better::Less, times))
    };

    let run_true = ["run", "--rm", "roster-hello", "true"];
    let mut rows = vec![row("docker run --rm, on an empty host", &run_true, 3.0)?];
    let mut started = Vec::new();
    for host in &hosts {
        let start = |_| docker(host, &["run", "--detach", "roster-hello", "sleep", "inf"]);
        started.push((0..CONTAINERS).map(start).collect::<Result<String, _>>()?);
    }
    rows.push(row("docker run --rm, beside 200 containers", &run_true, 3.0)?);
    rows.push(row("docker ps, 200 containers", &["ps"], 1.0)?);
    for (host, ids) in hosts.iter().zip(&started) {
        docker(host, &["rm", "--force"].into_iter().chain(ids.lines()).collect::<Vec<_>>())?;
    }
    cluster.down();
    Ok(rows)
}
