//! Daily backups of the cluster state, as `DATA_DIR/backups/CLUSTER-NUMBER-TIME.backup`.
//!
//! The number orders them, because clocks jump. Each cluster has its own series, so joining another deletes nothing.
//! They contain the key of the secrets, which `DATA_DIR/keys` holds with the same permissions.

#[cfg(test)]
mod tests;

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use roster_model::time::Timestamp;
use roster_util::task::blocking;
use roster_util::{
    atomic::{self, Durability},
    error::chain,
};

use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    membership::local::write_backup,
    security::vault::Vault,
};

const KEPT: usize = 7;
/// Short, because lab VMs are rarely on for long.
const FIRST_DELAY: Duration = Duration::from_secs(10);
/// Also limits how fast a clock that keeps jumping replaces the backups.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// Runs whenever this controller is the leader, until the store stops.
pub(crate) async fn run(cluster: Cluster, vault: Vault, dir: PathBuf) {
    whenever_leading(&cluster, || lead(&cluster, &vault, &dir)).await;
}

async fn lead(cluster: &Cluster, vault: &Vault, dir: &Path) -> Result<(), Stopped> {
    let mut states = cluster.watch();
    loop {
        // An empty cluster must neither use up the day's backup nor replace useful ones.
        states.wait_for(|state| !state.services.is_empty()).await.map(drop).map_err(|_| Stopped)?;
        tokio::time::sleep(FIRST_DELAY).await;
        if let Err(error) = back_up(cluster, vault, dir.to_owned()).await {
            tracing::warn!(error = chain(&error), dir = %dir.display(), "the daily backup failed; retrying in an hour");
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn back_up(cluster: &Cluster, vault: &Vault, dir: PathBuf) -> io::Result<()> {
    let (state, now) = (cluster.read(), cluster.now());
    // The backup of a standalone controller cannot be restored.
    let Some(id) = state.security.cluster.clone() else { return Ok(()) };
    let key = vault.copy(&state).await.map_err(io::Error::other)?;
    let work = move || save_if_due(&dir, id.as_str(), now, || write_backup(&state, now, key.as_ref()));
    blocking(work).await
}

/// Saves a backup unless the last one is from earlier on the same day, and then deletes the oldest.
fn save_if_due(dir: &Path, cluster: &str, now: Timestamp, encode: impl FnOnce() -> Bytes) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    atomic::remove_unfinished(dir)?;
    let mut backups = Vec::new();
    for entry in fs::read_dir(dir)? {
        backups.extend(BackupFile::parse(entry?.path(), cluster));
    }
    backups.sort();
    // The time has no colons, which scp takes for the end of a host name.
    let time: String = now.to_string().chars().take_while(|c| *c != '.').filter(|c| *c != ':').collect();
    let number = match backups.last() {
        Some(last) if last.is_earlier_on_same_day(&time) => return Ok(()),
        Some(last) => last.number.saturating_add(1),
        None => 1,
    };
    atomic::write(&dir.join(format!("{cluster}-{number:05}-{time}Z.backup")), &encode(), 0o600, Durability::PowerCut)?;
    backups.iter().rev().skip(KEPT - 1).try_for_each(|backup| fs::remove_file(&backup.path))
}

/// Sorts from the oldest to the newest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BackupFile {
    number: u64,
    time: String,
    path: PathBuf,
}

impl BackupFile {
    /// Returns `None` for a file that is no backup of this cluster.
    fn parse(path: PathBuf, cluster: &str) -> Option<Self> {
        let rest = path.file_name()?.to_str()?.strip_prefix(cluster)?.strip_prefix('-')?;
        let (number, time) = rest.strip_suffix("Z.backup")?.split_once('-')?;
        Some(Self { number: number.parse().ok()?, time: time.to_owned(), path })
    }

    fn is_earlier_on_same_day(&self, time: &str) -> bool {
        *self.time <= *time && self.time.split('T').next() == time.split('T').next()
    }
}
