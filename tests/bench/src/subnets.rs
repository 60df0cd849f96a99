//! The time to choose subnets for the networks of one stack. The state machine is pure and runs in this process.

use std::time::Instant;

use roster_controller_core::state::{
    ClusterState,
    command::{Command, Entry, Outcome},
};
use roster_model::{
    id::{NetworkName, Version},
    spec::{Connection, NetworkSpec, ServiceSpec, StackSpec},
    time::Timestamp,
};

use super::{
    median,
    plans::growth,
    report::{Aim, Row},
};

const ROUNDS: usize = 9;

pub fn measure() -> Result<Vec<Row>, String> {
    let (few, many) = (milliseconds(100)?, milliseconds(1_000)?);
    let exponent = growth((100, few), (1_000, many));
    Ok(vec![
        Row::new("subnets", "a stack with 100 networks", (few, "ms"), None, Aim::Stated).samples(ROUNDS),
        Row::new("subnets", "a stack with 1,000 networks", (many, "ms"), None, Aim::Stated).samples(ROUNDS),
        Row::new("subnets", "growth: networks to the power", (exponent, ""), None, Aim::AtMost(1.3)),
    ])
}

/// The median time to apply a stack with this many networks to an empty state.
fn milliseconds(networks: usize) -> Result<f64, String> {
    let entry = Entry::new(Timestamp(1), put_stack(networks));
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let mut state = ClusterState::default();
        let began = Instant::now();
        let outcome = state.apply(Version(1), &entry).outcome;
        times.push(began.elapsed().as_secs_f64() * 1000.0);
        if outcome != Outcome::Applied {
            return Err(format!("a stack with {networks} networks was not applied: {outcome:?}"));
        }
    }
    median(times).ok_or_else(|| "no rounds".to_owned())
}

/// A stack with one service that is on all of its networks.
fn put_stack(networks: usize) -> Command {
    let names = || (0..networks).map(|number| NetworkName::new(format!("bench_n{number}")).expect("a name"));
    let connection = |network| Connection { network, aliases: Default::default(), address: None, gateway_priority: 0 };
    let mut service = ServiceSpec::of_image("image", 1);
    service.task.networks = names().map(connection).collect();
    let services = [("s".parse().expect("a name"), service)].into();
    let mut stack = StackSpec::of_services("bench".parse().expect("a name"), services);
    stack.networks = names().map(|name| (name, NetworkSpec::default())).collect();
    Command::PutStack { stack, prune: false, base: None, record: None, found: Default::default() }
}
