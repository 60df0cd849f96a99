//! Load balancing while the rules change: no connection is refused, and unrelated services are left alone.

use std::{
    net::{SocketAddr, TcpListener, TcpStream},
    sync::mpsc::{self, TryRecvError},
    thread,
    time::Duration,
};

use nix::sys::socket::{setsockopt, sockopt::Linger};

use super::{
    networks::{Stage, name, view},
    *,
};

const VIRTUAL_IP: [u8; 4] = [10, 201, 1, 200];
const THIS_HOST: &str = "/proc/thread-self/ns/net";
/// The replicas close connections to this port at once.
const DISCARD: u16 = 9;

/// A host with a client and a service, whose replicas respond with `a`, `b` and `c` on port 80.
async fn three_replicas(dir: &Path) -> (Network, Directory, PathBuf) {
    let network = Network::open(config(dir)).await.unwrap();
    let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200))]))]);
    let client = stage.join(&network, "s/client.1", &[("front", 10)]).await;
    for (number, response) in (1..).zip(["a", "b", "c"]) {
        let netns = stage.join(&network, &format!("s/web.{number}"), &[("front", 10 + number)]).await;
        serve(&netns, 80, response);
        let listener = within(&netns, || TcpListener::bind(("0.0.0.0", DISCARD)).unwrap());
        thread::spawn(move || listener.incoming().for_each(drop));
    }
    network.apply_directory(&stage.0).await.unwrap();
    (network, stage.0, client)
}

fn backends(port: u16) -> [(Ipv4Addr, u16); 3] {
    [11, 12, 13].map(|last| (Ipv4Addr::new(10, 201, 1, last), port))
}

/// Connects in a tight loop during the changes, and asserts that every connection succeeds.
async fn connect_during(from: &Path, to: SocketAddr, changes: usize, change: impl AsyncFn(usize)) {
    let connect = move || {
        let stream = TcpStream::connect_timeout(&to, Duration::from_secs(30))?;
        // Close with a reset, so that sockets in TIME-WAIT do not use up the ports.
        io::Result::Ok(setsockopt(&stream, Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 })?)
    };
    let (running, stopped) = mpsc::channel::<()>();
    let client = within(from, move || {
        connect().unwrap();
        let attempts = std::iter::from_fn(move || (stopped.try_recv() == Err(TryRecvError::Empty)).then(connect));
        thread::spawn(|| attempts.collect::<Vec<_>>())
    });
    for round in 0..changes {
        change(round).await;
    }
    drop(running);
    let attempts = client.join().unwrap();
    let errors: Vec<_> = attempts.iter().filter_map(|attempt| attempt.as_ref().err()).collect();
    assert!(errors.is_empty(), "{} of {} connections failed: {}", errors.len(), attempts.len(), errors[0]);
}

#[test]
#[ignore = "needs root"]
fn a_published_port_refuses_nothing_while_its_backends_change() {
    on_a_host(|dir| async move {
        let (network, ..) = three_replicas(&dir).await;
        let publish = async |round| network.publish(&[tcp(8080, &backends(DISCARD)[round % 3..])]).await.unwrap();
        publish(0).await;
        connect_during(Path::new(THIS_HOST), (HOST, 8080).into(), 3000, publish).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_virtual_ip_refuses_nothing_while_its_backends_change() {
    on_a_host(|dir| async move {
        let (network, directory, client) = three_replicas(&dir).await;
        let scale = async |round| {
            let mut directory = directory.clone();
            directory.replicas.truncate(2 + round % 3);
            network.apply_directory(&directory).await.unwrap();
        };
        connect_during(&client, (VIRTUAL_IP, DISCARD).into(), 1000, scale).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_virtual_ip_refuses_nothing_while_other_networks_are_removed() {
    on_a_host(|dir| async move {
        let (network, directory, client) = three_replicas(&dir).await;
        let mut larger = directory.clone();
        larger.networks.insert(name("back"), Arc::new(view(2, &[])));
        let add_and_remove = async |_| {
            network.apply_directory(&larger).await.unwrap();
            network.apply_directory(&directory).await.unwrap();
        };
        connect_during(&client, (VIRTUAL_IP, DISCARD).into(), 20, add_and_remove).await;
    });
}

#[test]
#[ignore = "needs root"]
fn unrelated_changes_do_not_reset_the_round_robin() {
    on_a_host(|dir| async move {
        let (network, mut directory, client) = three_replicas(&dir).await;
        let web = tcp(8080, &backends(80));
        let mut expected = ["a", "b", "c"].into_iter().cycle();
        // Three connections in each step would hide a reset, so every step starts at the second replica.
        let mut assert_continues = |connections, step: &str| {
            for expected in expected.by_ref().take(connections) {
                assert_eq!(ask(HOST, 8080).unwrap().0, expected, "the port, after {step}");
                assert_eq!(within(&client, || ask(VIRTUAL_IP, 80)).unwrap().0, expected, "the IP, after {step}");
            }
        };
        network.publish(std::slice::from_ref(&web)).await.unwrap();
        assert_continues(1, "the start");

        for first in 0..=3 {
            let other = Publication { host_ip: Some(LOCALHOST.into()), ..tcp(8080, &backends(81)[first..]) };
            network.publish(&[web.clone(), other]).await.unwrap();
            assert_continues(3, "a change of the same port on another address");
        }
        run("nft add table ip other");
        assert_eq!(network.bridge.repair().await.unwrap(), [""; 0]);
        assert_continues(3, "a change by another program");

        for internal in [false, true] {
            let mut back = view(2, &[("t/db", Some(200))]);
            back.settings.internal = internal;
            directory.networks.insert(name("back"), Arc::new(back));
            network.apply_directory(&directory).await.unwrap();
            assert_continues(3, "a new network");
            directory.networks.remove(&name("back"));
            network.apply_directory(&directory).await.unwrap();
            assert_continues(3, "the removal of a network");
        }
        directory.remote_hosts = second_of_two_hosts(&dir).await;
        network.apply_directory(&directory).await.unwrap();
        network.publish(&[web]).await.unwrap();
        assert_continues(3, "a new host");
    });
}

async fn second_of_two_hosts(dir: &Path) -> RemoteHosts {
    neighbour(dir).await;
    hosts::stage(WIRE, Ipv4Addr::new(192, 0, 2, 2), &[]).0.remote_hosts
}

#[test]
#[ignore = "needs root"]
fn the_second_host_starts_at_the_second_replica() {
    on_a_host(|dir| async move {
        let (network, mut directory, client) = three_replicas(&dir).await;
        directory.remote_hosts = second_of_two_hosts(&dir).await;
        directory.replicas.pop();
        network.apply_directory(&directory).await.unwrap();
        let sticky = Publication { affinity: true, ..tcp(8081, &backends(80)) };
        network.publish(&[tcp(8080, &backends(80)), sticky]).await.unwrap();
        assert_eq!([(); 3].map(|()| ask(HOST, 8080).unwrap().0), ["b", "c", "a"]);
        assert_eq!(within(&client, || [(); 2].map(|()| ask(VIRTUAL_IP, 80).unwrap().0)), ["b", "a"]);
        // With affinity, all hosts must have the same order.
        let sticky = run("nft list chain ip roster published_tcp_8081");
        assert!(sticky.contains("0 : 10.201.1.11"), "{sticky}");
    });
}
