//! `apply` and `plan`.

use roster_client::{
    Client, ConnectOptions, all,
    apply::{Wanted, apply_plan, request_plan},
    converge::Goal,
    force,
    images::{self, Purpose},
    warnings::{self, Report},
};
use roster_compose::{Loaded, Options};
use roster_model::{
    id::Version,
    report::{ServiceAction, ServicePlan, StackPlan},
};
use roster_proto::wire;
use roster_views::plan::PlanView;

use super::{
    build::{self, Choices},
    converge, now,
    sent_files::{SentFiles, exclude_data},
    write_out,
};
use crate::{
    cli::{Apply, Plan, SpecFile, Waiting},
    error::{Error, Outcome},
    registry::find_login,
    render::{self, notice},
};

/// Maximum number of plans before rctl reports that the cluster keeps changing.
const MAX_PLANS: usize = 20;

fn load(args: &SpecFile) -> Result<Loaded, Error> {
    let options = Options { send_files: args.send_files, ..args.files.options() };
    let loaded = roster_compose::load(&args.files.paths(), &options)?;
    super::warn(&loaded.warnings);
    Ok(loaded)
}

async fn pack_files(
    loaded: &mut Loaded,
    quiet: bool,
    client: &Client,
    options: &ConnectOptions,
) -> Result<SentFiles, Error> {
    exclude_data(loaded, client, options).await?;
    let mut sent = SentFiles::default();
    sent.pack(loaded)?;
    sent.report(loaded, quiet);
    Ok(sent)
}

pub(super) async fn plan(args: Plan, options: &ConnectOptions) -> Result<Outcome, Error> {
    // Load the file first, so that its errors are reported without a controller.
    let mut loaded = load(&args.spec)?;
    let transport = roster_client::connected(options).await?;
    let mut client = roster_client::control_over(transport.clone());
    pack_files(&mut loaded, false, &client, options).await?;
    let choices = Choices { unnamed: true, ..Choices::default() };
    build::services(&mut loaded.stack, &loaded.builds, &choices, false, options).await?;
    images::pin_file(&client, &mut loaded, Purpose::Plan, find_login, notice::print).await?;
    let wanted = Wanted::File(loaded.stack.clone().into());
    let plan = request_plan(&mut client, &wanted, args.spec.prune).await?;
    warn(warnings::check(&transport, &loaded.stack, &plan, |_| true, Some(&loaded.directory)).await);
    match args.output.output.document(&PlanView::from(&plan)) {
        Some(document) => write_out(&document)?,
        None => write_out(&render::plan::plan(&plan, now()))?,
    }
    Ok(if plan.changes_anything() { Outcome::Changes } else { Outcome::Done })
}

pub(super) async fn apply(args: Apply, options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut loaded = load(&args.spec)?;
    let transport = roster_client::connected(options).await?;
    let mut client = roster_client::control_over(transport.clone());
    let sent = pack_files(&mut loaded, args.quiet, &client, options).await?;
    build::services(&mut loaded.stack, &loaded.builds, &Choices::default(), args.quiet, options).await?;
    images::pin_file(&client, &mut loaded, Purpose::Apply, find_login, notice::print).await?;
    sent.upload(&mut client, options).await?;
    let wanted = Wanted::File(loaded.stack.clone().into());
    let mut unchecked = None;
    let carried = plan_and_apply(&mut client, &wanted, args.spec.prune, args.quiet, async |plan| {
        if unchecked.is_none() {
            let report =
                warnings::check(&transport, &loaded.stack, plan, warnings::is_changed, Some(&loaded.directory));
            unchecked = Some(warn(report.await));
        }
    });
    let (version, plan) = carried.await?;
    let wait = converged(&mut client, (version, plan.clone()), args.waiting, args.quiet);
    let ending = force::updates(args.force.force, Goal::of_plan(version, &plan).services, options, wait).await?;
    // The nodes have pulled their images by now.
    warn(warnings::check_images(&transport, &loaded.stack, unchecked.unwrap_or_default()).await);
    Ok(ending)
}

/// Returns the services that could not be checked.
fn warn(report: Report) -> Vec<ServicePlan> {
    report.warnings.iter().for_each(notice::print_warning);
    report.unchecked
}

/// Plans and applies, and plans again if the cluster changed in between. `look` sees each plan before it is printed.
pub(super) async fn plan_and_apply(
    client: &mut Client,
    wanted: &Wanted,
    prune: bool,
    quiet: bool,
    mut look: impl AsyncFnMut(&StackPlan),
) -> Result<(Version, StackPlan), Error> {
    let mut tries = 0;
    loop {
        tries += 1;
        let plan = request_plan(client, wanted, prune).await?;
        look(&plan).await;
        // Applying it would only add a revision, as after an automatic rollback.
        if matches!(wanted, Wanted::Earlier(_)) && !plan.changes_anything() {
            if !quiet {
                write_out(&format!("Nothing to do: stack {} already runs that revision.\n", plan.stack))?;
            }
            return Ok((plan.base, plan));
        }
        if !quiet {
            write_out(&render::plan::plan(&plan, now()))?;
        }
        match apply_plan(client, wanted, prune, plan.base).await.map_err(Error::from) {
            Ok(version) => return Ok((version, plan)),
            Err(Error::Stale(_)) if tries < MAX_PLANS => {
                anstream::eprintln!("The cluster changed meanwhile; planning again.");
            }
            Err(error) => return Err(error),
        }
    }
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
    let replaces = plan.services.iter().any(|service| service.action == ServiceAction::Update);
    match converge::wait(client, goal, waiting, quiet).await {
        Err(Error::NotConverged { summary, mut details }) if replaces => {
            details.extend(rollback_advice(client, &plan).await.map(|advice| format!("\n{advice}")));
            Err(Error::NotConverged { summary, details })
        }
        ending => ending,
    }
}

/// This only adds detail, so a failed request is ignored.
async fn rollback_advice(client: &mut Client, plan: &StackPlan) -> Option<String> {
    let response = client.revisions(wire::RevisionsRequest { stack: plan.stack.to_string() }).await.ok()?;
    render::history::rollback_advice(&all(response.into_inner().revisions).ok()?, plan)
}
