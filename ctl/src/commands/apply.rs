//! `apply` and `plan`.

mod addresses;
mod first_starts;
mod rollback;
pub(super) mod sources;

use roster_client::{
    Client, ConnectOptions, Volumes,
    apply::{ApplyOptions, Wanted, apply_plan, request_plan, take_snapshots},
    converge::Goal,
    force,
    images::Purpose,
    warnings::{self, Report},
};
use roster_model::{
    id::Version,
    report::{ServiceAction, ServicePlan, SlotAction, StackPlan},
};
use roster_views::plan::PlanView;

use self::{rollback::Rollback, sources::Sources};
use super::{converge, now, ownership::ApplyGuard, write_out};
use crate::{
    cli::{Apply, Plan, Reveal, Waiting},
    error::{Error, Outcome},
    prompt,
    render::{self, notice, screen},
    terminal,
};

/// Maximum number of plans before rctl reports that the cluster keeps changing.
const MAX_PLANS: usize = 20;

pub(super) async fn plan(args: Plan, options: &ConnectOptions) -> Result<Outcome, Error> {
    // Load the file first, so that its errors are reported without a controller.
    let mut sources = Sources::from_arguments(&args.spec)?;
    let transport = roster_client::connected(options).await?;
    let mut client = roster_client::control_over(transport.clone());
    ApplyGuard::new(&sources.loaded).await.warn(&client).await?;
    sources.prepare(Purpose::Plan, false, &mut client, options).await?;
    let (wanted, loaded) = (sources.wanted(), &sources.loaded);
    let plan = request_plan(&mut client, &wanted, args.spec.prune).await?;
    warn(warnings::check(&transport, &loaded.stack, &plan, |_| true, Some(&loaded.directory)).await);
    match args.output.output.document(&PlanView::from(&plan)) {
        Some(document) => write_out(&document)?,
        None => write_out(&plan_text(&plan, args.spec.reveal))?,
    }
    Ok(if plan.changes_anything() { Outcome::Changes } else { Outcome::Done })
}

pub(super) async fn apply(args: Apply, options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut sources = Sources::from_arguments(&args.spec)?;
    let (mut guard, transport) = tokio::join!(ApplyGuard::new(&sources.loaded), roster_client::connected(options));
    let transport = transport?;
    let mut client = roster_client::control_over(transport.clone());
    if args.renew_anon_volumes && !args.quiet {
        notice::note(
            "an anonymous volume that was written to keeps its data: `rctl rm --volumes` deletes a stack's volumes",
        );
    }
    guard.confirm(&client).await?;
    sources.prepare(Purpose::Apply, args.quiet, &mut client, options).await?;
    let (wanted, loaded) = (sources.wanted(), &sources.loaded);
    let mut unchecked = None;
    let carried = plan_and_apply(
        &mut client,
        &wanted,
        ApplyOptions { prune: args.spec.prune, force: args.force },
        (!args.quiet).then_some(args.spec.reveal),
        (!args.no_snapshot).then(|| roster_client::volumes_over(transport.clone())),
        Some(guard),
        async |plan| {
            if unchecked.is_none() {
                let report =
                    warnings::check(&transport, &loaded.stack, plan, warnings::is_changed, Some(&loaded.directory));
                unchecked = Some(warn(report.await));
            }
        },
    );
    let (version, plan) = carried.await?;
    let waiting =
        Waiting { detach: args.waiting.detach && !args.wait, stops_at_stall: args.rollback_on_failure, ..args.waiting };
    let goal = Goal::of_plan(version, &plan);
    let services = goal.services.clone();
    let wait = async {
        match args.rollback_on_failure {
            true => rollback::wait_or_roll_back(&mut client, goal, &plan, waiting, args.quiet).await,
            false => converged(&mut client, (version, plan.clone()), waiting, args.quiet).await,
        }
    };
    let ending = force::updates(args.force, services, options, wait).await?;
    // The nodes have pulled their images by now.
    warn(warnings::check_images(&transport, &loaded.stack, unchecked.unwrap_or_default()).await);
    if ending == Outcome::Done && !waiting.detach {
        first_starts::warn_of_interrupted(&client, &plan).await;
        if !args.quiet {
            addresses::print(&client, &loaded.stack).await;
        }
    }
    Ok(ending)
}

pub(super) fn plan_text(plan: &StackPlan, reveal: Reveal) -> String {
    let mut plan = plan.clone();
    reveal.redact(&mut plan.services);
    screen::wrapped(&render::plan::plan(&plan, now()))
}

/// A rollback has no file, so only the controller's warnings apply.
pub(super) fn warn_of_rollback(plan: &StackPlan) {
    for service in plan.services.iter().filter(|service| warnings::is_changed(service)) {
        warnings::planned(service).for_each(|warning| notice::print_warning(&warning));
    }
}

/// Returns the services that could not be checked.
fn warn(report: Report) -> Vec<ServicePlan> {
    report.warnings.iter().for_each(notice::print_warning);
    report.unchecked
}

/// Plans and applies, and plans again if the stack changed in between. `look` sees each plan before it is printed.
/// Without `reveal`, nothing is printed. Without `snapshot_client`, no snapshots are taken first.
pub(super) async fn plan_and_apply(
    client: &mut Client,
    wanted: &Wanted,
    options: ApplyOptions,
    reveal: Option<Reveal>,
    mut snapshot_client: Option<Volumes>,
    mut guard: Option<ApplyGuard>,
    mut look: impl AsyncFnMut(&StackPlan),
) -> Result<(Version, StackPlan), Error> {
    let (mut tries, mut printed, mut is_confirmed) = (0, None, false);
    loop {
        tries += 1;
        let plan = request_plan(client, wanted, options.prune).await?;
        match &mut guard {
            Some(guard) => guard.confirm_after(client, look(&plan)).await?,
            None => look(&plan).await,
        }
        if matches!(wanted, Wanted::Earlier(_)) && tries == 1 {
            warn_of_rollback(&plan);
        }
        // Applying it would only add a revision, as after an automatic rollback.
        if matches!(wanted, Wanted::Earlier(_)) && !plan.changes_anything() {
            if reveal.is_some() {
                write_out(&format!("Nothing to do: stack {} already runs that revision.\n", plan.stack))?;
            }
            return Ok((plan.base, plan));
        }
        if let Some(text) = reveal.map(|reveal| plan_text(&plan, reveal))
            && printed.as_ref() != Some(&text)
        {
            if printed.is_some() {
                anstream::eprintln!("The cluster changed meanwhile; planning again.");
            }
            write_out(printed.insert(text))?;
        }
        if !is_confirmed {
            is_confirmed = confirm_stops(&plan)?;
        }
        if let Some(mut volumes) = snapshot_client.take_if(|_| plan.volumes_to_snapshot().next().is_some()) {
            let print = |text: &str| {
                if reveal.is_some() {
                    anstream::eprintln!("{text}");
                }
            };
            print("Taking a snapshot of the data first; --no-snapshot skips that.");
            take_snapshots(&mut volumes, &plan, |taken| print(&render::volumes::snapshot(taken))).await?;
        }
        let project = guard.as_ref().map(|guard| guard.project.clone());
        match apply_plan(client, wanted, options, plan.base, project).await.map_err(Error::from) {
            Ok(version) => return Ok((version, plan)),
            Err(Error::Stale(_)) if tries < MAX_PLANS => {}
            Err(error) => return Err(error),
        }
    }
}

/// Asks a terminal, and warns a script, if new constraints stop every replica of a service. Returns whether they do.
fn confirm_stops(plan: &StackPlan) -> Result<bool, Error> {
    let mut stopped = Vec::new();
    for ServicePlan { service, fields, slots, .. } in &plan.services {
        if fields.iter().any(|field| field.path.starts_with("deploy.placement.constraints"))
            && !slots.is_empty()
            && slots.iter().all(|slot| slot.action == SlotAction::Stop)
        {
            stopped.push(service.to_string());
        }
    }
    if stopped.is_empty() {
        return Ok(false);
    }
    let effect = format!("the new placement constraints stop every replica of {}", stopped.join(", "));
    if !terminal::is_attended() {
        notice::warn(&effect);
    } else if !prompt::is_confirmed(&format!("Continue, although {effect}?"))
        .map_err(|error| Error::io("cannot read the answer", error))?
    {
        return Err(Error::Usage("nothing was changed: correct `placement.constraints`, or label a node".to_owned()));
    }
    Ok(true)
}

/// Waits until the stack matches the plan.
pub(super) async fn converged(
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
            details.extend(Rollback::find(client, &plan).await.map(|rollback| format!("\n{}", rollback.advice(&plan))));
            Err(Error::NotConverged { summary, details })
        }
        ending => ending,
    }
}
