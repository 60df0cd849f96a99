//! `rollback`: applies an earlier revision of a stack, and with `--data` also returns its volumes to that time.

use roster_client::{
    Client, ConnectOptions,
    apply::{Apply, StackSource, request_plan},
    force,
};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
    service_list,
};
use roster_model::{collect::CollectBTree, id::Version, report::ServiceAction};
use roster_proto::wire;

use super::apply::{self, review::Review};
use crate::{
    cli::Rollback,
    console::confirmation::confirm,
    project::targets,
    volumes::{restore_progress, volume_revert},
};

pub(crate) async fn run(args: Rollback, client: &mut Client, options: &ConnectOptions) -> Result<Outcome, Error> {
    let stack = targets::stack_or_current(args.stack.as_deref())?;
    refuse_service(client, &stack).await?;
    let mut earlier =
        wire::EarlierStack { stack: stack.clone(), revision: args.revision.unwrap_or_default(), with_data: args.data };
    let transport = roster_client::connected(options).await?;
    let (mut volumes, mut reverts) = (roster_client::volumes_over(transport.clone()), Vec::new());
    let mut staying = Vec::new();
    let mut current_revision = None;
    if args.data {
        let found = volumes.revision_snapshots(earlier.clone()).await?.into_inner();
        earlier.revision = found.revision;
        // A controller that does not send this field would ignore `with_data`, and return only the code.
        let unsupported = || Error::Refused("--data needs controllers of release 0.7.0 or later".to_owned());
        current_revision = Some(found.current_revision.ok_or_else(unsupported)?);
        for snapshot in found.snapshots {
            reverts.push(volume_revert::plan(&mut volumes, snapshot).await?);
        }
        staying.extend(found.other_volumes.iter().map(|name| format!("volume {name}")));
        staying.extend(found.bind_mounts.iter().map(|path| format!("the bind mount {path}")));
    }
    let (revision, wanted) = (earlier.revision, StackSource::Earlier(earlier));
    let mut effects: String = reverts.iter().map(|planned| volume_revert::effect(planned) + "\n").collect();
    for data in &staying {
        effects += &format!("No snapshot of revision {revision} has {data}, which keeps its present data.\n");
    }
    effects += &format!("All of stack {stack} stops, and starts again as revision {revision}.");
    if args.dry_run {
        let plan = request_plan(client, &wanted, args.prune).await?;
        apply::warn_of_rollback(&plan);
        if args.data {
            write_out(&format!("{effects}\n"))?;
        }
        if plan.changes_anything() || !args.data {
            write_out(&apply::plan_text(&plan, args.reveal))?;
        }
        return Ok(if plan.changes_anything() || args.data { Outcome::Changes } else { Outcome::Done });
    }
    if args.data {
        // This also shows that the revision can be applied, before anything stops.
        for service in request_plan(client, &wanted, args.prune).await?.services {
            if service.action == ServiceAction::NotInFile {
                notice::warn(&format!("{} is not in revision {revision}, and stays stopped", service.service));
            }
        }
        confirm(&args.sure, &effects)?;
        anstream::eprintln!("returning stack {stack} to the code and data of revision {revision}");
        if !staying.is_empty() {
            notice::warn(&format!("this data does not return: {}", staying.join(", ")));
        }
    }
    let reveal = (!args.quiet).then_some(args.reveal);
    // A revert has already kept the data that it replaced.
    let apply = Apply { prune: args.prune, skip_snapshots: args.data || args.no_snapshot, ..Apply::new(&wanted) };
    let (mut version, plan) = Review::new(&transport, reveal).confirmed_by(&args.sure).run(apply).await?;
    if let Some(current) = current_revision {
        let status = tokio::select! {
            status = restore_progress::follow(&mut volumes, &stack, version.0) => status?,
            Ok(()) = tokio::signal::ctrl_c() => {
                anstream::eprintln!("Stopped waiting. {}", restore_progress::all_or_nothing(&stack));
                return Ok(Outcome::Detached);
            }
        };
        if status.can_be_undone {
            write_out(&match current {
                0 => {
                    "The replaced code was no revision; `rctl volume revert SNAPSHOT` returns to its data\n".to_owned()
                }
                _ => format!("`rctl rollback --data {stack} {current}` returns to the replaced code and data\n"),
            })?;
        }
        version = Version(status.version);
    }
    let services = plan.services.iter().map(|service| service.service.clone()).collect_set();
    force::updates(
        args.force.force,
        services,
        options,
        apply::converged(client, (version, plan), args.waiting, args.quiet),
    )
    .await
}

/// Explains what to do if the name is a service's, and no stack's.
async fn refuse_service(client: &Client, name: &str) -> Result<(), Error> {
    let services = service_list::listed(client, false).await?;
    let is_stack = services.iter().any(|view| view.id.stack.as_str() == name);
    if !is_stack && services.iter().any(|view| view.id.name.as_str() == name || view.id.to_string() == name) {
        return Err(Error::Usage(format!(
            "{name} is a service, and `rctl rollback` takes a stack: `rctl rollout undo {name}` rolls back one service"
        )));
    }
    Ok(())
}
