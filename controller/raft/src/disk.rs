//! The storage interface of the log. [`super::sled_disk`] implements it; the tests have an implementation that
//! simulates crashes and corruption.

use super::{
    error::{Damage, DiskError},
    record::{Key, seal, unseal},
    witness::Witness,
};

pub(super) trait Disk: Send + 'static {
    /// Returns a record as it was written, including its checksum.
    fn get(&self, key: Key) -> Result<Option<Vec<u8>>, DiskError>;

    /// Every key, in order.
    fn keys(&self) -> Result<Vec<Vec<u8>>, DiskError>;

    /// Writes the batch atomically; it is durable when the future completes. `witness` records that the batch was
    /// written; it may reach the disk later, but never before the batch. After an error, or if the future is dropped,
    /// nothing more may be written, because the outcome of the batch is unknown.
    fn write(&mut self, batch: Batch, witness: Witness) -> impl Future<Output = Result<(), DiskError>> + Send;

    /// The witness as it was when the disk was opened.
    fn witness(&self) -> &Witness;
}

/// An atomic write: the removals, then the puts (records with their checksums).
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Batch {
    pub(super) puts: Vec<(Vec<u8>, Vec<u8>)>,
    pub(super) removals: Vec<Vec<u8>>,
}

impl Batch {
    pub(super) fn put(&mut self, key: Key, payload: &[u8]) {
        let key = key.to_bytes();
        let record = seal(&key, payload);
        self.puts.push((key, record));
    }

    pub(super) fn remove(&mut self, key: Key) {
        self.removals.push(key.to_bytes());
    }
}

/// Why a record could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Damage(#[from] Damage),
    #[error("format {found}")]
    Format { found: u32 },
}

/// The payload of the record, if it exists. Verifies its checksum.
pub(super) fn read_if_any(disk: &impl Disk, key: Key) -> Result<Option<Vec<u8>>, ReadError> {
    let Some(record) = disk.get(key)? else { return Ok(None) };
    match unseal(&key.to_bytes(), &record) {
        Some(payload) => Ok(Some(payload.to_vec())),
        None => Err(Damage::Checksum { record: key.to_string() }.into()),
    }
}

/// The payload of a record that must exist.
pub(super) fn read(disk: &impl Disk, key: Key) -> Result<Vec<u8>, ReadError> {
    read_if_any(disk, key)?.ok_or_else(|| Damage::Missing { record: key.to_string() }.into())
}
