//! Secrets and configs are encrypted (sealed) before they are proposed, so no log or snapshot contains their plaintext.
//!
//! One key encrypts them all. Every controller has a copy in its data directory, under `keys/`; the replicated state
//! holds its id. The key is created for the first file, and used only once a majority of controllers have it on disk,
//! so that it is not lost with a host. A controller without it (because it just joined, or was offline) asks the
//! others.
//!
//! Guarantees: a copy is never overwritten. If two leaders create a key at the same time, both keys remain and the
//! state names one.

use std::{sync::Arc, time::Duration};

use aws_lc_rs::error::Unspecified;
use futures::future::join_all;
use roster_controller_core::state::{ClusterState, command::Command};
use roster_controller_raft::ReadError;
use roster_model::{
    id::PeerId,
    spec::{Content, FileId, FileSource, Sealed, StackSpec},
};
use roster_util::error::chain;
use tokio::sync::Mutex;

pub(crate) use crate::host::key::Key;
use crate::{
    cluster::{ChangeError, Cluster},
    host::key::{KeyFileError, KeyFiles},
    peers::Peers,
};

/// Delay between attempts to fetch the key from another controller.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    #[error(
        "no controller that answers has the encryption key for secrets and configs ({0}): start the others, or \
         restore keys/ in the data directory of one"
    )]
    NoKey(String),
    #[error(
        "secrets and configs need a key that most controllers have, and only {kept} of {all} could store it: start the \
         others, then try again"
    )]
    TooFew { kept: usize, all: usize },
    #[error("the {0} cannot be decrypted with the cluster's key: its content is damaged")]
    Sealed(FileId),
    #[error("cannot encrypt secrets on this machine")]
    Cipher,
    #[error("this controller is stopping")]
    Stopping,
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl From<Unspecified> for VaultError {
    fn from(Unspecified: Unspecified) -> Self {
        Self::Cipher
    }
}

/// Clones share everything.
#[derive(Clone, Debug)]
pub(crate) struct Vault {
    files: KeyFiles,
    cluster: Cluster,
    /// `None`: there are no other controllers.
    peers: Option<Peers>,
    /// The current key, cached after its first use.
    held: Arc<Mutex<Option<Key>>>,
}

impl Vault {
    pub(crate) fn new(files: KeyFiles, cluster: Cluster, peers: Option<Peers>) -> Self {
        Self { files, cluster, peers, held: Arc::default() }
    }

    /// Fetches a copy of the key for this controller, once a key exists.
    pub(crate) async fn keep(self) {
        let mut states = self.cluster.watch();
        loop {
            let id = states.borrow_and_update().security.files_key.clone();
            if let Some(id) = id {
                match self.find(&id).await {
                    Ok(_) => return,
                    Err(error) => tracing::warn!(error = chain(&error), "this controller has no copy of the key yet"),
                }
                tokio::time::sleep(RETRY_DELAY).await;
            } else if states.changed().await.is_err() {
                return;
            }
        }
    }

    /// Encrypts all file contents in the stack. `preview`: the result is only used to show what would change.
    pub(crate) async fn seal(
        &self,
        state: &ClusterState,
        mut stack: StackSpec,
        preview: bool,
    ) -> Result<StackSpec, VaultError> {
        if !stack.files.values().any(|source| matches!(source, FileSource::Open(_))) {
            return Ok(stack);
        }
        let key = match &state.security.files_key {
            Some(id) => self.find(id).await?,
            None if preview => Key::random(),
            None => self.key().await?,
        };
        let is_there = |file: &FileId, revision: &str| {
            let known = state.files.get(file).filter(|known| known.stack.as_ref() == Some(&stack.name));
            known.is_some_and(|known| known.revision == revision)
        };
        let mut files = std::mem::take(&mut stack.files);
        for (file, source) in &mut files {
            let FileSource::Open(content) = source else { continue };
            let revision = key.revision(file, content);
            *source = match is_there(file, &revision) {
                true => FileSource::Kept { revision },
                false => FileSource::Sealed(key.seal(file, content)?),
            };
        }
        stack.files = files;
        Ok(stack)
    }

    pub(crate) async fn seal_one(&self, file: &FileId, content: &Content) -> Result<Sealed, VaultError> {
        Ok(self.key().await?.seal(file, content)?)
    }

    pub(crate) async fn open(&self, file: &FileId, sealed: &Sealed) -> Result<Content, VaultError> {
        let key = self.key().await?;
        key.open(file, sealed).map_err(|_| VaultError::Sealed(file.clone()))
    }

    /// The key for a backup; `None` if there is none yet.
    pub(crate) async fn copy(&self, state: &ClusterState) -> Result<Option<Key>, VaultError> {
        match &state.security.files_key {
            Some(id) => self.find(id).await.map(Some),
            None => Ok(None),
        }
    }

    /// The current key, created on first use. Only the leader can create it.
    async fn key(&self) -> Result<Key, VaultError> {
        if let Some(id) = self.cluster.read().security.files_key.clone() {
            return self.find(&id).await;
        }
        let state = self.cluster.read_linearizable().await?;
        if state.security.files_key.is_none() {
            let key = Key::random();
            self.spread(&state, &key).await?;
            self.cluster.change(Command::UseFilesKey { id: key.id() }).await?;
        }
        // A concurrent call may have won.
        let id = self.cluster.read().security.files_key.clone();
        self.find(&id.ok_or(VaultError::Stopping)?).await
    }

    /// Stores the key on a majority of controllers, including this one.
    async fn spread(&self, state: &ClusterState, key: &Key) -> Result<(), VaultError> {
        self.files.save(key).await?;
        let taken = self.others(state).map(async |peer| self.ask(peer, &key.id(), Some(key)).await.is_some());
        let kept = 1 + join_all(taken).await.into_iter().filter(|taken| *taken).count();
        let all = state.controllers.len().max(1);
        if kept > all / 2 { Ok(()) } else { Err(VaultError::TooFew { kept, all }) }
    }

    async fn find(&self, id: &str) -> Result<Key, VaultError> {
        let mut held = self.held.lock().await;
        if let Some(key) = held.as_ref().filter(|key| key.id() == id) {
            return Ok(key.clone());
        }
        let key = match self.files.load(id).await? {
            Some(key) => key,
            None => {
                let state = self.cluster.read();
                let answers = join_all(self.others(&state).map(|peer| self.ask(peer, id, None))).await;
                let key = answers.into_iter().flatten().next().ok_or_else(|| VaultError::NoKey(id.to_owned()))?;
                self.files.save(&key).await?;
                key
            }
        };
        *held = Some(key.clone());
        Ok(key)
    }

    fn others(&self, state: &ClusterState) -> impl Iterator<Item = PeerId> {
        let me = self.cluster.me();
        state.controllers.keys().copied().filter(move |peer| *peer != me).collect::<Vec<_>>().into_iter()
    }

    async fn ask(&self, peer: PeerId, id: &str, brought: Option<&Key>) -> Option<Key> {
        let answer = self.peers.as_ref()?.files_key(peer, id, brought.map(Key::bytes)).await?;
        Key::from_bytes(&answer).filter(|key| key.id() == id)
    }
}
