//! Requests in flight, as a container's sockets show them.

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    thread,
    time::Duration,
};

use super::*;

/// Longer than a kernel tick, so that the socket's timestamps differ.
const PAUSE: Duration = Duration::from_millis(30);

#[test]
#[ignore = "needs root"]
fn a_request_is_in_flight_from_the_accept_queue_until_its_response() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let web = attach(&network, "web").await;
        let listener = within(&web.netns, || TcpListener::bind("[::]:80").unwrap());
        let expect = |awaits_response: bool, when: &str| {
            let is_reached = (0..1000).any(|_| {
                thread::sleep(PAUSE);
                let connections = within(&web.netns, || crate::inbound_connections(&Default::default()).unwrap());
                connections.iter().map(|connection| connection.awaits_response).eq([awaits_response])
            });
            assert!(is_reached, "{when}");
        };
        let mut client = TcpStream::connect((web.address, 80)).unwrap();
        expect(false, "before a request");
        let mut probe = within(&web.netns, || TcpStream::connect("127.0.0.1:80").unwrap());
        probe.write_all(b"?").unwrap();
        client.write_all(b"?").unwrap();
        expect(true, "in the accept queue");
        let (mut server, _) = listener.accept().unwrap();
        for _ in 0..2 {
            server.read_exact(&mut [0]).unwrap();
            expect(true, "while the server works");
            server.write_all(b"!").unwrap();
            expect(false, "after the response");
            client.write_all(b"?").unwrap();
        }
    });
}
