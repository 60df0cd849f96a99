//! Finds the layers in an archive of `docker save`, without reading them.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Component, Path, PathBuf},
};

use roster_ctl_common::image_archive::hex;
use serde::{Deserialize, de::DeserializeOwned};

const BLOCK_BYTES: u64 = 512;
/// An archive with more entries, or with a larger manifest or configuration, is uploaded whole.
const MAX_ENTRIES: usize = 10_000;
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;

#[derive(Debug)]
pub(super) struct ArchiveIndex {
    length: u64,
    /// In the archive's order.
    layers: Vec<LayerFile>,
}

#[derive(Debug)]
struct LayerFile {
    /// Its headers, content and padding.
    range: Range<u64>,
    /// One for each use, because the same file is another layer on top of other layers.
    chain_ids: Vec<String>,
}

struct Member {
    range: Range<u64>,
    content_start: u64,
    size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Manifest {
    config: PathBuf,
    layers: Vec<PathBuf>,
}

#[derive(Deserialize)]
struct Config {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<String>,
}

impl ArchiveIndex {
    /// `None` for a pipe, a compressed file, an OCI layout or a damaged archive. Nodes read those, and report any
    /// damage. Blocks.
    pub(super) fn read(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        if !metadata.is_file() || path == Path::new("-") {
            return None;
        }
        let file = File::open(path).ok()?;
        let members = list_members(&file).ok()?;
        let manifests: Vec<Manifest> = read_document(&file, members.get(Path::new("manifest.json"))?)?;
        let mut layers = BTreeMap::new();
        for manifest in manifests {
            let config: Config = read_document(&file, members.get(&normalize(&manifest.config))?)?;
            for (name, chain_id) in manifest.layers.iter().zip(chain_ids(&config.rootfs.diff_ids)) {
                let range = &members.get(&normalize(name))?.range;
                let new = || LayerFile { range: range.clone(), chain_ids: Vec::new() };
                layers.entry(range.start).or_insert_with(new).chain_ids.push(chain_id);
            }
        }
        Some(Self { length: metadata.len(), layers: layers.into_values().collect() })
    }

    pub(super) fn chain_ids(&self) -> Vec<String> {
        self.layers.iter().flat_map(|layer| layer.chain_ids.clone()).collect()
    }

    /// The parts of the archive that remain without the files of these layers.
    pub(super) fn ranges_without(&self, known: &[String]) -> Vec<Range<u64>> {
        let mut ranges = Vec::new();
        let mut start = 0;
        for layer in &self.layers {
            if layer.chain_ids.iter().all(|id| known.contains(id)) {
                ranges.push(start..layer.range.start);
                start = layer.range.end;
            }
        }
        ranges.push(start..self.length.max(start));
        ranges.retain(|range| !range.is_empty());
        ranges
    }
}

/// The regular files. An old archive has a repeated layer as a symlink, which is thus not found.
fn list_members(file: &File) -> io::Result<BTreeMap<PathBuf, Member>> {
    let mut members = BTreeMap::new();
    let mut start = 0;
    for entry in tar::Archive::new(file).entries_with_seek()?.take(MAX_ENTRIES) {
        let entry = entry?;
        let content_start = entry.raw_file_position();
        let end = content_start.saturating_add(entry.size().div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES));
        if entry.header().entry_type().is_file() {
            members.insert(normalize(&entry.path()?), Member { range: start..end, content_start, size: entry.size() });
        }
        start = end;
    }
    Ok(members)
}

fn read_document<T: DeserializeOwned>(file: &File, member: &Member) -> Option<T> {
    if member.size > MAX_DOCUMENT_BYTES {
        return None;
    }
    let mut bytes = vec![0; usize::try_from(member.size).ok()?];
    file.read_exact_at(&mut bytes, member.content_start).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// The path without a leading `./`.
fn normalize(path: &Path) -> PathBuf {
    path.components().filter(|component| *component != Component::CurDir).collect()
}

/// The OCI image specification's ID of each layer together with those below it.
fn chain_ids(diff_ids: &[String]) -> Vec<String> {
    let mut ids: Vec<String> = Vec::new();
    for diff_id in diff_ids {
        ids.push(match ids.last() {
            Some(parent) => format!("sha256:{}", hex(format!("{parent} {diff_id}").as_bytes())),
            None => diff_id.clone(),
        });
    }
    ids
}

#[cfg(test)]
mod tests {
    use roster_ctl_common::image_archive::tar;

    use super::*;

    #[test]
    fn a_file_is_left_out_only_if_every_layer_that_it_provides_is_known() {
        let long_name = format!("{}/layer.tar", "b".repeat(120));
        let manifest = format!(r#"[{{"Config": "./config", "Layers": ["a.tar", "{long_name}", "a.tar"]}}]"#);
        let config = br#"{"rootfs": {"diff_ids": ["sha256:a", "sha256:b", "sha256:a"]}}"#;
        let files: [(&str, &[u8], u32); 4] = [
            ("a.tar", &[1; 700], 0o644),
            (&long_name, &[2; 512], 0o644),
            ("config", config, 0o644),
            ("manifest.json", manifest.as_bytes(), 0o644),
        ];
        let bytes = tar(&files).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, &bytes).unwrap();
        let index = ArchiveIndex::read(file.path()).unwrap();
        let ids = chain_ids(&["sha256:a", "sha256:b", "sha256:a"].map(str::to_owned));
        let remaining = |known: &[String]| -> Vec<u8> {
            let ranges = index.ranges_without(known).into_iter();
            ranges.flat_map(|range| bytes[range.start as usize..range.end as usize].to_vec()).collect()
        };
        assert_eq!(remaining(&ids[..1]), bytes);
        assert_eq!(remaining(&ids[..2]), tar(&[files[0], files[2], files[3]]).unwrap());
        assert_eq!(remaining(&ids), tar(&files[2..]).unwrap());

        fs::write(&file, &bytes[..1000]).unwrap();
        assert!(ArchiveIndex::read(file.path()).is_none());
    }
}
