//! Snapshot tests of scenarios, and property tests over a small model of a host.

mod exposure;
mod model;
mod scenarios;

use std::{net::Ipv4Addr, sync::Arc};

use roster_model::{
    assignment::PublishedPort,
    id::Slot,
    spec::{Protocol, TaskSpec},
    time::Timestamp,
};

use super::*;

const NOW: u64 = 10_000;
const RUN: Desired = Desired::Run;

fn down() -> Desired {
    Desired::Stop(StopReason::ScaledDown)
}

fn id(name: &str) -> TaskId {
    TaskId::new(name).unwrap()
}

fn at(millis: u64) -> Moment {
    Moment { boot: BootTime(Duration::ZERO), wall: Timestamp(0) }.plus(Duration::from_millis(millis))
}

/// A task with the image `web` that publishes port 8080 and has a grace period of two seconds.
fn assignment(name: &str, desired: Desired) -> Assignment {
    let spec = TaskSpec { stop_grace_period: Duration::from_secs(2), ..TaskSpec::of_image("web") };
    Assignment {
        desired,
        ports: vec![PublishedPort {
            published: 8080,
            target: 80,
            protocol: Protocol::Tcp,
            host_ip: None,
            host_mode: false,
            affinity: false,
        }],
        ..Assignment::new(id(name), "shop/web".parse().unwrap(), Slot::Replica(1), spec)
    }
}
