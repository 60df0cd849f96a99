//! `--force-recreate`.

use roster_client::{Containers, Transport};
use roster_ctl_common::{error::Error, output::write_out};
use roster_model::{
    id::Version,
    report::{ServicePlan, SlotAction, StackPlan},
    spec::StackSpec,
};
use roster_proto::wire;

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
