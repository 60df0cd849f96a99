//! Packs the sources of bind mounts into images, and loads those into the cluster.

mod data;
mod layer;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use roster_client::{Client, ConnectOptions};
use roster_compose::{Loaded, SentMount};
use roster_model::{
    id::ServiceName,
    spec::{
        Mount,
        sent_files::{NAME_PREFIX, short_id},
    },
};
use roster_proto::wire;
use serde_json::json;

use self::layer::Owner;
pub(super) use self::{data::exclude_data, layer::is_sendable};
use super::{distribution::warn_of, image_archive, plain};
use crate::{
    error::Error,
    render::{list::bytes, table::clean},
};

/// After this time, uploading the image again is likely to be faster than waiting for a node that does not respond.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct SentFiles {
    /// By source, and by the checkout's owner if the image does not depend on it.
    images: BTreeMap<(PathBuf, Option<Owner>), Image>,
    /// The images for copies in volumes, by ID.
    copies: BTreeMap<String, CopyImage>,
    /// The IDs of the images that the stack mounts now, by service and target.
    deployed: BTreeMap<(ServiceName, PathBuf), String>,
}

#[derive(Debug)]
struct Image {
    id: String,
    archive: Bytes,
    /// The total size of the files.
    size: u64,
}

#[derive(Debug)]
struct CopyImage {
    source: PathBuf,
    image: Image,
    fingerprints: Vec<(PathBuf, String)>,
}

/// A digest of the names and contents of the source's files. `None` if it could not be sent.
pub(super) fn digest(source: &Path, ignored: &BTreeSet<PathBuf>) -> Option<String> {
    let mut listing = Vec::new();
    for (path, fingerprint) in layer::fingerprints(&layer::pack_except(source, ignored).ok()?.0).ok()? {
        listing.extend([path.as_os_str().as_encoded_bytes(), b"\0", fingerprint.as_bytes(), b"\0"].concat());
    }
    Some(image_archive::hex(&listing))
}

impl Image {
    fn pack(source: &Path, checkout_owner: Option<Owner>) -> Result<Self, Error> {
        let (layer, size) = layer::pack(source, checkout_owner)?;
        Self::from_layer(source, &layer, size)
    }

    fn from_layer(source: &Path, layer: &[u8], size: u64) -> Result<Self, Error> {
        // Without an architecture, every node accepts the image as its own.
        let config = image_archive::config(json!({"config": {}, "os": "linux"}), layer);
        let id = format!("sha256:{}", image_archive::hex(config.as_bytes()));
        let archive = image_archive::archive(&format!("{NAME_PREFIX}{}", short_id(&id)), &config, layer)
            .map_err(|error| Error::io(format!("cannot pack {}", source.display()), error))?;
        Ok(Self { id, archive, size })
    }
}

impl SentFiles {
    /// For a stack that may already be deployed.
    pub(super) async fn for_update(loaded: &Loaded, client: &Client) -> Result<Self, Error> {
        let mut sent = Self::default();
        if loaded.sent.is_empty() {
            return Ok(sent);
        }
        for view in plain::listed(client, false).await?.iter().filter(|view| view.id.stack == loaded.stack.name) {
            for (target, image) in view.spec.task.sent_files() {
                sent.deployed.insert((view.id.name.clone(), target.to_owned()), image.to_owned());
            }
        }
        Ok(sent)
    }

    /// Packs the project's sources, and replaces their bind mounts with mounts of the images.
    pub(super) fn pack(&mut self, loaded: &mut Loaded) -> Result<(), Error> {
        for sent in &loaded.sent {
            let id = self.pack_mount(sent, &loaded.directory)?;
            let SentMount { service, target, read_only, .. } = sent;
            let mounts = loaded.stack.services.get_mut(service).into_iter().flat_map(|spec| &mut spec.task.mounts);
            for mount in mounts.filter(|mount| mount.target() == target) {
                *mount = Mount::Sent { image: id.clone(), target: target.clone(), read_only: *read_only };
            }
        }
        Ok(())
    }

    /// Returns the ID of the mount's image.
    fn pack_mount(&mut self, mount: &SentMount, project: &Path) -> Result<String, Error> {
        let source = &mount.source;
        // A source with another owner than the directory around it was given that owner on purpose.
        let checkout = source.parent().filter(|_| source != project).unwrap_or(source);
        let checkout_owner = mount.read_only.then(|| layer::owner(checkout)).transpose()?;
        let key = (source.clone(), checkout_owner);
        let packed = if self.images.contains_key(&key) { None } else { Some(Image::pack(source, checkout_owner)?) };
        let id = packed.as_ref().unwrap_or_else(|| &self.images[&key]).id.clone();
        // Earlier releases kept all owners. Their image stays until the files change, so that nothing restarts.
        let deployed = self.deployed.get(&(mount.service.clone(), mount.target.clone()));
        if let Some(deployed) = deployed.filter(|deployed| mount.read_only && **deployed != id) {
            let with_owners = Image::pack(source, None)?;
            if with_owners.id == *deployed {
                self.images.insert((source.clone(), None), with_owners);
                return Ok(deployed.clone());
            }
        }
        self.images.extend(packed.map(|image| (key, image)));
        Ok(id)
    }

    /// Packs a source for its copy in a volume, and returns the ID of the image.
    pub(super) fn pack_copy(&mut self, source: &Path, ignored: &BTreeSet<PathBuf>) -> Result<String, Error> {
        let (layer, size) = layer::pack_except(source, ignored)?;
        let fingerprints = layer::fingerprints(&layer)
            .map_err(|error| Error::io(format!("cannot pack {}", source.display()), error))?;
        let image = Image::from_layer(source, &layer, size)?;
        let id = image.id.clone();
        self.copies.insert(id.clone(), CopyImage { source: source.to_owned(), image, fingerprints });
        Ok(id)
    }

    /// The files of an image from [`Self::pack_copy`].
    pub(super) fn fingerprints(&self, id: &str) -> &[(PathBuf, String)] {
        self.copies.get(id).map_or(&[], |copy| &copy.fingerprints)
    }

    /// Lists what is sent, unless `quiet`, and warns about writable mounts.
    pub(super) fn report(&self, loaded: &Loaded, quiet: bool) {
        for SentMount { service, source, target, read_only, .. } in &loaded.sent {
            let mut mounts = loaded.stack.services.get(service).into_iter().flat_map(|spec| spec.task.sent_files());
            let id = mounts.find_map(|(mounted, id)| (mounted == target).then_some(id));
            let Some(image) = self.images.values().find(|image| id == Some(&image.id)) else { continue };
            let service = format!("{}/{service}", loaded.stack.name);
            let (source, target) = (clean(&source.to_string_lossy()), clean(&target.to_string_lossy()));
            if !quiet {
                let (id, size) = (short_id(&image.id), bytes(image.size));
                anstream::eprintln!("{service}: {source} is sent for {target} ({id}, {size})");
            }
            if !read_only {
                warn_of(&[format!(
                    "{service}: {target} is writable: each container gets its own copy, and its changes are lost when \
                     it is replaced or restarted; mount it read-only, or use a named volume for data"
                )]);
            }
        }
    }

    /// Uploads the images that the cluster does not have yet.
    pub(super) async fn upload(&self, client: &mut Client, options: &ConnectOptions) -> Result<(), Error> {
        if self.images.is_empty() && self.copies.is_empty() {
            return Ok(());
        }
        let mut library = roster_client::library(options).await?;
        let copies = self.copies.values().map(|copy| (&copy.source, &copy.image));
        for (source, image) in self.images.iter().map(|((source, _), image)| (source, image)).chain(copies) {
            let request = wire::InspectImageRequest { reference: image.id.clone(), node: String::new() };
            // If the lookup fails for another reason than a missing image, the upload reports it.
            if let Ok(Ok(_)) = tokio::time::timeout(LOOKUP_TIMEOUT, library.inspect(request)).await {
                continue;
            }
            let header = wire::LoadImageHeader { nodes: Vec::new(), on_demand: true, import: None };
            match image_archive::load(client, header, image.archive.clone()).await {
                Ok(problems) => warn_of(&problems),
                Err(Error::Refused(reason)) => {
                    return Err(Error::Refused(format!("cannot send {}: {reason}", source.display())));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[test]
    fn the_image_of_an_earlier_release_stays_until_the_files_change() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("page");
        fs::write(&file, "first").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o664)).unwrap();
        let text = "{name: p, x-send: true, services: {web: {image: a, volumes: ['./page:/page:ro']}}}".to_owned();
        let loaded = roster_compose::load_input("file", text, directory.path().into(), &Default::default()).unwrap();
        let mount = &loaded.sent[0];
        let packed = |deployed: Option<&String>| {
            let mut sent = SentFiles::default();
            sent.deployed.extend(deployed.map(|id| ((mount.service.clone(), mount.target.clone()), id.clone())));
            sent.pack_mount(mount, &loaded.directory).unwrap()
        };
        let earlier = Image::pack(&file, None).unwrap().id;
        assert_ne!(packed(None), earlier);
        assert_eq!(packed(Some(&earlier)), earlier);
        fs::write(&file, "second").unwrap();
        assert_eq!(packed(Some(&earlier)), packed(None));
    }
}
