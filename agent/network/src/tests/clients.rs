//! UDP clients that keep sending from one port follow a service's changes; TCP connections keep their backend.

use std::{
    io::{Read, Write},
    time::Duration,
};

use super::*;

/// Sends repeated requests from the same socket, like a long-lived client.
fn answer(socket: &UdpSocket, timeout: Duration) -> Option<String> {
    socket.set_read_timeout(Some(timeout)).unwrap();
    let mut buffer = [0; 64];
    // A datagram to a closed port causes an error in one of the next calls.
    (0..3).find_map(|_| {
        socket.send(b"?").ok()?;
        let length = socket.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
    })
}

fn client(address: Ipv4Addr) -> UdpSocket {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect((address, 5300)).unwrap();
    socket
}

#[test]
#[ignore = "needs root"]
fn a_udp_client_follows_the_service() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let neighbour = neighbour(&dir).await;
        let clients = [client(LOCALHOST), client(HOST), within(&neighbour, || client(WIRE))];
        let answers_within = |timeout: Duration| -> String {
            clients.iter().map(|client| answer(client, timeout).unwrap_or("-".into())).collect()
        };
        // A response may be slow on a busy machine, so the short timeout is only used where none is expected.
        let answers = || answers_within(Duration::from_secs(10));
        let short = Duration::from_millis(300);
        network.publish(&[]).await.unwrap();
        assert_eq!(answers_within(short), "---", "before there is a service");
        let (a, b) = (attach(&network, "a").await, attach(&network, "b").await);
        serve(&a.netns, 53, "a");
        serve(&b.netns, 53, "b");
        network.publish(&[udp(5300, &[(a.address, 53)])]).await.unwrap();
        assert_eq!(answers(), "aaa", "once there is one");
        network.publish(&[udp(5300, &[(a.address, 53), (b.address, 53)])]).await.unwrap();
        assert_eq!(answers(), "aaa", "a replica that stays keeps its clients");
        network.publish(&[udp(5300, &[(b.address, 53)])]).await.unwrap();
        assert_eq!(answers(), "bbb", "after the replica left the rotation");
        run("nft flush ruleset");
        assert_eq!(network.bridge.repair().await.unwrap(), ["there was no nftables table roster"]);
        assert_eq!(answers(), "bbb", "after the firewall was reloaded");
        network.publish(&[]).await.unwrap();
        assert_eq!(answers_within(short), "---", "after the service");
    });
}

#[test]
#[ignore = "needs root"]
fn a_tcp_connection_outlives_a_change_of_the_rules() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let (a, b) = (attach(&network, "a").await, attach(&network, "b").await);
        let listener = within(&a.netns, || std::net::TcpListener::bind("0.0.0.0:80").unwrap());
        network.publish(&[tcp(8080, &[(a.address, 80)]), udp(8080, &[(a.address, 80)])]).await.unwrap();
        let mut client = std::net::TcpStream::connect((HOST, 8080)).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        network.publish(&[tcp(8080, &[(b.address, 80)]), udp(8080, &[(b.address, 80)])]).await.unwrap();
        network.detach(&task("b")).await.unwrap();
        client.write_all(b"?").unwrap();
        let mut byte = [0];
        server.read_exact(&mut byte).unwrap();
        assert_eq!(&byte, b"?");
    });
}

#[test]
#[ignore = "needs root"]
fn an_address_that_is_given_again_has_no_flows_left() {
    on_a_host(|dir| async move {
        let small = |dir| NetworkConfig { subnet: "172.30.0.0/29".parse().unwrap(), ..config(dir) };
        let network = Network::open(small(&dir)).await.unwrap();
        let (a, b) = (attach(&network, "a").await, attach(&network, "b").await);
        for attachment in [&a, &b] {
            let socket = within(&attachment.netns, || UdpSocket::bind("0.0.0.0:0").unwrap());
            socket.send_to(b"?", (HOST, 9)).unwrap();
        }
        let flows = |address: Ipv4Addr| {
            let table = fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
            table.lines().filter(|line| line.contains("udp") && line.contains(&format!("src={address} "))).count()
        };
        until("both flows to be noted", || (flows(a.address), flows(b.address)) == (1, 1)).await;
        network.detach(&task("a")).await.unwrap();
        for next in ["c", "d", "e", "f"] {
            if attach(&network, next).await.address == a.address {
                break;
            }
        }
        assert_eq!((flows(a.address), flows(b.address)), (0, 1));

        // The same holds for a new agent, which does not know who had the address.
        network.detach(&task("b")).await.unwrap();
        drop(network);
        assert_eq!(flows(b.address), 1);
        Network::open(small(&dir)).await.unwrap();
        assert_eq!(flows(b.address), 0);
    });
}
