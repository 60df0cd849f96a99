//! Build contexts: uploaded once, and cached for the next build of the same files.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::StreamExt;
use roster_agent_image::{Archive, Digest};
use roster_archive::{Root, Target, unpack};
use roster_proto::wire;
use roster_util::task::blocking;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::{
    caller::Caller,
    delivery::{Delivery, FILES},
    error::BuildError,
};

const GONE: &str = "gone";
/// Maximum number of files requested in one message.
const MAX_FILES_PER_REQUEST: usize = 100_000;

/// Returns the directory of the context, if it is cached.
pub(super) fn known(contexts: &Path, digest: Digest) -> Option<PathBuf> {
    let dir = contexts.join(digest.hex());
    mark_used(&dir).is_ok().then(|| dir.join(FILES))
}

/// Marks the directory as just used by updating its mtime.
pub(super) fn mark_used(dir: &Path) -> io::Result<()> {
    File::open(dir)?.set_modified(SystemTime::now())
}

/// Requests the context's file list from the caller, then the files that no earlier context has.
pub(super) async fn receive(
    contexts: PathBuf,
    digest: Digest,
    name: &str,
    caller: &Caller,
) -> Result<PathBuf, BuildError> {
    let aside = contexts.join(format!(".{:016x}", rand::random::<u64>()));
    let wants = |files: &[u32]| wire::BuildWantsContext { git: None, name: name.to_owned(), files: files.to_vec() };
    let list = caller.archive(wants(&[])).await?;
    let begun = {
        let contexts = contexts.clone();
        taking(list, move |list| Delivery::begin(&contexts, digest, &aside, list)).await?
    };
    let delivery = Arc::new(begun);
    for numbers in delivery.missing.chunks(MAX_FILES_PER_REQUEST) {
        let bytes = caller.archive(wants(numbers)).await?;
        let (delivery, numbers) = (delivery.clone(), numbers.to_vec());
        taking(bytes, move |bytes| delivery.fill(&numbers, bytes)).await?;
    }
    blocking(move || delivery.finish(&contexts, digest)).await.map_err(BuildError::io("store the build context"))
}

/// Unpacks files that only this build uses into a new directory.
pub(super) async fn receive_into(dir: PathBuf, archive: Archive) -> Result<(), BuildError> {
    taking(archive, move |reader| unpack_into(&dir, reader)).await
}

async fn taking<T: Send + 'static>(
    archive: Archive,
    take: impl FnOnce(&mut dyn Read) -> Result<T, BuildError> + Send + 'static,
) -> Result<T, BuildError> {
    let mut reader = SyncIoBridge::new(StreamReader::new(archive.map(|piece| piece.map_err(io::Error::other))));
    blocking(move || take(&mut reader)).await
}

fn unpack_into(dir: &Path, archive: impl Read) -> Result<(), BuildError> {
    let cannot = BuildError::io("store files");
    fs::create_dir_all(dir).map_err(cannot)?;
    let root = Root::strict(File::open(dir).map_err(cannot)?);
    let unpacked = unpack(&root, &Target::Within(PathBuf::from(".")), archive);
    unpacked.map_err(BuildError::Unpack)
}

/// Renames the directories unused for longer than `longest`, and all but the newest `most`, but none used since
/// `needed_since`. Returns their new paths, under which no build finds them while the caller deletes them.
pub(super) fn expire(
    kept: &Path,
    longest: Duration,
    most: usize,
    needed_since: Option<SystemTime>,
) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(kept)? {
        let path = entry?.path();
        match path.metadata().and_then(|metadata| metadata.modified()) {
            Ok(modified) => all.push((modified.elapsed().unwrap_or_default(), modified, path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    all.sort_unstable();
    let mut expired = Vec::new();
    for (index, (age, modified, path)) in all.iter().enumerate() {
        let mut gone = path.clone();
        if path.extension().is_none_or(|extension| extension != GONE) {
            if needed_since.is_some_and(|since| *modified >= since) || (*age <= longest && index < most) {
                continue;
            }
            // The name is unique, because an earlier directory of the same name may not be deleted yet.
            gone.set_file_name(format!("{:016x}.{GONE}", rand::random::<u64>()));
            if let Err(error) = fs::rename(path, &gone)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(error);
            }
        }
        expired.push(gone);
    }
    Ok(expired)
}
