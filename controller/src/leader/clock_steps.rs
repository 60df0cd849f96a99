//! Corrects the stored times when the leader's wall clock is stepped, or when an earlier leader's was ahead.

use roster_controller_core::{
    protocol::COLD_START,
    state::{
        ClusterState,
        command::{Command, Entry, Outcome},
    },
};
use roster_model::id::Version;
use roster_util::error::chain;

use super::{Stopped, whenever_leading};
use crate::{
    clocks::{Reading, STEP_CHECK_INTERVAL},
    cluster::{ChangeError, Cluster},
};

/// Runs whenever this controller is the leader, until the store stops.
pub(super) async fn run(cluster: &Cluster) {
    whenever_leading(cluster, || lead(cluster)).await;
}

async fn lead(cluster: &Cluster) -> Result<(), Stopped> {
    let (mut last, mut pending) = (Reading::now(), Some(0));
    loop {
        if let Some(step) = pending.take_if(|_| cluster.read().controllers_support(COLD_START))
            && let Err(error) = correct(cluster, step).await
        {
            tracing::warn!(error = chain(&error), "cannot correct the stored times; trying again");
            // The command may have been applied, and a step must not be applied twice.
            pending = Some(0);
        }
        tokio::time::sleep(STEP_CHECK_INTERVAL).await;
        let now = Reading::now();
        // A step that had to wait for an upgrade does not apply to the times that were stored meanwhile.
        pending = now.step_since(std::mem::replace(&mut last, now)).or(pending.and(Some(0)));
    }
}

async fn correct(cluster: &Cluster, step: i64) -> Result<(), ChangeError> {
    let entry = Entry::new(cluster.now(), Command::CorrectTimes { step });
    let mut state = ClusterState::clone(&cluster.read());
    let version = Version(state.version.0 + 1);
    if state.apply(version, &entry).outcome == Outcome::Applied {
        cluster.change(entry.command).await?;
    }
    Ok(())
}
