//! Packs the sources of bind mounts into images, and loads those into the cluster.

mod data;
mod patch;
mod upload;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use roster_client::{Client, ConnectOptions, Transport};
use roster_compose::{Loaded, SentMount};
use roster_ctl_common::{
    error::Error,
    image_archive,
    output::warn_of,
    service_list,
    text::{bytes, clean},
};
use roster_model::{
    id::ServiceName,
    spec::{Mount, sent_files::short_id},
};
use roster_project_files::{
    layer::{self, Files, Layer, Owner},
    listing::{Listing, content_digest},
};
use serde_json::json;

pub(crate) use self::data::exclude_data;
use crate::{cache::UploadedImage, mounts::covered_paths};

/// The source, its covered paths, and the checkout's owner if the image does not depend on it.
type ImageKey = (PathBuf, BTreeSet<PathBuf>, Option<Owner>);

#[derive(Debug, Default)]
pub struct SentFiles {
    images: BTreeMap<ImageKey, Image>,
    /// The images for stored directories and plain containers, by ID.
    others: BTreeMap<String, Image>,
    /// The IDs of the images that the stack mounts now, by service and target.
    deployed: BTreeMap<(ServiceName, PathBuf), String>,
}

#[derive(Clone, Debug)]
pub struct Image {
    pub id: String,
    source: PathBuf,
    config: String,
    layer: Arc<Layer>,
    /// The ID of a deployed image with earlier versions of the files.
    base: Option<String>,
}

/// Whether the source is readable and within the limits.
pub fn is_sendable(source: &Path) -> bool {
    Files::find(source, &BTreeSet::new()).and_then(|files| files.list()).is_ok()
}

impl Image {
    fn pack(source: &Path, covered: &BTreeSet<PathBuf>, checkout_owner: Option<Owner>) -> Result<Self, Error> {
        let layer = Files::find_visible(source, &BTreeSet::new(), covered)?.pack(checkout_owner, &BTreeSet::new())?;
        Ok(Self::new(source, &Arc::new(layer), None))
    }

    /// With `replaced`, the image gets another ID than that one, even if it has the same files.
    pub fn new(source: &Path, layer: &Arc<Layer>, replaced: Option<&str>) -> Self {
        let settings = replaced.map_or_else(|| json!({}), |id| json!({"Labels": {"roster.replaces": id}}));
        // Without an architecture, every node accepts the image as its own.
        let config = image_archive::config(json!({"config": settings, "os": "linux"}), &layer.tar);
        let id = format!("sha256:{}", image_archive::hex(config.as_bytes()));
        Self { id, source: source.to_owned(), config, layer: Arc::clone(layer), base: replaced.map(str::to_owned) }
    }

    /// Lets the upload leave out the contents that the image with this ID has.
    pub(crate) fn with_base(self, base: Option<&str>) -> Self {
        Self { base: base.map(str::to_owned), ..self }
    }

    /// Whether the image with this ID is known to have other files, whatever their owners are.
    fn is_edit_of(&self, id: &str) -> bool {
        let listing = UploadedImage::read_listing(&self.source, id);
        listing.is_some_and(|listing| content_digest(&listing) != content_digest(&self.layer.listing))
    }
}

impl SentFiles {
    /// For a stack that may already be deployed.
    pub async fn for_update(loaded: &Loaded, client: &Client) -> Result<Self, Error> {
        let mut sent = Self::default();
        if loaded.sent.is_empty() {
            return Ok(sent);
        }
        for view in service_list::listed(client, false).await?.iter().filter(|view| view.id.stack == loaded.stack.name)
        {
            for (target, image) in view.spec.task.sent_files() {
                sent.deployed.insert((view.id.name.clone(), target.to_owned()), image.to_owned());
            }
        }
        Ok(sent)
    }

    /// Packs the project's sources, and replaces their bind mounts with mounts of the images.
    pub fn pack(&mut self, loaded: &mut Loaded) -> Result<(), Error> {
        for sent in &loaded.sent {
            let id = self.pack_mount(sent, loaded)?;
            let SentMount { service, target, read_only, .. } = sent;
            let mounts = loaded.stack.services.get_mut(service).into_iter().flat_map(|spec| &mut spec.task.mounts);
            for mount in mounts.filter(|mount| mount.target() == target) {
                *mount = Mount::Sent { image: id.clone(), target: target.clone(), read_only: *read_only };
            }
        }
        Ok(())
    }

    /// Returns the ID of the mount's image.
    fn pack_mount(&mut self, mount: &SentMount, loaded: &Loaded) -> Result<String, Error> {
        let source = &mount.source;
        let covered = covered_paths(loaded, mount);
        // A source with another owner than the directory around it was given that owner on purpose.
        let checkout = source.parent().filter(|_| *source != loaded.directory).unwrap_or(source);
        let checkout_owner = mount.read_only.then(|| layer::owner(checkout)).transpose()?;
        let key = (source.clone(), covered.clone(), checkout_owner);
        let deployed = self.deployed.get(&(mount.service.clone(), mount.target.clone()));
        let image = match self.images.get(&key) {
            Some(image) => image.clone(),
            None => Image::pack(source, &covered, checkout_owner)?,
        };
        // Earlier releases kept all owners. Their image stays until the files change, so that nothing restarts.
        if let Some(deployed) = deployed
            && mount.read_only
            && *deployed != image.id
            && !image.is_edit_of(deployed)
        {
            let with_owners = Image::pack(source, &covered, None)?;
            if with_owners.id == *deployed {
                self.images.insert((source.clone(), covered, None), with_owners);
                return Ok(deployed.clone());
            }
        }
        let image = self.images.entry(key).or_insert(image);
        if image.base.is_none() {
            image.base = deployed.cloned();
        }
        Ok(image.id.clone())
    }

    /// Adds an image to those that are uploaded, and returns its ID.
    pub fn add(&mut self, image: Image) -> String {
        self.others.entry(image.id.clone()).or_insert(image).id.clone()
    }

    /// Returns the ID of the source's image.
    pub fn pack_source(&mut self, source: &Path) -> Result<String, Error> {
        Ok(self.add(Image::pack(source, &BTreeSet::new(), None)?))
    }

    /// Warns about a writable mount. Unless `quiet`, says if it gets other files, and returns the image that they replace
    /// and their listing.
    pub fn report(&self, loaded: &Loaded, mount: &SentMount, quiet: bool) -> Option<(&str, &Listing)> {
        let SentMount { service, source, target, read_only, .. } = mount;
        let (_, id) = loaded.stack.services.get(service)?.task.sent_files().find(|(mounted, _)| mounted == target)?;
        let layer = &self.images.values().find(|image| image.id == id)?.layer;
        let deployed = self.deployed.get(&(service.clone(), target.clone())).map(String::as_str);
        let service = format!("{}/{service}", loaded.stack.name);
        let (source, target) = (clean(&source.to_string_lossy()), clean(&target.to_string_lossy()));
        if !read_only {
            warn_of(&[format!(
                "{service}: {target} is writable: each container gets its own files, and its changes are lost when it is \
                 replaced or restarted; mount it read-only, or use a named volume for data"
            )]);
        }
        if quiet || deployed == Some(id) {
            return None;
        }
        anstream::eprintln!("{service}: {source} is sent for {target} ({}, {})", short_id(id), bytes(layer.size));
        Some((deployed?, &layer.listing))
    }

    /// Uploads the images that the cluster does not have yet.
    pub async fn upload(&self, options: &ConnectOptions) -> Result<(), Error> {
        if self.images.is_empty() && self.others.is_empty() {
            return Ok(());
        }
        self.upload_over(&roster_client::connected(options).await?).await
    }

    pub async fn upload_over(&self, transport: &Transport) -> Result<(), Error> {
        for image in self.images.values().chain(self.others.values()) {
            image.upload(transport).await?;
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
            sent.pack_mount(mount, &loaded).unwrap()
        };
        let earlier = Image::pack(&file, &BTreeSet::new(), None).unwrap().id;
        assert_ne!(packed(None), earlier);
        assert_eq!(packed(Some(&earlier)), earlier);
        fs::write(&file, "second").unwrap();
        assert_eq!(packed(Some(&earlier)), packed(None));
    }
}
