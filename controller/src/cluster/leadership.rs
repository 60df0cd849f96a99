//! Runs work only while this controller is the leader.

use roster_controller_raft::Leadership;
use tokio::sync::watch;

use super::Cluster;

/// The store stopped; there is nothing left to reconcile.
pub(crate) struct Stopped;

/// Runs `duty` whenever this controller is the leader, until the store stops.
pub(crate) async fn whenever_leading<F>(cluster: &Cluster, duty: impl Fn() -> F)
where
    F: Future<Output = Result<(), Stopped>>,
{
    let mut leadership = cluster.leadership();
    while run_for_one_term(&mut leadership, duty()).await.is_ok() {}
}

/// Waits until this controller is the leader, then runs `duty` until it loses leadership. `duty` is not polled before
/// that.
pub(crate) async fn run_for_one_term(
    leadership: &mut watch::Receiver<Leadership>,
    duty: impl Future<Output = Result<(), Stopped>>,
) -> Result<(), Stopped> {
    await_leadership(leadership).await?;
    tokio::select! {
        biased;
        lost = await_loss_of_leadership(leadership.clone()) => lost,
        stopped = duty => stopped,
    }
}

/// Returns once this controller is the leader.
async fn await_leadership(leadership: &mut watch::Receiver<Leadership>) -> Result<(), Stopped> {
    leadership.wait_for(|leadership| leadership.is_self).await.map(|_| ()).map_err(|_| Stopped)
}

/// Returns once this controller is no longer the leader.
async fn await_loss_of_leadership(mut leadership: watch::Receiver<Leadership>) -> Result<(), Stopped> {
    leadership.wait_for(|leadership| !leadership.is_self).await.map(|_| ()).map_err(|_| Stopped)
}
