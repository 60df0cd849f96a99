//! Faults in running containers. Each is a file in the container, so a restart repairs it.

use std::{fs, thread::sleep, time::Duration};

use nix::sys::signal::{Signal, kill};

use crate::orchestrators::{
    sandbox::Result,
    stack::{
        Stack,
        containers::{self, Container},
    },
};

/// Commands that the status page runs before it responds.
pub(super) const DEADLOCK: &str = "exec sleep 3600";
pub(super) const ERROR: &str = "fail 500";
/// Slower than the probe's timeout. The response is wrong, so that the patient client counts it as a failure.
pub(super) const DELAY: &str = "sleep 4; VERSION=late";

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
