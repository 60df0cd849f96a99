//! Packs the source of a stored directory, and finds out what an apply would change in it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use roster_compose::{SentMount, has_content};
use roster_ctl_common::{error::Error, git::WorkTree, notice, text::clean};
use roster_model::spec::{Mount, StackSpec, sent_files::VolumeFiles};
use roster_project_files::{
    layer::{Files, Layer},
    listing::{self, Listing, content_digest},
    merge::{Action, Actions},
    preview::{Checkout, Preview},
};
use tonic::Code;

use crate::{
    cache::{CacheFile, Comparison, FetchHistory, LeftOut, UploadedImage},
    cluster::Cluster,
    consent::Consent,
    git,
    mounts::{StoredMount, below},
    node_files::{NodeFiles, has_code, optional},
    sent_files::{Image, SentFiles},
};

/// One source, with its mounts in the services that are applied.
#[derive(Debug, Default)]
pub(crate) struct Update {
    /// Never empty.
    pub(crate) mounts: Vec<StoredMount>,
    /// The volume does not exist yet.
    pub(crate) is_new: bool,
    /// A service gets other files than it has.
    pub(crate) is_changed: bool,
    /// Relative to the source.
    pub(crate) ignored: BTreeSet<PathBuf>,
    /// What is not sent, and no earlier apply has warned of.
    pub(crate) unreported: LeftOut,
    /// Set if the source has files, but Git ignores them all. It has at most placeholders.
    ignored_layer: Option<Arc<Layer>>,
    /// The source is empty, so the files that were sent earlier stay.
    pub(crate) keeps_earlier_files: bool,
    /// The user has deleted the last files of the source. A commit has them.
    is_emptied: bool,
    /// By node. A global service has a directory on each.
    pub(crate) previews: BTreeMap<String, Preview>,
}

/// What the updates of one apply share.
pub(crate) struct Packer<'a> {
    pub(crate) stack: &'a mut StackSpec,
    pub(crate) sent: &'a mut SentFiles,
    pub(crate) cluster: &'a Cluster,
    pub(crate) nodes: &'a NodeFiles,
    pub(crate) consent: Consent,
    /// See [`super::mounts::hidden_paths`].
    pub(crate) hidden: &'a BTreeSet<PathBuf>,
    /// The sources of the file's mounts that do not exist.
    pub(crate) missing: BTreeSet<PathBuf>,
}

impl Packer<'_> {
    /// Gives each of the mounts, which have one source, its image.
    pub(crate) async fn pack(&mut self, mounts: Vec<StoredMount>, is_writable: bool) -> Result<Update, Error> {
        let first = mounts[0].clone();
        let source = first.source();
        let ignored = if is_writable { git::ignored(source).map_err(git::failure(source))? } else { BTreeSet::new() };
        let mount_points = BTreeSet::from_iter(mounts.iter().flat_map(|mount| mount.mount_points.clone()));
        let left_out = &ignored | &mount_points;
        let files = Files::find_visible(source, &left_out, &below(source, self.hidden))?;
        let (stamp, is_stamp_reliable) = (files.stamp(), !files.has_recent_change());
        let is_new = !self.cluster.volumes.contains_key(&first.volume);
        let unsent = LeftOut::new(source, &ignored);
        let unreported = if is_new { unsent } else { unsent.without_reported(source) };
        let mut update = Update { mounts, is_new, ignored, unreported, ..Update::default() };
        if let Some(image) = self.unchanged_image(&update, &stamp).await {
            update.mounts.iter().for_each(|mount| self.assign(mount, &image));
            return Ok(update);
        }
        let layer = Arc::new(files.pack(None, &mount_points)?);
        let is_empty = !listing::has_content(&layer.listing);
        let is_ignored = is_empty && !update.ignored.is_empty() && has_content(source).unwrap_or(source.exists());
        if update.is_new && is_writable && source == first.root {
            self.confirm_new(&first, is_empty)?;
        }
        let base = update.mounts.iter().find_map(|mount| self.cluster.deployed_image(&mount.project.mount));
        let image = Image::new(source, &layer, None).with_base(base);
        let ids = self.choose_images(&mut update, &image.id, &layer).await;
        self.compare(&mut update, &layer, &left_out).await?;
        let digest = content_digest(&layer.listing);
        let mut comparison = Comparison { ignored: left_out, stamp, ..Comparison::default() };
        (comparison.source_digest, comparison.image_digest) = (digest.clone(), digest);
        for (mount, mut id) in update.mounts.iter().zip(ids) {
            let service = &mount.project.mount.service;
            // After `run --build`, a conflict or another service's undo, the directory has other files than the
            // service's image. A service merges each image only once, so it needs the same files under a new ID.
            let has_drifted = |preview: &Preview| {
                preview.differs_from(&layer.listing) && preview.merged_images.get(service.as_str()) == Some(&id)
            };
            if !is_empty && update.previews.values().any(has_drifted) {
                id = self.sent.add(Image::new(source, &layer, Some(&id)));
                update.is_changed = true;
            } else if id == image.id {
                self.sent.add(image.clone());
            }
            self.assign(mount, &id);
            comparison.image = id;
        }
        if !is_empty {
            comparison.packed = is_stamp_reliable.then(|| (comparison.stamp.clone(), comparison.image.clone()));
            comparison.save(source);
        }
        update.ignored_layer = is_ignored.then_some(layer);
        Ok(update)
    }

    fn assign(&mut self, mount: &StoredMount, image: &str) {
        let SentMount { service, target, .. } = &mount.project.mount;
        if let Some(spec) = self.stack.services.get_mut(service) {
            let files = VolumeFiles { image: image.to_owned(), service: service.clone() };
            spec.task.volume_files.insert(target.clone(), files);
        }
    }

    /// The deployed image, if it is known to match both the source and the directory. No file must then be read.
    async fn unchanged_image(&self, update: &Update, stamp: &str) -> Option<String> {
        let first = update.mount();
        let (packed_stamp, image) = CacheFile::comparison(first.source()).read::<Comparison>().packed?;
        let is_deployed = |mount: &StoredMount| {
            self.cluster.deployed_mount(&mount.project.mount) == Some(&mount.mount())
                && self.cluster.deployed_image(&mount.project.mount) == Some(&image)
                && mount.mount_points.is_empty()
        };
        let [node] = &self.cluster.volumes.get(&first.volume)?[..] else { return None };
        let is_unchanged = packed_stamp == stamp
            && first.source() == first.root
            && update.mounts.iter().all(is_deployed)
            && !FetchHistory::read(first, self.nodes).await.ok()?.has_unapplied()
            && optional(self.nodes.stored(first, node).has_merged_only(&image)).await.unwrap_or(false)
            && self.nodes.has_image(&image, node).await;
        is_unchanged.then_some(image)
    }

    fn confirm_new(&self, mount: &StoredMount, is_empty: bool) -> Result<(), Error> {
        let doubt = if self.cluster.nodes.as_ref().is_some_and(|nodes| nodes.is_any_silent) {
            "a node that does not respond may have data there"
        } else if !is_empty && WorkTree::find(mount.source()).is_none() && !mount.project.has_key {
            "it is not in a Git work tree, which would tell source files from local data"
        } else {
            return Ok(());
        };
        let reason =
            format!("{} is mounted writable and must be stored on a node, but {doubt}", mount.source().display());
        let (question, effect) = match is_empty {
            true => ("Start with an empty directory?", "starts with an empty directory"),
            false => ("Send all of it to a node?", "sends all of it to one node"),
        };
        if self.consent == Consent::NotNeeded {
            notice::note(&format!("{reason}: `rctl apply` asks before it {effect}, unless you pass --send-files"));
        } else if !self.consent.is_given(&format!("{reason}. {question}"))? {
            return Err(Error::Refused(clean(&format!(
                "{reason}. Nothing was changed. `rctl apply --send-files` {effect}; with `x-send: false` on the mount, \
                 the container gets that path on its node instead"
            ))));
        }
        Ok(())
    }

    /// For each mount, its deployed image if that has the same files, perhaps with other owners, and else `packed`.
    async fn choose_images(&self, update: &mut Update, packed: &str, layer: &Layer) -> Vec<String> {
        let (mut ids, mut listings) = (Vec::new(), BTreeMap::new());
        for mount in &update.mounts {
            let is_same_mount = self.cluster.deployed_mount(&mount.project.mount).is_some_and(|deployed| {
                matches!(deployed, Mount::Volume { name: Some(name), subpath: Some(subpath), .. }
                    if *name == mount.volume && *subpath == mount.subpath())
            });
            let mut kept = self.cluster.deployed_image(&mount.project.mount).filter(|_| is_same_mount);
            if let Some(deployed) = kept.filter(|deployed| *deployed != packed) {
                if !listings.contains_key(deployed) {
                    listings.insert(deployed, UploadedImage::list_files(mount.source(), deployed, self.nodes).await);
                }
                // Another checkout lacks the data that the directory began with, which is no reason to delete it.
                let (listed, is_empty) = (listings[deployed].as_ref(), !listing::has_content(&layer.listing));
                let is_emptied = is_empty && listed.is_some_and(|files| update.has_deleted(files));
                let lacks_data = is_empty && !is_emptied && listed.is_none_or(listing::has_content);
                update.is_emptied |= is_emptied;
                update.keeps_earlier_files |= lacks_data && listed.is_some();
                // Placeholders and umasks must not restart a database, but `chmod 777` is meant for the container.
                let is_public = layer.listing[Path::new("")].mode & 0o002 != 0;
                let is_same = is_empty && !is_emptied && !is_public || listed == Some(&layer.listing);
                kept = kept.filter(|_| lacks_data || is_same);
            }
            update.is_changed |= kept.is_none();
            ids.push(kept.unwrap_or(packed).to_owned());
        }
        ids
    }

    async fn compare(&self, update: &mut Update, layer: &Layer, ignored: &BTreeSet<PathBuf>) -> Result<(), Error> {
        let (mount, listing) = (&update.mounts[0], &layer.listing);
        let (source, has_files) = (mount.source(), listing::has_content(listing));
        let untracked = match !update.is_new && has_files && WorkTree::find(source).is_some() {
            true => Some(git::untracked_directories(source, listing).map_err(git::failure(source))?),
            false => None,
        };
        let fetched = &FetchHistory::read(mount, self.nodes).await?.inside(&mount.inner_path());
        let repository = &git::Commits(source);
        let is_needed = update.is_changed && (has_files || update.is_emptied);
        for node in self.cluster.volumes.get(&mount.volume).into_iter().flatten() {
            let remote = self.nodes.stored(mount, node);
            let preview = async {
                // If this mount deleted a file that has a mount of its own, that one would become a directory.
                let mut ignored = ignored.clone();
                let mounted = remote.inspect(&below(source, &self.missing)).await?;
                ignored.extend(mounted.into_iter().filter(|(_, entry)| !entry.is_directory()).map(|(path, _)| path));
                let (ignored, untracked, is_emptied) = (&ignored, untracked.as_ref(), update.is_emptied);
                Preview::new(&Checkout { listing, ignored, untracked, is_emptied, fetched, repository }, &remote).await
            };
            let preview = if is_needed { preview.await } else { optional(preview).await };
            match preview {
                Ok(preview) => _ = update.previews.insert(node.clone(), preview),
                // No container has started yet, or the user is a viewer, who cannot apply the plan.
                Err(error) if !is_needed || has_code(&error, &[Code::NotFound, Code::PermissionDenied]) => {}
                Err(error) => {
                    return Err(Error::Refused(format!(
                        "{} has changed, but cannot be compared with its stored directory in volume {}: {error}",
                        source.display(),
                        mount.volume
                    )));
                }
            }
        }
        Ok(())
    }
}

impl Update {
    pub(crate) fn mount(&self) -> &StoredMount {
        &self.mounts[0]
    }

    /// Whether the source has files, but Git ignores them all.
    pub(crate) fn is_ignored(&self) -> bool {
        self.ignored_layer.is_some()
    }

    /// Gives the deployed mounts of an ignored source a new image ID, so that their replicas restart as after an edit.
    pub(crate) fn renew_images(&self, stack: &mut StackSpec, sent: &mut SentFiles, cluster: &Cluster) {
        let Some(layer) = &self.ignored_layer else { return };
        for mount in self.mounts.iter().map(|stored| &stored.project.mount) {
            let service = stack.services.get_mut(&mount.service);
            if let Some(files) = service.and_then(|spec| spec.task.volume_files.get_mut(&mount.target))
                && cluster.deployed_image(mount) == Some(&files.image)
            {
                files.image = sent.add(Image::new(&mount.source, layer, Some(&files.image)));
            }
        }
    }

    /// Whether the empty source lacks these deployed files because the user has deleted them.
    fn has_deleted(&self, deployed: &Listing) -> bool {
        let source = self.mount().source();
        let mut files = deployed.iter().filter(|(_, entry)| !entry.is_directory());
        source.is_dir()
            && self.ignored.is_empty()
            && listing::has_content(deployed)
            && files.all(|(path, entry)| git::Commits(source).contain(path, entry))
    }

    /// What the apply does to the files. A conflict on any node counts.
    pub(crate) fn actions(&self) -> Actions {
        let previews = || self.previews.values().filter(|_| self.is_changed);
        let mut actions = Actions::from_iter(previews().flat_map(|preview| preview.actions.clone()));
        actions.extend(previews().flat_map(Preview::conflicts).map(|path| (path.clone(), Action::Conflict)));
        actions
    }

    /// Tells the nodes what the coming merge may delete and replace, and remembers the versions that it applies.
    pub(crate) async fn prepare_merge(&self, nodes: &NodeFiles) -> Result<(), Error> {
        let mount = self.mount();
        for (node, preview) in self.previews.iter().filter(|_| self.is_changed) {
            let remote = nodes.stored(mount, node);
            preview.prepare(&remote).await?;
            if preview.applied.is_empty() {
                continue;
            }
            let mut fetched = FetchHistory::read(mount, nodes).await?;
            // A checkout that has fetched nothing needs no writable cache.
            let is_required = fetched.has_unapplied();
            fetched.mark_applied(&mount.inner_path(), &preview.applied);
            if let Err(error) = FetchHistory::write(mount, nodes.identity(mount).await?, fetched)
                && is_required
            {
                return Err(Error::io("cannot update the list of fetched files", error));
            }
        }
        Ok(())
    }
}
