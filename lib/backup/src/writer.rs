//! Combines exports into one archive.

use std::io::{Read, Write};

use roster_archive::{
    read::{Entry, TarReader, Trailer},
    write,
};
use tar::EntryType;

use crate::{
    Error, Manifest,
    entries::{BOUNDS, CHECKSUM_SIZE, MANIFEST, checksum_path, copy_entry, has_only_zeros, relocate},
    hashed::Hashed,
};

/// Until [`Self::finish`], the archive lacks its end, and a [`Reader`](crate::Reader) refuses it.
#[derive(Debug)]
pub struct Writer<W> {
    output: Hashed<W>,
    manifest: Manifest,
    written_items: usize,
}

impl<W: Write> Writer<W> {
    pub fn new(output: W, manifest: Manifest) -> Result<Self, Error> {
        let mut json = serde_json::to_vec_pretty(&manifest).map_err(|error| Error::Write(error.into()))?;
        json.push(b'\n');
        // An archive that no restore accepts is of no use.
        Manifest::parse(&json)?;
        let mut writer = Self { output: Hashed::new(output), manifest, written_items: 0 };
        let entry = writer.own_entry(MANIFEST, json.len() as u64);
        copy_entry(&entry, &mut &json[..], &mut writer.output)?;
        writer.add_checksum()?;
        Ok(writer)
    }

    /// Adds the manifest's next item, from a tar archive with the root `.`. That of a single file has it in its root.
    pub fn add_item(&mut self, export: impl Read) -> Result<(), Error> {
        let item = self.manifest.items.get(self.written_items).expect("the caller adds only the manifest's items");
        let (directory, mut export) = (item.directory(), TarReader::new(export, Trailer::Required, BOUNDS));
        let mut count = 0_u64;
        while let Some(mut entry) = export.next_entry()? {
            if !item.is_file {
                relocate(&mut entry, ".", &directory)?;
            } else if entry.kind == EntryType::Regular {
                entry.path = directory.clone().into_bytes();
            } else {
                continue;
            }
            copy_entry(&entry, &mut export.content(), &mut self.output)?;
            count += 1;
        }
        if !has_only_zeros(export.into_inner())? || count == 0 || item.is_file && count > 1 {
            return Err(Error::Damaged(format!("the export of {item} does not have the expected files")));
        }
        self.written_items += 1;
        self.add_checksum()
    }

    /// Ends the archive, and flushes the output.
    pub fn finish(mut self) -> Result<W, Error> {
        assert_eq!(self.written_items, self.manifest.items.len(), "the caller adds all items of the manifest");
        write::trailer(&mut self.output).map_err(Error::Write)?;
        Ok(self.output.inner)
    }

    fn add_checksum(&mut self) -> Result<(), Error> {
        let entry = self.own_entry(&checksum_path(self.written_items), CHECKSUM_SIZE);
        write::header(&mut self.output, &entry).map_err(Error::Write)?;
        let checksum = self.output.checksum();
        self.output.write_all(checksum.as_bytes()).map_err(Error::Write)?;
        write::padding(&mut self.output, CHECKSUM_SIZE).map_err(Error::Write)
    }

    fn own_entry(&self, path: &str, size: u64) -> Entry {
        let mtime = ((self.manifest.created.0 / 1_000_000).cast_signed(), 0);
        Entry { size, mode: 0o644, mtime, ..Entry::new(EntryType::Regular, path) }
    }
}
