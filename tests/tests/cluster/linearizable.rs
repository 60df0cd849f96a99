//! Checks that what clients observe is linearizable while the real controllers are killed, stopped and partitioned: a
//! single sequential controller could have produced the same results.
//!
//! Clients write and read registers (a service label, one stack each) through all controllers, as `rctl` does: with
//! request IDs, and with retries at another controller when there is no response. The history is then passed to
//! stateright's checker. Its search is exponential in the worst case, so no register is used for long.

mod clients;
mod faults;
mod history;

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use roster_tests::{lab::cluster::TestCluster, rng::Rng, wait};

use clients::{Client, Clients};
use faults::inject_faults;
use history::{History, What};

const CONTROLLERS: u8 = 3;
/// `ROSTER_LINEARIZABLE_SECONDS` overrides this.
const SECONDS: u64 = 20;
/// A short history proves little.
const MIN_RESPONSES: usize = 200;

/// The cluster tolerates the loss of a controller only once all three are voters.
fn all_voting() -> TestCluster {
    let cluster = TestCluster::without_agents(CONTROLLERS, CONTROLLERS);
    wait::until("all controllers to vote", || {
        let status = cluster.status().ok_or("no answer")?;
        let controllers = status["controllers"].as_array().ok_or("no controllers")?;
        let voters = controllers.iter().filter(|controller| controller["role"] == "voter").count();
        if voters == usize::from(CONTROLLERS) { Ok(()) } else { Err("not all are voters") }
    });
    cluster
}

#[test]
#[ignore = "needs root"]
fn what_clients_see_under_faults_is_linearizable() {
    let seconds = std::env::var("ROSTER_LINEARIZABLE_SECONDS").ok().and_then(|text| text.parse().ok());
    let length = Duration::from_secs(seconds.unwrap_or(SECONDS));
    let mut rng = Rng::seeded(0x5eed);
    let cluster = all_voting();
    let (history, stop) = (History::default(), AtomicBool::new(false));
    let clients = Clients::new(&cluster, &history, &mut rng);
    thread::scope(|scope| {
        let asked = scope.spawn(|| clients.run(&stop));
        let tormented = catch_unwind(AssertUnwindSafe(|| inject_faults(&cluster, &mut rng, length)));
        stop.store(true, Ordering::Relaxed);
        let asked = asked.join().expect("clients do not panic");
        tormented.unwrap_or_else(|panic| resume_unwind(panic));
        asked.unwrap_or_else(|error| panic!("{error}"));
    });
    clients.look_again().unwrap_or_else(|error| panic!("{error}"));
    let answers = history.check().unwrap_or_else(|violation| panic!("{violation}"));
    eprintln!("{answers:?}");
    assert!(answers.writes + answers.reads >= MIN_RESPONSES, "{answers:?}");
    cluster.down();
}

/// The checker detects a stale read, and a partitioned controller serves one only on request.
#[test]
#[ignore = "needs root"]
fn a_stale_read_is_found_out() {
    let cluster = all_voting();
    let leader = cluster.leader();
    let names = cluster.lab.hosts.iter().map(|host| host.name.as_str());
    let alone = names.clone().find(|name| *name != leader).expect("there are three");
    let (history, misled) = (History::default(), History::default());
    clients::block_on(async {
        let mut rng = Rng::seeded(1);
        let mut at = |name: &str| Client::new(&[cluster.host(name).socket()], &mut rng);
        let (mut writer, mut reader) = (at(&leader), at(alone));
        for history in [&history, &misled] {
            history.note(0, "k", What::Write(1));
        }
        let first = writer.write("k", 1).await;
        let read = reader.read("k").await;
        cluster.cut(alone);
        let second = writer.write("k", 2).await;
        for history in [&history, &misled] {
            history.note(0, "k", first.clone().expect("a write without faults"));
            history.note(1, "k", What::Read);
            history.note(1, "k", read.clone().expect("a read without faults"));
            history.note(0, "k", What::Write(2));
            history.note(0, "k", second.clone().expect("two of three are enough"));
        }
        misled.note(1, "k", What::Read);
        misled.note(1, "k", reader.read_stale("k").await.expect("the question is understood"));
        assert_eq!(reader.read_once("k").await, None, "cut off, and sure of what it says");
        cluster.heal();
        history.note(1, "k", What::Read);
        history.note(1, "k", reader.read("k").await.expect("a read after the faults"));
    });
    history.check().unwrap_or_else(|violation| panic!("{violation}"));
    let violation = misled.check().expect_err("a stale read went unnoticed").to_string();
    assert!(violation.contains("\"k\""), "{violation}");
    cluster.down();
}
