use std::time::Duration;

use roster_controller_planner::world::{World, node_id};
use roster_model::node::{Availability, NodeDescription};

use super::*;

fn world() -> World {
    let mut world = World::default();
    for (node, own) in [("a", "10.0.0.1"), ("b", "10.0.0.2")] {
        // Both nodes have a container bridge with the same address.
        let addresses = vec![own.to_owned(), "172.17.0.1".to_owned()];
        world.describe(
            node,
            NodeDescription {
                addresses,
                tunnel: own.parse().ok(),
                tunnel_key: Some(roster_model::remote::TunnelKey([1; 32])),
                labels: [("site".to_owned(), "x".to_owned())].into(),
                ..NodeDescription::default()
            },
        );
    }
    world
}

fn cut(node: &str, from: Option<&str>) -> Requested {
    Requested::Cut(wire::CutFault { node: node.to_owned(), from: from.map(str::to_owned) })
}

fn plan(world: &World, fault: Requested, seconds: u64, long: bool) -> Result<Fault, String> {
    let lasts = seconds * 1_000_000;
    let request = wire::BeginFaultRequest { fault: Some(fault), lasts, long };
    let planned = build_fault(&world.state, request, Some("request"), "ann".to_owned(), world.now);
    planned.map_err(|status| status.message().to_owned())
}

#[test]
fn every_fault_has_its_end() {
    let world = world();
    let fault = plan(&world, cut("a", None), 30, false).expect("planned");
    assert_eq!(fault.since, world.now.plus(HEAD_START));
    assert_eq!(fault.until, fault.since.plus(Duration::from_secs(30)));
    assert!(plan(&world, cut("a", None), 0, false).is_err());
    let refused = plan(&world, cut("a", None), 601, false).expect_err("too long");
    assert_eq!(refused, "a fault lasts for at most ten minutes, unless you ask for a long one (--long)");
    plan(&world, cut("a", None), 601, true).expect("it was asked for");
    assert!(plan(&world, cut("a", None), 86_401, true).is_err());
    let kill = wire::KillFault { node: "a".to_owned(), daemon: wire::kill_fault::Daemon::Agent.into() };
    let kill = plan(&world, Requested::Kill(kill), 0, false).expect("planned");
    assert_eq!(kill.since, kill.until);
}

#[test]
fn invalid_faults_are_refused_with_a_reason() {
    let world = world();
    let refused = |fault| plan(&world, fault, 30, false).expect_err("it cannot be");
    assert!(refused(cut("c", None)).starts_with("there is no node c"));
    assert_eq!(refused(cut("a", Some("a"))), "a cannot be cut off from itself");
    assert!(
        refused(Requested::Slow(wire::SlowFault { node: "a".to_owned(), ..Default::default() })).contains("specify a")
    );
}

#[test]
fn only_what_leads_to_the_other_side_is_cut() {
    let world = world();
    let fault = plan(&world, cut("a", Some("b")), 30, false).expect("planned");
    // The order is half a second late, which does not extend the fault.
    let now = fault.since.plus(HEAD_START);
    let order = build_order(&world.state, &fault, &node_id("a"), now).expect("an order");
    assert_eq!((order.after, order.lasts), (0, 29_500_000));
    assert_eq!(order.what, Some(fault_to_begin::What::Cut(wire::CutOrder { from: vec!["10.0.0.2".to_owned()] })));
}

#[test]
fn faults_are_listed_until_they_end() {
    let mut world = world();
    let fault = plan(&world, cut("a", None), 30, false).expect("planned");
    let begin = Command::BeginFault { fault: Box::new(fault.clone()) };
    world.apply(begin.clone());
    world.apply(begin);
    assert_eq!(find_by_prefix(&world.state, &[fault.id.as_str()[..3].to_owned()]).expect("it is on").len(), 1);
    assert!(
        find_by_prefix(&world.state, &["x".to_owned()]).is_err()
            && find_by_prefix(&world.state, &[String::new()]).is_err()
    );
    let restored = ClusterState::decode(&world.state.encode()).expect("a snapshot");
    assert_eq!(list_for_response(&restored), [fault.clone().into()]);
    for _ in 0..2 {
        world.apply(Command::EndFaults { faults: [fault.id.clone()].into(), end: FaultEnd::By("bob".to_owned()) });
    }
    assert!(list_for_response(&world.state).is_empty());
    // An instantaneous fault is not listed after it has happened.
    let kill = wire::KillFault { node: "a".to_owned(), daemon: wire::kill_fault::Daemon::Agent.into() };
    let kill = plan(&world, Requested::Kill(kill), 0, false).expect("planned");
    world.apply(Command::BeginFault { fault: Box::new(kill.clone()) });
    assert!(list_for_response(&world.state).is_empty() && find_by_prefix(&world.state, &[]).expect("all").is_empty());
    world.apply(Command::EndFaults { faults: [kill.id.clone()].into(), end: FaultEnd::Time });
    assert!(world.state.faults.is_empty());
    let events: Vec<String> = world.state.events().map(|event| event.message.clone()).collect();
    let (id, until) = (&fault.id, fault.until);
    let expected = [
        format!("fault {id} begins: a cut off from everybody until {until} (by ann)"),
        format!("fault {id} was ended early by bob: a cut off from everybody"),
        format!("fault {} begins: agent of a killed (by ann)", kill.id),
    ];
    assert!(events.ends_with(&expected), "{events:?}");
}

fn link(side: &str, other: &str) -> Requested {
    let slow = Some(wire::SlowFault { loss: 5, ..Default::default() });
    Requested::Link(wire::LinkFault { side: side.to_owned(), other: other.to_owned(), slow })
}

#[test]
fn each_node_of_a_link_slows_the_tunnel_to_its_peers() {
    let world = world();
    for (side, other) in [("a", "b"), ("a", "site=x"), ("site=x", "a"), ("site=x", "site=x")] {
        let fault = plan(&world, link(side, other), 30, false).unwrap();
        let peers = |node: &NodeId| match build_order(&world.state, &fault, node, world.now).unwrap().what {
            Some(fault_to_begin::What::Link(order)) => order.peers,
            other => panic!("{other:?}"),
        };
        assert_eq!(fault.what.agents().into_iter().map(peers).collect::<Vec<_>>(), [[0x0a00_0002_u32], [0x0a00_0001]]);
    }
    for (other, reason) in [("a", "needs two nodes"), ("site=y", "site=y is neither")] {
        let error = plan(&world, link("a", other), 30, false).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_renewal_is_stored_without_an_event() {
    let mut world = world();
    let fault = plan(&world, link("a", "b"), 30, false).unwrap();
    world.apply(Command::BeginFault { fault: Box::new(fault.clone()) });
    let (events, until) = (world.state.events().count(), fault.until.plus(USUAL_LIMIT));
    world.apply(Command::RenewFault { fault: fault.id.clone(), until });
    assert_eq!(world.state.events().count(), events);
    let restored = ClusterState::decode(&world.state.encode()).unwrap();
    assert_eq!(list_for_response(&restored), [wire::Fault::from(Fault { until, ..fault })]);
}

#[test]
fn a_drain_expires_but_never_undoes_that_of_a_user() {
    use Availability::{Active, Drain, Pause};
    for (before, during, after) in
        [(Active, None, Active), (Drain, None, Drain), (Active, Some(Drain), Drain), (Active, Some(Pause), Pause)]
    {
        let mut world = world();
        let availability = |world: &World| world.state.nodes[&node_id("a")].availability;
        let fault = plan(&world, Requested::Drain("a".to_owned()), 30, false).unwrap();
        world.set_availability("a", before);
        world.apply(Command::BeginFault { fault: Box::new(fault.clone()) });
        assert_eq!(availability(&world), Drain);
        if let Some(during) = during {
            world.set_availability("a", during);
        }
        let base = world.state.plan_base;
        world.apply(Command::EndFaults { faults: [fault.id].into(), end: FaultEnd::Time });
        assert_eq!(availability(&world), after);
        assert_eq!(world.state.plan_base != base, after == Active);
    }
}
