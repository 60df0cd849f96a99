//! RUN steps and their mounts.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use roster_agent_image::{BuiltLayer, Digest};
use roster_dockerfile::{Ignore, MountKind, RunMount, RunStep, Source};
use roster_model::{collect::CollectBTree, spec::NetworkMode};
use roster_util::task::blocking_in_place;
use serde_json::json;
use tokio::sync::OwnedMutexGuard;

use super::{
    STEP_MOUNTS_DIR, content,
    copy::Copying,
    error::BuildError,
    proxies,
    run::{Order, Place, write_step_file},
    run_options::RunOptions,
    ssh::Socket,
    stages::Build,
    tree::{Tree, fd_path},
};

/// Resources held while the step runs.
struct Held {
    /// In-memory directory for secrets, removed when the step finishes.
    run_dir: PathBuf,
    _cache_locks: Vec<OwnedMutexGuard<()>>,
    caches: Vec<Arc<()>>,
    sockets: Vec<Socket>,
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.run_dir) {
            tracing::warn!(dir = %self.run_dir.display(), %error, "cannot remove a build step's secrets and sockets; they remain until the agent restarts");
        }
    }
}

impl Build {
    pub(super) async fn run(
        &self,
        step: &RunStep,
        below: &[BuiltLayer],
        id: u32,
        no_cache: bool,
    ) -> Result<(Option<BuiltLayer>, bool), BuildError> {
        let mut contents = Vec::new();
        for mount in step.mounts.iter().filter(|mount| mount.kind == MountKind::Bind || mount.from.is_some()) {
            contents.push(self.mounted_content(mount).await?.to_string());
        }
        let step_key = match self.surroundings.key() {
            None => json!(["run", step, contents]),
            Some(surroundings) => json!(["run", step, contents, surroundings]),
        };
        let key = self.key(step_key, below);
        if let Some(known) = self.known(key, no_cache) {
            return Ok((Some(known), true));
        }
        let cannot = BuildError::io("prepare the step");
        // Lock caches in a fixed order, and before acquiring a permit, so that two steps cannot deadlock.
        let mut locked = BTreeSet::new();
        for mount in &step.mounts {
            locked.extend(self.cache(mount).await?.filter(|cache| cache.is_exclusive).map(|cache| cache.dir));
        }
        let mut caches = Vec::new();
        for dir in locked {
            caches.push(self.builder.cache_locks.get(&dir).lock_owned().await);
        }
        let _turn = self.builder.turns.acquire().await.expect("the semaphore is never closed");
        let work = self.work_dir()?;
        let run_dir = self.builder.run_dir.join(STEP_MOUNTS_DIR).join(format!("{:016x}", rand::random::<u64>()));
        fs::create_dir_all(&run_dir).map_err(cannot)?;
        fs::set_permissions(&run_dir, fs::Permissions::from_mode(0o700)).map_err(cannot)?;
        let mut held = Held { run_dir, _cache_locks: caches, caches: Vec::new(), sockets: Vec::new() };
        let mut order = Order {
            args: step.args.clone(),
            env: step.env.iter().chain(&step.proxies).map(|(name, value)| (name.clone(), value.clone())).collect_map(),
            dir: step.dir.clone(),
            user: step.user.clone(),
            surroundings: match step.offline {
                true => RunOptions { network: NetworkMode::None, ..self.surroundings.clone() },
                false => self.surroundings.clone(),
            },
            places: Vec::new(),
        };
        proxies::add_defaults(&mut order.env, &order.surroundings.network, |name| std::env::var(name).ok());
        if let Some((target, text)) = &step.script {
            // Not in the run directory, because most hosts mount /run with noexec.
            let source = work.join("script");
            write_step_file(&source, text.as_bytes(), 0o755, 0, 0).map_err(cannot)?;
            order.places.push(Place::Host { source, target: target.clone(), read_only: true });
        }
        for (number, mount) in step.mounts.iter().enumerate() {
            self.mount(mount, number, &mut order, &mut held, &work, no_cache).await?;
        }
        let layers: Vec<PathBuf> = below.iter().map(|layer| self.building.path(layer)).collect();
        let upper = work.join("upper");
        self.builder.run(order, &layers, &work, &upper, (id, &self.events), &self.clearing).await?;
        drop(held);
        self.adopt(key, below, upper).await.map(|layer| (Some(layer), false))
    }

    pub(super) async fn mounted_content(&self, mount: &RunMount) -> Result<Digest, BuildError> {
        let files = self.files(mount.from.as_ref().unwrap_or(&Source::Context)).await?;
        let key = Digest::of(json!(["mounted", files.digest.to_string(), mount.source]).to_string().as_bytes());
        if let Some(known) = self.building.known_content(key) {
            return Ok(known);
        }
        let work = self.work_dir()?;
        let found = blocking_in_place(|| {
            let tree = files.open(&work)?;
            content::digest(&files, &tree, &[PathBuf::from(&mount.source)], &Ignore::default(), false)
        });
        let found = found.map_err(|source| BuildError::MountSource { path: mount.source.clone(), source })?;
        self.building.remember_content(key, found);
        Ok(found)
    }

    async fn mount(
        &self,
        mount: &RunMount,
        number: usize,
        order: &mut Order,
        held: &mut Held,
        work: &Path,
        no_cache: bool,
    ) -> Result<(), BuildError> {
        let cannot = &BuildError::file("mount", &mount.target);
        let target = mount.target.clone();
        match &mount.kind {
            MountKind::Tmpfs { size } => order.places.push(Place::Memory { target, size: *size }),
            MountKind::Bind => {
                let source = self.bound(mount, &work.join(format!("bound-{number}"))).await?;
                order.places.push(Place::Host { source, target, read_only: mount.read_only });
            }
            MountKind::Cache { .. } => {
                if let Some(cache) = self.cache(mount).await? {
                    let new = work.join(format!("cache-{number}"));
                    held.caches.push(self.prepare_cache(&cache, mount, &new, no_cache).await?);
                    order.places.push(Place::Host { source: cache.dir, target, read_only: mount.read_only });
                }
            }
            MountKind::Secret { id, env, required, mode, uid, gid } => {
                let Some(secret) = self.order.secrets.get(id) else {
                    return if *required { Err(BuildError::MissingSecret(id.clone())) } else { Ok(()) };
                };
                if let Some(name) = env {
                    order.env.insert(name.clone(), String::from_utf8_lossy(secret).into_owned());
                }
                if !target.is_empty() {
                    let source = held.run_dir.join(format!("secret-{number}"));
                    write_step_file(&source, secret, *mode, *uid, *gid).map_err(cannot)?;
                    order.places.push(Place::Host { source, target, read_only: true });
                }
            }
            MountKind::Ssh { id, required, mode, uid, gid } => {
                if !self.order.ssh.contains(id) {
                    return if *required { Err(BuildError::MissingSshAgent(id.clone())) } else { Ok(()) };
                }
                let source = held.run_dir.join(format!("ssh-{number}"));
                let socket = Socket::open(&source, id, *mode, *uid, *gid, self.caller.clone()).map_err(cannot)?;
                order.env.entry("SSH_AUTH_SOCK".to_owned()).or_insert_with(|| target.clone());
                order.places.push(Place::Host { source, target, read_only: false });
                held.sockets.push(socket);
            }
        }
        Ok(())
    }

    /// Returns the host path for a bind mount: the files themselves, or a writable copy.
    pub(super) async fn bound(&self, mount: &RunMount, copy: &Path) -> Result<PathBuf, BuildError> {
        let from = mount.from.clone().unwrap_or(Source::Context);
        let files = self.files(&from).await?;
        let source = PathBuf::from(&mount.source);
        let cannot = &BuildError::file("mount", &mount.source);
        blocking_in_place(|| {
            fs::create_dir(copy).map_err(cannot)?;
            let tree = files.open(copy).map_err(cannot)?;
            let found = tree.find(&source, true).map_err(|errno| cannot(errno.into()))?;
            if matches!(from, Source::Context | Source::Named(_)) && mount.read_only {
                // The file descriptor was resolved within the context, so its path is safe to mount.
                return fs::read_link(fd_path(&found)).map_err(cannot);
            }
            let to = Tree::open(copy).map_err(cannot)?;
            let copying = Copying { to: &to, owner: None, mode: None, exclude: &Ignore::default() };
            let is_directory = super::tree::is_dir(&found).map_err(cannot)?;
            copying.copy(&tree, &source, if is_directory { "/" } else { "/file" }).map_err(cannot)?;
            Ok(if is_directory { copy.to_owned() } else { copy.join("file") })
        })
    }
}
