//! The parameters of a run, chosen from the seed. A run with every kind of fault at once rarely makes progress, so each
//! kind is left out of about half of the runs.

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

use super::network::NetworkConditions;
use crate::driver::SnapshotPolicy;

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) voters: u64,
    /// How long faults are injected, in milliseconds; afterwards the cluster must recover.
    pub(super) duration: u64,
    pub(super) weather: NetworkConditions,
    pub(super) snapshots: SnapshotPolicy,
    /// Average time between client requests, in milliseconds.
    pub(super) request_every: u64,
    /// Maximum padding per command, in bytes.
    pub(super) ballast: usize,
    /// Average time between faults, in milliseconds.
    pub(super) fault_every: u64,
    /// May be empty.
    pub(super) faults: Vec<Fault>,
    /// The percentage of requests that are membership changes.
    pub(super) changes: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Stops a peer between two steps.
    Crash,
    /// Stops a peer during one of its next writes, which may or may not reach the disk.
    CrashInWrite,
    /// Stops all peers at once.
    PowerCut,
    /// Drops all messages from one peer to another.
    CutOneWay,
    /// Drops all messages to and from a peer.
    Isolate,
    /// Partitions the peers into two groups.
    Split,
    /// Freezes a peer's clock and network without the peer noticing.
    Pause,
    /// Requests a leadership transfer.
    Transfer,
}

const FAULTS: [Fault; 8] = [
    Fault::Crash,
    Fault::CrashInWrite,
    Fault::PowerCut,
    Fault::CutOneWay,
    Fault::Isolate,
    Fault::Split,
    Fault::Pause,
    Fault::Transfer,
];

impl Plan {
    pub(super) fn draw(rng: &mut StdRng) -> Self {
        let mut pick = |choices: &[u64]| *choices.choose(rng).expect("there are some");
        let voters = pick(&[3, 3, 3, 3, 3, 3, 5, 5, 1, 2]);
        let entries = pick(&[3, 8, 20, 60]);
        let request_every = pick(&[10, 30, 80]);
        let ballast = pick(&[0, 0, 0, 0, 0, 0, 0, 50, 500, 15_000]) as usize;
        let fault_every = pick(&[80, 200, 500]);
        let changes = pick(&[0, 0, 5, 30]) as u32;
        let duration = pick(&[3_000, 5_000, 8_000]);
        Self {
            voters,
            duration,
            weather: NetworkConditions::draw(rng),
            snapshots: SnapshotPolicy { entries, bytes: 64 << 10 },
            request_every,
            ballast,
            fault_every,
            faults: FAULTS.into_iter().filter(|_| rng.random_bool(0.5)).collect(),
            changes,
        }
    }
}
