//! Builds a service of the project for `run`, without updating its replicas.

use roster_client::{Client, ConnectOptions, apply::Apply, images::Purpose};
use roster_compose::outline::ServiceOutline;
use roster_ctl_common::{
    error::{Error, Outcome},
    notice, project, service_list, terminal,
};
use roster_model::{
    id::{ServiceId, ServiceName},
    report::ServiceView,
    spec::{Mode, ServiceSpec, StackSpec},
};

use crate::{
    cli::{Confirm, Run, Settings, Waiting},
    commands::stacks::apply::{self, review::Review},
    project::{ownership::ApplyGuard, sources::Sources},
};

/// The spec with the edited sources, if the task is to use them. The service's name then includes its stack.
pub(crate) async fn prepare(
    args: &mut Run,
    client: &mut Client,
    options: &ConnectOptions,
) -> Result<Option<ServiceSpec>, Error> {
    let project = if args.build { project::current()? } else { project::current_if_readable() };
    let service = project.and_then(|project| {
        let name = args.service.strip_prefix(&format!("{}/", project.name)).unwrap_or(&args.service);
        let outline = project.services.get(name)?.clone();
        Some((ServiceId::new(project.name, name.parse().ok()?), outline))
    });
    let (Some((id, outline)), true) = (service, args.settings == Settings::default()) else {
        return match args.build {
            true => Err(Error::Usage(
                "--build needs a service of this directory's Compose file, and no options for images".to_owned(),
            )),
            false => Ok(None),
        };
    };
    let services = service_list::listed(client, false).await?;
    let is_undeployed = args.service.contains('/') && services.iter().all(|view| view.id != id);
    if !args.build && !is_undeployed && !builds_by_default(&id, &outline, &services)? {
        return Ok(None);
    }
    let mut sources = Sources::load(&[], project::compose_options(), &[id.name.to_string()])?;
    if let Some(refusal) = sources.loaded.stack.services.get(&id.name).and_then(|spec| spec.task.one_off_refusal()) {
        return Err(Error::Refused(format!("cannot run {id}: {refusal}")));
    }
    if args.no_deps {
        remove_dependencies(&mut sources.loaded.stack, &id.name);
    }
    let mut guard = ApplyGuard::new(&sources.loaded, options).await;
    // Without --build, the user was asked when a deployed service's name was resolved.
    guard.is_confirmed = !args.build && services.iter().any(|view| view.id == id);
    guard.confirm(client).await?;
    sources.confirms_changes = !args.build && terminal::is_attended();
    sources.prepare(Purpose::Apply, false, client, options).await?;
    let spec = sources.loaded.stack.services.get(&id.name).cloned();
    // A service without replicas can be updated without stopping anything.
    if !services.iter().any(|view| view.id == id && view.spec.mode != NO_REPLICAS) {
        deploy_without_replicas(&id, sources, guard, args.no_snapshot, options).await?;
    }
    args.service = id.to_string();
    Ok(spec)
}

/// Keeps the service's steps of `pre_start`, which are part of it.
fn remove_dependencies(stack: &mut StackSpec, service: &ServiceName) {
    let steps = stack.services.iter().filter(|(_, spec)| spec.step_of() == Some(service.as_str()));
    let steps: Vec<ServiceName> = steps.map(|(name, _)| name.clone()).collect();
    if let Some(spec) = stack.services.get_mut(service) {
        spec.depends_on.retain(|name, _| steps.contains(name));
    }
}

const NO_REPLICAS: Mode = Mode::Replicated { replicas: 0 };

fn builds_by_default(id: &ServiceId, outline: &ServiceOutline, deployed: &[ServiceView]) -> Result<bool, Error> {
    let name = &id.name;
    if deployed.iter().all(|view| view.id.name != *name) {
        // Otherwise the name would be pulled from Docker Hub, where it is unrelated to the project.
        if outline.is_built || !outline.is_named_after_image {
            return Ok(true);
        }
        let text = format!(
            "this project's {name} is not deployed, so the name means an image: `rctl run --build {name}` runs the service, `rctl run {name}:latest` the image"
        );
        if terminal::is_attended() {
            return Err(Error::Usage(text));
        }
        notice::note(&text);
    }
    if !outline.is_built || deployed.iter().all(|view| view.id != *id) {
        return Ok(false);
    }
    if !terminal::is_attended() {
        notice::note(&format!("this runs the deployed image of {id}; --build uses the edited sources"));
    }
    Ok(terminal::is_attended())
}

/// A one-off task needs its service's networks, volumes, secrets and dependencies.
async fn deploy_without_replicas(
    id: &ServiceId,
    mut sources: Sources,
    guard: ApplyGuard,
    skip_snapshots: bool,
    options: &ConnectOptions,
) -> Result<(), Error> {
    notice::note(&format!("deploying {id} without replicas, and its dependencies"));
    if let Some(spec) = sources.loaded.stack.services.get_mut(&id.name) {
        (spec.mode, spec.autoscale, spec.schedule) = (NO_REPLICAS, None, None);
    }
    let (wanted, transport) = (sources.wanted(), roster_client::connected(options).await?);
    let apply = Apply { skip_snapshots, variables: sources.variables, ..Apply::new(&wanted) };
    let sure = Confirm { yes: options.assume_yes };
    let applied = Review::new(&transport, None).guard(guard).confirmed_by(&sure).run(apply).await?;
    match apply::converged(&mut roster_client::control_over(transport), applied, Waiting::default(), true).await? {
        Outcome::Done => Ok(()),
        _ => Err(Error::Usage("the command was not run".to_owned())),
    }
}
