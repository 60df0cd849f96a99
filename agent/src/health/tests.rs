use roster_agent_health::{Expectations, StartAllowance};
use roster_model::{assignment::Assignment, id::Slot, spec::TaskSpec, task::Health};
use tokio::time::Instant;

use super::*;
use crate::tests::memory::MemoryRuntime;

const INTERVAL: Duration = Duration::from_millis(50);
const DEADLINE: Duration = Duration::from_secs(10);

async fn probed(is_adopted: bool) -> (Arc<MemoryRuntime>, TaskId, mpsc::Receiver<HealthChange>) {
    probed_every(if is_adopted { DEADLINE * 10 } else { INTERVAL }, is_adopted, BTreeSet::new()).await
}

async fn probed_every(
    interval: Duration,
    is_adopted: bool,
    ports: BTreeSet<u16>,
) -> (Arc<MemoryRuntime>, TaskId, mpsc::Receiver<HealthChange>) {
    let runtime = Arc::new(MemoryRuntime::default());
    let task = TaskId::new("a").unwrap();
    let assignment =
        Assignment::new(task.clone(), "shop/web".parse().unwrap(), Slot::Replica(1), TaskSpec::of_image("web"));
    let started = runtime.start(&assignment, &[]).await.unwrap().since_boot;
    let check = Check {
        probe: Probe::Command(vec!["true".into()]),
        interval,
        repeats_after_timeout: false,
        timeout: DEADLINE,
        retries: 1,
        start_period: Duration::ZERO,
        start_interval: INTERVAL,
    };
    let (changes, received) = mpsc::channel(4);
    let target = ProbeTarget { task: task.clone(), started, is_adopted };
    let expectations = Expectations { ports, has_own_sockets: true, expects_port: false, can_wait_for_leader: false };
    let monitor = Monitor::new(check, expectations, StartAllowance::default(), Health::Starting);
    tokio::spawn(watch(runtime.clone(), target, monitor, Arc::default(), changes, Arc::default()));
    (runtime, task, received)
}

async fn next(changes: &mut mpsc::Receiver<HealthChange>) -> Option<Change> {
    tokio::time::timeout(DEADLINE, changes.recv()).await.expect("a change of health in time").map(|(_, change)| change)
}

#[tokio::test(start_paused = true)]
async fn a_failing_check_is_reported_after_one_interval() {
    let (runtime, task, mut changes) = probed(false).await;
    assert_eq!(next(&mut changes).await.unwrap().health, Health::Healthy);
    runtime.set_sick(&task, Some("503"));
    let began = Instant::now();
    let change = next(&mut changes).await.unwrap();
    assert_eq!((change.health, change.failures, change.output.as_str()), (Health::Unhealthy, 1, "503"));
    // The clock is paused, so only the pauses between probes count.
    assert!(began.elapsed() < INTERVAL * 2, "{:?}", began.elapsed());
    // A plain container is not replaced, and may recover.
    runtime.set_sick(&task, None);
    assert_eq!(next(&mut changes).await.unwrap().health, Health::Healthy);
}

#[tokio::test(start_paused = true)]
async fn an_adopted_container_is_probed_immediately() {
    let (_, _, mut changes) = probed(true).await;
    assert_eq!(next(&mut changes).await.unwrap().health, Health::Healthy);
}

#[test]
fn probe_output_is_truncated_at_a_character_boundary() {
    assert_eq!(last_bytes("abc".into(), 3), "abc");
    assert_eq!(last_bytes("aäb".into(), 2), "b");
    assert_eq!(last_bytes("aäb".into(), 3), "äb");
}

#[tokio::test(start_paused = true)]
async fn early_probes_find_the_first_success_and_count_no_failure() {
    let (runtime, task, mut changes) = probed_every(DEADLINE * 3, false, BTreeSet::new()).await;
    runtime.set_sick(&task, Some("starting"));
    assert!(tokio::time::timeout(DEADLINE, changes.recv()).await.is_err(), "one counted failure would be reported");
    runtime.set_sick(&task, None);
    assert_eq!(next(&mut changes).await.unwrap().health, Health::Healthy);
}

#[tokio::test(start_paused = true)]
async fn a_container_that_never_passes_is_unhealthy_on_schedule() {
    let began = Instant::now();
    let (runtime, task, mut changes) = probed_every(DEADLINE / 2, false, BTreeSet::new()).await;
    runtime.set_sick(&task, Some("broken"));
    assert_eq!(next(&mut changes).await.unwrap().health, Health::Unhealthy);
    // The clock is paused.
    assert!(began.elapsed() > DEADLINE / 4, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn early_probes_begin_when_the_container_listens() {
    let (runtime, _, mut changes) = probed_every(DEADLINE * 3, false, [5432].into()).await;
    assert!(tokio::time::timeout(DEADLINE, changes.recv()).await.is_err());
    runtime.open_port(5432);
    assert_eq!(next(&mut changes).await.unwrap().health, Health::Healthy);
}
