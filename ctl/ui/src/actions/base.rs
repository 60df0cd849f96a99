//! Decides whether a confirmed plan still holds, by a digest of what the user has agreed to.
//!
//! The digest covers the services and volumes that an action affects, and each change that a user has made to their
//! stacks. It omits replicas, because an autoscaler or a crash loop changes those all the time.

use std::collections::BTreeSet;

use prost::Message;
use roster_client::{
    all,
    apply::{Observer, StackSource},
};
use roster_model::{
    id::ServiceId,
    report::{ServicePlan, ServiceView, StackPlan},
};
use roster_proto::wire;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::{
    app::App,
    error::{Error, Result},
};

/// `replica` is the target of a fault, as `STACK/SERVICE.SLOT`. A fault has no plan, but affects that service.
pub(super) async fn for_services(app: &App, planned: &[ServicePlan], replica: Option<&str>) -> Result<String> {
    let request = wire::ListServicesRequest { filter: None, containers: true };
    let views: Vec<ServiceView> = all(roster_client::services(&app.control(), request).await?.services)?;
    let mut affected = BTreeSet::from_iter(planned.iter().map(|plan| &plan.service));
    let has_replica = |id: &&ServiceId| replica.is_some_and(|replica| replica.starts_with(&format!("{id}.")));
    affected.extend(views.iter().map(|view| &view.id).filter(has_replica));
    let stacks = BTreeSet::from_iter(affected.iter().map(|id| &id.stack));
    let mut digest = Sha256::new();
    for plan in planned {
        digest.update(json!([plan.service, Vec::from_iter(plan.volumes.iter().map(|pin| &pin.volume))]).to_string());
    }
    for view in &views {
        let is_applied = view.one_off.is_none() && view.container.is_none();
        if affected.contains(&view.id) || is_applied && stacks.contains(&view.id.stack) {
            // `version` also counts an autoscaler's changes.
            let version = if view.spec.autoscale.is_some() { view.spec_version } else { view.version };
            digest.update(json!([view.id, version, view.stopped]).to_string());
        }
    }
    Ok(hex::encode(digest.finalize()))
}

/// Includes the spec, because the same text gives another one once a tag has moved or an env file has changed.
pub(super) async fn for_apply(app: &App, wanted: &StackSource, plan: &StackPlan) -> Result<String> {
    let mut digest = Sha256::new_with_prefix(for_services(app, &plan.services, None).await?);
    digest.update(json!([plan.networks, plan.files]).to_string());
    digest.update(match wanted {
        StackSource::File(stack) | StackSource::Services(stack, _) => stack.encode_to_vec(),
        StackSource::Earlier(earlier) => earlier.encode_to_vec(),
    });
    Ok(hex::encode(digest.finalize()))
}

/// The digest of the plan that the user has confirmed.
pub(super) struct Confirmation<'a> {
    pub(super) app: &'a App,
    pub(super) base: &'a str,
}

impl Confirmation<'_> {
    pub(super) fn check(&self, current: &str) -> Result<()> {
        if self.base == current {
            return Ok(());
        }
        Err(tonic::Status::aborted("The plan has changed since it was shown. Check it again.").into())
    }
}

impl Observer for Confirmation<'_> {
    type Error = Error;

    async fn review(&mut self, wanted: &StackSource, plan: &StackPlan) -> Result<()> {
        self.check(&for_apply(self.app, wanted, plan).await?)
    }
}
