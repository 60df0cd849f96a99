use super::*;
use crate::survey::{Build, Member, Offered};

fn build() -> Build {
    Build { version: "9.0.0".into(), digest: "new".into() }
}

/// Fresh VMs as Vagrant makes them: one address that all share, and two private networks.
fn fresh(count: u8) -> Vec<Survey> {
    let host = |number: u8| Survey {
        destination: format!("lab@vm{number}"),
        name: format!("vm{number}"),
        system: "Debian".into(),
        is_supported: true,
        machine_id: format!("id{number}"),
        architecture: "amd64".into(),
        addresses: vec![[10, 0, 2, 15].into(), [172, 16, 0, number].into(), [192, 168, 56, number].into()],
        controller_port: 7640,
        package: Some(Offered {
            location: "roster.deb".into(),
            name: "roster".into(),
            architecture: "amd64".into(),
            build: build(),
            ..Default::default()
        }),
        ..Default::default()
    };
    (1..=count).map(host).collect()
}

fn member(id: u64) -> Option<Member> {
    Some(Member { cluster: "ours".into(), id })
}

/// Takes one step of the plan, in the order in which rctl does. Returns false if there is none.
fn advance(hosts: &mut [Survey], cluster: &mut Existing) -> bool {
    let steps = steps(hosts, cluster, 3);
    assert_eq!(problems(hosts, &steps, cluster), [""; 0]);
    let first = |is: fn(&Steps) -> bool| steps.iter().position(is);
    if let Some(index) = first(|it| it.install) {
        hosts[index].installed = Some(build());
    } else if cluster.id.is_none() {
        (hosts[0].controller, cluster.id) = (member(0), Some("ours".into()));
    } else if let Some(index) = first(|it| it.agent).filter(|_| !cluster.controllers.is_empty()) {
        hosts[index].agent_cluster = Some("ours".into());
        cluster.nodes.push(hosts[index].name.clone());
    } else if let Some(index) = first(|it| it.controller) {
        match cluster.controllers.contains(&hosts[index].name) {
            true => hosts[index].controller = member(index as u64),
            false => cluster.controllers.push(hosts[index].name.clone()),
        }
    } else {
        return false;
    }
    true
}

#[test]
fn an_interruption_after_any_step_leads_to_the_same_cluster() {
    let (mut hosts, mut cluster) = (fresh(5), Existing::default());
    assert_eq!((0..100).take_while(|_| advance(&mut hosts, &mut cluster)).count(), 16);
    assert_eq!(cluster.controllers, ["vm1", "vm2", "vm3"]);
    assert_eq!(cluster.nodes, ["vm1", "vm2", "vm3", "vm4", "vm5"]);

    // Neither another order nor a newer package changes a member.
    hosts.reverse();
    hosts[0].package.as_mut().unwrap().build.digest = "newer".into();
    assert!(steps(&hosts, &cluster, 3).iter().all(|steps| *steps == Steps::default()));
}

#[test]
fn every_problem_is_reported_at_once() {
    let mut hosts = fresh(17);
    let package = |host: &mut Survey, change: fn(&mut Offered)| change(host.package.as_mut().unwrap());
    (hosts[1].is_supported, hosts[1].system) = (false, "Alpine".into());
    hosts[2].agent_cluster = Some("theirs".into());
    hosts[3].is_unpackaged = true;
    hosts[4].architecture = "arm64".into();
    hosts[5].busy_ports = Some("7640/tcp".into());
    (hosts[6].name, hosts[6].machine_id) = ("vm1".into(), "id1".into());
    hosts[7].package = None;
    package(&mut hosts[8], |it| it.name = "roster-cli".into());
    package(&mut hosts[9], |it| it.needs_libc = Some("2.39".into()));
    package(&mut hosts[10], |it| it.is_downgrade = true);
    hosts[11].is_standalone = true;
    hosts[14].kernel_problem = Some("Roster needs a newer kernel".into());
    hosts[15].missing_dependencies = Some("nftables tar".into());
    (hosts[16].package, hosts[16].missing_package) = (None, Some("it needs another architecture".into()));
    let known =
        KnownHost { name: "old".into(), destination: "old".into(), machine_id: "id14".into(), ..Default::default() };
    let cluster =
        Existing { id: Some("ours".into()), nodes: vec!["vm13".into()], known: vec![known], ..Default::default() };
    insta::assert_snapshot!(problems(&hosts, &steps(&hosts, &cluster, 3), &cluster).join("\n"));
}

#[test]
fn the_first_host_keeps_its_services() {
    let mut hosts = fresh(2);
    hosts[0].is_standalone = true;
    assert_eq!(problems(&hosts, &steps(&hosts, &Existing::default(), 1), &Existing::default()), [""; 0]);
}

fn chosen(hosts: &[Survey], is_blocked: impl Fn(&str, &str) -> bool) -> Result<Vec<Option<String>>, Vec<String>> {
    let all = || hosts.iter().flat_map(|host| candidates(host, hosts));
    let reached: Vec<_> = hosts.iter().map(|host| all().filter(|to| !is_blocked(&host.name, to)).collect()).collect();
    addresses(hosts, &steps(hosts, &Existing::default(), 2), &Existing::default(), &reached)
}

#[test]
fn controllers_get_addresses_on_one_network_that_all_hosts_reach() {
    let mut hosts = fresh(3);
    let on = |network: &str| Ok(vec![Some(format!("{network}.1:7640")), Some(format!("{network}.2:7640")), None]);
    assert_eq!(chosen(&hosts, |_, _| false), on("172.16.0"));
    assert_eq!(chosen(&hosts, |from, to| from == "vm3" && to.starts_with("172.16.0.1")), on("192.168.56"));
    let [problem] = &chosen(&hosts, |from, to| from == "vm3" && to.contains(".2:")).unwrap_err()[..] else { panic!() };
    assert!(
        problem.starts_with("lab@vm2: 172.16.0.2:7640 is not reached from vm3, and 192.168.56.2:7640 is"),
        "{problem}"
    );

    hosts[0].advertise = Some("vm1.example:7000".into());
    assert_eq!(chosen(&hosts, |_, _| false).unwrap()[0].as_deref(), Some("vm1.example:7000"));
    hosts[1].addresses.truncate(1);
    assert!(chosen(&hosts, |_, _| false).unwrap_err()[0].contains("no IPv4 address of its own"));
}

#[test]
fn a_running_controller_must_accept_the_connection_and_be_another_host() {
    let (host, running) = (&fresh(1)[0], ["10.0.0.9:7640", "10.0.2.15:7640"]);
    let cluster = Existing { addresses: running.map(Into::into).into(), ..Default::default() };
    assert!(is_reached(host, "10.0.0.8:7640", Some("refused"), &cluster, &[]));
    assert!(is_reached(host, running[0], Some("accepted"), &cluster, &[]));
    assert!(!is_reached(host, running[0], Some("refused"), &cluster, &[]));
    assert!(!is_reached(host, running[1], Some("accepted"), &cluster, &[]));
}

#[test]
fn a_refusal_in_front_of_a_listener_comes_from_a_firewall() {
    let (host, listening) = (&fresh(1)[0], ["10.0.0.8:7640".to_owned()]);
    assert!(is_reached(host, &listening[0], Some("accepted"), &Existing::default(), &listening));
    assert!(!is_reached(host, &listening[0], Some("refused"), &Existing::default(), &listening));
}

#[test]
fn a_removed_node_joins_again_but_a_removed_controller_must_leave_first() {
    let mut hosts = fresh(1);
    (hosts[0].installed, hosts[0].agent_cluster) = (Some(build()), Some("ours".into()));
    let cluster =
        Existing { id: Some("ours".into()), controllers: vec!["vm9".into()], peers: vec![9], ..Default::default() };
    assert_eq!(steps(&hosts, &cluster, 0), [Steps { agent: true, ..Default::default() }]);
    let found = |hosts: &[Survey]| problems(hosts, &steps(hosts, &cluster, 0), &cluster).concat();
    assert_eq!(found(&hosts), "");
    hosts[0].installed.as_mut().unwrap().version = "0.6.0".into();
    assert!(found(&hosts).contains("rctl cluster upgrade"));
    hosts[0].controller = member(1);
    assert!(found(&hosts).contains("rctl cluster leave"));
}

#[test]
fn followers_are_upgraded_first_then_the_leader_then_the_other_hosts() {
    let mut hosts = fresh(5);
    (1..4).for_each(|index| hosts[index].controller = member(index as u64));
    let (mut remaining, mut order): (Vec<&Survey>, _) = (hosts.iter().collect(), Vec::new());
    assert_eq!(next_to_upgrade(&remaining, 1, Some("vm2")), Some(1));
    while let Some(next) = next_to_upgrade(&remaining, 1, None) {
        order.push(&remaining.remove(next).name);
    }
    assert_eq!(order, ["vm3", "vm4", "vm2", "vm1", "vm5"]);
}

#[test]
fn an_agent_that_is_down_joins_again_if_its_version_allows_that() {
    let (mut hosts, mut cluster) = (fresh(4), Existing::default());
    assert!((0..100).any(|_| !advance(&mut hosts, &mut cluster)));
    cluster.down = cluster.nodes[1..].to_vec();
    let steps = steps(&hosts, &cluster, 3);
    assert_eq!(steps.iter().map(|it| it.agent).collect::<Vec<_>>(), [false, true, true, true]);
    assert_eq!(problems(&hosts, &steps, &cluster), [""; 0]);

    hosts[3].installed.as_mut().unwrap().version = "0.6.0".into();
    assert!(problems(&hosts, &steps, &cluster).concat().starts_with("lab@vm4: its version of Roster is too old"));
}
