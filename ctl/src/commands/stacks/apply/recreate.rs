//! `--force-recreate` and `--no-recreate`.

use roster_client::{Client, Containers, Transport, apply::request_plan};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
};
use roster_model::{
    id::Version,
    report::{ServicePlan, SlotAction, StackPlan},
    spec::StackSpec,
};
use roster_proto::wire;

use crate::{
    cli::{Apply, Scale, Waiting},
    commands::stacks::scale,
    project::sources::Sources,
};

/// Deselects the services whose replicas the file would replace, and scales those of them that `--scale` names.
pub(super) async fn skip_replaced(sources: &mut Sources, args: &Apply, client: &mut Client) -> Result<Outcome, Error> {
    let plan = request_plan(client, &sources.wanted(), false).await?;
    let replaces = |planned: &&ServicePlan| planned.slots.iter().any(|slot| slot.action == SlotAction::Replace);
    let mut replicas = Vec::new();
    for ServicePlan { service, .. } in plan.services.iter().filter(replaces) {
        notice::note(&format!("{service} differs from the file, but --no-recreate leaves it as it is deployed"));
        replicas.extend(sources.scaled.get(&service.name).map(|count| (service.to_string(), *count)));
        sources.deselect(&service.name);
    }
    if replicas.is_empty() {
        return Ok(Outcome::Done);
    }
    let waiting = Waiting { detach: args.waiting.detach && !args.wait, ..args.waiting };
    scale::run(Scale { replicas, waiting, quiet: args.quiet }, client).await
}

/// Restarts those services of `stack` whose replicas the applied plan has kept. Returns the restart's version, if any.
pub(super) async fn restart_unchanged(
    transport: &Transport,
    stack: &StackSpec,
    plan: &StackPlan,
    quiet: bool,
) -> Result<Option<Version>, Error> {
    let is_kept = |planned: &&ServicePlan| {
        let has_action = |action| planned.slots.iter().any(|slot| slot.action == action);
        // A restart would run a scheduled job before its time.
        let is_unscheduled = stack.services.get(&planned.service.name).is_some_and(|spec| spec.schedule.is_none());
        is_unscheduled && has_action(SlotAction::Keep) && !has_action(SlotAction::Replace)
    };
    let targets: Vec<String> =
        plan.services.iter().filter(is_kept).map(|planned| planned.service.to_string()).collect();
    if targets.is_empty() {
        return Ok(None);
    }
    if !quiet {
        write_out(&format!("Recreating {}\n", targets.join(", ")))?;
    }
    let restarted = Containers::new(transport.clone()).restart(wire::RestartRequest { targets }).await?;
    Ok(Some(Version(restarted.into_inner().version)))
}
