//! `rm`: stacks, services and plain containers.

use std::{cmp::Reverse, collections::BTreeSet};

use futures::{StreamExt, stream};
use roster_client::{Client, ConnectOptions, Volumes, all, converge::Goal, lookup, stop::dependencies};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
    service_list, volume_list,
};
use roster_model::{
    id::{ServiceId, Version},
    report::{ServiceView, VolumeView},
    target_name::TargetName,
    task::Task,
};
use roster_proto::wire;

use crate::{cli::Rm, console::failures::Failures, containers::plain, converge, volumes::volume_removal};

/// As in Docker's client.
const CONCURRENT_REMOVALS: usize = 50;

enum ToRemove {
    Stack(String),
    Service(String),
}

/// The steps of `pre_start` whose services are to be removed without them.
fn steps_left_behind(to_remove: &[ToRemove], services: &[ServiceView]) -> Vec<ToRemove> {
    let is_named = |id: &str| to_remove.iter().any(|target| matches!(target, ToRemove::Service(named) if named == id));
    let mut steps = Vec::new();
    for view in services {
        let Some(owner) = view.spec.step_of() else { continue };
        if is_named(&format!("{}/{owner}", view.id.stack)) && !is_named(&view.id.to_string()) {
            steps.push(ToRemove::Service(view.id.to_string()));
        }
    }
    steps
}

pub(crate) async fn run(args: Rm, options: &ConnectOptions) -> Result<Outcome, Error> {
    if args.targets.is_empty() {
        notice::note("the project has no stopped services to remove");
        return Ok(Outcome::Done);
    }
    let transport = roster_client::connected(options).await?;
    let client = &mut roster_client::control_over(transport.clone());
    let (containers, services): (Vec<_>, Vec<_>) =
        service_list::listed(client, true).await?.into_iter().partition(|view| view.container.is_some());
    // Resolve all names before anything is removed.
    let (mut to_remove, mut of_containers, mut removed_stacks) = (Vec::new(), Vec::new(), Vec::new());
    for target in &args.targets {
        let stack = TargetName::stack(target);
        match (resolve_target(target, &services), plain::among(&containers, target)?) {
            (Err(Error::NotFound(_)), Some(container)) => of_containers.push((target, container)),
            (Err(Error::NotFound(_)), None) if args.volumes && has_left_volumes(stack, options).await? => {
                removed_stacks.push(stack);
            }
            (Err(missing @ Error::NotFound(_)), None) => {
                let task = task(client, target).await?.ok_or(missing)?;
                match containers.iter().find(|view| view.id == task.service) {
                    Some(container) => of_containers.push((target, container)),
                    None => to_remove.extend(of_task(target, &task, &services)?),
                }
            }
            (_, Some(container)) => {
                return Err(Error::Usage(format!(
                    "{target} is a container, and also a stack or a service: `rctl container rm {}` removes the container, \
                     `rctl rm {target}/` a stack, and `rctl rm STACK/{target}` a service",
                    container.id.name
                )));
            }
            (found, None) => to_remove.push(found?),
        }
    }
    let stacks: Vec<String> = to_remove.iter().filter_map(ToRemove::stack).map(str::to_owned).collect();
    if args.volumes && !args.stop {
        refuse_running(&to_remove, &services)?;
    }
    if args.volumes && !stacks.is_empty() {
        refuse_moving(&stacks, options).await?;
    }
    let mut named = BTreeSet::new();
    of_containers.retain(|(_, view)| named.insert(&view.id));
    let mut failures = Failures::default();
    let removals = of_containers.iter().map(|(_, view)| plain::remove(&transport, &view.id, args.force, args.volumes));
    let mut removals = stream::iter(removals).buffered(CONCURRENT_REMOVALS).zip(stream::iter(&of_containers));
    while let Some((result, (target, _))) = removals.next().await {
        failures.note(result).map_or(Ok(()), |()| write_out(&format!("{target}\n")))?;
    }
    failures.finish()?;
    for stack in removed_stacks {
        let client = &mut roster_client::volumes(options).await?;
        let volumes = volume_list::listed(client, Vec::new(), false).await?;
        let services = former_services(&volumes, stack);
        remove_volumes(client, volumes, stack, &services).await?;
    }
    if to_remove.is_empty() {
        return Ok(Outcome::Done);
    }
    to_remove.extend(steps_left_behind(&to_remove, &services));
    // Remove dependents first, because a service waits only for dependents that are already being removed.
    to_remove.sort_by_cached_key(|target| match target {
        ToRemove::Stack(_) => Reverse(usize::MAX),
        ToRemove::Service(service) => Reverse(dependencies(service, &services)),
    });
    let mut version = Version(0);
    let mut gone = BTreeSet::new();
    for target in to_remove {
        let answer = match target {
            ToRemove::Stack(stack) => {
                gone.extend(services.iter().filter(|view| view.id.stack.as_str() == stack).map(|view| view.id.clone()));
                client.remove_stack(wire::RemoveStackRequest { stack }).await?
            }
            ToRemove::Service(service) => {
                gone.extend(services.iter().filter(|view| view.id.to_string() == service).map(|view| view.id.clone()));
                client.remove_service(wire::RemoveServiceRequest { service }).await?
            }
        };
        version = version.max(Version(answer.into_inner().version));
    }
    warn_of_removed_metrics(&services, &gone);
    if args.waiting.detach {
        converge::print_detached(version);
        return Ok(Outcome::Done);
    }
    let goal = Goal::of_removal(version, gone.clone());
    let ending = converge::wait(client, goal, args.waiting, false).await?;
    if args.volumes && matches!(ending, Outcome::Done) {
        let client = &mut roster_client::volumes(options).await?;
        for stack in &stacks {
            let volumes = volume_list::listed(client, Vec::new(), false).await?;
            remove_volumes(client, volumes, stack, &gone).await?;
        }
        gone.retain(|id| !stacks.iter().any(|stack| stack == id.stack.as_str()));
        remove_anonymous_volumes(client, &gone).await?;
    }
    Ok(ending)
}

/// Compose's `rm -v` leaves a running service alone, so a script does not expect to lose its data.
fn refuse_running(to_remove: &[ToRemove], services: &[ServiceView]) -> Result<(), Error> {
    let is_named =
        |id: String| to_remove.iter().any(|target| matches!(target, ToRemove::Service(named) if *named == id));
    match services.iter().find(|view| view.finished < view.wanted && is_named(view.id.to_string())) {
        Some(ServiceView { id, .. }) => Err(Error::Usage(format!(
            "{id} is not stopped, so nothing was removed: add --stop to remove it with its anonymous volumes"
        ))),
        None => Ok(()),
    }
}

async fn remove_anonymous_volumes(client: &mut Volumes, services: &BTreeSet<ServiceId>) -> Result<(), Error> {
    let mut volumes = volume_list::listed(client, Vec::new(), false).await?;
    volumes.retain(|volume| volume.copy.is_none() && volume.name.possible_owners().any(|id| services.contains(&id)));
    let names = Vec::from_iter(volumes.into_iter().map(|volume| volume.name.into()));
    if names.is_empty() { Ok(()) } else { volume_removal::remove(client, names, false).await }
}

fn warn_of_removed_metrics(services: &[ServiceView], removed: &BTreeSet<ServiceId>) {
    for view in services.iter().filter(|view| !view.removing && !removed.contains(&view.id)) {
        if let Some(metric) = view.spec.scaling_metric()
            && removed.contains(&ServiceId::new(view.id.stack.clone(), metric.service.clone()))
        {
            notice::warn(&metric.removal_warning(&view.id));
        }
    }
}

async fn remove_volumes(
    client: &mut Volumes,
    mut volumes: Vec<VolumeView>,
    stack: &str,
    services: &BTreeSet<ServiceId>,
) -> Result<(), Error> {
    volumes.retain(|volume| {
        volume.name.is_of_replica() || volume.stack.as_ref().is_some_and(|owner| owner.as_str() == stack)
    });
    let volumes = volume_removal::without_project_data(client, volumes).await?;
    let (names, kept) = volume_removal::of_stack(volumes, stack, services);
    write_out(&kept)?;
    if names.is_empty() { Ok(()) } else { volume_removal::remove(client, names, false).await }
}

/// Whether a stack of this name was removed without its volumes.
pub(crate) async fn has_left_volumes(stack: &str, options: &ConnectOptions) -> Result<bool, Error> {
    let volumes = volume_list::listed(&mut roster_client::volumes(options).await?, Vec::new(), false).await?;
    let is_declared = |volume: &VolumeView| volume.stack.as_ref().is_some_and(|owner| owner.as_str() == stack);
    Ok(volumes.iter().any(is_declared) || !former_services(&volumes, stack).is_empty())
}

/// The services of a removed stack that have left anonymous volumes. A name that could be another stack's is skipped.
fn former_services(volumes: &[VolumeView], stack: &str) -> BTreeSet<ServiceId> {
    let mut services = BTreeSet::new();
    for volume in volumes {
        let mut owners = volume.name.possible_owners();
        if let (Some(owner), None) = (owners.next(), owners.next())
            && owner.stack.as_str() == stack
        {
            services.insert(owner);
        }
    }
    services
}

/// A volume cannot be removed during a move.
async fn refuse_moving(stacks: &[String], options: &ConnectOptions) -> Result<(), Error> {
    let mut moving = volume_list::listed(&mut roster_client::volumes(options).await?, Vec::new(), false).await?;
    moving.retain(|volume| volume.moving_to.is_some());
    match stacks.iter().find_map(|stack| volume_removal::of_stack(moving.clone(), stack, &BTreeSet::new()).0.pop()) {
        None => Ok(()),
        Some(name) => Err(Error::Refused(format!(
            "volume {name} is being moved, so nothing was removed: wait, or run `rctl volume move --cancel {name}`"
        ))),
    }
}

/// The task with this whole ID. A prefix does not count, because it may be a mistyped name.
async fn task(client: &Client, id: &str) -> Result<Option<Task>, Error> {
    let request = wire::ListTasksRequest { filter: Some(lookup::by_task(id)), all: true };
    match roster_client::tasks(client, request).await {
        Ok(found) => Ok(all::<_, Task>(found.tasks)?.into_iter().find(|task| task.id.as_str() == id)),
        Err(status) if matches!(status.code(), tonic::Code::NotFound | tonic::Code::InvalidArgument) => Ok(None),
        Err(status) => Err(status.into()),
    }
}

/// What to remove for an ID that `rctl ps -a -q` has printed.
fn of_task(id: &str, task: &Task, services: &[ServiceView]) -> Result<Option<ToRemove>, Error> {
    let service = &task.service;
    if services.iter().any(|view| view.id == *service && view.one_off.is_some()) {
        return Ok(Some(ToRemove::Service(service.to_string())));
    }
    if !task.status.state.is_terminal() {
        return Err(Error::Usage(format!(
            "{id} is a replica of {service}: `rctl restart {id}` replaces it, `rctl rm {service}` removes the service"
        )));
    }
    anstream::eprintln!("skipped {id}: the exited replicas of {service} are removed automatically");
    Ok(None)
}

impl ToRemove {
    fn stack(&self) -> Option<&str> {
        match self {
            ToRemove::Stack(stack) => Some(stack),
            ToRemove::Service(_) => None,
        }
    }
}

fn resolve_target(target: &str, services: &[ServiceView]) -> Result<ToRemove, Error> {
    match TargetName::parse(target) {
        TargetName::Stack(stack) if services.iter().any(|view| view.id.stack.as_str() == stack) => {
            Ok(ToRemove::Stack(stack.to_owned()))
        }
        TargetName::Stack(stack) => {
            Err(Error::NotFound(format!("there is no stack {stack}: `rctl services` lists them")))
        }
        TargetName::Service if services.iter().any(|view| view.id.to_string() == target) => {
            Ok(ToRemove::Service(target.to_owned()))
        }
        TargetName::Service => {
            Err(Error::NotFound(format!("there is no service {target}: `rctl services` lists them")))
        }
        TargetName::Replica | TargetName::Unqualified => stack_or_service(target, services),
    }
}

/// Other commands prefer the service if a stack has the same name, but a removal must not guess.
fn stack_or_service(target: &str, services: &[ServiceView]) -> Result<ToRemove, Error> {
    let named: Vec<_> = services.iter().filter(|view| view.id.name.as_str() == target).collect();
    let of_stack: Vec<_> = services.iter().filter(|view| view.id.stack.as_str() == target).collect();
    // One-off tasks do not count; they are removed with the stack.
    let lasting = of_stack.iter().filter(|view| view.one_off.is_none()).count();
    match (!of_stack.is_empty(), &named[..]) {
        // A stack named like its only service: both readings are equivalent.
        (true, [one]) if lasting == 1 && one.id.stack.as_str() == target => Ok(ToRemove::Stack(target.to_owned())),
        (true, []) => Ok(ToRemove::Stack(target.to_owned())),
        (false, [one]) => Ok(ToRemove::Service(one.id.to_string())),
        (false, []) => Err(Error::NotFound(format!(
            "there is no stack or service {target}, and no such container: `rctl services` and `rctl ps -a` list them"
        ))),
        // Ambiguous: an error is better than removing too much.
        (true, [..]) => {
            let names: Vec<_> = named.iter().map(|view| view.id.to_string()).collect();
            Err(Error::Usage(format!(
                "{target} is the name of a stack and of a service: `rctl rm {}` removes the service, \
                 `rctl rm {target}/` the whole stack",
                names.join(" ")
            )))
        }
        (false, [..]) => {
            let all: Vec<_> = named.iter().map(|view| view.id.to_string()).collect();
            Err(Error::Usage(format!("{target} is the name of several services: choose from {}", all.join(", "))))
        }
    }
}

#[cfg(test)]
mod tests {
    use roster_model::{spec::ServiceSpec, time::Timestamp};

    use super::*;

    fn services(names: &[&str]) -> Vec<ServiceView> {
        let view = |name: &&str| ServiceView {
            assessment: Default::default(),
            addresses: Default::default(),
            container: None,
            stopped: false,
            id: name.parse().expect("a service's name"),
            spec: ServiceSpec::of_image("hello", 1),
            version: Version(1),
            spec_version: Version(1),
            wanted: 1,
            up: 1,
            updated: 1,
            finished: 0,
            removing: false,
            converged: true,
            waits: None,
            ports: Vec::new(),
            created: Timestamp(0),
            updated_at: Timestamp(0),
            one_off: None,
            rolled_back: None,
            runs: None,
            hold: None,
            undone: None,
            scaled: None,
            unmeasured: None,
            local_data: Vec::new(),
            waits_for_node: None,
            last_update: None,
        };
        names.iter().map(view).collect()
    }

    #[test]
    fn a_stack_named_like_its_only_service_is_removed_whole() {
        let meant = resolve_target("shop", &services(&["shop/shop", "lab/web"]));
        assert!(matches!(meant, Ok(ToRemove::Stack(stack)) if stack == "shop"));
    }

    #[test]
    fn a_stack_named_like_one_of_its_services_is_ambiguous() {
        let refused = resolve_target("shop", &services(&["shop/db", "shop/shop"])).err().expect("it is not clear");
        assert_eq!(
            refused.to_string(),
            "shop is the name of a stack and of a service: `rctl rm shop/shop` removes the service, `rctl rm shop/` \
             the whole stack"
        );
    }
}
