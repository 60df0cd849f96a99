//! Asks nodes and registries for what a plan's warnings about data depend on. A missing response never fails the plan.

use std::collections::BTreeSet;

use roster_controller_core::state::{ClusterState, CopyReason};
use roster_controller_planner::Inspection;
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, VolumeName},
    spec::StackSpec,
};

use super::Api;
use crate::{images::declarations, volumes::api as volumes};

pub(super) async fn inspect(api: &Api, state: &ClusterState, stack: &StackSpec) -> Inspection {
    let mut images: BTreeSet<&String> = BTreeSet::new();
    for (name, new) in &stack.services {
        if let Some(old) = state.services.get(&ServiceId::new(stack.name.clone(), name.clone()))
            && (old.has_anonymous_volumes() || old.spec.task.has_writable_data())
            && (old.spec.task.image != new.task.image || old.spec.task.mounts != new.task.mounts)
        {
            images.extend([&old.spec.task.image, &new.task.image]);
        }
    }
    let (declarations, anonymous_volumes) =
        tokio::join!(declarations::find(&api.broker, state, &images, |_| true), anonymous_volumes(api, state, stack));
    let image_volumes = declarations.into_iter().map(|(image, it)| (image, Vec::from_iter(it.volumes))).collect_map();
    Inspection { image_volumes, anonymous_volumes }
}

async fn anonymous_volumes(api: &Api, state: &ClusterState, stack: &StackSpec) -> BTreeSet<VolumeName> {
    let mut names = BTreeSet::new();
    for copy in state.volume_copies.values().filter(|copy| copy.reason == CopyReason::Found) {
        if copy.of.possible_owners().any(|id| id.stack == stack.name) && state.is_unplaced(&copy.of) {
            names.insert(copy.of.clone());
        }
    }
    if names.is_empty() {
        return names;
    }
    let found = volumes::on_nodes(&api.broker, state, &Vec::from_iter(names), false).await;
    found.into_iter().map(|volume| volume.name).collect_set()
}
