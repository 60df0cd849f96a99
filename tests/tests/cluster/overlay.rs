//! The overlay network under load: load balancing, the client address that a replica sees, and that no request fails
//! while replicas and daemons restart. All checks share one lab.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::{
    clients::{Ask, get, throughout},
    drive::{Rctl, is_running, pid},
    lab::{Daemon, OPERATOR, cluster::TestCluster, run},
    names::DnsClient,
    netns::Netns,
    wait,
};

/// `who` prints the replica's name and the client's address. `careful` drains its connections before it exits.
const SHOP: &str = r#"
name: shop
x-service: &service
  image: roster-hello
  init: true
  stop_grace_period: 1s
  configs: [{source: who, target: /www/cgi-bin/who, mode: 0755}, {source: slow, target: /www/cgi-bin/slow, mode: 0755}]
services:
  web:
    <<: *service
    ports: ['8080:8080']
    deploy: {replicas: 6, placement: {max_replicas_per_node: 2}, restart_policy: {delay: 0s}}
  fond:
    <<: *service
    x-affinity: client
    ports: ['8082:8080']
    deploy: {replicas: 3}
  one:
    <<: *service
    ports: ['8083:8080', '5300:5300/udp']
    deploy: {placement: {constraints: [node.hostname == h3]}, restart_policy: {delay: 0s}}
  careful:
    <<: *service
    init: false
    stop_grace_period: 30s
    ports: ['8081:8080']
    command:
      - sh
      - -c
      - |
        serve &
        trap 'while netstat -tn | grep -q ESTABLISHED; do sleep 0.1; done; exit' TERM
        wait
    healthcheck: {test: [CMD, wget, -qO-, '127.0.0.1:8080'], interval: 5s, start_period: 1m, start_interval: 200ms}
    deploy: {replicas: 2, placement: {constraints: [node.role == worker]}}
configs:
  who:
    content: |
      #!/bin/sh
      # An IPv4 address is told as [::ffff:192.0.2.1].
      address=$${REMOTE_ADDR##*:}
      printf 'Content-Type: text/plain\r\n\r\n%s %s' "$$ROSTER_TASK_NAME" "$${address%]}"
  slow:
    content: |
      #!/bin/sh
      printf 'Content-Type: text/plain\r\n\r\n'
      for part in $$(seq 25); do echo "$$part"; sleep 0.2; done
      printf end
networks:
  default: {ipam: {config: [{subnet: 10.7.0.0/24}]}}
"#;

const HOSTS: [&str; 5] = ["h1", "h2", "h3", "h4", "h5"];
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the name of the responding replica and the client address that it sees.
fn who(address: Ipv4Addr, port: u16) -> String {
    get(address, port, "/cgi-bin/who").unwrap_or_else(|error| panic!("{address}:{port}: {error}"))
}

#[track_caller]
fn address_of(from: &Netns, name: &str) -> Ipv4Addr {
    let found =
        DnsClient::within(from).and_then(|asker| asker.ask(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    *found.first().unwrap_or_else(|| panic!("nobody is called {name}"))
}

#[track_caller]
fn container(cluster: &TestCluster, name: &str) -> Netns {
    let tasks = cluster.tasks();
    let task = tasks.iter().find(|task| task["name"] == name && is_running(task));
    Netns::of(pid(task.unwrap_or_else(|| panic!("{name} does not run: {tasks:#?}")))).expect("it runs")
}

#[test]
#[ignore = "needs root"]
fn no_request_fails_while_replicas_and_daemons_restart() {
    let cluster = TestCluster::up_with_short_heartbeat(HOSTS.len() as u8, 1);
    cluster.apply(SHOP);
    wait::until("every host to know all containers", || cluster.all_reach_all());
    connections_are_spread_over_all_hosts(&cluster);
    the_client_address_is_preserved_with_any_rp_filter(&cluster);
    hairpin_connections_work(&cluster);
    idle_connections_last_for_days(&cluster);
    a_connection_that_was_busy_carries_data_after_idling(&cluster);
    a_udp_client_finds_the_next_replica(&cluster);
    no_connection_is_cut_by_a_restart(&cluster);
    no_connection_fails_without_daemons(&cluster);
    hosts_converge_after_a_partition(&cluster);
    plans_name_networks_that_are_full_or_taken(&cluster);
    a_container_on_the_hosts_network_finds_services_by_name(&cluster);
    a_port_in_host_mode_answers_on_its_own_host_alone(&cluster);
    the_tunnel_moves_to_another_port(&cluster);
    a_host_with_a_new_address_keeps_its_containers(&cluster);
    cluster.down();
}

fn connections_are_spread_over_all_hosts(cluster: &TestCluster) {
    let client = container(cluster, "web.1");
    let address = address_of(&client, "web");
    let answers = client.within(|| {
        let mut answers = BTreeMap::<String, usize>::new();
        for _ in 0..600 {
            *answers.entry(get(address, 8080, "/").expect("it answers")).or_default() += 1;
        }
        answers
    });
    assert!(answers.len() == 6 && answers.values().all(|count| (60..=140).contains(count)), "{answers:?}");

    let stranger = cluster.done(cluster.lab.operator());
    let ask = |host: &str| get(cluster.host(host).address(), 8082, "/").expect("it answers");
    let met: BTreeSet<String> = stranger.within(|| HOSTS.iter().cycle().take(12).map(|host| ask(host)).collect());
    assert_eq!(met.len(), 1, "one client stays with one replica through every host");
}

fn the_client_address_is_preserved_with_any_rp_filter(cluster: &TestCluster) {
    let stranger = cluster.done(cluster.lab.operator());
    let server = container(cluster, "one.1").within(|| UdpSocket::bind("0.0.0.0:5300")).expect("the port is free");
    server.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let mut buffer = [0; 8];
    for filter in 0..3 {
        for host in HOSTS {
            let setting = format!("net.ipv4.conf.all.rp_filter={filter}");
            cluster.done(run(cluster.done(cluster.host(host).command("sysctl")).args(["-qw", &setting])));
        }
        for host in HOSTS {
            let address = cluster.host(host).address();
            assert_eq!(stranger.within(|| who(address, 8083)), format!("one.1 {OPERATOR}"), "{host}, {filter}");
            let client = stranger.within(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
            client.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
            client.send_to(b"?", (address, 5300)).expect("there is a way");
            let (_, seen) = server.recv_from(&mut buffer).expect("it arrives");
            assert_eq!(seen.ip(), OPERATOR, "{host}, {filter}");
            server.send_to(b"!", seen).expect("there is a way back");
            let (_, from) = client.recv_from(&mut buffer).expect("the answer arrives");
            assert_eq!(from, (address, 5300).into(), "{filter}");
        }
    }
}

fn hairpin_connections_work(cluster: &TestCluster) {
    let all = HOSTS.map(|host| cluster.host(host).address());
    let one = container(cluster, "one.1");
    let address = address_of(&one, "one");
    let answers = one.within(|| {
        let own = get(address, 8080, "/").expect("it answers");
        let through = all.map(|host| get(host, 8083, "/").unwrap_or_else(|error| panic!("through {host}: {error}")));
        [&through[..], &[own]].concat()
    });
    assert_eq!(answers, ["one.1"; HOSTS.len() + 1]);
    for host in HOSTS {
        let here = cluster.done(cluster.host(host).here());
        let answer = here.within(|| get(Ipv4Addr::LOCALHOST, 8083, "/"));
        assert_eq!(answer.expect("it answers"), "one.1", "{host} asks itself");
    }
}

fn idle_connections_last_for_days(cluster: &TestCluster) {
    const DAY: u32 = 24 * 60 * 60;
    let host = cluster.host("h3");
    let router = Netns::open(&host.agent_run().join("router/netns")).expect("it can be opened").expect("there is one");
    let client = container(cluster, "one.1");
    let to = address_of(&client, "web");
    let stranger = cluster.done(cluster.lab.operator());
    for (from, to, port, on) in
        [(client, to, 8080, router), (stranger, host.address(), 8080, cluster.done(cluster.host("h3").here()))]
    {
        let idle = from.within(|| TcpStream::connect((to, port))).expect("it answers");
        // Earlier connections may have used the same port.
        let own = idle.local_addr().expect("it has one");
        let ours = format!("src={} dst={to} sport={} dport={port} ", own.ip(), own.port());
        let known = on.within(|| std::fs::read_to_string("/proc/thread-self/net/nf_conntrack")).expect("the table");
        let line = known.lines().find(|line| line.contains(&ours)).unwrap_or_else(|| panic!("{ours}: {known}"));
        // The network and transport protocols, each by name and number, precede the timeout in seconds.
        let left: u32 = line.split_whitespace().nth(4).and_then(|it| it.parse().ok()).expect("seconds");
        assert!(left > DAY, "{line}");
    }
}

/// Idles for ROSTER_IDLE_SECONDS. IPVS, which Swarm uses for load balancing, drops an idle connection after 900 s.
fn a_connection_that_was_busy_carries_data_after_idling(cluster: &TestCluster) {
    let idle = std::env::var("ROSTER_IDLE_SECONDS").map_or(0, |seconds| seconds.parse().expect("a number"));
    let listener = container(cluster, "one.1").within(|| TcpListener::bind("0.0.0.0:9000")).expect("the port is free");
    let tasks = cluster.tasks();
    let far = tasks.iter().find(|task| task["service"] == "web" && task["node"] != "h3" && is_running(task));
    let far = Netns::of(pid(far.expect("some run on other hosts"))).expect("it runs");
    let to = address_of(&far, "one");
    let client = far.within(|| TcpStream::connect((to, 9000))).expect("it answers");
    let (server, _) = listener.accept().expect("it was connected to");
    let converse = || {
        for (mut from, mut to) in [(&server, &client), (&client, &server)] {
            let mut heard = [0; 5];
            to.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
            from.write_all(b"hello").and_then(|()| to.read_exact(&mut heard)).expect("it arrives");
            assert_eq!(&heard, b"hello");
        }
    };
    (0..100).for_each(|_| converse());
    thread::sleep(Duration::from_secs(idle));
    converse();
}

fn a_udp_client_finds_the_next_replica(cluster: &TestCluster) {
    let serve = |from: &Netns| {
        let server = from.within(|| UdpSocket::bind("0.0.0.0:5300")).expect("the port is free");
        server.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");
        server
    };
    let client = cluster.done(cluster.lab.operator()).within(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
    let through = (cluster.host("h1").address(), 5300);
    let arrives = |server: &UdpSocket| {
        client.send_to(b"?", through).map_err(|error| error.to_string())?;
        server.recv_from(&mut [0; 8]).map(drop).map_err(|error| error.to_string())
    };
    let server = serve(&container(cluster, "one.1"));
    wait::until("the first replica to be asked", || arrives(&server));
    drop(server);
    let first = cluster.tasks().iter().find(|task| task["name"] == "one.1").map(pid).expect("it runs");
    kill(Pid::from_raw(first.cast_signed()), Signal::SIGKILL).expect("it runs");
    wait::until("a replacement", || {
        // The client keeps sending from the same socket.
        client.send_to(b"?", through).map_err(|error| error.to_string())?;
        let tasks = cluster.tasks();
        let next = tasks.iter().find(|task| task["name"] == "one.1" && is_running(task) && pid(task) != first);
        next.map(drop).ok_or(format!("{tasks:?}"))
    });
    let server = serve(&container(cluster, "one.1"));
    wait::until("the replacement to be asked", || arrives(&server));
}

/// Requests go through a host that runs none of the service's replicas.
fn no_connection_is_cut_by_a_restart(cluster: &TestCluster) {
    let stranger = cluster.done(cluster.lab.operator());
    let through = cluster.host("h1").address();
    let before: BTreeSet<u32> = careful(cluster);
    throughout("a restart", &[(&stranger, &|| get(through, 8081, "/").map(drop))], || {
        thread::scope(|scope| {
            let download = || stranger.within(|| get(through, 8081, "/cgi-bin/slow"));
            let downloads: Vec<_> = (0..20).map(|_| scope.spawn(download)).collect();
            cluster.ok(&["restart", "--settle=1s", "careful"]);
            for download in downloads {
                let text = download.join().expect("it does not panic").expect("it is not cut");
                assert!(text.starts_with("1\n2\n") && text.ends_with("25\nend"), "{text}");
            }
        });
    });
    let after = careful(cluster);
    assert!(after.len() == 2 && after.is_disjoint(&before), "{before:?} {after:?}");
}

fn careful(cluster: &TestCluster) -> BTreeSet<u32> {
    cluster.tasks().iter().filter(|task| task["service"] == "careful" && is_running(task)).map(pid).collect()
}

fn no_connection_fails_without_daemons(cluster: &TestCluster) {
    let stranger = cluster.done(cluster.lab.operator());
    let inside = container(cluster, "web.1");
    let through = cluster.host("h1").address();
    let outside: Ask<'_> = &|| get(through, 8081, "/").map(drop);
    let names = DnsClient::within(&inside).expect("a socket");
    let by_name: Ask<'_> = &|| {
        let found = names.ask("careful")?;
        get(*found.first().ok_or(io::ErrorKind::NotFound)?, 8080, "/").map(drop)
    };
    throughout("without daemons", &[(&stranger, outside), (&inside, by_name)], || {
        cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
        for host in HOSTS {
            cluster.signal(host, Daemon::Agent, Signal::SIGKILL);
        }
        for _ in 0..50 {
            let answer = stranger.within(|| get(through, 8080, "/"));
            assert!(answer.is_ok(), "{answer:?}");
        }
        cluster.start_daemon("h1", Daemon::Controller);
        for host in HOSTS {
            cluster.start_daemon(host, Daemon::Agent);
        }
        cluster.until_nodes("Ready", &HOSTS);
        wait::until("every host to know all containers", || cluster.all_reach_all());
    });
}

/// A host learns of the changes made while it was partitioned.
fn hosts_converge_after_a_partition(cluster: &TestCluster) {
    cluster.cut("h2");
    cluster.ok(&["scale", "--detach", "web=3"]);
    wait::until("the others to go on", || {
        let nodes = cluster.nodes("Down");
        if nodes.contains("h2") { Ok(()) } else { Err(nodes) }
    });
    cluster.heal();
    cluster.until_nodes("Ready", &HOSTS);
    cluster.ok(&["scale", "--detach", "web=6"]);
    wait::until("six replicas that everybody knows", || {
        let count = cluster.tasks().iter().filter(|task| task["service"] == "web" && is_running(task)).count();
        if count == 6 { cluster.all_reach_all() } else { Err(format!("{count} run")) }
    });
}

fn plans_name_networks_that_are_full_or_taken(cluster: &TestCluster) {
    let plan = |subnet: &str| {
        let spec = format!(
            "name: big\nservices:\n  s: {{image: roster-hello, deploy: {{replicas: 20}}}}\n\
             networks: {{default: {{ipam: {{config: [{{subnet: {subnet}}}]}}}}}}\n"
        );
        let output = cluster.rctl(&["plan", &cluster.spec(&spec).to_string_lossy()]);
        output.stdout + &output.stderr
    };
    let reported = plan("10.8.0.0/28");
    assert!(reported.contains("10.8.0.0/28 has 13 usable addresses, and 21 are needed"), "{reported}");
    cluster.done(run(cluster.done(cluster.host("h2").command("ip")).args([
        "route",
        "add",
        "10.9.3.0/24",
        "dev",
        "eth0",
    ])));
    wait::until("the plan to name host and route", || {
        let reported = plan("10.9.0.0/16");
        if reported.contains("node h2 has the route 10.9.3.0/24 of eth0") { Ok(()) } else { Err(reported) }
    });
}

/// The container runs on a host that has no other container of its stack.
fn a_container_on_the_hosts_network_finds_services_by_name(cluster: &TestCluster) {
    let service = |name: &str, host: &str, more: &str| {
        format!(
            "  {name}: {{image: roster-hello, stop_grace_period: 0s, {more}\
             deploy: {{placement: {{constraints: [node.hostname == {host}]}}}}}}\n"
        )
    };
    let alone =
        format!("name: inn\nservices:\n{}", service("guest", "h1", "network_mode: host, command: [sleep, inf], "));
    let finds = |name: &str, replica: &str| {
        wait::until(&format!("the guest to find {name}"), || {
            let url = format!("http://{name}:8080/");
            let output = cluster.rctl(&["exec", "guest.1", "timeout", "3", "wget", "-q", "-O", "-", &url]);
            if output.stdout.trim() == replica { Ok(()) } else { Err(output) }
        });
    };
    cluster.apply(&(alone.clone() + &service("cook", "h2", "")));
    for name in ["cook", "tasks.cook", "cook.inn_default"] {
        finds(name, "cook.1");
    }
    // Its DNS server remains after all other containers have left the network.
    cluster.ok(&["rm", "inn/cook"]);
    assert!(cluster.ok(&["network", "ls"]).contains("inn_default"));
    cluster.apply(&(alone + &service("porter", "h3", "")));
    finds("porter", "porter.1");
    cluster.ok(&["rm", "inn"]);
    assert!(!cluster.ok(&["network", "ls"]).contains("inn_default"));
}

fn a_port_in_host_mode_answers_on_its_own_host_alone(cluster: &TestCluster) {
    cluster.apply(
        "name: booth\nservices:\n  clerk: {image: roster-hello, stop_grace_period: 0s, \
         ports: [{target: 8080, published: 8090, mode: host}, '8091:8080'], \
         deploy: {placement: {constraints: [node.hostname == h2]}}}\n",
    );
    let stranger = cluster.done(cluster.lab.operator());
    let ask =
        |host, port| stranger.within(|| get(cluster.host(host).address(), port, "/")).map_err(|error| error.kind());
    wait::until("another host to know of it", || ask("h1", 8091));
    assert_eq!(ask("h2", 8090).as_deref(), Ok("clerk.1"));
    assert_eq!(ask("h1", 8090), Err(io::ErrorKind::ConnectionRefused));
}

fn the_tunnel_moves_to_another_port(cluster: &TestCluster) {
    cluster.ok(&["cluster", "set", "overlay-port=7650"]);
    let stranger = cluster.done(cluster.lab.operator());
    for host in HOSTS.map(|host| cluster.host(host)) {
        wait::until("the old port to be given up for the new one", || {
            let sockets = cluster.done(run(cluster.done(host.command("ss")).arg("-uln")));
            if sockets.contains(":7650 ") && !sockets.contains(":7640 ") { Ok(()) } else { Err(sockets) }
        });
        wait::until("a replica on another host to answer", || stranger.within(|| get(host.address(), 8083, "/")));
    }
}

fn a_host_with_a_new_address_keeps_its_containers(cluster: &TestCluster) {
    let replica = || cluster.tasks().iter().find(|task| task["name"] == "one.1" && is_running(task)).map(pid);
    let (host, before) = (cluster.host("h3"), replica());
    let change = format!("ip address del {}/24 dev eth0 && ip address add 10.77.0.99/24 dev eth0", host.address());
    cluster.done(run(cluster.done(host.command("sh")).args(["-c", &change])));
    let stranger = cluster.done(cluster.lab.operator());
    wait::until("it to be reached through another host", || {
        stranger.within(|| get(cluster.host("h1").address(), 8083, "/"))
    });
    assert_eq!(replica(), before);
}
