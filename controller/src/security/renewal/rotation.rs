//! CA rotation: the new CA signs immediately, cross-signed by the old one, which is removed once all holders have
//! renewed.

use std::time::Duration;

use roster_controller_core::state::{CertificateHolder, ClusterState, command::Command};
use roster_model::{time::Timestamp, units::HumanDuration};
use roster_util::error::chain;

use crate::{
    cluster::{ChangeError, Cluster},
    security::identity::{IssueError, new_authority},
};

/// Grace period after the last renewal: its response may have been lost, and the holder then retries with its old
/// certificate.
const GRACE: Duration = Duration::from_secs(10);
/// Maximum holders named in an error; the rest are counted.
const NAMED: usize = 5;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RotateError {
    #[error(
        "the CA is already being rotated, and these have yet to renew: {0}. `rctl cluster status` says how they do \
         it; remove those that are permanently gone"
    )]
    UnderWay(String),
    #[error(
        "the CA was just rotated and all certificates are renewed: the old CA is removed within {}",
        HumanDuration(GRACE)
    )]
    Ending,
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Change(#[from] ChangeError),
}

/// Call on the leader only, and not concurrently: two rotations would overwrite each other's CA.
pub(crate) async fn begin_rotation(cluster: &Cluster) -> Result<(), RotateError> {
    let state = cluster.read();
    if state.security.authorities.len() > 1 {
        let late: Vec<String> = yet_to_renew(&state, cluster.now()).map(ToString::to_string).collect();
        return Err(match late.len() {
            0 => RotateError::Ending,
            1..=NAMED => RotateError::UnderWay(late.join(", ")),
            more => RotateError::UnderWay(format!("{} and {} more", late[..NAMED].join(", "), more - NAMED)),
        });
    }
    let next = new_authority(&state)?;
    let authorities = std::iter::once(next).chain(state.security.authorities.iter().cloned()).collect();
    cluster.change(Command::SetAuthorities { authorities }).await?;
    Ok(())
}

/// Removes the old CA once no holder needs it. Does nothing except on the leader.
pub(super) async fn end_rotation(cluster: &Cluster) {
    let state = cluster.read();
    let [signs, _, ..] = &state.security.authorities[..] else { return };
    let now = cluster.now();
    // A time far in the future is from a clock that was ahead, and must not delay the end of the rotation.
    let waits = |issued: Timestamp| now.since(issued).max(issued.since(now)) < GRACE;
    if !cluster.leadership().borrow().is_self
        || yet_to_renew(&state, now).next().is_some()
        || waits(signs.since)
        || state.security.grants.values().any(|grant| waits(grant.issued))
    {
        return;
    }
    // The old CA's cross-signature no longer proves anything.
    let mut last = signs.clone();
    last.cross = None;
    match cluster.change(Command::SetAuthorities { authorities: vec![last] }).await {
        Ok(_) => tracing::info!("all certificates are renewed: removed the old CA"),
        Err(error) => tracing::warn!(error = chain(&error), "cannot remove the old CA yet"),
    }
}

/// During a rotation, the holders that have only a certificate from the old CA.
pub(crate) fn yet_to_renew(state: &ClusterState, now: Timestamp) -> impl Iterator<Item = &CertificateHolder> {
    let signs = state.security.signing().filter(|_| state.security.authorities.len() > 1);
    let signer = signs.map(|signs| roster_tls::fingerprint(&signs.certificate));
    signer.into_iter().flat_map(move |signer| state.security.behind(signer, now))
}
