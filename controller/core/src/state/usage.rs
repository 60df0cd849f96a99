//! What uses a volume or an image. Removing and pruning them, and their automatic clean-up, depend on this.
//!
//! A service counts for as long as it exists, whether or not a container runs: it may be stopped, scaled to 0, or
//! waiting for its schedule.

use std::collections::BTreeMap;

use roster_model::id::{Slot, VolumeName};

use super::{ClusterState, Service};

/// How a service uses a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeUse {
    /// One of its replicas mounts it, or will at its next start.
    Mounted,
    /// It belongs to a replica that the service does not have now, and that gets it back when it returns.
    Retained,
}

/// The users of all volumes, indexed so that a list of volumes costs one pass over the services.
#[derive(Debug)]
pub struct VolumeUsers<'a> {
    state: &'a ClusterState,
    named: BTreeMap<&'a VolumeName, Vec<&'a Service>>,
    templates: Vec<(&'a VolumeName, &'a Service)>,
}

impl<'a> VolumeUsers<'a> {
    /// The services and plain containers that use the volume, which may be named or anonymous.
    pub fn get(&self, volume: &VolumeName) -> Vec<(&'a Service, VolumeUse)> {
        let state = self.state;
        let named = self.named.get(volume).into_iter().flatten().map(|service| (*service, true));
        let from_template = self.templates.iter().filter_map(|(template, service)| {
            let number = template.replica_of(volume)?;
            let mut tasks = state.tasks_in(&service.id, &Slot::Replica(number));
            Some((*service, Some(number) <= service.replicas() || tasks.any(|task| !task.status.state.is_terminal())))
        });
        let anonymous = volume.possible_owners().filter_map(|id| {
            let service = state.services.get(&id).filter(|service| state.exists(service))?;
            let has_task = volume.possible_slots().any(|slot| state.newest_task(&id, &slot).is_some());
            // A plain container has its volumes before it has a task.
            Some((&**service, has_task || service.container.is_some()))
        });
        let how = |is_mounted| if is_mounted { VolumeUse::Mounted } else { VolumeUse::Retained };
        let mut users: Vec<_> =
            named.chain(from_template).chain(anonymous).map(|(it, mounts)| (it, how(mounts))).collect();
        users.sort_unstable_by_key(|(service, how)| (&service.id, *how));
        users.dedup_by_key(|(service, _)| &service.id);
        users
    }
}

impl ClusterState {
    pub fn volume_users(&self) -> VolumeUsers<'_> {
        let mut users = VolumeUsers { state: self, named: BTreeMap::new(), templates: Vec::new() };
        // A one-off that has exited never starts again.
        for service in self.services.values().filter(|it| it.one_off.is_none() || self.has_live_task(&it.id)) {
            for name in self.specs_in_force(service).flat_map(|spec| spec.volumes()) {
                match name.is_template() {
                    true => users.templates.push((name, service)),
                    false => users.named.entry(name).or_default().push(service),
                }
            }
        }
        users
    }

    /// The services and plain containers that need each image, including those of sent files, by the reference in their
    /// specs.
    pub fn image_users(&self) -> BTreeMap<&str, Vec<&Service>> {
        let mut users: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
        for service in self.services.values().filter(|service| self.exists(service)) {
            for image in service.specs.values().flat_map(|spec| spec.images()) {
                users.entry(image).or_default().push(service);
            }
        }
        users
    }

    /// A service that was removed counts until its last container has exited, although its record may stay longer.
    fn exists(&self, service: &Service) -> bool {
        !service.removing || self.has_live_task(&service.id)
    }
}
