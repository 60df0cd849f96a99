//! Takes a service of the project from its file for `run`, without updating its replicas.

use roster_client::{Client, ConnectOptions, apply::Apply, images::Purpose};
use roster_compose::outline::ServiceOutline;
use roster_ctl_common::{
    error::{Error, Outcome},
    notice, project, service_list, terminal,
};
use roster_model::{
    id::{ServiceId, ServiceName},
    spec::{Mode, ServiceSpec, StackSpec},
};
use roster_proto::wire;

use super::file_settings;
use crate::{
    cli::{Confirm, Run, Settings, Waiting},
    commands::stacks::apply::{self, review::Review},
    project::{ownership::ApplyGuard, sources::Sources},
};

/// The spec with the edited sources, if the task is to use them. The service's name then includes its stack. Adds the
/// file's settings to the request, if options before the command name the project.
pub(crate) async fn prepare(
    args: &mut Run,
    request: &mut wire::RunRequest,
    client: &mut Client,
    options: &ConnectOptions,
) -> Result<Option<ServiceSpec>, Error> {
    let needs_service = args.build || args.pull.is_some();
    let project = if needs_service { project::current()? } else { project::current_if_readable() };
    let service = project.and_then(|project| {
        let name = args.service.strip_prefix(&format!("{}/", project.name)).unwrap_or(&args.service);
        let outline = project.services.get(name)?.clone();
        Some((ServiceId::new(project.name, name.parse().ok()?), outline))
    });
    let (Some((id, outline)), true) = (service, args.settings == Settings::default()) else {
        return match needs_service {
            true => Err(Error::Usage(
                "--build and --pull need a service of this directory's Compose file, and no options for images"
                    .to_owned(),
            )),
            false => Ok(None),
        };
    };
    let services = service_list::listed(client, false).await?;
    let deployed = services.iter().find(|view| view.id == id).map(|view| &view.spec);
    let uses_sources = match deployed {
        Some(deployed) => compare_with_file(&id, deployed, &outline, args.build, request)?,
        None if needs_service || args.no_deps || project::is_selected() || args.service.contains('/') => true,
        None => services.iter().all(|view| view.id.name != id.name) && is_meant_instead_of_image(&id.name, &outline)?,
    };
    if !uses_sources {
        return Ok(None);
    }
    let mut sources = Sources::load(&[], project::compose_options(), &[id.name.to_string()])?;
    if let Some(refusal) = sources.loaded.stack.services.get(&id.name).and_then(|spec| spec.task.one_off_refusal()) {
        return Err(Error::Refused(format!("cannot run {id}: {refusal}")));
    }
    if args.no_deps {
        remove_dependencies(&mut sources.loaded.stack, &id.name);
    }
    if args.pull.is_some() {
        sources.loaded.always_pulled.remove(&id.name);
        sources.loaded.never_pulled.insert(id.name.clone());
    }
    let mut guard = ApplyGuard::new(&sources.loaded, options).await;
    // Without --build, the user was asked when a deployed service's name was resolved.
    guard.is_confirmed = !args.build && deployed.is_some();
    guard.confirm(client).await?;
    sources.confirms_changes = !args.build && terminal::is_attended();
    sources.prepare(Purpose::Apply, false, client, options).await?;
    let spec = sources.loaded.stack.services.get(&id.name).cloned();
    if deployed.zip(spec.as_ref()).is_none_or(|(deployed, file)| is_only_for_runs(deployed, file)) {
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

/// Marks a service that `run` has deployed without the replicas of its file. An apply removes the label.
const DEPLOYED_BY_RUN_LABEL: &str = "roster.deployed-by-run";
const NO_REPLICAS: Mode = Mode::Replicated { replicas: 0 };

fn has_no_replicas(spec: &ServiceSpec) -> bool {
    spec.mode == NO_REPLICAS && spec.autoscale.is_none()
}

/// Whether `run` may update the service. It may not if an apply has deployed the service with replicas, and a user has
/// scaled it to 0, because a later scale-up would then start the checkout's version.
fn is_only_for_runs(deployed: &ServiceSpec, file: &ServiceSpec) -> bool {
    has_no_replicas(deployed) && (has_no_replicas(file) || deployed.labels.contains_key(DEPLOYED_BY_RUN_LABEL))
}

/// Returns whether the task of a deployed service is to use the edited sources, and warns of the file's settings that
/// it does not get.
fn compare_with_file(
    id: &ServiceId,
    deployed: &ServiceSpec,
    outline: &ServiceOutline,
    has_build_option: bool,
    request: &mut wire::RunRequest,
) -> Result<bool, Error> {
    let mut uses_sources = has_build_option || outline.is_built && terminal::is_attended();
    let loaded = match project::load(&[], project::compose_options(), &[id.name.to_string()]) {
        Ok(loaded) => loaded,
        Err(error) if uses_sources || project::is_selected() => return Err(error),
        Err(_) => {
            notice::warn(&format!("this runs {id} as it is deployed, because its file has errors: see `rctl config`"));
            return Ok(false);
        }
    };
    let Some(file) = loaded.stack.services.get(&id.name) else { return Ok(uses_sources) };
    let is_built = loaded.builds.contains_key(&id.name);
    // An earlier `run` has deployed the service, with the variables and the project files of that time.
    uses_sources |= is_only_for_runs(deployed, file) && !has_no_replicas(file);
    if project::is_selected() {
        uses_sources |= is_built || file_settings::has_other_image(&deployed.task, &file.task);
        file_settings::add_to_request(request, &file.task);
    }
    if is_built && !uses_sources {
        notice::note(&format!("this runs the deployed image of {id}; --build uses the edited sources"));
    }
    let mut keys = file_settings::differing_keys(request, &deployed.task, &file.task);
    keys.retain(|key| !(uses_sources && *key == "image"));
    let is_deployed_again = uses_sources && is_only_for_runs(deployed, file);
    if !keys.is_empty() && !is_deployed_again {
        notice::warn(&format!(
            "this runs {id} with its deployed settings, which differ from the file in: {}; `rctl apply {}` deploys the \
             file's",
            keys.join(", "),
            id.name
        ));
    }
    Ok(uses_sources)
}

/// Whether the name means the project's service, although no stack has deployed one of that name.
fn is_meant_instead_of_image(name: &ServiceName, outline: &ServiceOutline) -> Result<bool, Error> {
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
    Ok(false)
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
        if !has_no_replicas(spec) {
            spec.labels.insert(DEPLOYED_BY_RUN_LABEL.to_owned(), "true".to_owned());
        }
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
