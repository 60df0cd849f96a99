//! Which services rebalancing may move, and whether it would.

use std::sync::Arc;

use roster_model::{
    id::Slot,
    node::Node,
    spec::{Mode, Mount, RestartCondition},
};

use super::Spread;
use crate::{
    plan::{
        locality::{
            placement::{self, is_schedulable},
            volumes,
        },
        replica::replacement,
    },
    state::{ClusterState, Service},
};

/// Whether moving replicas would spread the service more evenly, assuming that they may move and that they fit.
pub(crate) fn is_uneven(state: &ClusterState, service: &Service) -> bool {
    let runs = |node: &Node| placement::runs_image(service, service.task_spec(), node);
    let takes = |node: &Node| is_schedulable(node) && placement::allows(state, service, node) && runs(node);
    let several = service.replicas().is_some_and(|replicas| replicas > 1);
    several && Spread::of(state, service, |node| takes(node).then_some(())).next().is_some()
}

/// Why the service is never rebalanced, phrased to follow the service's name.
pub(crate) fn fixed(state: &ClusterState, service: &Service) -> Option<&'static str> {
    let spec = service.task_spec();
    let shares = |other: &&Arc<Service>| {
        let partner = other.spec.task.shares_with();
        other.id.stack == service.id.stack && partner.is_some_and(|name| *name == service.id.name)
    };
    let keeps_data = |mount: &Mount| match mount {
        Mount::Bind { .. } | Mount::Volume { name: None, .. } => true,
        Mount::Volume { .. } | Mount::Tmpfs { .. } | Mount::Sent { .. } => false,
    };
    let ends = service.spec.restart.condition != RestartCondition::Always
        || service.runs.is_some()
        || state.runs_to_completion(&service.id);
    let slot = Slot::Replica(1);
    if service.spec.mode == Mode::Global {
        Some("runs on every node")
    } else if !service.is_applied() || ends {
        Some("runs to completion, and a move would start it again")
    } else if spec.singleton {
        Some("is a singleton")
    } else if spec.shares_with().is_some() || state.services.values().any(|other| shares(&other)) {
        Some("shares namespaces with another service")
    } else if replacement::is_alone(spec) {
        Some("has a static IP address")
    } else if service.has_image_volumes
        || spec.mounts.iter().any(keeps_data)
        || !volumes::pins(state, service, spec, &slot).is_empty()
    {
        Some("keeps data on its nodes, in volumes or in host directories")
    } else if replacement::writes_shared_data(spec) {
        Some("writes to a volume, and a move would run two containers of a replica on it")
    } else {
        None
    }
}
