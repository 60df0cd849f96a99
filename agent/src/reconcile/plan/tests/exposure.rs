//! The backends of published ports and DNS names.

use roster_agent_containers::{Exposure, Started};
use roster_agent_network::RemoteHosts;
use roster_model::{
    network::{Endpoint, NetworkSettings},
    remote::{Host, Hosts, Remote, RemoteReplica, Standing},
    task::Health,
};

use super::*;

#[test]
fn ports_forward_only_to_serving_containers() {
    let address = |last| Ipv4Addr::new(10, 0, 0, last);
    let mut set = AssignmentSet::default();
    let mut tasks = BTreeMap::new();
    let mut add = |name: &str, last, desired, change: &dyn Fn(&mut ObservedState)| {
        let mut local = LocalTask::default();
        local.observe(Some(Phase::Running(Started {
            pid: 1,
            address: Some(address(last)),
            at: at(0).wall,
            since_boot: at(0).boot,
        })));
        change(&mut local.observed);
        set.tasks.insert(id(name), assignment(name, desired));
        tasks.insert(id(name), local);
    };
    add("c", 4, RUN, &|_| {});
    add("healthy", 2, RUN, &|observed| observed.checks.health = roster_model::task::Health::Healthy);
    add("taken-back", 3, RUN, &|observed| {
        observed.checks.health = roster_model::task::Health::Starting;
        observed.is_adopted = true;
    });
    add("starting", 5, RUN, &|observed| observed.checks.health = roster_model::task::Health::Starting);
    add("unhealthy", 6, RUN, &|observed| observed.checks.health = roster_model::task::Health::Unhealthy);
    add("told", 7, scaled_down(), &|_| {});
    let Some(Step::Publish { exposure, backend_tasks }) = publish(&set, &Remote::default(), &[], &tasks, true, None)
    else {
        panic!("nothing is published")
    };
    let ports = &exposure.ports;
    assert_eq!(ports.len(), 1);
    assert_eq!(ports[0].backends, [(address(2), 80), (address(3), 80), (address(4), 80)]);
    assert_eq!(backend_tasks, [id("c"), id("healthy"), id("taken-back")].into());
    assert_eq!(publish(&set, &Remote::default(), &[], &tasks, true, Some(&exposure)), None, "published already");
}

#[test]
fn a_container_leaves_dns_before_it_stops() {
    let network: NetworkName = "shop_default".parse().unwrap();
    let settings = NetworkSettings {
        subnets: vec!["10.1.0.0/24".parse().unwrap()],
        gateway: Ipv4Addr::new(10, 1, 0, 1),
        internal: false,
        mtu: None,
        ipv6: None,
    };
    let services = [("shop/web".parse().unwrap(), Endpoint::default())].into();
    let view = NetworkView { settings, services };
    let mut set = AssignmentSet { networks: [(network.clone(), Arc::new(view))].into(), ..AssignmentSet::default() };
    let mut tasks = BTreeMap::new();
    let mut add = |name: &str, last, desired, health| {
        let mut local = LocalTask::default();
        let address = Ipv4Addr::new(10, 1, 0, last);
        let (at, since_boot) = (at(0).wall, at(0).boot);
        local.observe(Some(Phase::Running(Started { pid: 1, address: Some(address), at, since_boot })));
        local.observed.checks.health = health;
        let addresses = [(network.clone(), address)].into();
        set.tasks.insert(id(name), Assignment { addresses, ports: Vec::new(), ..assignment(name, desired) });
        tasks.insert(id(name), local);
    };
    add("healthy", 2, RUN, Health::Healthy);
    add("starting", 3, RUN, Health::Starting);
    add("unhealthy", 4, RUN, Health::Unhealthy);
    add("told", 5, scaled_down(), Health::Healthy);
    add("slow", 6, RUN, Health::Unhealthy);
    let unhealthy = roster_agent_health::Unhealthy { failures: 3, output: String::new() };
    tasks.get_mut(&id("unhealthy")).unwrap().observed.checks.unhealthy = Some(unhealthy);
    let Some(Step::Publish { exposure, backend_tasks }) = publish(&set, &Remote::default(), &[], &tasks, true, None)
    else {
        panic!("nothing is published")
    };
    let dns_entries =
        exposure.directory.replicas.iter().map(|replica| {
            (replica.addresses.iter().find(|(on, _)| *on == network).unwrap().1.octets()[3], replica.ready)
        });
    assert_eq!(dns_entries.collect::<Vec<_>>(), [(2, true), (6, false), (3, false)]);
    assert_eq!(backend_tasks, [id("healthy"), id("slow"), id("starting")].into());
    // An exposed container is not stopped until it is no longer exposed.
    let stopping = tasks.get_mut(&id("told")).unwrap();
    stopping.observed.exposed = true;
    let desired = DesiredTask::from_set(&set, &id("told"));
    assert_eq!(next(&id("told"), desired, PlanContext::default(), stopping, at(NOW)).step, None);
    stopping.observed.exposed = false;
    assert!(matches!(
        next(&id("told"), desired, PlanContext::default(), stopping, at(NOW)).step,
        Some(Step::Stop { .. })
    ));
}

/// DNS includes the replicas that the controller counts on, ports include only ready ones, and all routes are kept.
#[test]
fn remote_replicas_are_exposed_according_to_their_state() {
    let network: NetworkName = "shop_default".parse().unwrap();
    let host = |last| Ipv4Addr::new(192, 0, 2, last);
    let address = |last| Ipv4Addr::new(10, 1, 0, last);
    let settings = NetworkSettings {
        subnets: vec!["10.1.0.0/24".parse().unwrap()],
        gateway: address(1),
        internal: false,
        mtu: None,
        ipv6: None,
    };
    let services = [("shop/web".parse().unwrap(), Endpoint::default())].into();
    let view = NetworkView { settings: settings.clone(), services };
    let port = |published, host_mode| PublishedPort {
        published,
        target: 80,
        protocol: Protocol::Tcp,
        host_ip: None,
        host_mode,
        affinity: false,
        is_private: false,
    };
    let replica = |last, standing| {
        let replica = RemoteReplica {
            node: "n2".parse().unwrap(),
            service: "shop/web".parse().unwrap(),
            name: format!("web.{last}").into(),
            host_names: Vec::new(),
            addresses: [(network.clone(), address(last))].into(),
            standing,
            ports: vec![port(8080, false), port(9100, true)],
            published_at: Some(address(last)),
        };
        (id(&format!("t{last}")), Arc::new(replica))
    };
    let remote = |standings: &[(u8, Standing)]| Remote {
        hosts: Hosts {
            own_key: None,
            own: Some(host(1)),
            others: [("n2".parse().unwrap(), Host { address: host(2), silent: false, key: None })].into(),
            ..Hosts::default()
        },
        networks: [(network.clone(), settings.clone())].into(),
        replicas: standings.iter().map(|(last, standing)| replica(*last, *standing)).collect(),
        ..Remote::default()
    };
    let exposure = |set: &AssignmentSet, remote: &Remote| {
        let Some(Step::Publish { exposure, .. }) = publish(set, remote, &[], &BTreeMap::new(), true, None) else {
            panic!("nothing is published")
        };
        exposure
    };
    let joined = AssignmentSet { networks: [(network.clone(), Arc::new(view))].into(), ..AssignmentSet::default() };

    let all = [(2, Standing::Ready), (3, Standing::Starting), (4, Standing::Silent), (5, Standing::Hidden)];
    let on_network = exposure(&joined, &remote(&all));
    let names = on_network.directory.replicas.iter().map(|replica| (&*replica.name, replica.ready));
    assert_eq!(names.collect::<Vec<_>>(), [("web.2", true), ("web.3", false), ("web.4", false)]);
    assert_eq!(
        on_network.directory.remote_hosts.container_routes,
        (2..=5).map(|last| (address(last), host(2))).collect()
    );
    let ports = |exposure: &Exposure| -> Vec<_> {
        exposure.ports.iter().map(|port| (port.port, port.backends.clone())).collect()
    };
    assert_eq!(ports(&on_network), [(8080, vec![(address(2), 80)])], "mode host answers on its own host alone");
    assert!(on_network.directory.remote_hosts.networks.is_empty());

    let moved = Assignment { addresses: [(network.clone(), address(2))].into(), ..assignment("moved", RUN) };
    let after_move = exposure(&AssignmentSet { tasks: [(id("moved"), moved)].into(), ..joined.clone() }, &remote(&all));
    assert!(
        !after_move.directory.remote_hosts.container_routes.contains_key(&address(2)),
        "the address has moved to this host"
    );

    // A host that is on none of the networks still serves published ports, even if the replicas' node is unresponsive.
    let off_network = exposure(&AssignmentSet::default(), &remote(&all[2..]));
    assert_eq!(ports(&off_network), [(8080, vec![(address(4), 80)])]);
    assert_eq!(off_network.directory.remote_hosts.networks.keys().collect::<Vec<_>>(), [&network]);
    assert!(off_network.directory.replicas.is_empty());
    let without_tunnel = Remote { hosts: Hosts::default(), ..remote(&all) };
    assert_eq!(
        exposure(&joined, &without_tunnel).directory.remote_hosts,
        RemoteHosts { port: 7640, ..RemoteHosts::default() }
    );
}
