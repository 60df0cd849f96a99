//! The directories of `RUN --mount=type=cache`.
//!
//! As in BuildKit, a cache is identified by its id, its owner, its mode and the files that it starts with.

use std::{
    collections::HashMap,
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use roster_agent_image::Digest;
use roster_dockerfile::{MountKind, RunMount, Sharing};
use serde_json::json;

use super::{context::mark_used, error::BuildError, stages::Build};

/// Default mode, uid and gid of a cache.
const DEFAULT_PERMISSIONS: (u32, u32, u32) = (0o755, 0, 0);

/// One shared value for each cache, for as long as it is in use.
#[derive(Debug, Default)]
pub(super) struct PerCache<T>(Mutex<HashMap<PathBuf, Arc<T>>>);

impl<T: Default> PerCache<T> {
    pub(super) fn get(&self, dir: &Path) -> Arc<T> {
        let mut values = self.0.lock();
        values.retain(|_, value| Arc::strong_count(value) > 1);
        values.entry(dir.to_owned()).or_default().clone()
    }
}

pub(super) struct Cache {
    pub(super) dir: PathBuf,
    /// Only one step at a time may use it.
    pub(super) is_exclusive: bool,
    permissions: (u32, u32, u32),
}

impl Build {
    /// Returns `None` if the mount is not a cache mount.
    pub(super) async fn cache(&self, mount: &RunMount) -> Result<Option<Cache>, BuildError> {
        let MountKind::Cache { id, sharing, mode, uid, gid } = &mount.kind else { return Ok(None) };
        let permissions = (*mode, *uid, *gid);
        let name = match &mount.from {
            None if permissions == DEFAULT_PERMISSIONS => id.clone(),
            None => json!([id, permissions]).to_string(),
            Some(_) => json!([id, permissions, self.mounted_content(mount).await?.to_string()]).to_string(),
        };
        let caches = self.builder.caches().map_err(BuildError::file("mount", &mount.target))?;
        let dir = caches.join(Digest::of(name.as_bytes()).hex());
        Ok(Some(Cache { dir, is_exclusive: *sharing != Sharing::Shared, permissions }))
    }

    /// Creates the cache if it is missing, or if this is its first `no_cache` step in the build. `new` is an unused path
    /// that is removed with the build. The cache counts as in use while the result is held.
    pub(super) async fn prepare_cache(
        &self,
        cache: &Cache,
        mount: &RunMount,
        new: &Path,
        no_cache: bool,
    ) -> Result<Arc<()>, BuildError> {
        let cannot = &BuildError::file("mount", &mount.target);
        let Cache { dir, permissions: (mode, uid, gid), .. } = cache;
        let mut emptied = self.emptied_caches.lock().await;
        let user = self.builder.cache_users.get(dir);
        let starts_again = no_cache && emptied.insert(dir.clone());
        if starts_again || !dir.is_dir() {
            match mount.from {
                Some(_) => _ = self.bound(&RunMount { read_only: false, ..mount.clone() }, new).await?,
                None => fs::create_dir(new).map_err(cannot)?,
            }
            fs::set_permissions(new, fs::Permissions::from_mode(*mode)).map_err(cannot)?;
            chown(new, Some(*uid), Some(*gid)).map_err(cannot)?;
            if starts_again && dir.is_dir() {
                // The map and this step hold one reference each. Any more means that a step of another build uses the
                // cache, so the old content must stay. It expires like an unused cache.
                let old = match Arc::strong_count(&user) > 2 {
                    true => dir.with_file_name(format!("{:016x}", rand::random::<u64>())),
                    false => new.with_extension("old"),
                };
                fs::rename(dir, old).map_err(cannot)?;
            }
            match fs::rename(new, dir) {
                // Another build created it first.
                Err(_) if dir.is_dir() => {}
                made => made.map_err(cannot)?,
            }
        }
        mark_used(dir).map_err(cannot)?;
        Ok(user)
    }
}
