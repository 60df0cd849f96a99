//! Loads images from a tar archive: the old and new formats of `docker save`, and the OCI image layout.
//!
//! If an archive has both a `manifest.json` and an `index.json`, the first takes precedence: Docker omits untagged
//! images from the second, and 25.0 lists their layers there in arbitrary order. Images found only in `index.json` are
//! loaded too.
//!
//! The old format has its manifest at the end, so all files are first hashed and spooled to disk, and then interpreted
//! using the manifest. Guarantees: memory is bounded, no name from the archive is used on disk, a blob must match the
//! digest in its name, and a truncated stream is rejected even if all its images are complete.

use std::{
    collections::{BTreeMap, btree_map},
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use oci_spec::image::{Descriptor, ImageManifest, MediaType};
use roster_archive::{
    create::write_content,
    read::{Entry, TarReader, Trailer, printable, relative_path},
    tar_split::PATCH_PREFIX,
};
use roster_model::image::ImageConfig;
use serde::Deserialize;
use tar::EntryType;

use super::{
    compression::decompress,
    digest::{Digest, Hashing},
    error::ImageError,
    import::{Blob, Import, Imported},
    index::Origin,
    limits::Limits,
    manifest::{self, Document, digest_of, select_platform},
    platform::{self, Host, host_architecture, is_for_others},
    reference::Name,
    store::Store,
    unpack::Budgeted,
};

const PLACE: &str = "the archive";
/// Maximum length in bytes of a name in an archive. `blobs/sha256/…` has 77.
const NAME_BYTES: usize = 512;
/// Maximum length of a chain of links.
const LINKS: usize = 8;
/// The annotation in which containerd and Docker store the full image name in an OCI layout.
const NAME_ANNOTATION: &str = "io.containerd.image.name";

/// Reads a whole archive and imports its images into the store, except those that are only for other architectures
/// among `nodes`. Blocks.
pub(super) fn load(
    store: Arc<Store>,
    origin: Option<Origin>,
    nodes: &[String],
    input: impl Read,
) -> Result<Vec<Imported>, ImageError> {
    let mut import = Import::begin(store, origin)?;
    let spool = Spool::fill(import.staging(), input, &import.store().limits.clone())?;
    let has = |name: &str| spool.files.contains_key(name);
    let has_layout = has("index.json") && has("oci-layout");
    if !has_layout && !has("manifest.json") {
        let what = "it has neither a manifest.json (docker save) nor an oci-layout with an index.json (OCI image layout); \
             `rctl image import` creates an image from a tar of files";
        return Err(ImageError::bad(PLACE, what));
    }
    let limits = import.store().limits.clone();
    let listed = if has("manifest.json") { DockerImage::read_all(&spool, &limits)? } else { Vec::new() };
    let (indexed, has_skipped) =
        if has_layout { IndexedImage::read_all(&spool, &listed, nodes, &limits)? } else { (Vec::new(), false) };
    if listed.is_empty() && indexed.is_empty() && !has_skipped {
        return Err(ImageError::bad(PLACE, "it contains no image"));
    }
    add_images(&mut import, &spool, listed, indexed, nodes)?;
    spool.remove()?;
    import.commit()
}

/// The files of an archive, stored on disk under sequential numbers.
#[derive(Debug)]
struct Spool {
    files: BTreeMap<String, Spooled>,
    /// Old archives hold a repeated layer as a symbolic link to its first occurrence.
    links: BTreeMap<String, String>,
    document_bytes: u64,
}

#[derive(Debug)]
struct Spooled {
    path: PathBuf,
    size: u64,
    digest: Digest,
}

impl Spool {
    fn fill(dir: &Path, input: impl Read, limits: &Limits) -> Result<Self, ImageError> {
        let failed = |error| ImageError::reading(PLACE, error);
        let mut budget = limits.archive_bytes;
        let plain = decompress(input, PLACE).map_err(failed)?;
        let plain = Budgeted { inner: plain, left: &mut budget, limit: limits.archive_bytes, place: PLACE };
        let mut tar = TarReader::new(plain, Trailer::Required, limits.tar(limits.archive_entries));
        let mut spool = Self { files: BTreeMap::new(), links: BTreeMap::new(), document_bytes: limits.document_bytes };
        let mut sparse_bytes = 0_u64;
        let unreadable = |error| ImageError::tar(PLACE, error);
        while let Some(entry) = tar.next_entry().map_err(unreadable)? {
            let Some(name) = archive_name(&entry, limits)? else { continue };
            match entry.kind {
                EntryType::Directory => {}
                EntryType::Regular | EntryType::Continuous => {
                    let path = dir.join(format!("file-{}", spool.files.len()));
                    // Holes count too, because they are hashed.
                    sparse_bytes = sparse_bytes.saturating_add(entry.sparse.as_ref().map_or(0, |sparse| sparse.size));
                    if sparse_bytes > limits.archive_bytes {
                        let what = format!("the unpacked size of {PLACE}");
                        return Err(ImageError::TooLarge { what, limit: limits.archive_bytes });
                    }
                    spool.add(name, Spooled::write(path, &entry, tar.content())?)?;
                }
                EntryType::Symlink | EntryType::Link => {
                    let target = link_target(&name, &entry)?;
                    if spool.links.insert(name.clone(), target).is_some() || spool.files.contains_key(&name) {
                        return Err(twice(&name));
                    }
                }
                kind => {
                    let what = format!("{} is neither a file nor a directory ({kind:?})", printable(&entry.path));
                    return Err(ImageError::bad(PLACE, what));
                }
            }
        }
        // Read to the end, where a compressed stream has its checksum.
        io::copy(&mut tar.into_inner(), &mut io::sink()).map_err(failed)?;
        Ok(spool)
    }

    fn add(&mut self, name: String, spooled: Spooled) -> Result<(), ImageError> {
        if let Some(digest) = name.strip_prefix("blobs/sha256/").and_then(Digest::from_hex)
            && digest != spooled.digest
        {
            return Err(mismatch(&name, digest, spooled.digest));
        }
        if self.links.contains_key(&name) {
            return Err(twice(&name));
        }
        match self.files.entry(name) {
            btree_map::Entry::Occupied(entry) => Err(twice(entry.key())),
            btree_map::Entry::Vacant(entry) => {
                entry.insert(spooled);
                Ok(())
            }
        }
    }

    fn file(&self, name: &str) -> Result<&Spooled, ImageError> {
        let mut wanted = name;
        for _ in 0..LINKS {
            if let Some(file) = self.files.get(wanted) {
                return Ok(file);
            }
            let Some(target) = self.links.get(wanted) else { break };
            wanted = target;
        }
        Err(ImageError::bad(PLACE, format!("it lacks {}, which it refers to", printable(name.as_bytes()))))
    }

    /// Reads a file into memory, subject to the document size limit.
    fn document(&self, name: &str) -> Result<Vec<u8>, ImageError> {
        let file = self.file(name)?;
        if file.size > self.document_bytes {
            let what = format!("the size of {}", printable(name.as_bytes()));
            return Err(ImageError::TooLarge { what, limit: self.document_bytes });
        }
        std::fs::read(&file.path).map_err(|error| ImageError::io("read", &file.path, error))
    }

    fn blob(&self, descriptor: &Descriptor) -> Result<(String, &Spooled), ImageError> {
        let name = format!("blobs/sha256/{}", digest_of(descriptor, PLACE)?.hex());
        let file = self.file(&name)?;
        if file.size != descriptor.size() {
            let what = format!("{name} should have {} bytes and has {}", descriptor.size(), file.size);
            return Err(ImageError::bad(PLACE, what));
        }
        Ok((name, file))
    }

    fn remove(self) -> Result<(), ImageError> {
        self.files.values().try_for_each(|file| {
            std::fs::remove_file(&file.path).map_err(|error| ImageError::io("remove", &file.path, error))
        })
    }
}

impl Spooled {
    fn write(path: PathBuf, entry: &Entry, content: impl Read) -> Result<Self, ImageError> {
        let mut file = File::create_new(&path).map_err(|error| ImageError::io("write", &path, error))?;
        let mut content = Hashing::new(content);
        write_content(&file, &path, entry, &mut content, |_| Ok(())).map_err(|error| ImageError::tree(PLACE, error))?;
        let (digest, size) = if entry.sparse.is_some() {
            let mut with_holes = Hashing::new(io::sink());
            io::copy(&mut file, &mut with_holes).map_err(|error| ImageError::io("read", &path, error))?;
            with_holes.finish()
        } else {
            content.finish()
        };
        Ok(Self { path, size, digest })
    }

    fn open(&self) -> Result<File, ImageError> {
        File::open(&self.path).map_err(|error| ImageError::io("read", &self.path, error))
    }
}

/// Returns the entry's normalized name, or `None` for the archive's root.
fn archive_name(entry: &Entry, limits: &Limits) -> Result<Option<String>, ImageError> {
    let path = relative_path(&entry.path, limits.path_depth).map_err(|error| ImageError::tar(PLACE, error))?;
    match path.to_str() {
        Some("") => Ok(None),
        Some(name) if name.len() <= NAME_BYTES => Ok(Some(name.to_owned())),
        _ => Err(ImageError::bad(PLACE, format!("the name {} is not allowed", printable(&entry.path)))),
    }
}

/// Resolves a link lexically, because no file of the archive is on disk under its own name.
fn link_target(name: &str, entry: &Entry) -> Result<String, ImageError> {
    let wrong = || ImageError::bad(PLACE, format!("the link {} leads out of it", printable(name.as_bytes())));
    let target = std::str::from_utf8(&entry.link).map_err(|_| wrong())?;
    if target.starts_with('/') || target.len() > NAME_BYTES {
        return Err(wrong());
    }
    // A hard link's target is relative to the root, a symlink's to its own directory.
    let mut parts: Vec<&str> = match entry.kind {
        EntryType::Symlink => name.split('/').collect(),
        _ => vec![""],
    };
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop().ok_or_else(wrong)?;
            }
            part => parts.push(part),
        }
    }
    Ok(parts.join("/"))
}

fn twice(name: &str) -> ImageError {
    ImageError::bad(PLACE, format!("{} is in it twice", printable(name.as_bytes())))
}

fn mismatch(what: &str, expected: Digest, found: Digest) -> ImageError {
    ImageError::DigestMismatch {
        what: format!("{} of {PLACE}", printable(what.as_bytes())),
        expected: expected.to_string(),
        found: found.to_string(),
    }
}

/// One image of a `manifest.json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

impl DockerImage {
    fn read_all(spool: &Spool, limits: &Limits) -> Result<Vec<Self>, ImageError> {
        let bytes = spool.document("manifest.json")?;
        let images: Vec<Self> = serde_json::from_slice(&bytes)
            .map_err(|error| ImageError::bad(PLACE, format!("its manifest.json is malformed: {error}")))?;
        check_count(images.len(), limits)?;
        Ok(images)
    }

    fn names(&self) -> Result<Vec<Name>, ImageError> {
        self.repo_tags.iter().flatten().map(|name| archived_name(name)).collect()
    }

    /// The image id, if the name of the configuration file contains it.
    fn claimed_id(&self) -> Option<Digest> {
        let name = self.config.strip_prefix("blobs/sha256/").unwrap_or(&self.config);
        Digest::from_hex(name.strip_suffix(".json").unwrap_or(name))
    }
}

fn archived_name(name: &str) -> Result<Name, ImageError> {
    Name::parse(name).map_err(|error| ImageError::bad(PLACE, error.to_string()))
}

fn check_count(images: usize, limits: &Limits) -> Result<(), ImageError> {
    if images > limits.archive_images {
        let what = format!("the number of images in {PLACE}");
        return Err(ImageError::TooLarge { what, limit: limits.archive_images as u64 });
    }
    Ok(())
}

fn add_images(
    import: &mut Import,
    spool: &Spool,
    listed: Vec<DockerImage>,
    mut indexed: Vec<IndexedImage>,
    nodes: &[String],
) -> Result<(), ImageError> {
    for image in listed {
        let names = image.names()?;
        let config = spool.document(&image.config)?;
        let id = Digest::of(&config);
        // The same image in the index.json may have more names, such as its manifest's digest.
        let (same, rest): (Vec<_>, Vec<_>) = indexed.into_iter().partition(|indexed| indexed.id == Some(id));
        indexed = rest;
        if is_skipped(&config, nodes) || same.is_empty() && is_of_another_platform(&config, &names, &indexed) {
            continue;
        }
        let known = same.iter().flat_map(IndexedImage::names).collect();
        add_listed(import, spool, &image, config, merged(known, names))?;
    }
    indexed.iter().try_for_each(|image| add_indexed(import, spool, image, nodes))
}

fn is_skipped(config: &[u8], nodes: &[String]) -> bool {
    ImageConfig::from_json(config).architecture.is_some_and(|image| is_for_others(&image, nodes))
}

/// Whether this image is for another architecture, and index.json has this host's image under the same names.
fn is_of_another_platform(config: &[u8], names: &[Name], indexed: &[IndexedImage]) -> bool {
    let built = ImageConfig::from_json(config).architecture;
    let named = |name: &Name| indexed.iter().any(|indexed| indexed.name.as_ref() == Some(name));
    built.is_some_and(|built| built != host_architecture()) && !names.is_empty() && names.iter().all(named)
}

fn merged(mut names: Vec<Name>, more: Vec<Name>) -> Vec<Name> {
    for name in more {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

fn add_listed(
    import: &mut Import,
    spool: &Spool,
    listed: &DockerImage,
    config: Vec<u8>,
    names: Vec<Name>,
) -> Result<(), ImageError> {
    let place = printable(listed.config.as_bytes());
    let mut image = import.image(config, listed.layers.len(), &place)?;
    if let Some(claimed) = listed.claimed_id()
        && claimed != image.id()
    {
        return Err(mismatch(&listed.config, claimed, image.id()));
    }
    image.names = names;
    for layer in &listed.layers {
        // A layer that is already in the store may be missing from the archive: a commit sends only the container's
        // layer.
        if !import.reuse_layer(&mut image) {
            let file = spool.file(layer)?.open()?;
            match layer.strip_prefix(PATCH_PREFIX) {
                Some(base) => import.add_patched_layer(&mut image, file, base, &printable(layer.as_bytes()))?,
                None => import.add_layer(&mut image, file, None, &printable(layer.as_bytes()))?,
            }
        }
    }
    import.add_image(image);
    Ok(())
}

/// One image of an `index.json`, for this host.
struct IndexedImage {
    name: Option<Name>,
    manifest: ImageManifest,
    /// Digest of the manifest.
    digest: Digest,
    /// Digest of the configuration.
    id: Option<Digest>,
}

impl IndexedImage {
    /// Images that are also in `listed` need not have a manifest for this host's platform, nor do those for other
    /// `nodes`. Also returns whether there is one for other nodes.
    fn read_all(
        spool: &Spool,
        listed: &[DockerImage],
        nodes: &[String],
        limits: &Limits,
    ) -> Result<(Vec<Self>, bool), ImageError> {
        let mut has_skipped = false;
        let suits_others = |offered: &[String]| {
            offered
                .iter()
                .filter_map(|it| it.strip_prefix("linux/")?.split('/').next())
                .any(|it| is_for_others(it, nodes))
        };
        let descriptors = manifest::listed(&spool.document("index.json")?, "index.json")?;
        // Descriptors with the same name belong to one image. Unnamed ones are either platforms of one image, or
        // several images for this host's platform.
        let mut named: BTreeMap<&str, Vec<&Descriptor>> = BTreeMap::new();
        let mut nameless: Vec<&Descriptor> = Vec::new();
        for descriptor in &descriptors {
            match name_annotation(descriptor) {
                Some(name) => named.entry(name).or_default().push(descriptor),
                None => nameless.push(descriptor),
            }
        }
        let (whole, platforms): (Vec<_>, Vec<_>) = nameless.into_iter().partition(|d| d.platform().is_none());
        let mut images: Vec<(Option<Name>, Vec<&Descriptor>)> = Vec::new();
        for (name, descriptors) in named {
            images.push((Some(archived_name(name)?), descriptors));
        }
        images.extend(whole.into_iter().map(|descriptor| (None, vec![descriptor])));
        if !platforms.is_empty() {
            match platform::best(&platforms, Host::this(), PLACE) {
                Ok(best) => images.extend(best.into_iter().map(|descriptor| (None, vec![descriptor]))),
                Err(_) if !images.is_empty() || !listed.is_empty() => {}
                Err(ImageError::NoPlatform { offered, .. }) if suits_others(&offered) => has_skipped = true,
                Err(error) => return Err(error),
            }
        }
        check_count(images.len(), limits)?;
        let known: Vec<Name> = listed.iter().map(DockerImage::names).collect::<Result<Vec<_>, _>>()?.concat();
        let mut found = Vec::new();
        for (name, descriptors) in images {
            let shown = name.as_ref().map_or(PLACE.to_owned(), Name::familiar);
            match find_manifest(spool, &descriptors, &shown, limits) {
                Ok((manifest, digest)) => {
                    let id = digest_of(manifest.config(), PLACE).ok();
                    found.push(Self { name, manifest, digest, id });
                }
                Err(ImageError::NoPlatform { .. }) if name.as_ref().is_some_and(|name| known.contains(name)) => {}
                Err(ImageError::NoPlatform { offered, .. }) if suits_others(&offered) => has_skipped = true,
                Err(error) => return Err(error),
            }
        }
        Ok((found, has_skipped))
    }

    fn names(&self) -> Vec<Name> {
        self.name.iter().flat_map(|name| [name.with_digest(self.digest), name.clone()]).collect()
    }
}

/// Returns the image name. The specification defines `org.opencontainers.image.ref.name` as a tag only, but many tools
/// write the full name.
fn name_annotation(descriptor: &Descriptor) -> Option<&str> {
    let annotations = descriptor.annotations().as_ref()?;
    let name = annotations
        .get(NAME_ANNOTATION)
        .or_else(|| annotations.get(oci_spec::image::ANNOTATION_REF_NAME).filter(|name| name.contains([':', '/'])));
    name.map(String::as_str)
}

/// Follows an image's descriptors through nested indexes to the manifest for this host.
fn find_manifest(
    spool: &Spool,
    descriptors: &[&Descriptor],
    shown: &str,
    limits: &Limits,
) -> Result<(ImageManifest, Digest), ImageError> {
    let mut descriptor = select_platform(descriptors, shown)?.clone();
    for _ in 0..limits.index_depth {
        let (name, file) = spool.blob(&descriptor)?;
        match Document::parse(&spool.document(&name)?, &name, limits)? {
            Document::Manifest(_) if *descriptor.media_type() == MediaType::ImageIndex => {
                return Err(ImageError::bad(PLACE, format!("{name} is a manifest, and referred to as an index")));
            }
            Document::Manifest(manifest) => return Ok((*manifest, file.digest)),
            Document::Index(index) => {
                let inner: Vec<&Descriptor> = index.manifests().iter().collect();
                descriptor = select_platform(&inner, shown)?.clone();
            }
        }
    }
    Err(ImageError::bad(PLACE, "its indexes are nested too deep"))
}

fn add_indexed(import: &mut Import, spool: &Spool, indexed: &IndexedImage, nodes: &[String]) -> Result<(), ImageError> {
    let (config_name, _) = spool.blob(indexed.manifest.config())?;
    let config = spool.document(&config_name)?;
    if is_skipped(&config, nodes) {
        return Ok(());
    }
    let layers = indexed.manifest.layers();
    let mut image = import.image(config, layers.len(), &config_name)?;
    for layer in layers {
        let (layer_name, file) = spool.blob(layer)?;
        if !import.reuse_layer(&mut image) {
            let blob = Blob { digest: file.digest, size: file.size };
            import.add_layer(&mut image, file.open()?, Some(blob), &layer_name)?;
        }
    }
    image.names = indexed.names();
    import.add_image(image);
    Ok(())
}
