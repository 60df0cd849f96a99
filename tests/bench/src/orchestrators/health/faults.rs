//! Faults in running containers. Each is a file in the container, so a restart repairs it.

use std::{
    fs,
    thread::sleep,
    time::{Duration, SystemTime},
};

use nix::sys::signal::{Signal, kill};

use crate::orchestrators::{
    sandbox::Result,
    stack::{
        Stack, TIMEOUT,
        containers::{self, Container},
    },
    updates::{check_responses, poll},
};

/// Commands that the status page runs before it responds.
pub(super) const DEADLOCK: &str = "exec sleep 3600";
pub(super) const ERROR: &str = "fail 500";
/// Slower than the probe's timeout. The response is wrong, so that the patient client counts it as a failure.
pub(super) const DELAY: &str = "sleep 4; VERSION=late";
/// Breaks a new container if `db` has a file for its replica or for all.
pub(super) const BROKEN_START: &str = r#"for name in all "${ROSTER_TASK_NAME:-$HOSTNAME}"; do
    if timeout 3 wget -qO /dev/null "db:8088/broken-$name"; then echo fail 500 > /tmp/fault; fi
done"#;

const DEPENDENCY_OUTAGE: Duration = Duration::from_secs(40);
const BETWEEN_FAULTS: Duration = Duration::from_secs(40);
const DATABASE_OUTAGE: Duration = Duration::from_secs(20);
const DATABASE_WARM_UP: Duration = Duration::from_secs(40);

pub(super) fn break_all(stack: &Stack, fault: &str) -> Result<()> {
    break_replicas(stack, fault, usize::MAX)
}

pub(super) fn break_replicas(stack: &Stack, fault: &str, count: usize) -> Result<()> {
    for replica in replicas(stack, "web")?.iter().take(count) {
        fs::write(replica.path("/tmp/fault"), fault)?;
    }
    Ok(())
}

/// Requests and probes fail at random.
pub(super) fn break_intermittently(stack: &Stack, percent: u32) -> Result<()> {
    break_all(stack, &format!("[ $((RANDOM % 100)) -ge {percent} ] || {ERROR}"))
}

pub(super) fn break_working(stack: &Stack) -> Result<()> {
    for (replica, _) in find_working(stack)? {
        fs::write(replica.path("/tmp/fault"), ERROR)?;
    }
    Ok(())
}

/// Returns at most a few seconds after the new containers have begun to serve.
pub(super) fn crash_all(stack: &Stack) -> Result<()> {
    let crashed = replicas(stack, "web")?;
    for replica in &crashed {
        kill(replica.pid, Signal::SIGKILL)?;
    }
    wait_for_replacements(stack, &crashed)
}

pub(super) fn break_and_recover(stack: &Stack) -> Result<()> {
    let broken = replicas(stack, "web")?;
    break_all(stack, ERROR)?;
    wait_for_replacements(stack, &broken)?;
    sleep(BETWEEN_FAULTS);
    Ok(())
}

/// The service needs [`BROKEN_START`].
pub(super) fn break_one_permanently(stack: &Stack) -> Result<()> {
    let replica = replicas(stack, "web")?.into_iter().nth(1).ok_or("the service has no second replica")?;
    let name = replica.name.as_ref().ok_or("the replica has no name")?;
    fs::write(last_replica(stack, "db")?.path(&format!("/www/broken-{name}")), "")?;
    fs::write(replica.path("/tmp/fault"), ERROR)?;
    sleep(BETWEEN_FAULTS);
    Ok(())
}

/// Breaks the running replicas, and those that start during the outage. The service needs [`BROKEN_START`].
pub(super) fn interrupt_dependency(stack: &Stack) -> Result<()> {
    let flag = last_replica(stack, "db")?.path("/www/broken-all");
    fs::write(&flag, "")?;
    break_all(stack, ERROR)?;
    sleep(DEPENDENCY_OUTAGE);
    Ok(fs::remove_file(flag)?)
}

/// The last replica takes the lock, so that a system that restarts replicas in order begins with another.
pub(super) fn hold_lock(stack: &Stack) -> Result<()> {
    Ok(fs::write(last_replica(stack, "web")?.path("/tmp/hold"), "")?)
}

/// `web` crashes, and exits at each start during the outage. A start during the warm-up leaves it broken.
pub(super) fn interrupt_database(stack: &Stack) -> Result<()> {
    let database = last_replica(stack, "db")?;
    fs::remove_file(database.path("/www/up"))?;
    fs::remove_file(database.path("/www/warm"))?;
    kill(last_replica(stack, "web")?.pid, Signal::SIGKILL)?;
    sleep(DATABASE_OUTAGE);
    fs::write(database.path("/www/up"), "")?;
    sleep(DATABASE_WARM_UP);
    Ok(fs::write(database.path("/www/warm"), "")?)
}

/// The replicas of `web` that listen and have no fault, and since when.
pub(super) fn find_working(stack: &Stack) -> Result<Vec<(Container, SystemTime)>> {
    let mut working = Vec::new();
    for replica in containers::running(&stack.marker("web", 1))? {
        // The server writes its status page just before it listens. A container that has exited has no files.
        if !replica.path("/tmp/fault").exists()
            && let Ok(page) = fs::metadata(replica.path("/www/cgi-bin/status"))
        {
            working.push((replica, page.modified()?));
        }
    }
    Ok(working)
}

fn wait_for_replacements(stack: &Stack, old: &[Container]) -> Result<()> {
    poll(TIMEOUT, || {
        let mut working = find_working(stack)?;
        working.retain(|(replica, _)| old.iter().all(|old| old.pid != replica.pid));
        if working.len() < old.len() {
            return Err(format!("only {} replicas work again after the first failure", working.len()).into());
        }
        Ok(check_responses(stack.id, &[])?)
    })
}

fn last_replica(stack: &Stack, service: &str) -> Result<Container> {
    Ok(replicas(stack, service)?.pop().ok_or("the service has no replicas")?)
}

/// Fails unless all replicas run, because a fault in fewer would be another case.
fn replicas(stack: &Stack, service: &str) -> Result<Vec<Container>> {
    let running = containers::running(&stack.marker(service, 1))?;
    if Some(running.len()) != stack.services[service].replicas {
        return Err(format!("{} replicas of {service} run before the fault", running.len()).into());
    }
    Ok(running)
}
