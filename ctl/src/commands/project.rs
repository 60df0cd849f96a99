//! The current project: the stack that `rctl apply` would deploy from this directory.
//!
//! It is the default target, and a name that several stacks have means the project's service. A name that only another
//! stack has still means that one, as scripts expect, but not silently.

use std::io::{self, IsTerminal};

use Access::{Change, Read};
use roster_client::{ConnectOptions, lookup};
use roster_compose::{
    Options,
    outline::{Outline, outline},
};
use roster_model::id::ServiceId;
use roster_proto::wire;
use tonic::Code;

use super::plain;
use crate::{
    cli::{
        Attach, Command, Commit, Cp, Debug, Diff, Events, Exec, Export, Fault, Incidents, Kill, KillFault, Kind, Logs,
        Network, Pause, Place, PortForward, Ps, Restart, Rm, Rollout, Squeeze, Start, Stats, Stop, Top, Unpause,
    },
    error::Error,
    prompt,
    render::notice,
    terminal,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    /// The command changes or enters its target.
    Change,
}

/// `None`: there is neither a Compose file nor `COMPOSE_PROJECT_NAME`.
pub(super) fn current() -> Result<Option<Outline>, Error> {
    let options = compose_options();
    let name = options.environment.get("COMPOSE_PROJECT_NAME").and_then(|name| name.parse().ok());
    Ok(outline(&[], &options)?.or(name.map(|name| Outline { name, services: Default::default() })))
}

/// For commands that also work without a project, so that a mistake in its file does not stop them.
pub(super) fn current_if_readable() -> Option<Outline> {
    current().ok().flatten()
}

pub(super) fn compose_options() -> Options {
    Options { environment: Options::process_environment(), ..Options::default() }
}

/// Adds the default target, and the project's name to ambiguous ones.
pub(super) async fn resolve_targets(command: &mut Command, options: &ConnectOptions) -> Result<(), Error> {
    if add_default(command, options).await? {
        return Ok(());
    }
    let (mut names, access) = targets(command);
    names.retain(|name| !name.contains('/'));
    if names.is_empty() {
        return Ok(());
    }
    let project = match current() {
        Ok(Some(project)) => project,
        Ok(None) => return Ok(()),
        Err(_) => {
            notice::note("the Compose file has errors (see `rctl config`), so names are looked up in all stacks");
            return Ok(());
        }
    };
    names.retain(|name| project.services.is_empty() || project.services.contains_key(service_name(name)));
    if names.is_empty() {
        return Ok(());
    }
    let services = plain::listed(&roster_client::control(options).await?, false).await?;
    for name in names {
        let named: Vec<&ServiceId> =
            services.iter().map(|view| &view.id).filter(|id| id.name.as_str() == service_name(name)).collect();
        match named[..] {
            [only] if only.stack != project.name => warn_of_other_stack(&project, only, access)?,
            [_, _, ..] if named.iter().any(|id| id.stack == project.name) => *name = format!("{}/{name}", project.name),
            _ => {}
        }
    }
    Ok(())
}

/// `web` for `web.2`.
fn service_name(target: &str) -> &str {
    target.split_once('.').map_or(target, |(service, _)| service)
}

fn warn_of_other_stack(project: &Outline, other: &ServiceId, access: Access) -> Result<(), Error> {
    notice::warn(&format!(
        "{0} means {other} of another stack, because this project's {1}/{0} is not deployed",
        other.name, project.name
    ));
    if access == Access::Read || !terminal::is_attended() {
        return Ok(());
    }
    match prompt::is_confirmed(&format!("Continue with {other}?"))
        .map_err(|error| Error::io("cannot read the answer", error))?
    {
        true => Ok(()),
        false => Err(Error::Usage(format!(
            "nothing was done; `rctl apply {0}` deploys this project's service, and `rctl run --build {0}` runs it once",
            other.name
        ))),
    }
}

/// Returns whether the command lacked a target.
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

/// The stack that a command names, or else the project's.
pub(super) fn stack_or_current(named: Option<&str>) -> Result<String, Error> {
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
    // A service or container of the same name would take precedence. Older controllers do not know the slash.
    let is_unique = list(lookup::by_service(name.as_str())).await.is_err_and(|status| status.code() == Code::NotFound);
    Ok(if is_unique { name.to_string() } else { format!("{name}/") })
}

/// The arguments that may name a service or a replica.
fn targets(command: &mut Command) -> (Vec<&mut String>, Access) {
    match command {
        Command::Logs(Logs { targets, .. })
        | Command::Top(Top { targets, .. })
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
        Command::Rollout(Rollout::Resume(args) | Rollout::Undo(args)) => (vec![&mut args.target.target], Change),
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
        _ => (Vec::new(), Read),
    }
}
