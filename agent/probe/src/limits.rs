//! Tries to exceed the container's limits.

use std::{
    io,
    sync::RwLock,
    thread,
    time::{Duration, Instant},
};

use nix::time::{ClockId, clock_gettime};

/// Five periods of the CPU controller.
const BUSY_TIME: Duration = Duration::from_millis(500);
/// The kernel accounts in ticks, and the measurement begins and ends within a period.
const TOLERANCE: f64 = 2.0;

pub(crate) fn cpu(limit: f64) -> io::Result<()> {
    let cpu_time = || clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from);
    let (began, before) = (Instant::now(), cpu_time()?);
    while began.elapsed() < BUSY_TIME {}
    match (cpu_time()? - before).div_duration_f64(began.elapsed()) {
        used if used > limit * TOLERANCE => {
            Err(io::Error::other(format!("a container with a limit of {limit} CPUs used {used:.2}")))
        }
        _ => Ok(()),
    }
}

pub(crate) fn pids(limit: u32) -> io::Result<()> {
    let lock = RwLock::new(());
    let is_limited = thread::scope(|scope| {
        // Keeps the threads alive until all have been tried.
        let _held = lock.write();
        (0..limit).any(|_| thread::Builder::new().spawn_scoped(scope, || drop(lock.read())).is_err())
    });
    match is_limited {
        true => Ok(()),
        false => Err(io::Error::other(format!("a container with a limit of {limit} processes started more"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_without_effect_are_found() {
        assert!(cpu(0.0001).unwrap_err().to_string().starts_with("a container with a limit of 0.0001 CPUs used"));
        assert!(cpu(1.0).is_ok());
        assert_eq!(pids(8).unwrap_err().to_string(), "a container with a limit of 8 processes started more");
    }
}
