//! `rctl logs` against `docker logs`, for one container that has written a million lines of about 80 bytes.

use std::{
    fs,
    io::{self, BufRead, BufReader},
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use roster_tests::{
    cluster::Cluster,
    dockerd::Dockerd,
    drive::Rctl,
    processes::{REST, run, wait_resting},
};

use crate::{
    median,
    report::{Aim, Better, Row},
    runtimes::children_cpu,
    weight::cpu_seconds,
};

pub const ROUNDS: usize = 5;
const LINES: usize = 1_000_000;
/// After this pause, `--since=1s` is later than the last line, although Docker rounds that time down to a second.
const PAUSE: Duration = Duration::from_secs(3);

pub fn measure(docker: Option<&Dockerd>, rounds: usize) -> Result<Vec<Row>, String> {
    let script = format!("seq {LINES} | sed 's/^/{} /'; exec sleep inf", "x".repeat(72));
    let cluster = Cluster::start();
    cluster.apply(&format!(
        "name: bench\nservices:\n  s:\n    image: roster-hello\n    command: [sh, -c, \"{script}\"]\n    \
         stop_grace_period: 0s\n    logging: {{options: {{max-size: 1g}}}}\n"
    ));
    // The target is a replica, because rctl adds a prefix to the lines of a service and Docker does not.
    let rctl = Box::new(|| cluster.rctl_command(&["logs", "s.1"]));
    let daemons = cluster.controller_pid().into_iter().chain(cluster.agent_pid()).collect();
    let mut readers = vec![LogReader { client: rctl, daemons }];
    if let Some(docker) = docker {
        readers.push(start_in_docker(docker, &script)?);
    }
    readers.iter().try_for_each(LogReader::wait_for_last_line)?;
    sleep(PAUSE);

    let mut rows = Vec::new();
    for (case, options, lines) in [("1,000,000 lines", &[][..], LINES), ("--since, no lines", &["--since=1s"][..], 0)] {
        let mut samples: [Vec<[f64; 2]>; 2] = Default::default();
        for _ in 0..rounds {
            for (reader, samples) in readers.iter().zip(&mut samples) {
                samples.push(reader.read(options, lines)?);
            }
        }
        for (index, what) in ["wall time", "CPU, client and daemons"].into_iter().enumerate() {
            let [ours, theirs] = samples.each_ref().map(|all| all.iter().map(|times| times[index]).collect::<Vec<_>>());
            let metric = format!("{case}: {what}");
            rows.push(if docker.is_some() {
                Row::in_turns("logs", &metric, (&ours, "ms"), ("docker", &theirs), Better::Less, 1.0).without_aim()
            } else {
                Row::new("logs", &metric, (median(ours).ok_or("no rounds")?, "ms"), None, Aim::Stated).samples(rounds)
            });
        }
    }
    drop(readers);
    cluster.down();
    Ok(rows)
}

/// Starts the container, which dockerd stops when it exits. Only dockerd reads the log, so containerd is not counted.
fn start_in_docker<'a>(docker: &'a Dockerd, script: &str) -> Result<LogReader<'a>, String> {
    docker.load_hello()?;
    docker.call(&["run", "--detach", "--name=bench", "--stop-timeout=0", "roster-hello", "sh", "-c", script])?;
    let pid = fs::read_to_string(docker.path().join("pid")).ok().and_then(|text| text.trim().parse::<u32>().ok());
    let client = Box::new(move || {
        let mut command = docker.command("docker");
        command.args(["logs", "bench"]);
        command
    });
    Ok(LogReader { client, daemons: vec![pid.ok_or("cannot read dockerd's PID file")?] })
}

/// One system's `logs` command, and the daemons that serve it.
struct LogReader<'a> {
    client: Box<dyn Fn() -> Command + 'a>,
    daemons: Vec<u32>,
}

impl LogReader<'_> {
    fn wait_for_last_line(&self) -> Result<(), String> {
        let mut command = (self.client)();
        command.arg("--tail=1");
        wait_resting(REST, || run(&mut command).ok().filter(|line| line.ends_with(&format!(" {LINES}\n"))).map(drop))
            .ok_or_else(|| format!("{command:?} does not print line {LINES}: {:?}", run(&mut command)))
    }

    /// Reads the log through a pipe. Returns the wall time and the CPU time of client and daemons, in milliseconds.
    fn read(&self, options: &[&str], expected: usize) -> Result<[f64; 2], String> {
        let io = |error: io::Error| format!("cannot read the log: {error}");
        let mut command = (self.client)();
        command.args(options).stdout(Stdio::piped());
        let (before, began) = (self.cpu_milliseconds()?, Instant::now());
        let mut client = command.spawn().map_err(io)?;
        let pipe = BufReader::with_capacity(64 * 1024, client.stdout.take().expect("stdout is a pipe"));
        let lines = pipe.split(b'\n').map_while(Result::ok).count();
        let status = client.wait().map_err(io)?;
        let wall = began.elapsed().as_secs_f64() * 1e3;
        if !status.success() || lines != expected {
            return Err(format!("{command:?} printed {lines} lines, expected {expected} ({status})"));
        }
        Ok([wall, self.cpu_milliseconds()? - before])
    }

    /// The total CPU time of the daemons and of all clients that have exited.
    fn cpu_milliseconds(&self) -> Result<f64, String> {
        let daemons = self.daemons.iter().map(|pid| cpu_seconds(*pid)).sum::<Result<f64, String>>()?;
        Ok(daemons * 1e3 + children_cpu()?)
    }
}
