//! Addresses are unique across the cluster, kept while they are needed, and released afterwards.

use std::{collections::BTreeSet, net::Ipv4Addr};

use roster_model::{
    cause::Cause,
    id::{NetworkName, StackName},
    spec::{Connection, DEFAULT_NETWORK, NetworkSpec},
    subnet::{Claim, ClaimKind},
    subnet6::Route6,
    task::Task,
};

use super::*;

fn network() -> NetworkName {
    NetworkName::of_stack(&id("x").stack, DEFAULT_NETWORK).expect("a name")
}

fn connected(mut spec: ServiceSpec, address: Option<&str>) -> ServiceSpec {
    let address = address.map(|ip| ip.parse().expect("an address"));
    spec.task.networks =
        vec![Connection { network: network(), aliases: ["shop".to_owned()].into(), address, gateway_priority: 0 }];
    spec
}

fn subnet(text: &str) -> NetworkSpec {
    NetworkSpec { subnet: Some(text.parse().expect("a subnet")), ..NetworkSpec::default() }
}

fn put_on(spec: &NetworkSpec, services: &[(&str, ServiceSpec)]) -> Command {
    let Command::PutStack { mut stack, base, .. } = put(services) else { panic!("it puts a stack") };
    stack.networks.insert(network(), spec.clone());
    Command::PutStack { stack, prune: true, base, record: None, found: Default::default() }
}

fn ready(claims: Vec<Claim>) -> ClusterState {
    let mut state = ClusterState::default();
    let Command::RegisterNode { node, mut description } = register() else { panic!("it registers a node") };
    description.claims = claims;
    apply(&mut state, Command::RegisterNode { node, description });
    let settled = settle(&state);
    apply(&mut state, settled);
    state
}

fn plan_now(state: &mut ClusterState) {
    for seed in 0..9 {
        let plan = plan(state, &Timestamp(9 + seed).into(), seed);
        apply(state, Command::ApplyPlan { base: plan.base, changes: plan.changes });
    }
    assert_eq!(ClusterState::decode(&state.encode()).expect("a valid snapshot"), *state, "what is derived is the same");
}

fn allocated(state: &ClusterState) -> Vec<Ipv4Addr> {
    let of_task = |task: &std::sync::Arc<Task>| task.addresses.get(&network()).copied();
    let tasks = state.tasks_on(&node()).filter_map(of_task);
    tasks.chain(state.services.values().filter_map(|service| service.addresses.get(&network()).copied())).collect()
}

fn causes(state: &ClusterState) -> BTreeSet<String> {
    state.tasks.values().filter_map(|task| task.status.cause.as_ref()).map(ToString::to_string).collect()
}

#[test]
fn a_full_network_is_the_tasks_cause_and_terminated_tasks_release_their_addresses() {
    let mut state = ready(vec![]);
    let spec = subnet("10.1.0.0/28");
    assert_eq!(apply(&mut state, put_on(&spec, &[("web", connected(web(20), None))])), Outcome::Applied);
    plan_now(&mut state);
    let all = allocated(&state);
    assert_eq!((all.len(), all.iter().collect::<BTreeSet<_>>().len()), (13, 13), "{all:?}");
    assert!(all.iter().all(|ip| (2..=14).contains(&ip.octets()[3])), "{all:?}");
    let reported =
        "network s_default is full: 10.1.0.0/28 has 13 usable addresses, and 21 are needed; give it a larger subnet";
    assert_eq!(causes(&state), [reported.to_owned()].into());

    report_all(&mut state, TaskState::Failed);
    assert_eq!(allocated(&state).len(), 1, "the service keeps its virtual address");
}

#[test]
fn an_assignment_set_has_the_services_on_the_nodes_networks() {
    let mut state = ready(vec![]);
    let db = connected(web(1), None);
    apply(&mut state, put_on(&NetworkSpec::default(), &[("web", connected(web(1), None)), ("db", db.clone())]));
    plan_now(&mut state);
    let before = state.assignment_set(&node());
    let view = &before.networks[&network()];
    assert_eq!(view.services.keys().cloned().collect::<Vec<_>>(), [id("db"), id("web")]);
    assert_eq!(view.settings.subnets[0].to_string(), "10.192.0.0/20");
    let address = view.services[&id("db")].address;
    assert!(
        before
            .tasks
            .values()
            .all(|task| task.addresses.len() == 1 && !task.addresses.values().any(|ip| Some(*ip) == address))
    );

    // No assigned task changes, but the node still needs an update.
    let renamed = {
        let mut db = db;
        db.task.networks[0].aliases.clear();
        db
    };
    apply(&mut state, put_on(&NetworkSpec::default(), &[("web", connected(web(1), None)), ("db", renamed)]));
    let after = state.assignment_set(&node());
    assert!(after.generation > before.generation);
    let diff = before.diff_to(&after);
    assert_eq!((diff.put.len(), diff.networks.len(), diff.networks[0].put.len()), (0, 1, 1));
    assert_eq!(after.networks[&network()].services[&id("db")].address, address, "it keeps its address");

    apply(&mut state, Command::RemoveStack { stack: StackName::new("s").expect("a name") });
    plan_now(&mut state);
    report_all(&mut state, TaskState::Shutdown);
    let later = plan(&state, &Timestamp(u64::MAX / 2).into(), 1);
    apply(&mut state, Command::ApplyPlan { base: later.base, changes: later.changes });
    assert!(state.services.is_empty() && state.networks.is_empty(), "the stack's network goes with it");
}

#[test]
fn a_static_address_is_allocated_only_to_its_service() {
    let mut state = ready(vec![]);
    let spec = subnet("10.1.0.0/29");
    let services = [("db", connected(web(1), Some("10.1.0.3"))), ("web", connected(web(9), None))];
    apply(&mut state, put_on(&spec, &services));
    plan_now(&mut state);
    let db = state.tasks_of(&id("db")).next().expect("it has a task");
    assert_eq!(db.addresses[&network()], Ipv4Addr::new(10, 1, 0, 3));
    assert_eq!(allocated(&state).len(), 5);

    let twice = [("db", connected(web(1), Some("10.1.0.3"))), ("db2", connected(web(1), Some("10.1.0.3")))];
    let refused = apply(&mut state, put_on(&spec, &twice));
    assert!(matches!(&refused, Outcome::Refused(CommandError::AddressTaken { .. })), "{refused:?}");
    let outside = [("db", connected(web(1), Some("10.2.0.3")))];
    let refused = apply(&mut state, put_on(&spec, &outside));
    assert!(matches!(&refused, Outcome::Refused(CommandError::AddressOutside { .. })), "{refused:?}");

    // The new task waits for the old one to exit.
    let mut next = connected(web(1), Some("10.1.0.3"));
    next.task.image = "app:2".to_owned();
    apply(&mut state, put_on(&spec, &[("db", next)]));
    plan_now(&mut state);
    assert!(state.tasks_of(&id("db")).all(|task| !matches!(task.status.cause, Some(Cause::NoNode { .. }))));
}

/// This happens when a service with a static address is renamed.
#[test]
fn a_task_waits_for_a_static_address_that_is_still_in_use() {
    let mut state = ready(vec![]);
    let spec = subnet("10.1.0.0/24");
    let fixed = || connected(web(1), Some("10.1.0.3"));
    apply(&mut state, put_on(&spec, &[("db", fixed())]));
    plan_now(&mut state);
    report_all(&mut state, TaskState::Running);
    apply(&mut state, put_on(&spec, &[("postgres", fixed())]));
    plan_now(&mut state);
    let reported = "waits for address 10.1.0.3 of network s_default, which db.1 has";
    assert!(causes(&state).contains(reported), "{:?}", causes(&state));
    report_all(&mut state, TaskState::Shutdown);
    plan_now(&mut state);
    assert_eq!(allocated(&state).iter().filter(|ip| ip.octets()[3] == 3).count(), 1);
}

#[test]
fn a_static_address_follows_its_replica_to_another_node() {
    let mut state = ready(vec![]);
    let other = NodeId::new("b").expect("a name");
    let Command::RegisterNode { description, .. } = register() else { panic!("it registers a node") };
    apply(&mut state, put_on(&subnet("10.1.0.0/24"), &[("db", connected(web(1), Some("10.1.0.3")))]));
    plan_now(&mut state);
    report_all(&mut state, TaskState::Running);
    apply(&mut state, Command::RegisterNode { node: other.clone(), description });
    let generation = state.nodes[&other].generation;
    apply(&mut state, Command::SettleNode { node: other.clone(), generation });
    apply(&mut state, Command::SetNodesDown { nodes: vec![node()] });
    plan_now(&mut state);
    let moved = state.tasks_on(&other).next().expect("it was moved");
    assert_eq!(moved.addresses[&network()], Ipv4Addr::new(10, 1, 0, 3));
}

#[test]
fn the_gateway_and_aux_addresses_are_refused_as_static_addresses() {
    let mut state = ready(vec![]);
    let mut spec = subnet("10.1.0.0/24");
    spec.reserved.insert("printer".to_owned(), Ipv4Addr::new(10, 1, 0, 7));
    for address in ["10.1.0.1", "10.1.0.7"] {
        let refused = apply(&mut state, put_on(&spec, &[("db", connected(web(1), Some(address)))]));
        assert!(matches!(&refused, Outcome::Refused(CommandError::OutOfRange { .. })), "{address}: {refused:?}");
    }
}

/// The specs of terminated tasks do not keep a network in use.
#[test]
fn a_network_can_be_removed_once_no_service_task_or_rollback_needs_it() {
    let mut state = ready(vec![]);
    let other = NetworkName::new("other").expect("a name");
    apply(&mut state, Command::CreateNetwork { name: other.clone(), spec: NetworkSpec::default().into() });
    let mut first = connected(web(1), None);
    first.task.networks[0].network = other.clone();
    apply(&mut state, put_on(&NetworkSpec::default(), &[("web", first)]));
    plan_now(&mut state);
    report_all(&mut state, TaskState::Running);
    apply(&mut state, put_on(&NetworkSpec::default(), &[("web", connected(web(1), None))]));
    plan_now(&mut state);
    let refused = apply(&mut state, Command::RemoveNetwork { name: other.clone() });
    assert!(
        matches!(&refused, Outcome::Refused(CommandError::NetworkInUse { .. })),
        "its task still runs: {refused:?}"
    );
    report_all(&mut state, TaskState::Shutdown);
    plan_now(&mut state);
    let refused = apply(&mut state, Command::RemoveNetwork { name: other.clone() });
    assert!(
        matches!(&refused, Outcome::Refused(CommandError::NetworkInUse { .. })),
        "the update may fail: {refused:?}"
    );
    report_all(&mut state, TaskState::Running);
    let later = plan(&state, &Timestamp(0).plus(std::time::Duration::from_secs(60)).into(), 0);
    apply(&mut state, Command::ApplyPlan { base: later.base, changes: later.changes });
    assert_eq!(apply(&mut state, Command::RemoveNetwork { name: other }), Outcome::Applied);
}

#[test]
fn subnets_overlap_neither_host_routes_nor_other_networks() {
    let claim =
        |kind, address: [u8; 4], prefix| Claim { what: kind, address: address.into(), prefix, device: "tun0".into() };
    let mut state =
        ready(vec![claim(ClaimKind::Route, [10, 192, 0, 0], 19), claim(ClaimKind::Route, [10, 1, 0, 0], 24)]);
    let refused = apply(&mut state, put_on(&subnet("10.1.0.0/16"), &[("web", connected(web(1), None))]));
    assert_eq!(
        refused,
        Outcome::Refused(CommandError::SubnetTaken {
            network: network(),
            subnet: "10.1.0.0/16".parse().expect("a subnet"),
            by: "node a has the route 10.1.0.0/24 of tun0".to_owned(),
        })
    );
    apply(&mut state, put_on(&NetworkSpec::default(), &[("web", connected(web(1), None))]));
    assert_eq!(state.networks[&network()].subnet.to_string(), "10.192.32.0/20");

    let other = NetworkName::new("Other.net").expect("a name");
    let create = |spec| Command::CreateNetwork { name: other.clone(), spec: Box::new(spec) };
    let refused = apply(&mut state, create(subnet("10.192.32.0/24")));
    assert!(matches!(&refused, Outcome::Refused(CommandError::SubnetTaken { .. })), "{refused:?}");
    assert_eq!(apply(&mut state, create(NetworkSpec::default())), Outcome::Applied);
    assert_eq!(state.networks[&other].subnet.to_string(), "10.192.48.0/20");

    assert_eq!(apply(&mut state, Command::RemoveNetwork { name: other }), Outcome::Applied);
}

#[test]
fn a_network_in_use_can_neither_change_its_subnet_nor_be_removed() {
    let mut state = ready(vec![]);
    apply(&mut state, put_on(&NetworkSpec::default(), &[("web", connected(web(1), None))]));
    let refused = apply(&mut state, put_on(&subnet("10.3.0.0/16"), &[("web", connected(web(1), None))]));
    assert!(matches!(&refused, Outcome::Refused(CommandError::NetworkInUse { .. })), "{refused:?}");
    let refused = apply(&mut state, Command::RemoveNetwork { name: network() });
    assert!(matches!(&refused, Outcome::Refused(CommandError::NetworkInUse { .. })), "{refused:?}");
}

#[test]
fn an_ipv6_subnet_that_overlaps_a_host_route_is_refused() {
    let mut state = ready(vec![]);
    let Command::RegisterNode { node, mut description } = register() else { panic!("it registers a node") };
    let address = "fd12:3456:789a:1::".parse().expect("an address");
    description.routes6 = vec![Route6 { address, prefix: 64, device: "eth0".to_owned() }];
    apply(&mut state, Command::RegisterNode { node, description });
    let mut with = |subnet: &str| {
        let spec = NetworkSpec { ipv6: Some(subnet.parse().expect("a subnet")), ..NetworkSpec::default() };
        apply(&mut state, put_on(&spec, &[("web", connected(web(1), None))]))
    };
    let Outcome::Refused(refusal) = with("fd12:3456:789a::/48") else { panic!("some of it is the host's") };
    let reported = "node a has the route fd12:3456:789a:1::/64 of eth0; choose another";
    assert!(refusal.to_string().contains(reported), "{refusal}");
    assert_eq!(with("fd12:3456:789b::/48"), Outcome::Applied);
}

#[test]
fn an_entry_of_the_first_release_gives_its_agents_tasks_no_address() {
    let mut state = ClusterState::default();
    apply(&mut state, Command::RegisterNode { node: node(), description: NodeDescription::default().into() });
    let settled = settle(&state);
    apply(&mut state, settled);
    let put = put_on(&NetworkSpec::default(), &[("web", connected(web(1), None))]);
    let entry = super::Entry { protocol: 0, ..super::Entry::new(super::Timestamp(3), put) };
    state.apply(super::Version(state.version.0 + 1), &entry);
    plan_now(&mut state);
    let set = state.assignment_set(&node());
    let tasks: Vec<_> = set.tasks.values().map(|task| (task.service.clone(), task.addresses.len())).collect();
    assert_eq!((tasks, set.networks.len()), (vec![(id("web"), 0)], 0));
}
