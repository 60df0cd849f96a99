//! Services over several hosts: names, addresses and published ports work from everywhere.

use std::{
    collections::BTreeSet,
    fs::File,
    net::{TcpListener, TcpStream},
};

use nix::sys::signal::Signal;
use roster_tests::{
    clients::ExternalClients,
    drive::{Rctl, is_running},
    lab::{Daemon, OPERATOR, cluster::TestCluster},
    netns::Netns,
    wait,
};

/// Each replica responds with its name and the client's address.
const SHOP: &str = r#"
name: shop
services:
  web:
    image: roster-hello
    init: true
    stop_grace_period: 1s
    ports: ['8080:8080']
    configs: [{source: who, target: /www/cgi-bin/who, mode: 0755}]
    deploy: {replicas: 2, restart_policy: {delay: 0s}}
  client:
    image: roster-hello
    init: true
    stop_grace_period: 1s
    deploy: {mode: global}
configs:
  who:
    content: |
      #!/bin/sh
      # An IPv4 address is told as [::ffff:192.0.2.1].
      address=$${REMOTE_ADDR##*:}
      printf 'Content-Type: text/plain\r\n\r\n%s %s' "$$ROSTER_TASK_NAME" "$${address%]}"
"#;

const PATH: &str = ":8080/cgi-bin/who";

/// Sends requests from the client container on this host until exactly the replicas in `whom` have responded.
#[track_caller]
fn client_reaches(cluster: &TestCluster, host: &str, name: &str, whom: &[&str]) {
    let (from, url) = (format!("client.{host}"), format!("http://{name}{PATH}"));
    let whom: BTreeSet<&str> = whom.iter().copied().collect();
    let mut answers = BTreeSet::new();
    wait::until(&format!("{from} to reach {whom:?} by {name}"), || {
        let output = cluster.rctl(&["exec", &from, "timeout", "3", "wget", "-q", "-O", "-", &url]);
        answers.extend(output.stdout.split_once(' ').map(|(name, _)| name.to_owned()));
        let is_so = answers.iter().map(String::as_str).eq(whom.iter().copied());
        if is_so { Ok(()) } else { Err(format!("{answers:?} {}", output.stderr)) }
    });
}

#[test]
#[ignore = "needs root"]
fn every_host_routes_to_every_replica() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    cluster.apply(SHOP);
    let all = ["h1", "h2", "h3"];
    let answers = ["web.1", "web.2"];
    for host in all {
        client_reaches(&cluster, host, "web", &answers);
        client_reaches(&cluster, host, "web.2", &["web.2"]);
    }
    // The replica sees an external client's own address, whichever host received the request.
    let stranger = cluster.done(cluster.lab.operator());
    for host in all {
        let url = format!("http://{}{PATH}", cluster.host(host).address());
        let mut seen = BTreeSet::new();
        wait::until(&format!("{host} to lead to both replicas"), || {
            seen.insert(stranger.get(&url)?);
            if seen.len() == answers.len() { Ok(()) } else { Err(format!("{seen:?}")) }
        });
        assert_eq!(seen, answers.iter().map(|name| format!("{name} {OPERATOR}")).collect(), "through {host}");
    }

    // The hosts' routes survive the death of their agents and of the controller.
    cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
    cluster.signal("h3", Daemon::Agent, Signal::SIGKILL);
    client_reaches_directly(&cluster, "h3");
    cluster.start_daemon("h3", Daemon::Agent);
    client_reaches_directly(&cluster, "h3");
    cluster.start_daemon("h1", Daemon::Controller);
    cluster.until_nodes("Ready", &all);

    // A lost host gets no more traffic, and the replacement is reachable by the same name.
    cluster.kill("h2");
    wait::until("both replicas to run on what is left", || {
        let tasks = cluster.tasks();
        let on = |host: &str| tasks.iter().filter(|task| task["service"] == "web" && task["node"] == host).count();
        let up = tasks.iter().filter(|task| task["service"] == "web" && task["state"] == "Running").count();
        if up == 2 && on("h2") == 0 { Ok(()) } else { Err(format!("{tasks:?}")) }
    });
    client_reaches(&cluster, "h1", "web", &answers);
    client_reaches(&cluster, "h3", "web", &answers);
    cluster.start("h2");
    client_reaches(&cluster, "h2", "web", &answers);
    cluster.down();
}

/// Runs a shell script in a network namespace of the lab.
#[track_caller]
fn shell(netns: &Netns, script: &str) {
    let output = netns.command("sh").args(["-ec", script]).output().expect("a shell");
    assert!(output.status.success(), "{script}: {output:?}");
}

/// Waits until the clients on both hosts reach the replicas on both.
#[track_caller]
fn both_hosts_reach_each_other(cluster: &TestCluster) {
    // h2 first: `rctl exec` there waits for its agent's session.
    for host in ["h2", "h1"] {
        client_reaches(cluster, host, "web", &["web.1", "web.2"]);
    }
}

/// Stops the agent under maintenance, so that the node keeps its tasks.
#[track_caller]
fn stop_agent(cluster: &TestCluster, host: &str) {
    cluster.ok(&["node", "maintenance", host]);
    cluster.signal(host, Daemon::Agent, Signal::SIGTERM);
}

#[test]
#[ignore = "needs root"]
fn a_host_joins_the_tunnel_with_a_late_address_and_behind_nat() {
    let cluster = TestCluster::up_with_short_heartbeat(2, 1);
    cluster.apply(SHOP);
    let (h2, netns) = (cluster.host("h2"), cluster.done(cluster.host("h2").here()));
    stop_agent(&cluster, "h2");
    shell(&netns, "ip address flush dev eth0");
    let logged = h2.log(Daemon::Agent).len();
    cluster.start_daemon("h2", Daemon::Agent);
    wait::until("the agent to fail to connect", || {
        let log = h2.log(Daemon::Agent).split_off(logged);
        if log.contains("no session with a controller") { Ok(()) } else { Err(log) }
    });
    shell(&netns, &format!("ip address add {}/24 dev eth0; ip route add default via {OPERATOR}", h2.address()));
    both_hosts_reach_each_other(&cluster);

    // The lab's gateway maps 203.0.113.N to 10.77.0.N.
    let nat = "echo 1 > /proc/sys/net/ipv4/ip_forward; nft -f - << END
        table ip cloud {
            chain arriving { type nat hook prerouting priority -100;
                dnat to ip daddr map { 203.0.113.1 : 10.77.0.1, 203.0.113.2 : 10.77.0.2 }
            }
            chain leaving { type nat hook postrouting priority 100;
                snat to ip saddr map { 10.77.0.1 : 203.0.113.1, 10.77.0.2 : 203.0.113.2 }
            }
        }\nEND";
    shell(&cluster.done(cluster.lab.operator()), nat);
    for (name, address) in [("h1", "203.0.113.1"), ("h2", "203.0.113.2")] {
        let only_nat = "nft 'add table ip cloud; add chain ip cloud arriving { type filter hook input priority 0; };
            add rule ip cloud arriving ip saddr 10.77.0.0/24 udp dport 7640 drop'";
        shell(&cluster.done(cluster.host(name).here()), only_nat);
        stop_agent(&cluster, name);
        cluster.done(cluster.host(name).start(Daemon::Agent, &["--advertise", address]));
    }
    both_hosts_reach_each_other(&cluster);
    cluster.down();
}

/// Every replica is replaced twice, while clients send requests to each host continuously.
#[test]
#[ignore = "needs root"]
fn no_request_fails_during_a_rolling_update() {
    let shop = |version: u8| {
        format!(
            "name: shop
services:
  web:
    image: roster-hello
    init: true
    stop_grace_period: 2s
    ports: ['8080:8080']
    environment: {{VERSION: '{version}'}}
    healthcheck: {{test: [CMD, wget, -qO-, '127.0.0.1:8080'], interval: 5s, start_period: 1m, start_interval: 200ms}}
    networks: {{default: {{ipv4_address: 10.7.0.9}}}}
  other:
    image: roster-hello
    init: true
    stop_grace_period: 2s
    ports: ['8081:8080']
    environment: {{VERSION: '{version}'}}
    healthcheck: {{test: [CMD, wget, -qO-, '127.0.0.1:8080'], interval: 5s, start_period: 1m, start_interval: 200ms}}
    deploy: {{replicas: 4, update_config: {{parallelism: 2, monitor: 0s}}}}
networks:
  default: {{enable_ipv6: true, ipam: {{config: [{{subnet: 10.7.0.0/24}}]}}}}
"
        )
    };
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    cluster.apply(&shop(1));
    let clients = ExternalClients { cluster: &cluster, hosts: &["h1", "h2", "h3"], service: "other", port: 8081 };
    clients.until_answered().throughout("two updates", || {
        for version in 2..4 {
            cluster.apply(&shop(version));
        }
    });

    // The service is reachable over IPv6 from every replica of the other one.
    for replica in 1..=4 {
        let name = format!("other.{replica}");
        let output = cluster.rctl(&["exec", &name, "ping", "-6", "-c", "1", "-W", "5", "web"]);
        assert!(output.stdout.contains(" 1 packets received"), "{output:?}");
    }
    // A replica with a static address keeps it when its host is lost.
    let on = cluster.tasks().iter().find(|task| task["service"] == "web").expect("it runs")["node"].clone();
    let node = on.as_str().expect("a name").to_owned();
    if node != "h1" {
        cluster.kill(&node);
        wait::until("it to run elsewhere, at its address", || {
            let tasks = cluster.tasks();
            let moved = |task: &&serde_json::Value| {
                task["service"] == "web" && task["node"] != on && task["state"] == "Running"
            };
            match tasks.iter().find(moved) {
                Some(task) if task["address"] == "10.7.0.9" => Ok(()),
                _ => Err(format!("{tasks:?}")),
            }
        });
    }
    cluster.down();
}

/// Uses the host's own published port, because `rctl exec` does not work without a controller.
#[track_caller]
fn client_reaches_directly(cluster: &TestCluster, host: &str) {
    let here = cluster.done(cluster.host(host).here());
    for _ in 0..4 {
        let answer = here.get(&format!("http://127.0.0.1{PATH}"));
        assert!(answer.as_ref().is_ok_and(|answer| answer.starts_with("web.")), "{answer:?}");
    }
}

/// Placement by node attributes: labels, whether a controller runs there, and the architecture.
#[test]
#[ignore = "needs root"]
fn services_run_on_the_nodes_that_they_ask_for() {
    let service = |name: &str, deploy: &str| {
        format!("  {name}: {{image: roster-hello, init: true, stop_grace_period: 1s, {deploy}}}\n")
    };
    let cluster = TestCluster::up(3, 1);
    cluster.ok(&["node", "label", "h2", "disk=ssd"]);
    let spec = [
        "name: shop\nservices:\n".to_owned(),
        service("db", "deploy: {placement: {constraints: [node.labels.disk == ssd]}}"),
        service("board", "platform: linux/amd64, deploy: {placement: {constraints: [node.role == manager]}}"),
        service(
            "web",
            "deploy: {replicas: 2, placement: {constraints: [node.role == worker], max_replicas_per_node: 1}}",
        ),
    ];
    cluster.apply(&spec.concat());
    let places = || {
        let place = |task: &serde_json::Value| format!("{} {}", task["service"], task["node"]).replace('"', "");
        cluster.tasks().iter().filter(|task| is_running(task)).map(place).collect::<BTreeSet<_>>()
    };
    let until = |want: [&str; 4]| {
        let want: BTreeSet<String> = want.map(str::to_owned).into();
        wait::until(&format!("{want:?}"), || if places() == want { Ok(()) } else { Err(format!("{:?}", places())) });
    };
    until(["board h1", "db h2", "web h2", "web h3"]);

    // A different node matches the constraint now.
    cluster.ok(&["node", "label", "h2", "disk-"]);
    cluster.ok(&["node", "label", "h3", "disk=ssd"]);
    until(["board h1", "db h3", "web h2", "web h3"]);

    // No node matches: the plan reports that before anything is changed.
    let foreign = format!("name: far\nservices:\n{}", service("far", "platform: linux/s390x"));
    let plan = cluster.rctl(&["plan", &cluster.spec(&foreign).to_string_lossy()]);
    let why = "no node can take it: h1 (and 2 more) does not meet node.platform.arch == s390x: it has x86_64";
    assert!(plan.stdout.contains(why), "{plan:?}");
    cluster.ok(&["apply", "--detach", &cluster.spec(&foreign).to_string_lossy()]);
    let line = "  h3  does not meet node.platform.arch == s390x: it has x86_64";
    wait::until("the reason for each node", || {
        let why = cluster.ok(&["why", "far"]);
        if why.contains(line) { Ok(()) } else { Err(why) }
    });
    cluster.down();
}

/// As with Vagrant: the default route of every host uses a NAT interface with the same address.
#[test]
#[ignore = "needs root"]
fn hosts_with_two_interfaces_use_the_one_that_leads_to_the_cluster() {
    let cluster = TestCluster::hosts(3, 3);
    let start_controller = |name: &str, advertise: Option<&str>| {
        let host = cluster.host(name);
        let mut command = cluster.done(host.command(host.bin.join("roster-controller")));
        command.arg("--wait");
        command.args(advertise.map(|address| format!("--advertise={address}")));
        let log = File::create(host.log_file(Daemon::Controller)).expect("a log file");
        let mut child = command.stderr(log).spawn().expect("the controller starts");
        std::thread::spawn(move || child.wait());
    };
    let until_ok = |name: &str, arguments: &[&str]| {
        wait::until(&format!("{arguments:?} on {name}"), || cluster.lab.rctl(cluster.host(name), arguments))
    };
    let token = |printed: &str, flag: &str| {
        let line = printed.lines().find(|line| line.ends_with(flag)).expect("a join command");
        line.split_whitespace().nth(3).expect("a token").to_owned()
    };
    for name in ["h1", "h2"] {
        let nat = "ip link add nat0 type veth peer name nat1; ip link set nat0 up; ip link set nat1 up
            ip address add 10.0.2.15/24 dev nat0; ip route replace default via 10.0.2.2";
        shell(&cluster.done(cluster.host(name).here()), nat);
        start_controller(name, None);
    }
    let printed = until_ok("h1", &["cluster", "init"]);
    assert!(printed.contains("reach it at 10.0.2.15:7640.\nThis host also has 10.77.0.1:7640."), "{printed}");
    for flag in ["--controller", "--agent"] {
        wait::until("the join to name the cause", || {
            let output = cluster.on("h2").rctl(&["cluster", "join", &token(&printed, flag), flag]);
            let is_explained = output.stderr.contains("The token points to this host itself (10.0.2.15:7640)");
            if is_explained { Ok(()) } else { Err(output) }
        });
    }

    // Follow the advice that `init` printed.
    cluster.signal("h1", Daemon::Controller, Signal::SIGTERM);
    start_controller("h1", Some("10.77.0.1:7640"));
    let printed = until_ok("h1", &["cluster", "init"]);
    assert!(printed.contains("reach it at 10.77.0.1:7640.") && !printed.contains("also has"), "{printed}");
    let joined = until_ok("h2", &["cluster", "join", &token(&printed, "--controller"), "--controller"]);
    assert!(joined.contains("reach it at 10.77.0.2:7640."), "{joined}");
    until_ok("h2", &["node", "ls"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_cloned_host_is_refused_while_the_original_responds() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    stop_agent(&cluster, "h3");
    cluster.apply(
        "name: shop
services:
  db:
    image: roster-hello
    init: true
    stop_grace_period: 1s
    deploy: {placement: {constraints: [node.hostname == h2]}}
",
    );
    let running = cluster.running();
    let (original, clone) = (cluster.host("h2"), cluster.host("h3"));
    // Without the journal, the clone treats the ledger's task as not started yet.
    let copy = format!(
        "cd {}; rm -r identity ledger; cp -a {1}/identity {1}/ledger .; rm ledger/journal",
        clone.agent_data().display(),
        original.agent_data().display()
    );
    shell(&cluster.done(clone.here()), &copy);
    cluster.done(clone.start(Daemon::Agent, &["--node=h2"]));
    wait::until("the warning", || {
        let node = cluster.ok(&["node", "inspect", "h2"]);
        if node.contains("another host at 10.77.0.3 has this node's identity") { Ok(()) } else { Err(node) }
    });
    let listed = cluster.rctl(&["node", "ls"]);
    assert!(listed.stderr.contains("warning: h2: another host at 10.77.0.3"), "{listed:?}");
    let events = cluster.ok(&["events"]);
    assert!(events.contains("node h2 has a warning: another host at 10.77.0.3"), "{events}");

    // The original keeps the node across a restart of its agent.
    cluster.signal("h2", Daemon::Agent, Signal::SIGKILL);
    cluster.start_daemon("h2", Daemon::Agent);
    wait::until("the original to respond", || {
        let output = cluster.rctl(&["exec", "db", "true"]);
        if output.code == 0 { Ok(()) } else { Err(output) }
    });
    wait::until("only the original's container to run", || {
        if cluster.running() == running { Ok(()) } else { Err(cluster.running()) }
    });
    let tasks = cluster.all_tasks();
    assert!(tasks.len() == 1 && is_running(&tasks[0]), "{tasks:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_first_container_of_a_network_on_a_host_reaches_other_hosts_at_once() {
    let cluster = TestCluster::up(3, 1);
    // The jobs alternate between two hosts, so that each is the only member of the network on its host.
    let mut spec = "name: shop
services:
  web:
    image: roster-hello
    init: true
    healthcheck: {test: 'wget -q -O - http://127.0.0.1:8080/', interval: 1s}
    deploy: {placement: {constraints: [node.hostname == h1]}}
"
    .to_owned();
    for job in 0..10 {
        let after = match job {
            0 => "web: {condition: service_healthy}".to_owned(),
            _ => format!("job{}: {{condition: service_completed_successfully}}", job - 1),
        };
        spec += &format!(
            "  job{job}:
    image: roster-hello
    command: wget -q -O - http://web:8080/
    restart: 'no'
    depends_on: {{{after}}}
    deploy: {{mode: replicated-job, placement: {{constraints: [node.hostname == h{}]}}}}
",
            2 + job % 2
        );
    }
    cluster.apply(&spec);
    let tasks = cluster.all_tasks();
    assert_eq!(tasks.iter().filter(|task| task["state"] == "Complete").count(), 10, "{tasks:#?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_host_forwards_a_port_on_the_addresses_that_its_own_programs_leave() {
    let cluster = TestCluster::up(2, 1);
    let h1 = cluster.done(cluster.host("h1").netns()).expect("it is on");
    let addresses = ["127.0.0.1:8080", "[::1]:8080"];
    let listeners = h1.within(|| addresses.map(|address| TcpListener::bind(address).unwrap()));
    cluster.apply(
        "name: p\nservices:\n  web: {image: roster-hello, init: true, ports: ['8080:8080'], \
         deploy: {placement: {constraints: [node.hostname == h2]}}}",
    );
    let url = format!("http://{}:8080/", cluster.host("h1").address());
    let client = cluster.done(cluster.lab.operator());
    assert_eq!(wait::until("h1 to forward the port", || client.get(&url)), "web.1");
    for listener in listeners {
        let client = h1.within(|| TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        listener.set_nonblocking(true).unwrap();
        let (_, peer) = wait::until("the host's program to get the connection", || listener.accept());
        assert_eq!(peer, client.local_addr().unwrap());
    }
    cluster.down();
}
