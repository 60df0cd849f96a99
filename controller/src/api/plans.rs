//! Dry runs of an apply, and explanations of task placement.

use std::{collections::BTreeMap, sync::Arc};

use roster_controller_core::{
    plan::{choice_of_slots, choices, dry_run},
    state::{
        ClusterState,
        command::{Findings, Refusal},
    },
};
use roster_model::{choice::Choice, spec::StackSpec};
use roster_proto::wire;
use tonic::Status;

use super::{Api, filter::Selection};
use crate::status::refused;

impl Api {
    /// Runs on a blocking thread: planning a large stack takes many rounds.
    pub(super) async fn plan_of(
        &self,
        state: Arc<ClusterState>,
        stack: StackSpec,
        prune: bool,
        found: Findings,
        with_choices: bool,
    ) -> Result<wire::PlanResponse, Status> {
        let now = self.cluster.now();
        let planned = tokio::task::spawn_blocking(move || {
            let (plan, after) = dry_run(&state, &stack, prune, found, now)?;
            let choices = if with_choices { choice_of_slots(&after, &stack.name) } else { BTreeMap::new() };
            Ok::<_, Refusal>((plan, choices))
        });
        let planned = planned.await.map_err(|error| Status::internal(format!("planning failed: {error}")))?;
        let (plan, choices) = planned.map_err(refused)?;
        Ok(wire::PlanResponse { plan: Some(plan.into()), choices: to_wire(choices), knows_probes: true })
    }
}

/// Runs on a blocking thread: each task is scored against every node.
pub(super) async fn choices_of(
    state: Arc<ClusterState>,
    selection: Selection,
) -> Result<wire::ChoicesResponse, Status> {
    let chosen = tokio::task::spawn_blocking(move || {
        let services = state.services.keys().filter(|id| selection.has_service(id));
        let tasks = services.flat_map(|id| state.tasks_of(id)).filter(|task| selection.has_task(task));
        choices(&state, tasks)
    });
    let chosen = chosen.await.map_err(|error| Status::internal(format!("scoring the nodes failed: {error}")))?;
    Ok(wire::ChoicesResponse { choices: to_wire(chosen) })
}

fn to_wire<K: ToString>(choices: BTreeMap<K, Choice>) -> BTreeMap<String, wire::Choice> {
    choices.into_iter().map(|(key, choice)| (key.to_string(), choice.into())).collect()
}
