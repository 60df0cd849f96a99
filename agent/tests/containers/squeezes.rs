//! Containers that a fault throttles or freezes, until the fault expires and no longer.

use std::time::Duration;

use roster_model::fault::Squeeze;
use roster_runtime::cgroup::Quota;

use crate::harness::{DEADLINE, Host, eventually, sh, task};

const COUNTS: &str = "i=0; while :; do i=$((i + 1)); echo $i > /tmp/n; echo n$i; sleep 0.01; done";
/// Exits once the counter has advanced.
const ASKS: &str = "n=$(cat /tmp/n); while [ \"$n\" = \"$(cat /tmp/n)\" ]; do sleep 0.01; done";
const SHORT: Duration = Duration::from_millis(500);
const LONG: Duration = Duration::from_secs(3600);
const FIFTH: Squeeze = Squeeze::Cpus(200_000_000);

fn quota(host: &Host, name: &str) -> Quota {
    let seen = host.containers.find_running(&task(name)).expect("seen").expect("it runs");
    seen.cgroup.quota().expect("a quota")
}

/// Whether the agent considers the container paused.
fn is_paused(host: &Host, name: &str) -> bool {
    let all = host.containers.list().expect("list");
    all.into_iter().find(|observed| observed.task == task(name)).expect("it is there").frozen
}

fn lines(log: &str) -> usize {
    log.lines().count()
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_throttled_container_gets_its_cpu_quota_back() {
    let mut host = Host::new();
    host.start("web", sh("sleep 1000")).await.expect("runs");
    let before = quota(&host, "web");
    host.containers.squeeze(&task("web"), "1a", FIFTH, SHORT).expect("begun");
    assert_eq!(quota(&host, "web"), Quota::of(200_000_000, before.period));
    // The fault must expire even though the agent was restarted.
    host.restart();
    eventually("its end", || (host.containers.squeezed().is_empty(), quota(&host, "web"))).await;
    assert_eq!(quota(&host, "web"), before);

    // A second fault replaces the first, and the original quota is restored afterwards.
    host.containers.squeeze(&task("web"), "1a", FIFTH, LONG).expect("begun");
    host.containers.squeeze(&task("web"), "2b", Squeeze::Cpus(500_000_000), LONG).expect("begun");
    let on = host.containers.squeezed();
    assert_eq!(on.iter().map(|(_, squeezed)| squeezed.id.as_str()).collect::<Vec<_>>(), ["2b"]);
    host.containers.end_squeeze("1a").expect("not on");
    assert_eq!(quota(&host, "web"), Quota::of(500_000_000, before.period));
    host.containers.end_squeeze("2b").expect("ended");
    assert_eq!(quota(&host, "web"), before);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_limit_that_was_set_meanwhile_stays() {
    let host = Host::new();
    host.start("web", sh("sleep 1000")).await.expect("runs");
    host.containers.squeeze(&task("web"), "1a", FIFTH, LONG).expect("begun");
    let newer = Quota::of(700_000_000, quota(&host, "web").period);
    let cgroup = host.containers.find_running(&task("web")).expect("seen").expect("it runs").cgroup;
    cgroup.set_quota(newer).expect("set");
    host.containers.end_squeeze("1a").expect("ended");
    assert_eq!(quota(&host, "web"), newer);
    let more = host.containers.squeeze(&task("web"), "2b", Squeeze::Cpus(800_000_000), LONG);
    assert_eq!(
        more.expect_err("no squeeze").to_string(),
        "its own CPU limit is already that low: specify a lower value"
    );
    assert!(host.containers.squeezed().is_empty());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_frozen_container_fails_its_healthcheck_and_resumes_automatically() {
    let mut host = Host::new();
    host.start("web", sh(COUNTS)).await.expect("runs");
    host.output("web", "n1\n").await;
    host.containers.squeeze(&task("web"), "1a", Squeeze::Frozen, LONG).expect("begun");
    host.restart();
    assert!(!is_paused(&host, "web"), "nobody has paused it, and nobody is to resume it");
    let ask = ["sh", "-c", ASKS].map(str::to_owned);
    // By the time the first probe times out, all earlier output is in the log.
    let mut output = [0; 2];
    for output in &mut output {
        let probed = host.containers.probe(&task("web"), &ask, SHORT).await;
        assert_eq!(probed.expect("it took its time").code, None);
        *output = lines(&host.log("web").await);
    }
    let [output, still] = output;
    assert_eq!(output, still, "it stood still all the time");

    // Replace the fault with a short one.
    host.containers.squeeze(&task("web"), "1a", Squeeze::Frozen, SHORT).expect("begun");
    host.output("web", &format!("n{}\n", output + 20)).await;
    let probed = host.containers.probe(&task("web"), &ask, DEADLINE).await;
    assert_eq!(probed.expect("it was asked").code, Some(0));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pause_outlasts_a_fault() {
    let host = Host::new();
    host.start("web", sh(COUNTS)).await.expect("runs");
    host.containers.squeeze(&task("web"), "1a", Squeeze::Frozen, SHORT).expect("begun");
    host.containers.freeze(&task("web")).expect("paused");
    assert!(is_paused(&host, "web") && host.containers.squeezed().is_empty());
    let refused = host.containers.squeeze(&task("web"), "2b", Squeeze::Frozen, SHORT).expect_err("it is paused");
    assert_eq!(refused.to_string(), "it is paused: `rctl unpause` it first");
    tokio::time::sleep(SHORT).await;
    assert!(is_paused(&host, "web"));
    host.containers.thaw(&task("web")).expect("goes on");
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_shim_of_an_earlier_release_is_told_from_a_broken_one() {
    let host = Host::new();
    host.start("web", sh("sleep 1000")).await.expect("runs");
    std::fs::remove_file(host.config.run_dir.join("tasks/web/squeeze.sock")).expect("it had none");
    let refused = host.containers.squeeze(&task("web"), "1a", FIFTH, SHORT).expect_err("nobody listens");
    assert!(refused.to_string().contains("`rctl restart` replaces it"), "{refused}");
}
