//! Published ports beside the host's own listeners.

use std::{
    net::{TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

use roster_tests::{cluster::Cluster, drive::Rctl, lab::run, wait};

#[test]
#[ignore = "needs root"]
fn a_port_that_the_host_uses_is_not_taken_from_it() {
    let cluster = Cluster::start();
    // This cluster's controller serves its metrics on that port.
    let spec = cluster.spec("name: p\nservices:\n  s: {image: roster-hello, init: true, ports: ['9640:8080']}\n");
    cluster.ok(&["apply", "--detach", &spec.to_string_lossy()]);
    let owner = "roster-controll (process ";
    let advice = "of this host listens on 127.0.0.1:9640: stop that one, publish on another address";
    wait::until("the cause to be told", || {
        let tasks = cluster.all_tasks();
        let names = |cause: &str| cause.contains(owner) && cause.contains(advice);
        let reported = tasks.iter().any(|task| names(&task["cause"].to_string()));
        if reported { Ok(()) } else { Err(tasks) }
    });
    let metrics = cluster.netns.get("http://127.0.0.1:9640/metrics").expect("the host's own service still answers");
    assert!(metrics.contains("# HELP roster_"), "{metrics}");
    cluster.down();
}

/// Asserts that the host's resolver gets what is sent to its address, over both protocols.
fn assert_resolver_receives(cluster: &Cluster, tcp: &TcpListener, udp: &UdpSocket) {
    cluster.netns.within(|| {
        let client = TcpStream::connect("127.0.0.53:53").unwrap();
        let (_, peer) = wait::until("the resolver to get the connection", || tcp.accept());
        assert_eq!(peer, client.local_addr().unwrap());
        UdpSocket::bind("127.0.0.1:0").unwrap().send_to(b"query", "127.0.0.53:53").unwrap();
        assert_eq!(udp.recv(&mut [0; 16]).unwrap(), b"query".len());
    });
}

#[test]
#[ignore = "needs root"]
fn a_resolver_on_a_loopback_address_blocks_only_that_address() {
    let mut cluster = Cluster::start();
    run(cluster.netns.command("ip").args(["address", "add", "192.0.2.1/32", "dev", "lo"])).unwrap();
    let (tcp, udp) = cluster
        .netns
        .within(|| (TcpListener::bind("127.0.0.53:53").unwrap(), UdpSocket::bind("127.0.0.53:53").unwrap()));
    tcp.set_nonblocking(true).unwrap();
    udp.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let spec = |address: &str| {
        format!(
            "name: p\nservices:\n  s: {{image: roster-hello, init: true, ports: ['{address}53:8080', '{address}53:53/udp']}}"
        )
    };
    for address in ["192.0.2.1:", ""] {
        cluster.apply(&spec(address));
        assert_eq!(cluster.netns.get("http://192.0.2.1:53/").unwrap(), "s.1", "{address}");
        assert_resolver_receives(&cluster, &tcp, &udp);
    }
    cluster.stop_agent();
    cluster.start_agent();
    cluster.ok(&["restart", "--settle=1s", "s"]);
    assert_eq!(cluster.netns.get("http://127.0.0.1:53/").unwrap(), "s.1");
    assert_resolver_receives(&cluster, &tcp, &udp);

    cluster.ok(&["rm", "p"]);
    cluster.ok(&["apply", "--detach", &cluster.spec(&spec("127.0.0.53:")).to_string_lossy()]);
    wait::until("the conflict to be reported", || {
        let why = cluster.rctl(&["why", "s"]).stdout;
        if why.contains("127.0.0.53:53: stop") { Ok(()) } else { Err(why) }
    });
    assert_resolver_receives(&cluster, &tcp, &udp);
    cluster.down();
}
