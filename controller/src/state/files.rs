//! Secrets and configs: sealed, and who uses them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::OrdMap;
use roster_model::{
    id::{ServiceId, StackName},
    report::FileView,
    spec::{FileId, FileKind, Sealed, TaskSpec},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Service};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    pub id: FileId,
    /// Whose file declares it: it goes when no service uses it any more. `None`: people made it, and remove it.
    pub stack: Option<StackName>,
    /// What those who are to have it from now on get.
    pub revision: String,
    /// That, and what running tasks still have.
    pub contents: BTreeMap<String, Arc<Sealed>>,
    pub created: Timestamp,
    /// When its content last changed.
    pub updated: Timestamp,
}

impl StoredFile {
    /// The current content.
    pub fn sealed(&self) -> Option<&Arc<Sealed>> {
        self.contents.get(&self.revision)
    }
}

impl ClusterState {
    /// The services that use the file, by their latest spec or one that a task still runs.
    pub fn users_of_file<'a>(&'a self, id: &'a FileId) -> impl Iterator<Item = &'a ServiceId> {
        let uses = move |spec: &&Arc<TaskSpec>| spec.files.iter().any(|mount| mount.file == *id);
        let in_force = move |service: &&Arc<Service>| self.specs_in_force(service).any(|spec| uses(&spec));
        self.services.values().filter(in_force).map(|service| &service.id)
    }

    /// By file, the revisions that some service needs.
    pub(super) fn files_in_use(&self) -> BTreeMap<&FileId, BTreeSet<&str>> {
        let mut used: BTreeMap<&FileId, BTreeSet<&str>> = BTreeMap::new();
        let specs = self.services.values().flat_map(|service| self.specs_in_force(service));
        // Of what a service may go back to, the configs: an old password is not to come back.
        let earlier = self.services.values().filter_map(|service| service.rollout.earlier.as_ref());
        let configs = earlier.flat_map(|earlier| &earlier.spec.task.files);
        let configs = configs.filter(|mount| mount.file.kind == FileKind::Config);
        for mount in specs.flat_map(|spec| &spec.files).chain(configs) {
            used.entry(&mount.file).or_default().insert(&mount.revision);
        }
        used
    }

    /// Of a state whose key is lost: what is in them must be said again.
    pub fn forget_files(&mut self) {
        self.files = OrdMap::new();
        // Their configs cannot be read either.
        self.history = OrdMap::new();
        Arc::make_mut(&mut self.security).files_key = None;
    }

    pub fn file_view(&self, file: &StoredFile) -> FileView {
        FileView {
            file: file.id.clone(),
            stack: file.stack.clone(),
            size: file.sealed().map_or(0, |sealed| sealed.size),
            created: file.created,
            updated: file.updated,
            services: self.users_of_file(&file.id).cloned().collect(),
        }
    }
}
