//! The web page in Chromium, for a cluster of simulated agents.

use std::{
    ffi::OsString,
    sync::atomic::Ordering,
    time::{Duration, SystemTime},
};

use roster_proto::wire::{self, inventory_change::Change, inventory_client::InventoryClient};
use roster_tests::{
    cluster::bin,
    drive::Rctl,
    lab::cluster::TestCluster,
    netns::Netns,
    processes::run,
    ui::{Server, browse},
};
use roster_util::task::{blocking, start_blocking};
use serde_json::{Value, json};
use tokio::{sync::mpsc, task::JoinSet};
use tonic::transport::Channel;

use crate::{
    agents::{self, Agent, Running},
    report::{Aim, Row},
    weight, wire as connect,
};

const HOSTS: usize = 50;
const SERVICES: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The times of `bench.js` are medians of this many rounds.
const BROWSER_ROUNDS: usize = 5;
const IDLE: Duration = Duration::from_secs(10);

pub fn measure() -> Result<Vec<Row>, String> {
    let mut rows = with_replicas("ui", 1_000)?;
    rows.extend(with_replicas("ui x10", 10_000)?.into_iter().map(Row::without_aim));
    Ok(rows)
}

fn with_replicas(bench: &'static str, replicas: usize) -> Result<Vec<Row>, String> {
    let cluster = TestCluster::without_agents(1, 1);
    let operator = cluster.lab.operator().map_err(|error| error.to_string())?;
    let socket = cluster.host("h1").socket();
    let service = |number| {
        format!(
            "  s{number}: {{image: roster-hello, network_mode: none, deploy: {{replicas: {}}}}}\n",
            replicas / SERVICES
        )
    };
    let spec = cluster.spec(&format!("name: bench\nservices:\n{}", (0..SERVICES).map(service).collect::<String>()));
    let mut apply = cluster.rctl_command(&["apply", "--detach", "--quiet", &spec.to_string_lossy()]);
    let rows = connect::inside(&operator, async || {
        let (running, mut agents, channel) = (Running::default(), JoinSet::new(), connect::unix(&socket).await?);
        for node in (0..HOSTS).map(|number| format!("sim{number}")) {
            agents.spawn(Agent::live(channel.clone(), node.clone(), agents::description(&node), running.clone()));
        }
        agents::until("the agents", POLL_INTERVAL, &mut agents, || cluster.nodes("Ready").len() == HOSTS).await?;
        // On another thread, because rctl waits for the agents to describe the image, which they cannot.
        agents.spawn(start_blocking(move || run(&mut apply).map(drop)));
        agents::until("the tasks", POLL_INTERVAL, &mut agents, || running.load(Ordering::Relaxed) == replicas).await?;
        let (seen, times) = mpsc::unbounded_channel();
        agents.spawn(report_new_replicas(channel, seen));
        // On another thread, so that the agents keep running.
        let (netns, variables) = (cluster.lab.operator().map_err(|it| it.to_string())?, cluster.lab.environment());
        blocking(move || in_browser(&netns, &variables, bench, replicas, times)).await
    });
    cluster.down();
    rows
}

/// Sends the time at which a client like `rctl ui` learns that a new replica runs, in milliseconds since 1970.
async fn report_new_replicas(channel: Channel, seen: mpsc::UnboundedSender<f64>) -> Result<(), String> {
    let opened = InventoryClient::new(channel).follow(wire::FollowInventoryRequest {}).await;
    let (mut stream, mut is_complete) = (opened.map_err(|status| status.to_string())?.into_inner(), false);
    while let Some(message) = stream.message().await.map_err(|status| status.to_string())? {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64() * 1e3;
        let runs = |change| matches!(change, Some(Change::Task(task)) if task.status.as_ref().is_some_and(|it| it.started.is_some()));
        if is_complete && message.changes.into_iter().any(|change| runs(change.change)) && seen.send(now).is_err() {
            break;
        }
        is_complete |= !message.more;
    }
    Ok(())
}

fn in_browser(
    operator: &Netns,
    variables: &[(&str, OsString)],
    bench: &'static str,
    replicas: usize,
    mut times: mpsc::UnboundedReceiver<f64>,
) -> Result<Vec<Row>, String> {
    let rctl = |arguments: &[&str]| {
        let mut command = operator.command(bin("rctl"));
        command.envs(variables.to_vec()).args(arguments);
        command
    };
    let mut ui = Server::start(&mut rctl(&["ui", "--no-open"]));
    let (mut rows, mut count) = (Vec::new(), replicas / SERVICES);
    let passed = browse(operator, &["bench.js", &ui.line()], |words| {
        let figure = words.get(1).and_then(Value::as_f64).unwrap_or_default();
        let (metric, value, most) = match words[0].as_str() {
            Some("replicas") => return json!(replicas),
            Some("add a replica") => {
                count += 1;
                run(&mut rctl(&["scale", "--detach", &format!("s0={count}")])).expect("the service is scaled");
                return json!(times.blocking_recv());
            }
            Some("bytes") => ("data for the first view", (figure / 1e6, "MB"), 1.0),
            Some("first view") => ("until the first view is painted", (figure, "ms"), 500.0),
            Some("change") => ("from a change until it is painted", (figure, "ms"), 200.0),
            _ => ("rctl's CPU with an idle tab", (weight::cpu_percent(&[ui.pid()], IDLE), "%"), 1.0),
        };
        let samples = if value.1 == "ms" { BROWSER_ROUNDS } else { 1 };
        rows.push(Row::new(bench, metric, value, None, Aim::AtMost(most)).samples(samples));
        Value::Null
    });
    if passed { Ok(rows) } else { Err("the browser script failed".to_owned()) }
}
