//! Pins the tags that users have loaded or built to image IDs, as `TAG@ID`, so that a replica that starts later runs the
//! same image as the others. An apply or a restart of the service renews the pin.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_controller_core::state::ClusterState;
use roster_model::{
    collect::CollectBTree,
    id::ServiceId,
    spec::{ServiceSpec, StackSpec},
};

use super::{KnownImages, Seen, able, has_digest, is_id, look};
use crate::{images::architectures::is_mixed, nodes::broker::Broker, requests::history::without_revisions};

/// Pins the services of a stack that is being planned or applied.
pub(crate) async fn pin(state: &ClusterState, broker: &Arc<Broker>, stack: &mut StackSpec) -> KnownImages {
    let images = stack.services.values().map(|spec| &spec.task.image);
    let seen = look_up(state, broker, images.filter(|image| !has_digest(image) && !is_id(image)).collect_set()).await;
    let mut known = KnownImages::default();
    for (name, spec) in &mut stack.services {
        let id = ServiceId::new(stack.name.clone(), name.clone());
        let stored = state.services.get(&id).map(|service| &service.spec);
        if let Some(seen) = seen.get(&spec.task.image) {
            pin_service(spec, stored, seen, can_pin(state));
            // The response is about the tag, which may be another image than the pinned one on some nodes.
            let is_same_image = spec.local_pin().is_none_or(|(_, id)| seen.given && seen.ids.iter().eq([id]));
            if is_same_image {
                known.0.insert(spec.task.image.clone(), seen.clone());
            }
        } else if stored.is_some_and(|stored| stored.local_pin().is_some() && stored.task.image == spec.task.image) {
            // Applying the output of `rctl inspect --compose` must change nothing.
            spec.set_local_image(spec.task.image.clone());
        }
    }
    known
}

/// The new images of those services whose pinned tags have moved.
pub(crate) async fn renewed(
    state: &ClusterState,
    broker: &Arc<Broker>,
    services: &BTreeSet<ServiceId>,
) -> BTreeMap<ServiceId, String> {
    let mut pins = Vec::new();
    for service in services.iter().filter_map(|id| state.services.get(id)) {
        if let Some((tag, image_id)) = service.spec.local_pin() {
            pins.push((service, tag.to_owned(), image_id));
        }
    }
    let seen = look_up(state, broker, pins.iter().map(|(_, tag, _)| tag).collect_set()).await;
    let mut images = BTreeMap::new();
    for (service, tag, image_id) in pins {
        let image = reference(&tag, Some(image_id), &seen[&tag], can_pin(state));
        if image != service.spec.task.image {
            images.insert(service.id.clone(), image);
        }
    }
    images
}

async fn look_up(state: &ClusterState, broker: &Arc<Broker>, tags: BTreeSet<&String>) -> BTreeMap<String, Seen> {
    look(broker, able(state), &tags).await
}

/// With several CPU architectures, a tag has one image for each, which a single ID cannot express.
fn can_pin(state: &ClusterState) -> bool {
    !is_mixed(state)
}

fn pin_service(spec: &mut ServiceSpec, stored: Option<&ServiceSpec>, seen: &Seen, can_pin: bool) {
    // A service that was applied without a pin gets one only when its replicas are replaced anyway.
    if stored.is_some_and(|stored| without_revisions(stored.clone()).task == spec.task) {
        return;
    }
    let current = match stored.and_then(ServiceSpec::local_pin) {
        Some((tag, id)) if tag == spec.task.image => Some(id),
        _ => None,
    };
    spec.set_local_image(reference(&spec.task.image, current, seen, can_pin));
}

/// What to store for a tag. `current` is the ID to which the service has pinned it so far.
fn reference(tag: &str, current: Option<&str>, seen: &Seen, can_pin: bool) -> String {
    let other = seen.ids.iter().find(|id| Some(id.as_str()) != current);
    match (other, current) {
        // The tag has not moved, or no node that responds has it.
        (None, Some(id)) => format!("{tag}@{id}"),
        (Some(id), _) if can_pin && seen.is_local(tag) => {
            // While the nodes disagree, repeated applies must not alternate between their images.
            format!("{tag}@{}", current.filter(|current| seen.ids.contains(*current)).unwrap_or(id))
        }
        _ => tag.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(ids: &[&str]) -> Seen {
        let mut seen = Seen::default();
        (seen.given, seen.ids) = (true, ids.iter().map(ToString::to_string).collect_set());
        seen
    }

    #[test]
    fn a_pin_changes_only_if_the_tag_has_moved() {
        for (ids, can_pin, expected) in [
            (&["2"][..], true, "web@2"),
            (&["2"], false, "web@2"),
            (&[], true, "web@2"),
            (&["1", "2"], true, "web@2"),
            (&["3"], true, "web@3"),
            (&["2", "3"], false, "web"),
        ] {
            assert_eq!(reference("web", Some("2"), &loaded(ids), can_pin), expected, "{ids:?}");
        }
    }

    #[test]
    fn a_service_of_an_earlier_release_is_pinned_with_its_next_update() {
        let (stored, mut spec) = (ServiceSpec::of_image("web", 1), ServiceSpec::of_image("web", 2));
        pin_service(&mut spec, Some(&stored), &loaded(&["1"]), true);
        assert_eq!(spec.task, stored.task);
        spec.task.tty = true;
        pin_service(&mut spec, Some(&stored), &loaded(&["1"]), true);
        assert_eq!(spec.local_pin(), Some(("web", "1")));
    }
}
