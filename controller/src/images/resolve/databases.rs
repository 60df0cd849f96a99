//! Decides which services of an apply keep their images although their tags may have moved, because a newer database
//! may not accept the existing data, or may convert it for good.

use std::{collections::BTreeMap, sync::Arc};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::id::ServiceId;

use super::is_pinned;

/// The deployed service whose image the service `id` must keep, if any. `images` has the references in the file, by
/// service.
pub(super) fn with_version_for<'a>(
    state: &'a ClusterState,
    id: &ServiceId,
    images: &BTreeMap<String, String>,
) -> Option<&'a Arc<Service>> {
    let tag = images.get(id.name.as_str())?;
    let has_tag = |service: &Service| service.spec.task.image == *tag || is_pinned(tag, &service.spec.task.image);
    let in_stack = state.services.values().filter(|service| service.id.stack == id.stack);
    let mut databases = in_stack.filter(|service| has_tag(service) && state.is_database(service));
    let Some(deployed) = state.services.get(id) else {
        // A new service may be a database of the same tag that was renamed.
        return databases.find(|database| !images.contains_key(database.id.name.as_str()));
    };
    // A step of `pre_start` works on the data of its service.
    let is_step_of = |database: &Arc<Service>| deployed.spec.step_of() == Some(database.id.name.as_str());
    let is_kept = state.is_database(deployed) || deployed.spec.step_of().is_some() && databases.any(is_step_of);
    (is_kept && has_tag(deployed)).then_some(deployed)
}
