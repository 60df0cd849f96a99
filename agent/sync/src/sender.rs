//! The side that has the data.

mod connection;
mod hard_links;
mod index;
pub(crate) mod pass;
mod scan;

use std::{
    collections::BTreeMap,
    fmt,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use self::{
    connection::Connection,
    index::Index,
    pass::{Pass, PassReport, Progress},
    scan::Scan,
};
use crate::{
    channel::{Incoming, Outgoing},
    error::{Result, SyncError},
    hash::Hasher,
    stamp,
};

/// Sends passes over one connection.
pub struct Sender {
    roots: Vec<PathBuf>,
    /// By the number of a root: the only entry of it that is copied.
    single_entries: BTreeMap<u64, PathBuf>,
    /// `None` after an error or the final pass.
    connection: Option<Connection>,
    /// `None` before the first pass.
    index: Option<Index>,
    hasher: Hasher,
    /// How old a file must be to be settled.
    pub(crate) min_age: Duration,
}

impl Sender {
    pub fn new(
        roots: Vec<PathBuf>,
        outgoing: Box<dyn Outgoing>,
        incoming: Box<dyn Incoming>,
        progress: Arc<Progress>,
    ) -> Self {
        let connection = Some(Connection::new(outgoing, incoming, progress));
        let (single_entries, hasher) = (BTreeMap::new(), Hasher(rand::random()));
        Self { roots, single_entries, connection, index: None, hasher, min_age: stamp::MIN_AGE }
    }

    /// Adds a root whose copy is a directory with only this file. Call it before the first pass.
    pub fn add_file(&mut self, file: &Path) {
        self.single_entries.insert(self.roots.len() as u64, file.file_name().unwrap_or_default().into());
        self.roots.push(file.parent().unwrap_or(file).to_owned());
    }

    /// Adds a root. Call it before the first pass.
    pub fn add_directory(&mut self, directory: PathBuf) {
        self.roots.push(directory);
    }

    /// Returns once the receiver has verified the pass and synced it to disk, and after a final pass also has run its
    /// `complete` callback. An error or a final pass drops the channel; further passes then fail.
    pub fn pass(&mut self, pass: Pass) -> Result<PassReport> {
        self.pass_with(pass, || Ok(()))
    }

    /// Calls `after_reading` once the trees may change again, before the receiver syncs. Its error fails the pass.
    pub fn pass_with(&mut self, pass: Pass, after_reading: impl FnOnce() -> Result<()>) -> Result<PassReport> {
        let mut connection = self.connection.take().ok_or(SyncError::Channel(ErrorKind::NotConnected.into()))?;
        let result = self.run(&mut connection, pass, after_reading);
        match &result {
            Ok(_) if pass == Pass::Live => self.connection = Some(connection),
            Err(error) if !error.is_transient() => connection.abort(error),
            _ => {}
        }
        result
    }

    fn run(
        &mut self,
        connection: &mut Connection,
        pass: Pass,
        after_reading: impl FnOnce() -> Result<()>,
    ) -> Result<PassReport> {
        let index = match &mut self.index {
            Some(index) => index,
            None => self.index.insert(connection.open(self.roots.len(), &self.hasher)?),
        };
        Scan::new(connection, index, self.hasher, pass).run(
            &self.roots,
            &self.single_entries,
            self.min_age,
            after_reading,
        )
    }
}

impl fmt::Debug for Sender {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Sender").field("roots", &self.roots).finish_non_exhaustive()
    }
}
