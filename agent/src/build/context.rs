//! The files that a build copies from: sent once, and kept for the next build of the same files.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::StreamExt;
use roster_archive::{Root, Target, unpack};
use roster_proto::wire;
use roster_util::error::Chain;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::{
    caller::Caller,
    delivery::{Delivery, FILES},
};
use crate::{image::Digest, session::Archive};

/// In which a build may still need what it has asked for.
const RECENT: Duration = Duration::from_secs(60 * 60);
const GONE: &str = "gone";
/// Files that one message asks for.
const AT_A_TIME: usize = 100_000;

/// The directory of a context that is there.
pub(super) fn known(contexts: &Path, digest: Digest) -> Option<PathBuf> {
    let dir = contexts.join(digest.hex());
    use_now(&dir).is_ok().then(|| dir.join(FILES))
}

/// Says that it was used last now.
pub(super) fn use_now(dir: &Path) -> io::Result<()> {
    File::open(dir)?.set_modified(SystemTime::now())
}

/// Asks the caller for what is in it, and for those files that no earlier context has.
pub(super) async fn receive(contexts: PathBuf, digest: Digest, name: &str, caller: &Caller) -> Result<PathBuf, String> {
    let aside = contexts.join(format!(".{:016x}", rand::random::<u64>()));
    let wants = |files: &[u32]| wire::BuildWantsContext { git: None, name: name.to_owned(), files: files.to_vec() };
    let list = caller.archive(wants(&[])).await?;
    let begun = {
        let contexts = contexts.clone();
        taking(list, move |list| Delivery::begin(&contexts, digest, &aside, list)).await?
    };
    let delivery = Arc::new(begun);
    for numbers in delivery.missing.chunks(AT_A_TIME) {
        let bytes = caller.archive(wants(numbers)).await?;
        let (delivery, numbers) = (delivery.clone(), numbers.to_vec());
        taking(bytes, move |bytes| delivery.fill(&numbers, bytes)).await?;
    }
    let finished = tokio::task::spawn_blocking(move || delivery.finish(&contexts, digest));
    let finished = finished.await.map_err(|error| format!("taking in files broke: {error}"))?;
    finished.map_err(|error| format!("cannot keep the context: {error}"))
}

/// Files that only this build uses, into a new directory.
pub(super) async fn receive_into(dir: PathBuf, archive: Archive) -> Result<(), String> {
    taking(archive, move |reader| unpack_into(&dir, reader)).await
}

async fn taking<T: Send + 'static>(
    archive: Archive,
    take: impl FnOnce(&mut dyn Read) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let mut reader = SyncIoBridge::new(StreamReader::new(archive.map(|piece| piece.map_err(io::Error::other))));
    let taken = tokio::task::spawn_blocking(move || take(&mut reader));
    taken.await.map_err(|error| format!("taking in files broke: {error}"))?
}

fn unpack_into(dir: &Path, archive: impl Read) -> Result<(), String> {
    let cannot = |error: io::Error| format!("cannot keep files: {error}");
    fs::create_dir_all(dir).map_err(cannot)?;
    let root = Root::strict(File::open(dir).map_err(cannot)?);
    let unpacked = unpack(&root, &Target::Within(PathBuf::from(".")), archive);
    unpacked.map_err(|error| format!("cannot take in files: {}", Chain(&error)))
}

/// Removes the directories that were not used for so long, and the oldest beyond so many, but none of the last hour. What is
/// half removed has another name. Several builds may do this at once.
pub(super) fn tidy(kept: &Path, longest: Duration, most: usize) -> io::Result<()> {
    let mut all = Vec::new();
    for entry in fs::read_dir(kept)? {
        let path = entry?.path();
        match path.metadata().and_then(|metadata| metadata.modified()) {
            Ok(modified) => all.push((modified.elapsed().unwrap_or_default(), path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    all.sort_unstable();
    for (index, (age, path)) in all.iter().enumerate() {
        let gone = path.with_extension(GONE);
        if *path != gone {
            if *age <= RECENT || (*age <= longest && index < most) {
                continue;
            }
            if let Err(error) = fs::rename(path, &gone)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(error);
            }
        }
        remove(&gone)?;
    }
    Ok(())
}

/// Others may do the same at once.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
