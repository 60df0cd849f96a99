//! Resolves the targets of a command against the current project, and checks their owners.
//!
//! A *target* is an argument that names a stack, a service, a replica or a container. The *project* is the Compose
//! file of the current directory, or the one that options select. It is the default target.
//!
//! For example, the project `blog` has the service `web`, and the stack `shop` runs `web` and `db`:
//!
//! | command | meaning |
//! |---|---|
//! | `rctl restart` | all of `blog` |
//! | `rctl restart web` | `blog/web`. If that is not deployed, the command fails instead of restarting `shop/web` |
//! | `rctl logs db` | `shop/db`, because no other stack has that name |
//! | `rctl restart db` | `shop/db` too, but a change to another stack needs confirmation |

mod names;

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal},
};

use Access::{Change, Read};
use roster_client::{Client, ConnectOptions, lookup, owners};
use roster_compose::outline::{self, Outline};
use roster_ctl_common::{
    error::Error,
    notice,
    project::{compose_options, current, current_if_readable, has_service, is_selected, service_name},
    service_list,
};
use roster_model::{
    id::{ServiceId, ServiceName},
    node::Node,
    report::ServiceView,
    target_name::TargetName,
};
use roster_proto::wire;
use tonic::Code;

use self::names::{Meaning, Project};
use crate::{
    cli::{
        Attach, Command, Commit, Container, Cp, Debug, Diff, Events, Exec, Export, Fault, Image, ImportVolume,
        Incidents, Kill, KillFault, Kind, Logs, MoveVolume, Network, Pause, Place, PortForward, Ps, RemoveVolumes,
        Restart, RevertVolume, Rm, Rollout, SnapshotVolume, Squeeze, Start, Stats, Stop, Top, Unpause, Volume,
    },
    containers::plain,
    project::ownership::{self, Script},
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    /// The command changes or enters its target.
    Change,
}

/// Adds the default target, and the project's name to ambiguous ones. Asks before it changes what may not be meant.
/// Returns whether there is anything left to do.
pub(crate) async fn resolve_targets(command: &mut Command, options: &ConnectOptions) -> Result<bool, Error> {
    let mut warnings = BTreeMap::new();
    normalize_names(command);
    let has_default = match add_default(command, options).await {
        // As in Compose, a script may begin by stopping its project.
        Err(Error::NotFound(_)) if matches!(command, Command::Stop(_)) => {
            note_skipped(&stack_or_current(None)?);
            return Ok(false);
        }
        added => added?,
    };
    if !has_default {
        if !skip_undeployed(command, options).await? {
            return Ok(false);
        }
        warnings = qualify(command, options).await?;
    }
    let Some(mut changed) = changed_objects(command)? else { return Ok(true) };
    let client = roster_client::control(options).await?;
    if matches!(command, Command::Rebalance(args) if args.services.is_empty()) {
        changed.targets.extend(owners::stack_users(&client).await?.into_keys().map(|stack| format!("{stack}/")));
    }
    for (stack, warning) in owners::warnings(&client, changed, None).await? {
        warnings.entry(stack).and_modify(|existing| *existing = format!("{warning}; {existing}")).or_insert(warning);
    }
    if warnings.is_empty() {
        return Ok(true);
    }
    let project = current_if_readable();
    let stack = project.as_ref().map(|project| project.name.as_str());
    ownership::confirm(&warnings, stack, script_policy(command), options.assume_yes).map(|()| true)
}

/// Replaces the file's spelling of a service, such as `DB` or `shop.db`, with Roster's name for it.
fn normalize_names(command: &mut Command) {
    let mut names = match command {
        Command::Run(args) if args.settings != Default::default() => return,
        Command::Run(args) => vec![&mut args.service],
        _ => targets(command).0,
    };
    names.retain(|name| ServiceName::new(name.as_str()).is_err() && !name.contains(['/', ':']));
    if !names.is_empty()
        && let Some(project) = current_if_readable()
    {
        names.into_iter().for_each(|name| *name = project.normalize(name));
    }
}

/// Drops the targets that the project's file has but that are not deployed, because Compose accepts them for `stop`,
/// `rm` and `restart`. Returns whether a target remains. If `restart` would have none left, its targets stay, so that
/// it fails.
async fn skip_undeployed(command: &mut Command, options: &ConnectOptions) -> Result<bool, Error> {
    // `means_service` decides a name that both the project and one of its services have. In Compose, `rm -fv shop`
    // removes the service `shop` and keeps the named volumes, so it must not remove the stack `shop` here.
    let (targets, means_service, needs_target) = match command {
        Command::Stop(Stop { targets, .. }) => (targets, false, false),
        Command::Restart(Restart { targets, .. }) => (targets, false, true),
        Command::Rm(Rm { targets, stop, force, .. }) => (targets, *stop || *force || is_selected(), false),
        _ => return Ok(true),
    };
    let has_any_target = |project: &Outline| targets.iter().any(|name| project.services.contains_key(name));
    let Some(project) = current_if_readable().filter(has_any_target) else { return Ok(true) };
    let (_, listed) = list_services(options).await?;
    let is_known = |name: &str| {
        listed.iter().any(|view| match &view.container {
            Some(container) => container.name.as_str() == name,
            None => view.id.name.as_str() == name || view.id.stack.as_str() == name,
        })
    };
    let (mut kept, mut skipped) = (Vec::new(), Vec::new());
    for name in targets.iter() {
        let is_project = name == project.name.as_str();
        if !project.services.contains_key(name) {
            kept.push(name.clone());
        } else if is_project && means_service {
            let id = format!("{name}/{name}");
            match listed.iter().any(|view| view.id.to_string() == id) {
                true => kept.push(id),
                false => skipped.push(name.clone()),
            }
        } else if is_project || is_known(name) {
            kept.push(name.clone());
        } else {
            skipped.push(name.clone());
        }
    }
    if kept.is_empty() && needs_target {
        return Ok(true);
    }
    if !skipped.is_empty() {
        note_skipped(&skipped.join(", "));
    }
    *targets = kept;
    Ok(!targets.is_empty())
}

/// Turns the failed lookup of a service that the project's file has into `None`, because Compose shows nothing for it.
pub(crate) fn ignore_undeployed<T>(target: &str, lookup: Result<T, impl Into<Error>>) -> Result<Option<T>, Error> {
    match lookup.map_err(Into::into) {
        Err(Error::NotFound(_)) if service_name(target) == target && has_service(target) => {
            note_skipped(target);
            Ok(None)
        }
        lookup => lookup.map(Some),
    }
}

fn note_skipped(services: &str) {
    notice::note(&format!("not deployed, and therefore skipped: {services}"));
}

/// A script is only warned if the command moves a tag, or changes nothing, like a nightly backup of all stacks.
fn script_policy(command: &Command) -> Script {
    match command {
        Command::Backup(_)
        | Command::PortForward(_)
        | Command::Commit(_)
        | Command::Volume(Volume::Snapshot(_))
        | Command::Image(Image::Tag { .. } | Image::Import { .. } | Image::Pull { .. }) => Script::Warned,
        _ => Script::Refused,
    }
}

/// Selects what the command changes, enters or removes. An apply has its own [`ownership::ApplyGuard`], and prunes and
/// builds ask once they know their objects.
fn changed_objects(command: &mut Command) -> Result<Option<wire::StackOwnersRequest>, Error> {
    let mut request = wire::StackOwnersRequest::default();
    match command {
        Command::Rollback(args) if !args.dry_run => {
            request = owners::by_stack(&stack_or_current(args.stack.as_deref())?)
        }
        // It freezes the stack's containers. A restore asks once it has read the archive.
        Command::Backup(args) => request = owners::by_stack(&stack_or_current(args.stack.as_deref())?),
        // An image may have the name of a stack.
        Command::Run(args) if !args.build => {
            request.services.push(args.service.clone());
            request.volumes = plain::spec::writable_volumes(&args.settings)?;
        }
        Command::Create(args) => {
            request.volumes = plain::spec::writable_volumes(&args.settings)?;
            if request.volumes.is_empty() {
                return Ok(None);
            }
        }
        Command::Container(Container::Rm { containers, .. }) => request.containers.clone_from(containers),
        Command::Rename(args) => request.containers.push(args.container.clone()),
        Command::Rm(args) if args.targets.is_empty() => return Ok(None),
        Command::Rm(args) => {
            request.targets.clone_from(&args.targets);
            if args.volumes {
                request.removed_stacks.extend(args.targets.iter().map(|name| TargetName::stack(name).to_owned()));
            }
        }
        Command::Commit(args) => {
            request.targets.push(args.target.clone());
            request.images.extend(args.image.clone());
        }
        Command::Image(Image::Rm { references, .. }) => request.images.clone_from(references),
        Command::Image(
            Image::Tag { name, .. } | Image::Import { name: Some(name), .. } | Image::Pull { reference: name, .. },
        ) => request.images.push(name.clone()),
        Command::Volume(
            Volume::Rm(RemoveVolumes { names, .. })
            | Volume::Revert(RevertVolume { names, .. })
            | Volume::Adopt { names, .. },
        ) => request.volumes.clone_from(names),
        Command::Volume(
            Volume::Move(MoveVolume { name, dry_run: false, .. })
            | Volume::Import(ImportVolume { name, .. })
            | Volume::Snapshot(SnapshotVolume { volume: name, .. }),
        ) => request.volumes.push(name.clone()),
        // These only read or create, or ask once they know their objects.
        Command::Container(Container::Prune(_))
        | Command::Image(
            Image::Load { .. }
            | Image::Import { .. }
            | Image::Inspect { .. }
            | Image::History { .. }
            | Image::Save { .. }
            | Image::Prune { .. }
            | Image::Ls { .. },
        )
        | Command::Volume(
            Volume::Ls(_)
            | Volume::Inspect { .. }
            | Volume::Create(_)
            | Volume::Prune { .. }
            | Volume::Move(_)
            | Volume::Export(_),
        ) => return Ok(None),
        _ => match targets(command) {
            (names, Change) => request.targets.extend(names.into_iter().map(|name| name.clone())),
            (_, Read) => return Ok(None),
        },
    }
    Ok(Some(request))
}

/// Adds the stack to the names that need it. Returns a warning for each other stack that a name means.
async fn qualify(command: &mut Command, options: &ConnectOptions) -> Result<BTreeMap<String, String>, Error> {
    // The name after `run` may be an image's, and it certainly is with options for images.
    let is_run = matches!(command, Command::Run(_));
    if matches!(command, Command::Run(args) if args.settings != Default::default()) {
        return Ok(BTreeMap::new());
    }
    let is_removal = matches!(command, Command::Rm(_));
    let (mut names, access) = targets(command);
    let mut warnings = BTreeMap::new();
    let current = current();
    let is_in_project = !matches!(current, Ok(None));
    // A name with a slash is complete. Outside a project, only Docker's names, such as `shop-web-1`, need translating.
    names.retain(|name| !name.contains('/') && (is_in_project || name.contains(['-', '_'])));
    if names.is_empty() {
        return Ok(warnings);
    }
    let mut project = Project { outline: current.ok().flatten(), applied_stacks: Vec::new() };
    let (client, listed) = match list_services(options).await {
        Ok(listed) => listed,
        Err(error) if names.iter().any(|name| is_in_file(&project, service_name(name))) => return Err(error),
        // The command reports this itself, or like `why` explains it.
        Err(_) => return Ok(warnings),
    };
    let (containers, services): (Vec<_>, Vec<_>) = listed.into_iter().partition(|view| view.container.is_some());
    let deployed: Vec<ServiceId> = services.into_iter().map(|view| view.id).collect();
    if is_in_project
        && project.stack(&deployed).is_none()
        && let Some(directory) = outline::directory(&[], &compose_options())
    {
        let (id, _) = ownership::identify_project(&directory).await;
        project.applied_stacks = owners::stacks_of_project(&client, &id).await?;
    }
    let resolver = NameResolver { project, is_in_project, deployed, containers, access, is_run, is_removal };
    for name in names {
        if is_run || resolver.is_deployed(name) {
            resolver.qualify_name(name, &mut warnings)?;
        } else if let Some(full_name) = names::from_docker_name(name, &resolver.deployed)
            && !is_node(&client, name).await?
        {
            *name = full_name;
        }
    }
    Ok(warnings)
}

fn is_in_file(project: &Project, service: &str) -> bool {
    project.outline.as_ref().is_some_and(|outline| outline.services.contains_key(service))
}

/// Resolves the names of one command against the project and what is deployed.
struct NameResolver {
    project: Project,
    is_in_project: bool,
    /// The services of all stacks, without the plain containers.
    deployed: Vec<ServiceId>,
    containers: Vec<ServiceView>,
    access: Access,
    is_run: bool,
    is_removal: bool,
}

impl NameResolver {
    fn is_deployed(&self, name: &str) -> bool {
        self.count_services(service_name(name)) > 0 || self.find_container_id(name).is_some() || self.is_stack(name)
    }

    fn is_stack(&self, name: &str) -> bool {
        self.deployed.iter().any(|id| id.stack.as_str() == name)
    }

    fn count_services(&self, service: &str) -> usize {
        self.deployed.iter().filter(|id| id.name.as_str() == service).count()
    }

    fn find_container_id(&self, name: &str) -> Option<String> {
        let mut containers = self.containers.iter().filter_map(|view| view.container.as_ref());
        containers.find(|container| container.name.as_str() == name).map(|container| container.id.to_string())
    }

    /// Rewrites `name` if it could reach the wrong object. Refuses it, or adds a warning, if it means another stack or one
    /// of its services.
    fn qualify_name(&self, name: &mut String, warnings: &mut BTreeMap<String, String>) -> Result<(), Error> {
        let Self { ref project, ref deployed, is_in_project, access, is_run, is_removal, .. } = *self;
        let service = service_name(name);
        let service_count = self.count_services(service);
        let container_id = self.find_container_id(name);
        let is_ambiguous = service_count > 1 || container_id.is_some();
        let is_stack = self.is_stack(name);
        let is_other_stack = is_stack && project.stack(deployed) != Some(name.as_str());
        let meaning = if is_in_project { project.meaning(service, deployed) } else { Meaning::AsTyped };
        match (meaning, container_id) {
            // `rm -v redis` in a project with that service must not delete the data of a stack named redis.
            (Meaning::AsTyped | Meaning::NotDeployed { .. }, None)
                if is_other_stack && is_in_file(project, service) && access == Change && !is_run =>
            {
                return Err(Error::NotFound(format!(
                    "this project's service {service} is not deployed: run `rctl apply`, or write {name}/ for the stack \
                     of that name"
                )));
            }
            // `rm` refuses a name that a plain container has too, because a wrong guess cannot be undone.
            (Meaning::Own(_), Some(_)) if is_removal => {}
            (Meaning::Own(id), _) if is_ambiguous => *name = format!("{}/{name}", id.stack),
            // `run` takes a service that is not deployed from the file.
            (Meaning::NotDeployed { stack, .. }, _) if is_run => *name = format!("{stack}/{name}"),
            (Meaning::NotDeployed { stack, .. }, _) if access == Read && is_selected() => {
                *name = format!("{stack}/{name}");
            }
            // A plain container has the name. Its ID cannot be mistaken for the other stack's service.
            (Meaning::NotDeployed { .. }, Some(container_id)) => *name = container_id,
            // The name is also that of the only stack with such a service, as in `redis/redis`, so it stays as typed.
            (Meaning::NotDeployed { other, .. }, None)
                if is_stack && service_count == 1 && other.stack.as_str() == *name => {}
            (Meaning::NotDeployed { other, .. }, None) => {
                return Err(Error::NotFound(format!(
                    "this project's service {service} is not deployed: run `rctl apply`, or name another stack's \
                     service in full, as in {other}"
                )));
            }
            (Meaning::Other(id), None) if !is_stack && project.outline.is_none() && access == Change => {
                return Err(Error::NotFound(format!(
                    "{service} may be a service of this project, whose file cannot be parsed: correct what `rctl config` \
                     reports, or name another stack's service in full, as in {id}"
                )));
            }
            (Meaning::Other(id), None) if !is_stack => {
                warnings.insert(id.stack.to_string(), format!("{service} means {id}, which is in another stack"));
            }
            _ => {}
        }
        Ok(())
    }
}

/// Includes the plain containers.
async fn list_services(options: &ConnectOptions) -> Result<(Client, Vec<ServiceView>), Error> {
    let client = roster_client::control(options).await?;
    let listed = service_list::listed(&client, true).await?;
    Ok((client, listed))
}

async fn is_node(client: &Client, name: &str) -> Result<bool, Error> {
    let nodes: Vec<Node> = roster_client::all(roster_client::nodes(client).await?.nodes)?;
    Ok(nodes.iter().any(|node| node.id.as_str() == name))
}

/// Gives a command without a target its default, usually the project's stack. Returns whether the command lacked one.
async fn add_default(command: &mut Command, options: &ConnectOptions) -> Result<bool, Error> {
    let default = async || default_target(current()?, options).await;
    match command {
        Command::Logs(Logs { targets, .. })
        | Command::Top(Top { targets, .. })
        | Command::Stop(Stop { targets, .. })
        | Command::Start(Start { targets, .. })
        | Command::Restart(Restart { targets, .. })
            if targets.is_empty() =>
        {
            targets.push(default().await?)
        }
        Command::Why(args) if args.target.is_none() && args.files.is_empty() => args.target = Some(default().await?),
        Command::Rm(args) if args.targets.is_empty() => args.targets = removable_services(args.stop, options).await?,
        // As in Compose, the list is empty if the project is not deployed.
        Command::Ps(args) if is_selected() && args.target.is_none() => {
            let filter = format!("stack={}", stack_or_current(None)?);
            args.listing.filter.push(filter.parse().map_err(|help: &str| Error::Usage(help.to_owned()))?);
        }
        Command::Stats(Stats { targets, nodes: false, .. }) | Command::Image(Image::Ls { targets, .. })
            if is_selected() && targets.is_empty() =>
        {
            targets.push(default().await?);
        }
        Command::Events(Events { target: target @ None, .. }) if is_selected() => *target = Some(default().await?),
        Command::Ps(args) if args.compose && args.target.is_none() && current_if_readable().is_some() => {
            match io::stdout().is_terminal() {
                true => args.target = Some(default().await?),
                false => notice::note("this lists all stacks; `rctl ps STACK` lists one"),
            }
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// The project's stopped services, or all of them.
async fn removable_services(with_running: bool, options: &ConnectOptions) -> Result<Vec<String>, Error> {
    let stack = stack_or_current(None)?;
    let services = service_list::listed(&roster_client::control(options).await?, false).await?;
    let own = services.iter().filter(|view| view.id.stack.as_str() == stack && (with_running || view.stopped));
    Ok(own.map(|view| view.id.to_string()).collect())
}

/// The stack that a command names, or else the project's.
pub(crate) fn stack_or_current(named: Option<&str>) -> Result<String, Error> {
    if let Some(stack) = named {
        return Ok(stack.to_owned());
    }
    match current()? {
        Some(project) => Ok(project.name.to_string()),
        None => Err(Error::Usage("there is no Compose file here: name a STACK".to_owned())),
    }
}

async fn default_target(project: Option<Outline>, options: &ConnectOptions) -> Result<String, Error> {
    let Some(Outline { name, .. }) = project else {
        return Err(Error::Usage(
            "there is no Compose file here: name a TARGET, such as a stack or a service".to_owned(),
        ));
    };
    let client = roster_client::control(options).await?;
    let list = |filter| {
        roster_client::services(&client, wire::ListServicesRequest { filter: Some(filter), containers: false })
    };
    match list(lookup::by_stack(Some(name.to_string()))).await {
        Err(status) if status.code() == Code::NotFound => {
            return Err(Error::NotFound(format!(
                "this project, {name}, is not deployed: run `rctl apply`, or name a TARGET"
            )));
        }
        listed => listed?,
    };
    // A service or container of the same name would take precedence.
    let is_unique = list(lookup::by_service(name.as_str())).await.is_err_and(|status| status.code() == Code::NotFound);
    Ok(if is_unique { name.to_string() } else { format!("{name}/") })
}

/// The arguments that may name a service or a replica. The match has no wildcard, so that a new command must decide here
/// whether it needs an owner check.
fn targets(command: &mut Command) -> (Vec<&mut String>, Access) {
    match command {
        Command::Logs(Logs { targets, .. })
        | Command::Top(Top { targets, .. })
        | Command::Image(Image::Ls { targets, .. })
        | Command::Stats(Stats { targets, nodes: false, .. }) => (targets.iter_mut().collect(), Read),
        Command::Ps(Ps { target, .. })
        | Command::Events(Events { target, .. })
        | Command::Incidents(Incidents { target, .. }) => (target.iter_mut().collect(), Read),
        Command::Why(args) if args.files.is_empty() && args.kind != Some(Kind::Node) => {
            (args.target.iter_mut().collect(), Read)
        }
        Command::Inspect(args) if args.kind != Some(Kind::Node) => (vec![&mut args.target], Read),
        Command::Diff(Diff { target, revisions: None, .. }) | Command::Export(Export { target, .. }) => {
            (vec![target], Read)
        }
        Command::Rollout(Rollout::Status(args)) => (vec![&mut args.target.target], Read),
        Command::Rollout(Rollout::Pause(args)) => (vec![&mut args.target], Change),
        Command::Rollout(Rollout::Resume(args)) => (vec![&mut args.target.target], Change),
        Command::Rollout(Rollout::Undo(args)) => (vec![&mut args.change.target.target], Change),
        Command::Stop(Stop { targets, .. })
        | Command::Start(Start { targets, .. })
        | Command::Restart(Restart { targets, .. })
        | Command::Kill(Kill { targets, .. })
        | Command::Pause(Pause { targets })
        | Command::Unpause(Unpause { targets })
        | Command::Rm(Rm { targets, .. }) => (targets.iter_mut().collect(), Change),
        Command::Exec(Exec { target, .. })
        | Command::Attach(Attach { target, .. })
        | Command::Debug(Debug { target, .. })
        | Command::Commit(Commit { target, .. })
        | Command::PortForward(PortForward { target, .. }) => (vec![target], Change),
        Command::Fault(Fault::Kill(KillFault { target, daemon: None }) | Fault::Squeeze(Squeeze { target, .. })) => {
            (vec![target], Change)
        }
        Command::Network(Network::Why { service, .. }) => (vec![service], Read),
        Command::Rebalance(args) => (args.services.iter_mut().collect(), if args.dry_run { Read } else { Change }),
        Command::Run(args) if !args.build => (vec![&mut args.service], Change),
        Command::Scale(args) => (args.replicas.iter_mut().map(|(service, _)| service).collect(), Change),
        Command::Cp(
            Cp { source: Place::Inside { target, .. }, .. } | Cp { destination: Place::Inside { target, .. }, .. },
        ) => (vec![target], Change),
        // These forms name no service.
        Command::Stats(_)
        | Command::Why(_)
        | Command::Inspect(_)
        | Command::Diff(_)
        | Command::Run(_)
        | Command::Cp(_)
        | Command::Fault(Fault::Kill(_) | Fault::Cut(_) | Fault::Slow(_) | Fault::Ls(_) | Fault::End(_))
        | Command::Network(Network::Ls(_) | Network::Inspect { .. } | Network::Create(_) | Network::Rm { .. }) => {
            (Vec::new(), Read)
        }
        // These check the owners themselves, or in `changed_objects`.
        Command::Apply(_)
        | Command::Up(_)
        | Command::Down(_)
        | Command::Rollback(_)
        | Command::Backup(_)
        | Command::Restore(_)
        | Command::Create(_)
        | Command::Rename(_)
        | Command::Container(_)
        | Command::Build(_)
        | Command::Pull(_)
        | Command::Image(_)
        | Command::Volume(_)
        | Command::System(_)
        | Command::Experiment(_)
        | Command::Ui(_) => (Vec::new(), Read),
        // These have no owner check: they read, administer the cluster, or serve other clients.
        Command::Plan(_)
        | Command::Fetch(_)
        | Command::Simulate(_)
        | Command::Config(_)
        | Command::History(_)
        | Command::Services(_)
        | Command::Wait(_)
        | Command::DockerApi(_)
        | Command::Node(_)
        | Command::Push(_)
        | Command::Search(_)
        | Command::Login(_)
        | Command::Logout(_)
        | Command::Secret(_)
        | Command::Cluster(_)
        | Command::Token(_)
        | Command::User(_)
        | Command::Context(_)
        | Command::Version(_)
        | Command::Completion { .. }
        | Command::Man { .. } => (Vec::new(), Read),
    }
}
