//! Tags: setting them, and resolving them locally and at their registries.

use roster_model::{
    architecture::{normalize, runs},
    image::ImageName,
};
use roster_proto::wire;
use roster_util::task::blocking;

use crate::{
    Image, ImageStore,
    digest::Digest,
    error::ImageError,
    index::{Index, Origin},
    platform::{BINFMT_MISC, host_architecture, is_emulated},
    pull,
    reference::Name,
    registry::Credentials,
    store::not_here,
};

impl ImageStore {
    /// Adds a tag to a local image, moving it from another image if necessary.
    pub async fn tag(&self, reference: &str, name: &str) -> Result<Image, ImageError> {
        let parsed = Name::parse(name)?;
        if !parsed.is_tag() {
            let reason = "a new name must be NAME or NAME:TAG".to_owned();
            return Err(ImageError::BadReference { reference: name.to_owned(), reason });
        }
        let (store, reference) = (self.store.clone(), reference.to_owned());
        let id = blocking(move || {
            let writing = store.write_lock();
            let mut index = (*store.index()).clone();
            let id = store.find_pinned(&index, &reference)?.ok_or_else(|| not_here(&reference))?;
            if index.name(&parsed, id, Some(Origin::Given)) {
                store.replace_index(&writing, index)?;
            }
            Ok(id)
        });
        self.image(id.await?).await?.ok_or_else(|| not_here(name))
    }

    /// Ensures that `names` refer to image `id` and no other. If that image is present it gets the names; otherwise the
    /// names are removed and the result is `None`. Images that lose their names are not deleted.
    pub async fn settle_names(&self, id: &str, names: &[String]) -> Result<Option<Image>, ImageError> {
        let id: Digest = id.parse().map_err(|_| ImageError::BadReference {
            reference: id.to_owned(),
            reason: "an image's id is sha256: and 64 hexadecimal digits".to_owned(),
        })?;
        let names = names.iter().map(|name| Name::parse(name)).collect::<Result<Vec<_>, ImageError>>()?;
        let is_settled = |index: &Index| {
            names.iter().map(Name::to_string).all(|name| match index.images.contains_key(&id) {
                true => index.names.get(&name) == Some(&id),
                false => index.given_elsewhere.contains(&name),
            })
        };
        if !is_settled(&self.store.index()) {
            let (store, names) = (self.store.clone(), names.clone());
            let settling = blocking(move || {
                let writing = store.write_lock();
                let mut index = (*store.index()).clone();
                for name in &names {
                    match index.images.contains_key(&id) {
                        true => _ = index.name(name, id, Some(Origin::Given)),
                        false => {
                            index.names.remove(&name.to_string());
                            index.given_elsewhere.insert(name.to_string());
                        }
                    }
                }
                store.replace_index(&writing, index)
            });
            settling.await?;
        }
        self.image(id).await
    }

    /// Gives the tag of `NAME:TAG@DIGEST` to the image that has just arrived, so that the tag works without the
    /// registry. A tag that a user has given to another image stays.
    pub(super) async fn record_pinned_tag(&self, reference: &str, id: Digest) -> Result<(), ImageError> {
        let (Some((tagged, digest)), Some(_)) = (reference.split_once('@'), ImageName::split(reference).tag) else {
            return Ok(());
        };
        // A built image is pinned to its own ID.
        let Some(digest) = digest.parse::<Digest>().ok().filter(|digest| *digest != id) else { return Ok(()) };
        // A service without `platform` must not get an emulated variant.
        if self
            .image(id)
            .await?
            .is_none_or(|image| !runs(host_architecture(), &image.config.architecture().to_string()))
        {
            return Ok(());
        }
        let (tag, index) = (Name::parse(tagged)?, self.store.index());
        let key = tag.to_string();
        let is_given = match (index.origins.get(&key), index.names.get(&key)) {
            (Some(origin), _) => *origin == Origin::Given,
            (None, Some(named)) => *named != id,
            (None, None) => index.given_elsewhere.contains(&key),
        };
        if is_given { Ok(()) } else { self.name_as_pulled(tag, id, digest).await }
    }

    /// Records that `reference` has resolved to the manifest `digest` on the node from which this one got the image.
    pub async fn record_pull(&self, reference: &str, image: &Image, digest: &str) -> Result<Image, ImageError> {
        let parse = |text: &str| {
            text.parse::<Digest>()
                .map_err(|error| ImageError::BadReference { reference: text.to_owned(), reason: error.to_string() })
        };
        let id = parse(&image.id)?;
        self.name_as_pulled(Name::parse(reference)?, id, parse(digest)?).await?;
        self.brought(reference, id).await
    }

    async fn name_as_pulled(&self, name: Name, id: Digest, digest: Digest) -> Result<(), ImageError> {
        let store = self.store.clone();
        blocking(move || {
            let writing = store.write_lock();
            let mut index = (*store.index()).clone();
            let changed =
                [name.with_digest(digest), name].map(|name| index.name(&name, id, Some(Origin::Pulled(digest))));
            if changed.contains(&true) && index.images.contains_key(&id) {
                store.replace_index(&writing, index)?;
            }
            Ok(())
        })
        .await
    }

    /// Returns the digest of the image's variant for a CPU architecture, at its registry.
    pub async fn remote_variant(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        architecture: &str,
    ) -> Result<String, ImageError> {
        Ok(pull::variant(&self.store, &Name::parse(reference)?, credentials, architecture).await?.to_string())
    }

    /// The names by which registries know the image with this ID. A built image's `NAME@ID` is not one of them.
    pub fn repo_digests(&self, id: &str) -> Vec<String> {
        let index = self.store.index();
        let is_digest = |name: &&String| name.split_once('@').is_some_and(|(_, digest)| digest != id);
        let names =
            index.names.iter().chain(&index.pushed).filter(|(_, image)| image.to_string() == id).map(|(name, _)| name);
        names.filter(is_digest).cloned().collect()
    }

    /// Returns the origin of a local image, by a name or its ID, or `None` if that is not present.
    pub fn origin(&self, reference: &str) -> Option<wire::ImageSeen> {
        let index = self.store.index();
        let id = self.store.find_pinned(&index, reference).ok()??;
        // No registry resolves an image's own ID, whether it stands alone or follows a name, as for a built service.
        let name = Name::parse(reference).ok().map(|name| name.to_string());
        let name = name.filter(|name| index.names.contains_key(name) && !name.ends_with(&format!("@{id}")));
        let (given, digest) = match name.map_or(Some(&Origin::Given), |name| index.origins.get(&name)) {
            Some(Origin::Given) => (true, String::new()),
            Some(Origin::Pulled(digest)) => (false, digest.to_string()),
            None => (false, String::new()),
        };
        let in_repository = |pushed: &String| {
            let digest: Digest = pushed.split_once('@')?.1.parse().ok()?;
            (Name::parse(reference).ok()?.with_digest(digest).to_string() == *pushed).then(|| digest.to_string())
        };
        let pushed = index
            .pushed
            .iter()
            .filter(|(_, image)| **image == id)
            .filter_map(|(name, _)| in_repository(name))
            .collect();
        Some(wire::ImageSeen {
            reference: reference.to_owned(),
            given,
            digest,
            pushed,
            architectures: Vec::new(),
            id: id.to_string(),
            config: Default::default(),
        })
    }

    /// Like [`Self::origin`], with the image's architecture, and this host's if it emulates that.
    pub async fn describe(&self, reference: &str) -> Result<Option<wire::ImageSeen>, ImageError> {
        let Some(mut seen) = self.origin(reference) else { return Ok(None) };
        let Some(image) = self.resolve(reference).await? else { return Ok(None) };
        let (architecture, host) = (image.config.architecture().to_string(), host_architecture());
        seen.architectures.push(normalize(&architecture));
        if !runs(host, &architecture) && is_emulated(BINFMT_MISC.as_ref(), &architecture) {
            seen.architectures.push(normalize(host));
        }
        Ok(Some(seen))
    }

    /// Returns the digest that the name currently resolves to at its registry, and the image's architectures.
    pub async fn remote_architectures(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
    ) -> Result<(String, Vec<String>), ImageError> {
        let (digest, architectures) = pull::architectures(&self.store, &Name::parse(reference)?, credentials).await?;
        Ok((digest.to_string(), architectures.into_iter().collect()))
    }

    /// The configuration of the image that a pull would get, without its layers.
    pub async fn remote_config(&self, reference: &str) -> Result<Vec<u8>, ImageError> {
        pull::config(&self.store, &Name::parse(reference)?).await
    }

    /// Returns the digest of the manifest that the name currently resolves to at its registry. `download` uses GET
    /// instead of HEAD, which shows whether a rate limit would refuse a pull.
    pub async fn remote_digest(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        download: bool,
    ) -> Result<String, ImageError> {
        Ok(pull::resolve(&self.store, &Name::parse(reference)?, credentials, download).await?.to_string())
    }
}
