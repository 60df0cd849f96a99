//! Returns to what worked before a failed apply, or says how to.
//!
//! There are two ways back. A *revision* is the stack as one apply has left it, and `rctl rollback` applies an earlier
//! one again. `rctl rollout undo` instead returns each service to its previous version.
//!
//! For example, revision 4 works, and `web` does not come up with revision 5. If revision 5 has changed only the image,
//! the way back is revision 4. If it has changed the content of a secret, it is the undo, because revision 4 would run
//! with the new content.

use roster_client::{
    Client, Transport, all,
    apply::{Apply, StackSource, changes_file, request_plan},
    converge::Goal,
};
use roster_ctl_common::{
    error::{Error, Outcome},
    screen, service_list,
};
use roster_model::{
    report::{FilePlan, Revision, ServiceAction, ServicePlan, SlotAction, StackPlan},
    spec::{FileId, FileKind, RestartCondition},
};
use roster_proto::wire::{self, change_rollout_request::Action};

use super::review::Review;
use crate::{
    cli::{Confirm, Reveal, Waiting},
    commands::stacks::rollout,
    converge, render,
};

/// The statuses of a change that conflicts with another service.
const CONFLICTS: [tonic::Code; 2] = [tonic::Code::AlreadyExists, tonic::Code::FailedPrecondition];

/// How to get back to what worked.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rollback {
    /// Apply revision `number` again. `prunes` is set if that needs `--prune`: services were renamed since, or a new
    /// one has taken a URL or a port.
    Revision { number: u32, prunes: bool },
    /// Revisions do not have the earlier content of this secret, but the services' last versions do.
    Undo(FileId),
}

impl Rollback {
    /// The rollback after the stack's latest revision has failed. `None` if none is known to help.
    pub(super) async fn find(client: &mut Client, plan: &StackPlan) -> Option<Self> {
        let response = client.revisions(wire::RevisionsRequest { stack: plan.stack.to_string() }).await.ok()?;
        let revisions: Vec<Revision> = all(response.into_inner().revisions).ok()?;
        let (latest, earlier) = revisions.split_last()?;
        // The failed revision is itself a rollback, which may have been meant to undo a database migration. Returning
        // to the revision before it would run that migration again.
        if latest.again.is_some() && has_snapshots(plan) {
            return None;
        }
        // If the user repeats a failed apply, its plan has no changes. The changed secrets are then found by comparing
        // the stack with the previous revision.
        let is_new = changes_file(plan);
        let files = if is_new { plan.files.clone() } else { changes_since(client, earlier.last()?).await?.files };
        let is_changed_secret =
            |file: &&FilePlan| file.file.kind == FileKind::Secret && file.action == ServiceAction::Update;
        if let Some(secret) = files.iter().find(is_changed_secret)
            && (is_new || !latest.never_up.is_empty())
        {
            return Some(Self::Undo(secret.file.clone()));
        }
        let target = earlier.iter().find(|revision| revision.is_rollback_target)?;
        // A rollback cannot help if every service that did not come up has also failed with the target revision.
        if !latest.rolled_back && latest.never_up.iter().all(|service| target.never_up.contains(service)) {
            return None;
        }
        let is_renamed = changes_since(client, target).await.is_some_and(|changes| renames(&changes));
        let prunes = is_renamed || needs_prune(client, target).await;
        Some(Self::Revision { number: target.number, prunes })
    }

    /// The commands that the user can run to perform this rollback.
    pub(super) async fn advice(&self, client: &Client, plan: &StackPlan) -> String {
        let stack = &plan.stack;
        match self {
            Self::Revision { number, prunes } => {
                let command = format!("rctl rollback {}{stack} {number}", if *prunes { "--prune " } else { "" });
                if has_snapshots(plan) && may_have_migrated(client, plan).await {
                    format!("To roll back: {command}\nTo undo a migration too: {command} --data")
                } else {
                    format!("To roll back: {command}")
                }
            }
            Self::Undo(secret) => {
                format!("To roll back, with the earlier content of {secret}: rctl rollout undo {stack}")
            }
        }
    }
}

fn has_snapshots(plan: &StackPlan) -> bool {
    plan.volumes_to_snapshot().next().is_some()
}

/// Whether the failed apply may have changed the stack's data, as a database migration does. That is assumed if it has
/// started a service that has a volume with snapshots, may be meant to run once, or has come up.
async fn may_have_migrated(client: &Client, plan: &StackPlan) -> bool {
    let Ok(views) = service_list::listed(client, false).await else { return true };
    let starts_replicas = |service: &&ServicePlan| {
        service.slots.iter().any(|slot| matches!(slot.action, SlotAction::Start | SlotAction::Replace))
    };
    for service in plan.services.iter().filter(starts_replicas) {
        let Some(view) = views.iter().find(|view| view.id == service.service) else { continue };
        let has_data =
            plan.volumes_to_snapshot().any(|(name, _)| service.volumes.iter().any(|pin| pin.volume == *name));
        let may_run_once =
            view.spec.is_job() || view.spec.restart.condition != RestartCondition::Always || view.finished > 0;
        if has_data || may_run_once || view.converged {
            return true;
        }
    }
    false
}

/// Whether the plan replaces services by others, which only a rollback with `--prune` undoes.
pub(super) fn renames(plan: &StackPlan) -> bool {
    [ServiceAction::Create, ServiceAction::Remove]
        .iter()
        .all(|action| plan.services.iter().any(|service| service.action == *action))
}

/// Whether the controller refuses `target` for a conflict with a newer service, and accepts it with `--prune`.
async fn needs_prune(client: &mut Client, target: &Revision) -> bool {
    let wanted = StackSource::Earlier(wire::EarlierStack {
        stack: target.stack.to_string(),
        revision: target.number,
        with_data: false,
    });
    let is_refused =
        |error| matches!(error, roster_client::Error::Status(status) if CONFLICTS.contains(&status.code()));
    request_plan(client, &wanted, false).await.is_err_and(is_refused)
        && request_plan(client, &wanted, true).await.is_ok()
}

async fn changes_since(client: &mut Client, since: &Revision) -> Option<StackPlan> {
    let request = wire::CompareRevisionsRequest { stack: since.stack.to_string(), before: since.number, after: 0 };
    StackPlan::try_from(client.compare_revisions(request).await.ok()?.into_inner().changes?).ok()
}

/// Waits for an apply. If that fails, rolls the stack back, and fails too.
pub(super) async fn wait_or_roll_back(
    transport: &Transport,
    goal: Goal,
    plan: &StackPlan,
    waiting: Waiting,
    quiet: bool,
) -> Result<Outcome, Error> {
    let client = &mut roster_client::control_over(transport.clone());
    let failure = match converge::wait(client, goal, waiting, quiet).await {
        Err(failure @ (Error::NotConverged { .. } | Error::RolledBack(_))) => failure,
        ending => return ending,
    };
    anstream::eprintln!("{}", screen::wrapped(&render::error(&failure)));
    let stack = &plan.stack;
    let rollback = Rollback::find(client, plan).await;
    let prunes = matches!(rollback, Some(Rollback::Revision { prunes: true, .. }));
    let (goal, mut result) = match rollback {
        None => {
            return Err(Error::Missed(format!(
                "stack {stack} was not rolled back: no earlier revision is known to work better"
            )));
        }
        // The controller has already returned the failed services to their previous versions.
        Some(Rollback::Undo(_)) if matches!(failure, Error::RolledBack(_)) => {
            return Err(Error::RolledBack(format!("the update of stack {stack} was rolled back")));
        }
        Some(Rollback::Undo(_)) => {
            let (version, services) = rollout::change(client, &format!("{stack}/"), Action::Undo).await?;
            (Goal::of_services(version, services), "its earlier secrets and services".to_owned())
        }
        Some(Rollback::Revision { number: revision, .. }) => {
            let wanted =
                StackSource::Earlier(wire::EarlierStack { stack: stack.to_string(), revision, with_data: false });
            // Only a limited number of snapshots is kept, so one of the failed revision's data could displace the one
            // from before that revision.
            let apply = Apply { prune: prunes, skip_snapshots: true, ..Apply::new(&wanted) };
            // The user is not asked, because the rollback prunes only services that its target does not have.
            let mut review =
                Review::new(transport, (!quiet).then(Reveal::default)).confirmed_by(&Confirm { yes: true });
            let (version, mut plan) = review.run(apply).await?;
            plan.services.retain(|service| service.action != ServiceAction::NotInFile);
            (Goal::of_plan(version, &plan), format!("revision {revision}"))
        }
    };
    for added in plan.services.iter().filter(|service| service.action == ServiceAction::Create && !prunes) {
        result += &format!("\n  {0} is new, and stays; `rctl rm {0}` removes it", added.service);
    }
    match converge::wait(client, goal, waiting, quiet).await? {
        Outcome::Done => {
            Err(Error::RolledBack(format!("the apply failed, so stack {stack} was rolled back to {result}")))
        }
        interrupted => Ok(interrupted),
    }
}
