//! Snapshot tests of scenarios, and property tests over a small model of a host.

mod exposure;
mod model;
mod scenarios;

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use roster_agent_containers::Exposure;
use roster_model::{
    assignment::PublishedPort,
    collect::CollectBTree,
    id::Slot,
    remote::Remote,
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

/// Everything a plan depends on.
#[derive(Clone, Copy, Debug)]
struct View<'a> {
    /// `None`: neither the controller nor the ledger has provided a set.
    set: Option<&'a AssignmentSet>,
    /// What runs on other hosts.
    remote: &'a Remote,
    footing: PlanContext,
    tasks: &'a BTreeMap<TaskId, Local>,
    /// The ports and DNS records that are currently published. `None`: unknown.
    published: Option<&'a Exposure>,
    now: Moment,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Plan {
    steps: Vec<Step>,
    /// When to plan again if no event occurs.
    wake: Option<BootTime>,
}

/// The next step of every task. The agent plans only those tasks that have changed.
fn plan(view: View<'_>) -> Plan {
    let mut plan = Plan::default();
    let Some(set) = view.set else { return plan };
    plan.steps.extend(publish(
        set,
        view.remote,
        &Vec::from_iter(view.remote.replacements.values()),
        view.tasks,
        true,
        view.published,
    ));
    let nothing = Local::default();
    let ids: BTreeSet<&TaskId> = set.tasks.keys().chain(view.tasks.keys()).collect_set();
    for id in ids {
        let local = view.tasks.get(id).unwrap_or(&nothing);
        let context = PlanContext { partner: Partner::of(set.tasks.get(id), view.tasks), ..view.footing };
        let next = next(id, DesiredTask::of(set, id), context, local, view.now);
        plan.steps.extend(next.step);
        plan.wake = plan.wake.into_iter().chain(next.wake).min();
    }
    plan
}
