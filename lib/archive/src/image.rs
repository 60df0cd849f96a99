//! Writes an image as an archive in the format of `docker save`.

use std::io::{self, Write};

use serde_json::json;
use tar::EntryType;

use crate::{read::Entry, write};

/// An archive to which the layers are still to be added.
#[derive(Debug)]
pub struct ImageArchive<W>(W);

impl<W: Write> ImageArchive<W> {
    /// Writes the manifest, and the configuration with its file name. `layers` are file names, lowest first.
    pub fn begin(to: W, names: &[String], config: (&str, &[u8]), layers: &[&str]) -> io::Result<Self> {
        let manifest = json!([{ "Config": config.0, "RepoTags": names, "Layers": layers }]).to_string();
        let mut archive = Self(to);
        for (name, content) in [("manifest.json", manifest.as_bytes()), config] {
            archive.add(name, content.len() as u64, |to| to.write_all(content))?;
        }
        Ok(archive)
    }

    /// Adds a file. `content` writes exactly `size` bytes.
    pub fn add(&mut self, name: &str, size: u64, content: impl FnOnce(&mut W) -> io::Result<()>) -> io::Result<()> {
        write::header(&mut self.0, &Entry { size, mode: 0o644, ..Entry::new(EntryType::Regular, name) })?;
        content(&mut self.0)?;
        write::padding(&mut self.0, size)
    }

    pub fn finish(mut self) -> io::Result<()> {
        write::trailer(&mut self.0)
    }
}
