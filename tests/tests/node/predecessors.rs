//! A daemon starts while its killed predecessor still has a lock or a socket.

use std::{fs::File, net::TcpListener, os::unix::net::UnixListener, thread, time::Duration};

use roster_tests::{cluster::Cluster, drive::Rctl};

/// A daemon that does not wait has exited by then.
const EXIT_DURATION: Duration = Duration::from_millis(700);

fn locked(cluster: &Cluster, directory: &str) -> File {
    let file = File::open(cluster.path(directory).join("lock")).unwrap();
    file.lock().unwrap();
    file
}

#[test]
#[ignore = "needs root"]
fn an_agent_waits_for_the_lock() {
    let mut cluster = Cluster::start();
    cluster.kill_agent();
    let lock = locked(&cluster, "agent-run");
    cluster.start_agent();
    thread::sleep(EXIT_DURATION);
    drop(lock);
    assert_eq!(cluster.ok(&["run", "--rm", "roster-hello", "echo", "started"]), "started\n");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_controller_waits_for_its_socket_its_port_and_its_store() {
    let mut cluster = Cluster::empty();
    cluster.start_controller();
    cluster.stop_controller();
    let socket = UnixListener::bind(cluster.path("controller.sock")).unwrap();
    let port = cluster.netns.within(|| TcpListener::bind("127.0.0.1:9640").unwrap());
    let resources: [Box<dyn Send>; 3] = [Box::new(socket), Box::new(port), Box::new(locked(&cluster, "controller"))];
    let predecessor = thread::spawn(|| {
        for resource in resources {
            thread::sleep(EXIT_DURATION);
            drop(resource);
        }
    });
    cluster.start_controller();
    predecessor.join().unwrap();
    cluster.ok(&["node", "ls"]);
    cluster.stop_controller();
}
