//! `apply` and `plan`.

mod addresses;
mod certificates;
mod commit;
mod data_nodes;
mod finished;
mod recreate;
pub(crate) mod review;
mod risks;
mod rollback;

use roster_client::{
    Client, ConnectOptions,
    apply::{Apply, request_plan},
    converge::Goal,
    force,
    images::Purpose,
    now,
    warnings::{self, Report},
};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
    screen,
};
use roster_model::{
    id::Version,
    report::{FilePlan, ServiceAction, ServicePlan, SlotAction, StackPlan},
};
use roster_views::plan::PlanView;

use self::{review::Review, rollback::Rollback};
use crate::{
    cli::{self, Plan, Reveal, Waiting},
    converge,
    project::{ownership::ApplyGuard, sources::Sources},
    render,
};

pub(crate) async fn plan(args: Plan, options: &ConnectOptions) -> Result<Outcome, Error> {
    // Load the file first, so that its errors are reported without a controller.
    let mut sources = Sources::from_arguments(&args.spec)?;
    let transport = roster_client::connected(options).await?;
    let mut client = roster_client::control_over(transport.clone());
    ApplyGuard::new(&sources.loaded, options).await.warn(&client).await?;
    sources.prepare(Purpose::Plan, false, &mut client, options).await?;
    let (wanted, loaded) = (sources.wanted(), &sources.loaded);
    let plan = request_plan(&mut client, &wanted, sources.prunes()).await?;
    warn(warnings::check(&transport, &loaded.stack, &plan, |_| true, Some(&loaded.directory)).await);
    plan.files.iter().filter_map(FilePlan::reversion_warning).for_each(|warning| notice::warn(&warning));
    match args.output.output.document(&PlanView::from(&redacted(&plan, args.spec.reveal))) {
        Some(document) => write_out(&document)?,
        None => write_out(&plan_text(&plan, args.spec.reveal))?,
    }
    Ok(if plan.changes_anything() { Outcome::Changes } else { Outcome::Done })
}

pub(crate) async fn apply(args: cli::Apply, options: &ConnectOptions) -> Result<Outcome, Error> {
    if args.dry_run {
        return plan(args.into_plan(), options).await;
    }
    let mut sources = Sources::from_arguments(&args.spec)?;
    let (mut guard, transport) =
        tokio::join!(ApplyGuard::new(&sources.loaded, options), roster_client::connected(options));
    let transport = transport?;
    let mut client = roster_client::control_over(transport.clone());
    if args.renew_anon_volumes && !args.quiet {
        notice::note(
            "an anonymous volume that was written to keeps its data: `rctl rm --volumes` deletes a stack's volumes",
        );
    }
    guard.confirm(&client).await?;
    let named = sources.selected().clone();
    let commit = commit::read(sources.loaded.directory.clone());
    let (commit, project) = tokio::join!(commit, sources.prepare(Purpose::Apply, args.quiet, &mut client, options));
    let project = project?;
    if args.no_recreate {
        let ending = recreate::skip_replaced(&mut sources, &args, &mut client).await?;
        if ending != Outcome::Done || sources.loaded.stack.services.is_empty() {
            return Ok(ending);
        }
    }
    let (wanted, loaded) = (sources.wanted(), &sources.loaded);
    let apply = Apply {
        prune: sources.prunes(),
        force: args.force,
        skip_snapshots: args.no_snapshot,
        commit,
        variables: sources.variables.clone(),
        ..Apply::new(&wanted)
    };
    let mut review = Review::new(&transport, (!args.quiet).then_some(args.spec.reveal)).guard(guard).check(loaded);
    review = review.confirmed_by(&args.sure);
    let (mut version, plan) = review.run(apply).await?;
    if args.force_recreate {
        version = recreate::restart_unchanged(&transport, &loaded.stack, &plan, args.quiet).await?.unwrap_or(version);
    }
    if !args.quiet {
        plan.services.iter().filter_map(open_connections_note).for_each(|note| notice::note(&note));
    }
    let waiting =
        Waiting { detach: args.waiting.detach && !args.wait, stops_at_stall: args.rollback_on_failure, ..args.waiting };
    let goal = Goal::of_plan(version, &plan);
    let services = goal.services.clone();
    let wait = async {
        match args.rollback_on_failure {
            true => rollback::wait_or_roll_back(&transport, goal, &plan, waiting, args.quiet).await,
            false => converged(&mut client, (version, plan.clone()), waiting, args.quiet).await,
        }
    };
    let ending = force::updates(args.force, services, options, wait).await?;
    // The nodes have pulled their images by now.
    warn(warnings::check_images(&transport, &loaded.stack, review.unchecked).await);
    if ending == Outcome::Done && !waiting.detach {
        project.check_late_writes().await?;
        data_nodes::note_differences(&client, &plan).await;
        certificates::wait_and_check(&client, &loaded.stack).await?;
        if !args.quiet {
            addresses::print(&client, &loaded.stack).await;
        }
        if args.prints_finished && !named.is_empty() {
            return finished::print_output(&mut client, &loaded.stack.name, &named).await;
        }
    }
    Ok(ending)
}

/// The proxy gets only new connections, so `x-balance` does nothing for the clients of a replica that keeps running.
fn open_connections_note(plan: &ServicePlan) -> Option<String> {
    let adds_balance = plan.fields.iter().any(|field| field.path == "x-balance" && field.after.is_some());
    let keeps_replica = plan.slots.iter().any(|slot| slot.action == SlotAction::Keep);
    let service = &plan.service;
    (adds_balance && keeps_replica).then(|| {
        format!(
            "`x-balance` applies to new connections, and open ones keep their replica of {service}. To move them, \
             reconnect the clients, or run `rctl restart {service}`"
        )
    })
}

pub(crate) fn plan_text(plan: &StackPlan, reveal: Reveal) -> String {
    screen::wrapped(&render::plan::plan(&redacted(plan, reveal), now()))
}

/// What an apply prints of its plan: only the changes on a terminal, and everything for a script.
fn applied_plan_text(plan: &StackPlan, reveal: Reveal) -> String {
    match screen::width() {
        Some(_) => screen::wrapped(&render::plan::changes(&redacted(plan, reveal), now())),
        None => plan_text(plan, reveal),
    }
}

fn redacted(plan: &StackPlan, reveal: Reveal) -> StackPlan {
    let mut plan = plan.clone();
    reveal.redact(&mut plan.services);
    plan
}

/// A rollback has no file, so only the controller's warnings apply.
pub(crate) fn warn_of_rollback(plan: &StackPlan) {
    for service in plan.services.iter().filter(|service| warnings::is_changed(service)) {
        warnings::planned(service).for_each(|warning| notice::print_warning(&warning));
    }
}

/// Returns the services that could not be checked.
fn warn(report: Report) -> Vec<ServicePlan> {
    report.warnings.iter().for_each(notice::print_warning);
    report.unchecked
}

/// Waits until the stack matches the plan.
pub(crate) async fn converged(
    client: &mut Client,
    (version, plan): (Version, StackPlan),
    waiting: Waiting,
    quiet: bool,
) -> Result<Outcome, Error> {
    if waiting.detach {
        if !quiet {
            converge::print_detached(version);
        }
        return Ok(Outcome::Done);
    }
    let goal = Goal::of_plan(version, &plan);
    let replaces =
        plan.services.iter().any(|service| service.action == ServiceAction::Update) || rollback::renames(&plan);
    match converge::wait(client, goal, waiting, quiet).await {
        Err(Error::NotConverged { summary, mut details }) if replaces => {
            if let Some(rollback) = Rollback::find(client, &plan).await {
                details.push('\n');
                details.push_str(&rollback.advice(client, &plan).await);
            }
            Err(Error::NotConverged { summary, details })
        }
        ending => ending,
    }
}
