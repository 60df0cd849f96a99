//! Deterministic simulation of a Raft cluster in one thread, from a seed. Each driver has its own disk. The network
//! drops, delays, reorders, duplicates and partitions. Peers crash, restart from their disks, pause, join and leave.
//! After every step, [`check`] verifies all invariants.
//!
//! The disk's guarantee (a batch is either complete and durable, or was never acknowledged) is assumed here; the tests
//! in `power_cut` verify it for sled.
//!
//! `ROSTER_SIM_SEEDS` selects the seeds to run: a count (`100000`), a range (`5000..6000`), or a single one (`17..18`),
//! whose trace is then printed.

mod check;
mod clients;
mod faults;
mod ledger;
mod network;
mod peer;
mod plan;
mod recovery;
mod world;

use std::{
    any::Any,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use world::{Tally, Trace, World};

/// The default number of seeds: about 30 seconds on two slow cores.
const SEEDS: u64 = 50;

/// How much of a failed run's trace is shown.
const SHOWN_LINES: usize = 80;

/// Runs one seed. Returns its counters, or the violated invariant.
fn run(seed: u64, trace: Trace) -> Result<Tally, String> {
    let result = catch_unwind(AssertUnwindSafe(|| {
        let mut world = World::new(seed, trace);
        world.run();
        world.tally
    }));
    result.map_err(|panic| message(&*panic))
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
    text.unwrap_or("it panicked without words").to_owned()
}

fn traced(seed: u64) -> (Result<Tally, String>, Vec<String>) {
    let trace = Arc::new(Mutex::new(Vec::new()));
    let result = run(seed, Some(trace.clone()));
    let lines = std::mem::take(&mut *trace.lock().unwrap_or_else(PoisonError::into_inner));
    (result, lines)
}

fn seeds() -> Range<u64> {
    let Ok(wanted) = std::env::var("ROSTER_SIM_SEEDS") else { return 0..SEEDS };
    let number = |text: &str| text.trim().parse().expect("ROSTER_SIM_SEEDS is a count or a range, such as 5000..6000");
    match wanted.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => 0..number(&wanted),
    }
}

/// Runs the seeds on all cores; stops at the first failure.
fn run_all(seeds: Range<u64>) -> Result<Tally, (u64, String)> {
    let next = AtomicU64::new(seeds.start);
    let total = Mutex::new(Tally::default());
    let failure = Mutex::new(None);
    let work = || {
        while failure.lock().unwrap().is_none() {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            match run(seed, None) {
                Ok(tally) => total.lock().unwrap().add(&tally),
                Err(error) => *failure.lock().unwrap() = Some((seed, error)),
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(2, Into::into) {
            scope.spawn(work);
        }
    });
    failure.into_inner().unwrap().map_or(Ok(total.into_inner().unwrap()), Err)
}

/// Asserts that the runs had enough activity to be able to find bugs.
fn assert_worth(tally: &Tally, seeds: u64) {
    let Tally { writes, reads, changes, leaders, crashes, crashes_in_writes, snapshots_sent, transfers, .. } = tally;
    let each = [
        ("writes", writes, 20 * seeds),
        ("reads", reads, 5 * seeds),
        ("changes", changes, seeds),
        ("leaders", leaders, 3 * seeds),
        ("crashes", crashes, 2 * seeds),
        ("crashes in writes", crashes_in_writes, seeds / 2),
        ("snapshots sent", snapshots_sent, seeds),
        ("transfers", transfers, seeds / 4),
    ];
    for (what, count, wanted) in each {
        assert!(*count >= wanted, "only {count} {what} in {seeds} runs: {tally:?}");
    }
}

/// Regression seeds. Each exposed a bug, in the driver or in the simulation's checks.
const REGRESSION_SEEDS: [u64; 3] = [3_740, 15_367, 17_806];

#[test]
fn regression_seeds_pass() {
    for seed in REGRESSION_SEEDS {
        run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[test]
fn nothing_acknowledged_is_ever_lost() {
    let seeds = seeds();
    if seeds.clone().count() == 1 {
        let (result, lines) = traced(seeds.start);
        lines.iter().for_each(|line| eprintln!("{line}"));
        eprintln!("{:?}", result.unwrap());
        return;
    }
    let count = seeds.end - seeds.start;
    let tally = match run_all(seeds) {
        Ok(tally) => tally,
        Err((seed, error)) => {
            let (_, lines) = traced(seed);
            let shown = lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n");
            let next = seed + 1;
            panic!(
                "{shown}\nseed {seed}: {error}\nthe whole run: ROSTER_SIM_SEEDS={seed}..{next} \
                 cargo test -p roster-controller --lib nothing_acknowledged_is_ever_lost -- --nocapture"
            );
        }
    };
    eprintln!("{count} seeds: {tally:?}");
    if count >= SEEDS {
        assert_worth(&tally, count);
    }
}

#[test]
fn a_seed_makes_the_same_run_every_time() {
    for seed in 0..10 {
        let ((_, first), (_, second)) = (traced(seed), traced(seed));
        let differs = first.iter().zip(&second).find(|(first, second)| first != second);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!(first.len(), second.len(), "seed {seed}");
        // The threshold is low because a single voter has little to do.
        assert!(first.len() > 50, "seed {seed} does nothing");
    }
}
