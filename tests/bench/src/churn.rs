//! The controller's memory while 300,000 services are created and removed.
//!
//! No name is used twice. Each service has one replica, which a simulated agent reports as running and then as stopped,
//! so that the controller handles tasks and their events without the cost of containers.

use std::{path::Path, sync::atomic::Ordering, time::Duration};

use roster_model::spec::{ServiceSpec, StackSpec};
use roster_proto::wire::{ApplyRequest, RemoveStackRequest, control_client::ControlClient};
use roster_tests::{
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
};
use tokio::task::JoinSet;

use crate::{
    agents::{self, Agent, Running},
    median,
    report::{Aim, Row},
    weight, wire,
};

pub const INTERVALS: usize = 60;
const STACKS_PER_INTERVAL: usize = 100;
const SERVICES_PER_STACK: usize = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const NODE: &str = "simulated";

/// Each row is the median of an interval's samples, because memory rises and falls with each snapshot of the log.
pub fn measure(programs: &Path, intervals: usize) -> Result<Vec<Row>, String> {
    let cluster = TestCluster::up_of(1, 1, programs);
    let host = cluster.host("h1");
    cluster.ok(&["node", "drain", &host.name]);
    let controller = cluster.done(host.pid(Daemon::Controller)).ok_or("the controller does not run")?;
    let samples = wire::inside(&cluster.done(cluster.lab.operator()), async || {
        let (started, mut agent, channel) = (Running::default(), JoinSet::new(), wire::unix(&host.socket()).await?);
        agent.spawn(Agent::live(channel.clone(), NODE.to_owned(), agents::description(NODE), started.clone()));
        let (mut client, mut samples) = (ControlClient::new(channel), Vec::new());
        for number in 1..=intervals * STACKS_PER_INTERVAL {
            let stack = stack(number);
            let remove = RemoveStackRequest { stack: stack.name.to_string() };
            let apply = ApplyRequest { stack: Some(stack.into()), ..Default::default() };
            client.apply(apply).await.map_err(|status| format!("cannot apply stack {number}: {status}"))?;
            let all_started = || started.load(Ordering::Relaxed) >= number * SERVICES_PER_STACK;
            agents::until("the replicas to run", POLL_INTERVAL, &mut agent, all_started).await?;
            client.remove_stack(remove).await.map_err(|status| format!("cannot remove stack {number}: {status}"))?;
            samples.push(weight::total(&[controller], "Anonymous"));
        }
        agents::until("all tasks to be removed", POLL_INTERVAL, &mut agent, || cluster.all_tasks().is_empty()).await?;
        Ok(samples)
    })?;
    cluster.down();
    let row = |(interval, samples): (usize, &[f64])| {
        let metric = format!("anonymous memory, up to {} services", interval * samples.len() * SERVICES_PER_STACK);
        Some(Row::new("churn", &metric, (median(samples.to_vec())?, "MiB"), None, Aim::Stated).samples(samples.len()))
    };
    Ok((1..).zip(samples.chunks(STACKS_PER_INTERVAL)).filter_map(row).collect())
}

fn stack(number: usize) -> StackSpec {
    let service =
        |index| (format!("s{number}-{index}").parse().expect("a name"), ServiceSpec::of_image("roster-hello", 1));
    StackSpec::of_services(
        format!("stack{number}").parse().expect("a name"),
        (0..SERVICES_PER_STACK).map(service).collect(),
    )
}
