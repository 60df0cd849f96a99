//! Reports who owns what a command would change. Clients ask their users; nothing is enforced here.

use std::collections::BTreeSet;

use roster_controller_core::state::{ClusterState, Owner, Service};
use roster_model::{
    collect::CollectBTree,
    id::{StackName, VolumeName},
    image::ImageName,
};
use roster_proto::wire::{self, foreign_object::Kind};
use roster_tls::Role;
use tonic::Status;

use super::plain;
use crate::requests::filter::Selection;

/// The longest path on Linux.
const MAX_PROJECT: usize = 4096;
/// The total length of a stack's variable names.
const MAX_VARIABLES_BYTES: usize = 256 << 10;
const MAX_NAMES: usize = 10_000;
/// The nodes take a shorter reference for a name, even if it has only hexadecimal digits.
const MIN_ID_PREFIX: usize = 12;

/// The project to store with an apply.
pub(super) fn checked_project(project: Option<String>) -> Result<Option<String>, Status> {
    if project.as_ref().is_some_and(|project| project.len() > MAX_PROJECT) {
        return Err(Status::invalid_argument(format!("field project: is longer than {MAX_PROJECT} bytes")));
    }
    Ok(project)
}

/// The variable names to store with an apply.
pub(super) fn checked_variables(variables: wire::VariableNames) -> Result<BTreeSet<String>, Status> {
    if variables.names.iter().map(String::len).sum::<usize>() > MAX_VARIABLES_BYTES {
        return Err(Status::invalid_argument(format!("field variables: is longer than {MAX_VARIABLES_BYTES} bytes")));
    }
    Ok(variables.names.into_iter().collect_set())
}

pub(super) fn list(
    state: &ClusterState,
    request: &wire::StackOwnersRequest,
    caller: &str,
) -> Result<wire::StackOwnersResponse, Status> {
    let wire::StackOwnersRequest {
        targets,
        services,
        volumes,
        containers,
        images,
        service_images,
        removed_stacks,
        writable_volumes,
    } = request;
    // A prune names all unused volumes, which take no search.
    let searched: usize =
        [targets, services, containers, images, service_images, removed_stacks].map(Vec::len).iter().sum();
    if searched > MAX_NAMES {
        return Err(Status::invalid_argument(format!("up to {MAX_NAMES} names can be given at once")));
    }
    let mut selected = Selected { state, caller, stacks: BTreeSet::new(), foreign_objects: Vec::new() };
    if searched == 0 && volumes.is_empty() && writable_volumes.is_none() {
        selected.stacks.extend(state.history.keys().cloned());
    }
    targets.iter().for_each(|name| selected.add_target(name));
    services.iter().for_each(|name| selected.add_service(name));
    containers.iter().for_each(|name| selected.add_container(name));
    volumes.iter().filter_map(|name| name.parse().ok()).for_each(|name| selected.add_volume(&name));
    removed_stacks.iter().for_each(|stack| selected.add_left_volumes(stack));
    writable_volumes.iter().for_each(|writable| selected.add_newly_writable(writable));
    images.iter().for_each(|reference| selected.add_image(reference));
    service_images.iter().for_each(|name| selected.add_service_image(name));

    let mut stacks = Vec::new();
    for history in selected.stacks.iter().filter_map(|stack| state.history.get(stack)) {
        let Some(latest) = history.revisions.last() else { continue };
        stacks.push(wire::StackOwner {
            stack: history.stack.to_string(),
            user: latest.record.user().to_owned(),
            is_foreign: !history.was_applied_by(caller),
            project: history.project_of(caller).map(str::to_owned),
            latest_project: history.latest_project().map(str::to_owned),
            variables: history.variables.iter().cloned().collect(),
        });
    }
    let is_viewer = caller.split_once('/').is_some_and(|(role, _)| role == Role::Viewer.as_str());
    Ok(wire::StackOwnersResponse { stacks, foreign_objects: selected.foreign_objects, is_viewer })
}

/// What a request's names refer to. Unknown and ambiguous names are skipped: the command itself reports them.
struct Selected<'a> {
    state: &'a ClusterState,
    caller: &'a str,
    stacks: BTreeSet<StackName>,
    foreign_objects: Vec<wire::ForeignObject>,
}

impl Selected<'_> {
    fn add(&mut self, kind: Kind, name: &str, owner: Option<Owner<'_>>) {
        if let Some(Owner::Stack(history)) = owner {
            self.stacks.insert(history.stack.clone());
        } else if let Some(creator) = owner.and_then(|owner| owner.other_than(self.caller)) {
            let (name, creator) = (name.to_owned(), creator.to_owned());
            self.foreign_objects.push(wire::ForeignObject { kind: kind.into(), name, creator });
        }
    }

    fn add_target(&mut self, name: &str) {
        let Ok(selection) = Selection::named(self.state, name) else { return };
        self.add_stacks(&selection);
        if let Some(service) = selection.container(self.state) {
            self.add_container_record(service);
        }
    }

    /// A plain container of that name is skipped, because `rctl run` then means an image.
    fn add_service(&mut self, name: &str) {
        let filter = wire::Filter { service: Some(name.to_owned()), ..Default::default() };
        if let Ok(selection) = Selection::resolve(self.state, &filter) {
            self.add_stacks(&selection);
        }
    }

    fn add_stacks(&mut self, selection: &Selection) {
        self.stacks.extend(selection.single_stack().cloned());
        self.stacks.extend(selection.single_service().map(|service| service.stack.clone()));
    }

    fn add_container(&mut self, name: &str) {
        if let Ok(service) = plain::find(self.state, name) {
            self.add_container_record(service);
        }
    }

    fn add_container_record(&mut self, service: &Service) {
        if let Some(container) = &service.container {
            self.add(Kind::Container, container.name.as_str(), self.state.service_owner(&service.id));
        }
    }

    fn add_volume(&mut self, name: &VolumeName) {
        let state = self.state;
        self.add(Kind::Volume, name.as_str(), state.volume_owner(name));
        // A revert to a copy replaces the volume that has the name now.
        if let Some(copy) = state.volume_copies.get(name)
            && state.volume_owner(&copy.of) != state.volume_owner(name)
        {
            self.add(Kind::Volume, copy.of.as_str(), state.volume_owner(&copy.of));
        }
    }

    fn add_left_volumes(&mut self, stack: &str) {
        let state = self.state;
        let Some(stack) = StackName::new(stack).ok().filter(|stack| !state.history.contains_key(stack)) else { return };
        for volume in state.volumes.values().filter(|volume| volume.stack.as_ref() == Some(&stack)) {
            if !volume.is_as_sent && !volume.all_nodes().is_empty() {
                self.add_volume(&volume.name);
            }
        }
    }

    /// A volume that the stack shares with its owner's consent must not cause a question at every apply.
    fn add_newly_writable(&mut self, wire::StackVolumes { stack, volumes }: &wire::StackVolumes) {
        let deployed = self.state.services.values().filter(|service| service.id.stack.as_str() == stack);
        let written = deployed.flat_map(|service| service.spec.task.writable_volumes()).collect_set();
        for name in volumes {
            if let Ok(name) = name.parse::<VolumeName>()
                && !written.contains(&name)
            {
                self.add_volume(&name);
            }
        }
    }

    fn add_image(&mut self, reference: &str) {
        let (state, tag) = (self.state, ImageName::split(reference).familiar());
        if let Some(record) = state.tags.get(&tag) {
            return self.add(Kind::Image, &tag, Some(Owner::Creator(&record.creator)));
        }
        let prefix = id_digits(reference.split_once('@').map_or(reference, |(_, id)| id));
        for (tag, record) in &state.tags {
            if prefix.len() >= MIN_ID_PREFIX && id_digits(&record.image).starts_with(prefix) {
                self.add(Kind::Image, tag, Some(Owner::Creator(&record.creator)));
            }
        }
    }

    /// Users who build the same Compose file share its tags without harm, because their services are pinned.
    fn add_service_image(&mut self, name: &str) {
        let (state, tag) = (self.state, ImageName::split(name).familiar());
        if let Some(record) = state.tags.get(&tag).filter(|record| !record.is_for_service) {
            self.add(Kind::Image, &tag, Some(Owner::Creator(&record.creator)));
        }
    }
}

fn id_digits(id: &str) -> &str {
    id.strip_prefix("sha256:").unwrap_or(id)
}
