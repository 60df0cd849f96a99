//! Has nodes prepare the replacements that the planner waits for, and records their responses.
//!
//! A download continues as long as its spec exists, even if the planner turns to another node meanwhile. A failure is
//! retried for as long as the planner asks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use roster_controller_core::state::{
    ClusterState,
    command::Command,
    preparation::{Preparation, PreparationFailure},
};
use roster_model::{assignment::Assignment, cause::Cause, id::NodeId};
use roster_proto::wire::{self, request::Request};
use roster_util::error::chain;
use tokio::sync::watch;

use crate::{
    cluster::{Cluster, leadership::Stopped},
    nodes::broker::{Broker, NodeRequestError, Part},
};

/// The delay after the first failure, which doubles up to the maximum.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Carries out the preparations of the latest plan, until the reconciler stops.
pub(super) async fn run(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    mut needed: watch::Receiver<BTreeSet<Preparation>>,
) -> Result<(), Stopped> {
    let (mut running, mut active) = (FuturesUnordered::new(), BTreeSet::new());
    let mut delays: BTreeMap<Preparation, Duration> = BTreeMap::new();
    loop {
        let current = needed.borrow_and_update().clone();
        delays.retain(|preparation, _| current.contains(preparation) || active.contains(preparation));
        let state = cluster.read();
        // The plan may be older than the last response.
        for preparation in current.into_iter().filter(|preparation| !state.is_prepared(preparation)) {
            if !active.contains(&preparation)
                && let Some(assignment) = state.assignment_to_prepare(&preparation)
            {
                let delay = delays
                    .entry(preparation.clone())
                    .and_modify(|delay| *delay = MAX_RETRY_DELAY.min(*delay * 2))
                    .or_insert(RETRY_DELAY);
                active.insert(preparation.clone());
                running.push(attempt(cluster, broker, preparation, assignment, *delay));
            }
        }
        drop(state);
        tokio::select! {
            changed = needed.changed() => changed.map_err(|_| Stopped)?,
            Some(preparation) = running.next() => {
                active.remove(&preparation);
            }
        }
    }
}

/// After a failure, returns only when the next attempt is due.
async fn attempt(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    preparation: Preparation,
    assignment: Assignment,
    delay: Duration,
) -> Preparation {
    let mut states = cluster.watch();
    let is_obsolete = |state: &Arc<ClusterState>| {
        state.services.get(&preparation.service).is_none_or(|service| !service.specs.contains_key(&preparation.version))
    };
    let response = tokio::select! {
        response = request_preparation(broker, &preparation.node, assignment) => Some(response),
        _ = states.wait_for(is_obsolete) => None,
    };
    if let Some(response) = response {
        let failure = response.unwrap_or_else(|error| Some(request_failure(&error)));
        if let Err(error) = cluster.change(Command::NotePreparation { preparation: preparation.clone(), failure }).await
        {
            tracing::warn!(service = %preparation.service, error = chain(&error), "cannot record a preparation");
        }
    }
    if !cluster.read().is_prepared(&preparation) {
        tokio::time::sleep(delay).await;
    }
    preparation
}

fn request_failure(error: &NodeRequestError) -> PreparationFailure {
    let cause = Cause::StartFailed { step: "ask its node".to_owned(), error: error.to_string() };
    PreparationFailure { cause, is_transient: true }
}

async fn request_preparation(
    broker: &Arc<Broker>,
    node: &NodeId,
    assignment: Assignment,
) -> Result<Option<PreparationFailure>, NodeRequestError> {
    let mut parts = broker.request(node, Request::Prepare(Box::new(assignment.into()))).await?;
    // Read the response to its end: dropping it earlier cancels the request.
    let (Some(Part::Preparation(response)), None) = (parts.next().await.transpose()?, parts.next().await.transpose()?)
    else {
        return Err(NodeRequestError::Lost(node.clone()));
    };
    let cause = response.failure.map(Cause::try_from).transpose().map_err(|error| NodeRequestError::Failed {
        node: node.clone(),
        kind: wire::failure::Kind::Invalid,
        message: error.to_string(),
    })?;
    Ok(cause.map(|cause| PreparationFailure { cause, is_transient: response.is_transient }))
}
