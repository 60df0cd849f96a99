//! The update and the stop of an only replica that has slow requests, idle streams and WebSockets.

use std::{
    fs,
    io::{self, Read, Write},
    net::TcpStream,
    path::PathBuf,
};

use roster_tests::{
    drive::{Rctl, pid},
    lab::{Daemon, cluster::TestCluster},
    wait,
};

/// The server exits at its stop signal. It responds to `/NAME` with its version once `/tmp/NAME` exists, `/events` is
/// an idle stream, and `/socket` a WebSocket that stores its messages. A wait for the whole grace period would fail the test.
fn shop(version: u32) -> String {
    format!(
        r#"
name: shop
services:
  web:
    image: roster-hello
    init: true
    command: nc -ll -p 8000 -e sh /serve
    environment: {{VERSION: {version}}}
    ports: ['8080:8000']
    configs: [serve]
    stop_grace_period: 10m
    x-route: http://shop.example
configs:
  serve:
    content: |
      read -r method path rest || exit
      while read -r name value && [ -n "$$value" ]; do :; done
      touch /tmp/requested-$${{path#/}}
      if [ $$path = /events ]; then
        printf 'HTTP/1.1 200 OK\r\nConnection: close\r\n\r\ndata: hello\n\n'
        exec sleep inf
      fi
      if [ $$path = /socket ]; then
        printf 'HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n'
        cat >> /tmp/messages
        exit
      fi
      until [ -e /tmp$$path ]; do sleep 0.1; done
      printf 'HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nv%d' $$VERSION
"#
    )
}

/// The route and the published port, on the replica's host and on the other one.
const ENTRANCES: [(&str, u16); 4] = [("h1", 80), ("h2", 80), ("h1", 8080), ("h2", 8080)];

fn send(cluster: &TestCluster, entrance: (&str, u16), path: &str) -> io::Result<TcpStream> {
    send_with(cluster, entrance, path, "Connection: close")
}

fn send_with(cluster: &TestCluster, (host, port): (&str, u16), path: &str, headers: &str) -> io::Result<TcpStream> {
    let address = (cluster.host(host).address(), port).into();
    let client = cluster.done(cluster.lab.operator());
    let mut stream = client.within(|| TcpStream::connect_timeout(&address, wait::TIMEOUT))?;
    stream.set_read_timeout(Some(wait::TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: shop.example\r\n{headers}\r\n\r\n").as_bytes())?;
    Ok(stream)
}

fn body(stream: TcpStream) -> io::Result<String> {
    let response = io::read_to_string(stream)?;
    Ok(response.split_once("\r\n\r\n").map_or(&*response, |(_, body)| body).to_owned())
}

fn until_all_serve(cluster: &TestCluster, version: &str) {
    for entrance in ENTRANCES {
        wait::until(&format!("{version} at {entrance:?}"), || match send(cluster, entrance, "/").and_then(body) {
            Ok(body) if body == version => Ok(()),
            other => Err(other),
        });
    }
}

fn open_idle_stream(cluster: &TestCluster, host: &str) -> TcpStream {
    let mut stream = send(cluster, (host, 80), "/events").unwrap();
    stream.read_exact(&mut [0]).unwrap();
    stream
}

#[test]
#[ignore = "needs root"]
fn it_serves_until_its_earlier_requests_end_and_waits_for_no_idle_stream_afterwards() {
    let cluster = TestCluster::up(2, 1);
    cluster.apply(&shop(1));
    until_all_serve(&cluster, "v1");
    let old = cluster.tasks().remove(0);
    let tmp = PathBuf::from(format!("/proc/{}/root/tmp", pid(&old)));
    let begin_request = |host, name: &str| {
        let stream = send(&cluster, (host, 80), &format!("/{name}")).unwrap();
        wait::until("the request to arrive", || fs::metadata(tmp.join(format!("requested-{name}"))));
        stream
    };
    let node = old["node"].as_str().unwrap();

    let earlier = begin_request("h1", "earlier");
    cluster.ok(&["apply", "--detach", &cluster.spec(&shop(2)).to_string_lossy()]);
    wait::until("the agent to wait", || {
        let log = cluster.host(node).log(Daemon::Agent);
        if log.contains("waiting for requests in flight") { Ok(()) } else { Err(log) }
    });
    for entrance in ENTRANCES.repeat(3) {
        assert_eq!(send(&cluster, entrance, "/").and_then(body).unwrap(), "v1", "{entrance:?}");
    }
    let _streams = ["h1", "h2"].map(|host| open_idle_stream(&cluster, host));
    let later = begin_request("h2", "later");
    fs::write(tmp.join("earlier"), "").unwrap();
    assert_eq!(body(earlier).unwrap(), "v1");

    wait::until("the replica to leave load balancing", || {
        let task = cluster.all_tasks().into_iter().find(|task| task["id"] == old["id"]).expect("it is listed");
        if task["cause"].to_string().contains("stopping") { Ok(()) } else { Err(task) }
    });
    let held = send(&cluster, (node, 80), "/").unwrap();
    fs::write(tmp.join("later"), "").unwrap();
    assert_eq!(body(later).unwrap(), "v1");
    assert!(["v1", "v2"].contains(&body(held).unwrap().as_str()));
    until_all_serve(&cluster, "v2");

    let _stream = open_idle_stream(&cluster, "h1");
    cluster.ok(&["stop", "web"]);
    assert!(cluster.running().is_empty());
    assert!(!cluster.ok(&["events", "--severity", "warning"]).contains("in flight"));
    cluster.down();
}

/// Opens one at each entrance. Returns when the server has received a message from each, to which it does not reply.
fn open_websockets(cluster: &TestCluster) -> [TcpStream; 4] {
    const MESSAGE: &str = "a message that is as long as a short HTTP request\n";
    let sockets = ENTRANCES.map(|entrance| {
        let mut socket = send_with(cluster, entrance, "/socket", "Connection: Upgrade\r\nUpgrade: websocket").unwrap();
        let mut status = [0; 12];
        socket.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 101", "{entrance:?}");
        socket.write_all(MESSAGE.as_bytes()).unwrap();
        socket
    });
    let path = format!("/proc/{}/root/tmp/messages", pid(&cluster.tasks()[0]));
    wait::until("the messages to arrive", || match fs::read_to_string(&path) {
        Ok(messages) if messages == MESSAGE.repeat(sockets.len()) => Ok(()),
        other => Err(other),
    });
    sockets
}

#[test]
#[ignore = "needs root"]
fn a_websocket_delays_neither_an_update_nor_stop_nor_rm() {
    let cluster = TestCluster::up(2, 1);
    let file = |version| shop(version).replace("    x-route:", "    x-balance: requests\n    x-route:");
    cluster.apply(&file(1));
    until_all_serve(&cluster, "v1");
    let _sockets = open_websockets(&cluster);
    cluster.apply(&file(2));
    until_all_serve(&cluster, "v2");

    let _sockets = open_websockets(&cluster);
    cluster.ok(&["stop", "web"]);
    assert!(cluster.running().is_empty());
    cluster.ok(&["start", "web"]);
    until_all_serve(&cluster, "v2");

    let sockets = open_websockets(&cluster);
    cluster.ok(&["rm", "shop"]);
    for socket in sockets {
        io::read_to_string(socket).expect("the WebSocket ends with its replica");
    }
    assert!(!cluster.ok(&["events", "--severity", "warning"]).contains("in flight"));
    cluster.down();
}
