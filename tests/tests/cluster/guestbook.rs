//! The example application: four services that find each other by name, with data, a secret and a startup order.

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::{
    cluster::repository,
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    wait,
};

use crate::stand_in_images;

const URL: &str = "http://127.0.0.1:8080";

/// Runs curl on the host and returns its output.
fn curl(cluster: &TestCluster, arguments: &[&str]) -> String {
    let mut curl = cluster.done(cluster.host("h1").command("curl"));
    let output = curl.args(["--silent", "--fail", "--max-time", "5"]).args(arguments).output().expect("curl is there");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[track_caller]
fn until_read(cluster: &TestCluster, after: &str, entries: &[&str]) {
    wait::until(&format!("every entry after {after}"), || {
        let read = curl(cluster, &[&format!("{URL}/entries.json")]);
        if entries.iter().all(|entry| read.contains(entry)) { Ok(()) } else { Err((read, cluster.ok(&["ps"]))) }
    });
}

fn sign(cluster: &TestCluster, message: &str) {
    curl(cluster, &["--data-urlencode", "name=Ann", "--data-urlencode", &format!("message={message}"), URL]);
}

#[test]
#[ignore = "needs root"]
fn what_people_wrote_outlives_database_agent_and_host() {
    let cluster = TestCluster::up(1, 1);
    stand_in_images::load(&cluster, &["nginx", "python", "postgres", "redis"]);
    let spec = repository().join("deploy/examples/guestbook/compose.yaml").to_string_lossy().into_owned();
    cluster.ok(&["apply", "--timeout=120s", &spec]);
    sign(&cluster, "first <b>");
    until_read(&cluster, "the first start", &["first <b>"]);
    assert!(curl(&cluster, &[URL]).contains("first &lt;b&gt;"));

    // nginx is on another network than the database.
    let found = |service: &str| cluster.rctl(&["exec", service, "getent", "hosts", "db"]).code;
    assert_eq!((found("web.1"), found("proxy") == 0), (0, false));

    let processes = cluster.done(cluster.host("h1").contained());
    let database = processes.iter().filter(|process| process.comm == "postgres");
    let sent: Vec<_> =
        database.map(|process| kill(Pid::from_raw(process.pid.cast_signed()), Signal::SIGKILL)).collect();
    // Once one process is killed, the others exit on their own and may be gone before they are signalled.
    assert!(sent.contains(&Ok(())) && sent.iter().all(|sent| matches!(sent, Ok(()) | Err(Errno::ESRCH))), "{sent:?}");
    until_read(&cluster, "the database was killed", &["first"]);
    sign(&cluster, "second");

    cluster.signal("h1", Daemon::Agent, Signal::SIGKILL);
    until_read(&cluster, "the agent was killed", &["first", "second"]);
    cluster.start_daemon("h1", Daemon::Agent);
    cluster.until_nodes("Ready", &["h1"]);
    sign(&cluster, "third");

    cluster.kill("h1");
    cluster.start("h1");
    until_read(&cluster, "the power was cut", &["first", "second", "third"]);

    // Nothing is left to do, and the migration has run once.
    assert!(cluster.ok(&["plan", &spec]).contains("Nothing to do"));
    assert_eq!(cluster.ok(&["logs", "migrate"]).matches("CREATE TABLE").count(), 1);
    cluster.ok(&["rm", "--volumes", "guestbook"]);
    cluster.down();
}
