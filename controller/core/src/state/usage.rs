//! What uses a volume or an image. Every removal, prune and automatic clean-up asks here.
//!
//! A service counts for as long as it exists, whether or not a container runs: it may be stopped, scaled to 0, or
//! waiting for its schedule.

use std::{collections::BTreeMap, sync::Arc};

use roster_model::id::{Slot, VolumeName};

use super::{ClusterState, Service};

/// How a service uses a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeUse {
    /// One of its replicas mounts it, or will at its next start.
    Mounted,
    /// It belongs to a replica that the service does not have now, and that gets it back when it returns.
    Retained,
}

impl ClusterState {
    /// The services and plain containers that use the volume, which may be named or anonymous.
    pub fn volume_users<'a>(&'a self, volume: &'a VolumeName) -> impl Iterator<Item = (&'a Arc<Service>, VolumeUse)> {
        let owners: Vec<_> = volume.possible_owners().collect();
        self.existing_services().filter_map(move |service| {
            let how = match owners.contains(&service.id) {
                true => Some(self.anonymous_use(service, volume)),
                false => self.named_use(service, volume),
            };
            Some((service, how?))
        })
    }

    fn anonymous_use(&self, service: &Service, volume: &VolumeName) -> VolumeUse {
        let is_owner = |slot: &Slot| volume.as_str().starts_with(&VolumeName::prefix_of_replica(&service.id, slot));
        // A plain container has its volumes before it has a task.
        match service.container.is_some() || self.slots_of(&service.id).any(is_owner) {
            true => VolumeUse::Mounted,
            false => VolumeUse::Retained,
        }
    }

    fn named_use(&self, service: &Service, volume: &VolumeName) -> Option<VolumeUse> {
        // Most services never named the volume, and their tasks need not be read.
        service.specs.values().flat_map(|spec| spec.volumes()).find(|name| name.matches(volume))?;
        if self.service_mounts(service, volume) {
            return Some(VolumeUse::Mounted);
        }
        // A one-off that has exited never starts again.
        let specs = self.specs_in_force(service).filter(|_| service.one_off.is_none());
        let name = specs.flat_map(|spec| spec.volumes()).find(|name| name.matches(volume))?;
        Some(if name.replica_of(volume) > service.replicas() { VolumeUse::Retained } else { VolumeUse::Mounted })
    }

    /// The services and plain containers that need each image, including those of sent files, by the reference in their
    /// specs.
    pub fn image_users(&self) -> BTreeMap<&str, Vec<&Service>> {
        let mut users: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
        for service in self.existing_services() {
            for image in service.specs.values().flat_map(|spec| spec.images()) {
                users.entry(image).or_default().push(service);
            }
        }
        users
    }

    /// A service that was removed counts until its last container has exited, although its record may stay longer.
    fn existing_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values().filter(|service| !service.removing || self.has_live_task(&service.id))
    }
}
