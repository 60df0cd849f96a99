//! Corrects the stored times when the leader's wall clock is stepped, or when an earlier leader's was ahead.

use roster_controller_core::state::{
    ClusterState,
    command::{Command, Entry, Outcome},
};
use roster_model::id::Version;
use roster_util::error::chain;

use crate::cluster::{
    ChangeError, Cluster,
    clocks::{Reading, STEP_CHECK_INTERVAL},
    leadership::{Stopped, whenever_leading},
};

/// Runs whenever this controller is the leader, until the store stops.
pub(super) async fn run(cluster: &Cluster) {
    whenever_leading(cluster, || lead(cluster)).await;
}

/// A correction of the stored times that has yet to be made.
#[derive(Clone, Copy)]
enum Correction {
    /// The wall clock was stepped by this much, and the stored times move with it.
    Step(i64),
    /// No step is known, so only the times that lie in the future are corrected.
    FutureTimes,
}

async fn lead(cluster: &Cluster) -> Result<(), Stopped> {
    let mut last = Reading::now();
    let mut pending = Some(Correction::FutureTimes);
    loop {
        if let Some(correction) = pending.take()
            && let Err(error) = correct(cluster, correction).await
        {
            tracing::warn!(error = chain(&error), "cannot correct the stored times; trying again");
            // The command may have been applied, and a step must not be applied twice.
            pending = Some(Correction::FutureTimes);
        }
        tokio::time::sleep(STEP_CHECK_INTERVAL).await;
        let now = Reading::now();
        if let Some(step) = now.step_since(std::mem::replace(&mut last, now)) {
            pending = Some(Correction::Step(step));
        } else if pending.is_some() {
            // A step that had to wait for an upgrade does not apply to the times that were stored meanwhile.
            pending = Some(Correction::FutureTimes);
        }
    }
}

/// Proposes the correction only if a trial on a copy of the state shows that it changes something.
async fn correct(cluster: &Cluster, correction: Correction) -> Result<(), ChangeError> {
    let step = match correction {
        Correction::Step(step) => step,
        Correction::FutureTimes => 0,
    };
    let entry = Entry::new(cluster.now(), Command::CorrectTimes { step });
    let mut state = ClusterState::clone(&cluster.read());
    let version = Version(state.version.0 + 1);
    if state.apply(version, &entry).outcome == Outcome::Applied {
        cluster.change(entry.command).await?;
    }
    Ok(())
}
