//! The networks, secrets and configs that a plan creates, changes or removes.

use std::collections::{BTreeMap, BTreeSet};

use roster_controller_core::state::ClusterState;
use roster_model::{
    collect::CollectBTree,
    id::{NetworkName, StackName},
    report::{FilePlan, NetworkPlan, ServiceAction},
    spec::NetworkSpec,
    to_compose,
};

/// The stack's networks that are created or changed.
pub(crate) fn networks(before: &ClusterState, after: &ClusterState, stack: &StackName) -> Vec<NetworkPlan> {
    let spec = |state: &ClusterState, name: &NetworkName| state.networks.get(name).map(|network| network.spec.clone());
    let own = after.networks.values().filter(|network| network.stack.as_ref() == Some(stack));
    own.filter_map(|network| network_plan(&network.name, spec(before, &network.name).as_ref(), Some(&network.spec)))
        .collect()
}

/// The differences between a stack's networks in two revisions.
pub fn network_differences(
    was: &BTreeMap<NetworkName, NetworkSpec>,
    is: &BTreeMap<NetworkName, NetworkSpec>,
) -> Vec<NetworkPlan> {
    let names: BTreeSet<&NetworkName> = was.keys().chain(is.keys()).collect_set();
    names.into_iter().filter_map(|name| network_plan(name, was.get(name), is.get(name))).collect()
}

fn network_plan(name: &NetworkName, was: Option<&NetworkSpec>, is: Option<&NetworkSpec>) -> Option<NetworkPlan> {
    let action = match (was, is) {
        (None, _) => ServiceAction::Create,
        (Some(_), None) => ServiceAction::Remove,
        (Some(was), Some(is)) if was == is => return None,
        (Some(_), Some(_)) => ServiceAction::Update,
    };
    let fields = to_compose::network_changes(was, is);
    Some(NetworkPlan { network: name.clone(), action, fields })
}

/// The stack's own secrets and configs that are created, updated or removed.
pub(crate) fn files(before: &ClusterState, after: &ClusterState, stack: &StackName) -> Vec<FilePlan> {
    let own = |state: &ClusterState| {
        let own = state.files.values().filter(|file| file.stack.as_ref() == Some(stack));
        own.map(|file| (file.id.clone(), file.revision.clone())).collect_map()
    };
    let (mut was, is) = (own(before), own(after));
    let mut plans = Vec::new();
    for (file, revision) in is {
        match was.remove(&file) {
            None => plans.push(FilePlan { file, action: ServiceAction::Create }),
            Some(old) if old != revision => plans.push(FilePlan { file, action: ServiceAction::Update }),
            Some(_) => {}
        }
    }
    plans.extend(was.into_keys().map(|file| FilePlan { file, action: ServiceAction::Remove }));
    plans
}
