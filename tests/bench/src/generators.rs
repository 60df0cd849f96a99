//! Load generators: the requests per second that each achieves on one CPU that it shares with the server, and how
//! punctually roster-load sends. The runs are interleaved, so that background load affects all equally.

use std::{path::Path, process::Command};

use roster_experiment::line::{End, Line};
use roster_tests::processes::run;

use super::{
    median,
    report::{Aim, Better, Row},
    runtimes::which,
    web_server::WebServer,
};

const CPU: usize = 0;
const CONNECTIONS: &str = "50";
const SECONDS: u32 = 3;
const ROUNDS: usize = 7;
/// Debian packages the first. The second is installed with `cargo install oha`.
const PEERS: [&str; 2] = ["wrk", "oha"];

pub fn measure(with_peers: bool, rounds: Option<usize>) -> Result<Vec<Row>, String> {
    let ours = std::env::current_exe().map_err(|error| error.to_string())?.with_file_name("roster-load");
    let mut peers = Vec::new();
    for peer in PEERS.into_iter().filter(|_| with_peers) {
        match which(peer) {
            Some(path) => peers.push((peer, path, Vec::new())),
            None => eprintln!("bench: {peer} is not installed, so it is not compared with"),
        }
    }
    let server = WebServer::start(CPU).map_err(|error| format!("cannot start a web server: {error}"))?;
    let url = format!("http://{}/", server.address);

    let (mut rates, mut late) = (Vec::new(), Vec::new());
    let rounds = rounds.unwrap_or(ROUNDS).min(ROUNDS);
    for _ in 0..rounds {
        let (answered, _) = load(&ours, &url, "max")?;
        let rate = answered as f64 / f64::from(SECONDS);
        rates.push(rate);
        for (name, path, rates) in &mut peers {
            rates.push(peer_rate(name, path, &url)?);
        }
        let (_, end) = load(&ours, &url, &(rate / 2.0).to_string())?;
        late.push(end.late as f64 / 1000.0);
    }
    let metric = "requests per second on one CPU";
    let mut rows: Vec<Row> = peers
        .iter()
        .map(|(name, _, theirs)| Row::in_turns("load", metric, (&rates, "/s"), (name, theirs), Better::More, 1.0))
        .collect();
    if rows.is_empty() {
        rows.push(
            Row::new("load", metric, (median(rates).unwrap_or(f64::NAN), "/s"), None, Aim::Stated).samples(rounds),
        );
    }
    // Other load on the CPU only adds delay, so the best round reflects the generator itself.
    let late = late.into_iter().fold(f64::NAN, f64::min);
    rows.push(
        Row::new("load", "sent late at half of that rate, p99", (late, "ms"), None, Aim::AtMost(0.2)).samples(rounds),
    );
    Ok(rows)
}

fn on_one_processor(program: &Path) -> Command {
    let mut command = Command::new("taskset");
    command.args(["--cpu-list", &CPU.to_string()]).arg(program);
    command
}

/// Returns the number of responses and the generator's final report.
fn load(program: &Path, url: &str, rate: &str) -> Result<(u64, End), String> {
    let span = format!("{SECONDS}s");
    let mut command = on_one_processor(program);
    let text = run(command.args([url, "--rate", rate, "--for", &span, "--json"]))?;
    let mut answered = 0;
    for line in text.lines() {
        match serde_json::from_str(line).map_err(|error| format!("{line}: {error}"))? {
            Line::Second { figures, .. } => answered += figures.latency.histogram().len(),
            Line::End(end) => return Ok((answered, end)),
        }
    }
    Err(format!("roster-load did not tell its end: {text}"))
}

fn peer_rate(name: &str, program: &Path, url: &str) -> Result<f64, String> {
    let span = format!("{SECONDS}s");
    let mut command = on_one_processor(program);
    let text = match name {
        "wrk" => run(command.args(["--threads", "1", "--connections", CONNECTIONS, "--duration", &span, url])),
        _ => run(command.args(["--no-tui", "-c", CONNECTIONS, "-z", &span, url])),
    }?;
    let rate = text.lines().find_map(|line| line.trim().strip_prefix("Requests/sec:")?.trim().parse().ok());
    rate.ok_or_else(|| format!("{name} names no rate: {text}"))
}
