//! Plans and applies a stack.

use std::collections::BTreeSet;

use roster_model::{
    id::Version,
    report::{ServiceAction, ServicePlan, StackPlan},
};
use roster_proto::wire;

use crate::{Client, Error, Volumes};

/// What is to be applied.
#[derive(Debug)]
pub enum Wanted {
    File(wire::StackSpec),
    /// Only these services of the file.
    Services(wire::StackSpec, Vec<String>),
    /// An earlier revision of the stack.
    Earlier(wire::EarlierStack),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ApplyOptions {
    /// Removes the services that are not in the file.
    pub prune: bool,
    /// The new versions need not listen where the earlier ones did.
    pub force: bool,
}

impl Wanted {
    fn services(&self) -> Vec<String> {
        if let Self::Services(_, names) = self { names.clone() } else { Vec::new() }
    }

    fn parts(&self) -> (Option<wire::StackSpec>, Option<wire::EarlierStack>) {
        match self {
            Self::File(stack) | Self::Services(stack, _) => (Some(stack.clone()), None),
            Self::Earlier(earlier) => (None, Some(earlier.clone())),
        }
    }
}

pub async fn request_plan(client: &mut Client, wanted: &Wanted, prune: bool) -> Result<StackPlan, Error> {
    let (stack, earlier) = wanted.parts();
    let request = wire::PlanRequest { stack, prune, earlier, services: wanted.services(), ..Default::default() };
    let response = client.plan(request).await?.into_inner();
    if matches!(wanted, Wanted::File(stack) if has_probes(stack)) && !response.knows_probes {
        let message = "the controller runs an earlier release, which does not know `x-http`, `x-tcp`, `x-grpc`, \
                       `x-readiness`, `post_start` and `pre_stop`: upgrade the controllers first";
        return Err(tonic::Status::failed_precondition(message).into());
    }
    if let Wanted::File(stack) | Wanted::Services(stack, _) = wanted
        && stack.volumes.values().any(|volume| volume.snapshots.is_some())
        && !response.knows_snapshots
    {
        let message = "the controller runs an earlier release, which does not know `x-snapshots`: upgrade it first";
        return Err(tonic::Status::failed_precondition(message).into());
    }
    let mut plan: StackPlan = response.plan.unwrap_or_default().try_into()?;
    if matches!(wanted, Wanted::Services(..)) {
        if !response.knows_services {
            let message = "the controller runs an earlier release, which applies only whole files: upgrade it first";
            return Err(tonic::Status::failed_precondition(message).into());
        }
        plan.services.retain(|service| service.action != ServiceAction::NotInFile);
    }
    if let Wanted::File(stack) = wanted {
        protect_disabled_services(&mut plan, &stack.disabled_services, prune)?;
    }
    Ok(plan)
}

/// While a controller runs an earlier release, the services of inactive profiles are planned as absent from the file.
fn protect_disabled_services(plan: &mut StackPlan, disabled: &[String], prune: bool) -> Result<(), Error> {
    let is_disabled = |service: &ServicePlan| disabled.iter().any(|name| name == service.service.name.as_str());
    if let Some(pruned) = plan.services.iter().find(|service| prune && is_disabled(service)) {
        let message = format!(
            "a controller runs an earlier release, which would prune {} because its profile is not active: activate \
             the profile, or upgrade the controllers first",
            pruned.service
        );
        return Err(tonic::Status::failed_precondition(message).into());
    }
    plan.services.retain(|service| !is_disabled(service));
    Ok(())
}

/// The plan of the stack after `PutService`.
pub async fn plan_service(client: &mut Client, put: wire::PutServiceRequest) -> Result<StackPlan, Error> {
    let response = client.plan(wire::PlanRequest { service: Some(put), ..Default::default() }).await?;
    Ok(response.into_inner().plan.unwrap_or_default().try_into()?)
}

fn has_probes(stack: &wire::StackSpec) -> bool {
    stack.services.values().filter_map(|service| service.task.as_ref()).any(|task| {
        let has_network_probe = task.healthcheck.as_ref().is_some_and(|check| check.network.is_some());
        has_network_probe || task.readiness.is_some() || !task.post_start.is_empty() || !task.pre_stop.is_empty()
    })
}

/// Takes the snapshots that `rctl rollback --data` returns to, and reports each to `on_taken`.
pub async fn take_snapshots(
    client: &mut Volumes,
    plan: &StackPlan,
    mut on_taken: impl FnMut(&wire::SnapshotResponse),
) -> Result<(), Error> {
    let mut volumes: Vec<_> = plan.volumes_to_snapshot().collect();
    // The shortest pause of a group applies to all its volumes.
    volumes.sort_by_key(|(_, policy)| policy.max_pause);
    let mut covered = BTreeSet::new();
    for (volume, policy) in volumes {
        if covered.contains(volume.as_str()) {
            continue;
        }
        let max_pause_ms = u64::try_from(policy.max_pause.as_millis()).ok();
        let request = wire::SnapshotRequest {
            volume: volume.to_string(),
            label: None,
            stack: Some(plan.stack.to_string()),
            max_pause_ms,
        };
        let taken = client.snapshot(request).await.map_err(|status| {
            let advice = "Nothing was applied. With --no-snapshot, rctl continues without a snapshot.";
            tonic::Status::new(status.code(), format!("{}\n{advice}", status.message()))
        })?;
        on_taken(taken.get_ref());
        covered.extend(taken.into_inner().snapshots.into_keys());
    }
    Ok(())
}

/// Applies the stack as planned. Fails with `ABORTED` if the stack has changed since the plan's `base`; plan again
/// then.
pub async fn apply_plan(
    client: &mut Client,
    wanted: &Wanted,
    ApplyOptions { prune, force }: ApplyOptions,
    base: Version,
    project: Option<String>,
) -> Result<Version, Error> {
    let (stack, earlier) = wanted.parts();
    let request = wire::ApplyRequest {
        stack,
        prune,
        force,
        base: Some(base.into()),
        project,
        earlier,
        services: wanted.services(),
    };
    Ok(Version(client.apply(request).await?.into_inner().version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_controller_may_not_prune_a_disabled_service() {
        let action = wire::service_plan::Action::Remove.into();
        let services = vec![wire::ServicePlan { service: "shop/debug".into(), action, ..Default::default() }];
        let mut plan =
            StackPlan::try_from(wire::StackPlan { stack: "shop".into(), services, ..Default::default() }).unwrap();
        assert!(protect_disabled_services(&mut plan, &["other".into()], true).is_ok());
        assert!(protect_disabled_services(&mut plan, &["debug".into()], true).is_err());
        protect_disabled_services(&mut plan, &["debug".into()], false).unwrap();
        assert!(plan.services.is_empty());
    }
}
