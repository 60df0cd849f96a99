//! Describes a layer without the contents that an earlier layer has: see [`roster_archive::tar_split`].

use std::{
    collections::HashMap,
    ffi::OsStr,
    io::{self, BufWriter, Cursor},
    path::Path,
};

use roster_archive::tar_split::{write_content, write_literal};
use roster_model::spec::sent_files::ENTRY;
use roster_project_files::{
    layer::Layer,
    listing::{Entry, Listing, join},
};

const COMPRESSION_LEVEL: i32 = 3;

/// `base` lists the earlier layer. `None` if that has none of the contents.
pub(super) fn create(layer: &Layer, base: &Listing) -> io::Result<Option<Vec<u8>>> {
    let files = base.iter().filter(|(_, entry)| entry.is_regular_file());
    let paths_by_content: HashMap<&str, &Path> =
        files.map(|(path, entry)| (entry.fingerprint.as_str(), path.as_path())).collect();
    let (new_entries, old_entries) = (index_by_bytes(&layer.listing), index_by_bytes(base));
    let mut patch = BufWriter::new(zstd::Encoder::new(Vec::new(), COMPRESSION_LEVEL)?);
    // The patch describes the layer up to this offset.
    let mut described = 0;
    let mut archive = tar::Archive::new(Cursor::new(&layer.tar));
    for member in archive.entries_with_seek()? {
        let member = member?;
        let name = member.path()?;
        let path = name.strip_prefix(ENTRY).map_err(io::Error::other)?;
        if member.size() == 0 {
            continue;
        }
        let Some(entry) = new_entries.get(path.as_os_str()) else { continue };
        let Some(&other_path) = paths_by_content.get(entry.fingerprint.as_str()) else { continue };
        // The file's own path compresses best, because its header has that too.
        let is_unchanged = old_entries.get(path.as_os_str()).is_some_and(|old| old.has_same_content(entry));
        let base_path = if is_unchanged { path } else { other_path };
        let start = member.raw_file_position() as usize;
        write_literal(&mut patch, &layer.tar[described..start])?;
        write_content(&mut patch, &join(ENTRY.as_ref(), base_path), member.size())?;
        described = start + member.size() as usize;
    }
    if described == 0 {
        return Ok(None);
    }
    write_literal(&mut patch, &layer.tar[described..])?;
    patch.into_inner()?.finish().map(Some)
}

/// Looking up bytes is much faster than comparing paths.
fn index_by_bytes(listing: &Listing) -> HashMap<&OsStr, &Entry> {
    listing.iter().map(|(path, entry)| (path.as_os_str(), entry)).collect()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, os::unix::fs::symlink};

    use roster_archive::tar_split::{self, Part};
    use roster_project_files::layer::Files;

    use super::*;

    fn pack(source: &Path) -> Layer {
        Files::find(source, &BTreeSet::new()).unwrap().pack(None, &["mount/point".into()].into()).unwrap()
    }

    #[test]
    fn a_patch_has_only_new_contents_and_gives_the_layer() {
        let directory = tempfile::tempdir().unwrap();
        let source = directory.path().join("source");
        fs::create_dir(&source).unwrap();
        let long_name = "long".repeat(50);
        for name in ["edited", "moved", "removed", "same", &long_name] {
            fs::write(source.join(name), format!("old content of {name}")).unwrap();
        }
        fs::write(source.join("empty"), "").unwrap();
        symlink("same", source.join("link")).unwrap();
        let base = pack(&source);
        tar::Archive::new(base.tar.as_slice()).unpack(directory.path()).unwrap();
        assert_eq!(create(&base, &Listing::new()).unwrap(), None);

        fs::write(source.join("edited"), vec![b'x'; 3 << 20]).unwrap();
        fs::rename(source.join("moved"), source.join("renamed")).unwrap();
        fs::remove_file(source.join("removed")).unwrap();
        let layer = pack(&source);
        let patch = create(&layer, &base.listing).unwrap().unwrap();
        let records = zstd::decode_all(patch.as_slice()).unwrap();
        assert!(!String::from_utf8_lossy(&records).contains("old content"));
        let mut tar = Vec::new();
        let mut append = |part: Part<'_>| {
            match part {
                Part::Literal(bytes) => tar.extend_from_slice(bytes),
                Part::Content(path, _) => tar.extend(fs::read(directory.path().join(path))?),
            }
            Ok(())
        };
        tar_split::read(records.as_slice(), &mut append).unwrap();
        assert!(tar == layer.tar);
    }
}
