//! Clients that use the cluster throughout an upgrade, and the services that they use.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster};

use crate::{hosts::CONTROLLERS, stored_data};

/// `web` has a replica on each host. `rows` has one in all, so requests to it cross between old and new agents.
const SERVICES: &str = r#"
name: load
services:
  web: {image: roster-hello, init: true, ports: ['8080:8080'], deploy: {mode: global}}
  rows:
    image: roster-hello
    init: true
    ports: ['8070:8080']
    volumes: ['rows:/data']
    configs: [{source: insert, target: /www/cgi-bin/insert, mode: 0555}]
    deploy: {placement: {constraints: [node.id == h2]}}
volumes: {rows: {}}
configs:
  insert:
    content: |
      #!/bin/sh
      echo "$$QUERY_STRING" >> /data/rows && printf 'Content-Type: text/plain\r\n\r\nstored'
"#;
const WEB_PORT: u16 = 8080;
const ROWS_PORT: u16 = 8070;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter than the restart of a daemon.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const SCALE_INTERVAL: Duration = Duration::from_secs(1);

/// The only stack whose containers the load changes.
pub(crate) const SCALED_STACK: &str = "scaled";

pub(crate) fn deploy(cluster: &TestCluster) {
    cluster.apply(SERVICES);
    cluster.apply(&format!("name: {SCALED_STACK}\nservices: {{idle: {{image: roster-hello, init: true}}}}"));
}

/// Runs `action` under load. Asserts that no request has failed, and that every acknowledged row is stored.
pub(crate) fn run_during(cluster: &TestCluster, action: impl FnOnce()) {
    let operator = cluster.done(cluster.lab.operator());
    let (mut failed_requests, mut failed_commands, mut acknowledged) = (Vec::new(), Vec::new(), BTreeSet::new());
    let send_requests = |round: usize| {
        for name in CONTROLLERS {
            let row = format!("{name}-{round}");
            let mut request = |port: u16, path: &str, expected: &str| {
                match get((cluster.host(name).address(), port).into(), path) {
                    Ok(response) if response.contains(" 200 ") && response.contains(expected) => return true,
                    failure => failed_requests.push(format!("round {round}, {name}:{port}: {failure:?}")),
                }
                false
            };
            request(WEB_PORT, "/", "web.");
            request(stored_data::APP_PORT, "/", "app.1");
            if request(ROWS_PORT, &format!("/cgi-bin/insert?{row}"), "stored") {
                acknowledged.insert(row);
            }
        }
    };
    let scale = |round: usize| {
        let output = cluster.rctl(&["scale", "--detach", &format!("{SCALED_STACK}/idle={}", 1 + round % 2)]);
        failed_commands.extend((output.code != 0).then_some(output));
    };
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| operator.within(|| repeat_until(&is_over, REQUEST_INTERVAL, send_requests)));
        scope.spawn(|| repeat_until(&is_over, SCALE_INTERVAL, scale));
        // The clients must also stop after a failed action, or the test would never end.
        let result = catch_unwind(AssertUnwindSafe(action));
        is_over.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| resume_unwind(panic));
    });
    assert!(failed_requests.is_empty() && failed_commands.is_empty(), "{failed_requests:#?} {failed_commands:#?}");
    assert!(!acknowledged.is_empty());
    let stored = cluster.ok(&["exec", "load/rows", "cat", "/data/rows"]);
    assert_eq!(stored.lines().map(str::to_owned).collect::<BTreeSet<_>>(), acknowledged);
}

fn repeat_until(is_over: &AtomicBool, interval: Duration, mut step: impl FnMut(usize)) {
    for round in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        step(round);
        thread::sleep(interval);
    }
}

/// Returns the whole HTTP response. A curl process for each request would cost more CPU time than the daemons.
fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
