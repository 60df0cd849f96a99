//! `container rm|prune`, `wait` and `rename`.

use roster_client::{Client, ConnectOptions, owners, wait};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    service_list::listed,
};
use roster_model::cause::Cause;
use roster_proto::wire::{self, update_container_request::Change};

use crate::{
    cli::{self, Confirm, Rename, Wait},
    console::{confirmation::confirm_prune, failures::Failures},
    containers::plain::{among, find, ids, names, prune, remove, stopped},
    project::ownership,
};

pub(crate) async fn run(args: cli::Container, options: &ConnectOptions) -> Result<Outcome, Error> {
    let transport = roster_client::connected(options).await?;
    let client = roster_client::control_over(transport.clone());
    match args {
        cli::Container::Rm { force, volumes, containers } => {
            let mut failures = Failures::default();
            for name in containers {
                let removed = async { remove(&transport, &find(&client, &name).await?.id, force, volumes).await };
                failures.note(removed.await).map_or(Ok(()), |()| write_out(&format!("{name}\n")))?;
            }
            failures.finish()
        }
        cli::Container::Prune(sure) => {
            let stopped = stopped(&client).await?;
            if stopped.is_empty() {
                return write_out("no stopped containers\n").map(|()| Outcome::Done);
            }
            let sure = Confirm { yes: sure.force || options.assume_yes };
            ownership::check_prune(&client, owners::by_targets(ids(&stopped)), sure.yes, options).await?;
            confirm_prune(&sure, &format!("This removes {} with all files and logs.", names(&stopped)))?;
            prune(&transport, &stopped).await
        }
    }
}

pub(crate) async fn wait(args: Wait, client: &mut Client) -> Result<Outcome, Error> {
    let (mut failures, services) = (Failures::default(), listed(client, true).await?);
    // All at once, because a container with --rm is soon gone.
    let code = async |name: &String| {
        let view = among(&services, name)?.ok_or_else(|| Error::NotFound(format!("there is no container {name}")))?;
        let last = wait::stopped(&mut client.clone(), &view.id, 0).await?.pop();
        Ok(last.and_then(|task| task.status.cause).as_ref().map_or(0, Cause::exit_code))
    };
    for code in futures::future::join_all(args.containers.iter().map(code)).await {
        failures.note(code).map_or(Ok(()), |code| write_out(&format!("{code}\n")))?;
    }
    failures.finish()
}

pub(crate) async fn rename(args: Rename, options: &ConnectOptions) -> Result<Outcome, Error> {
    let (mut containers, _) = roster_client::containers(options).await?;
    let request = wire::UpdateContainerRequest { container: args.container, change: Some(Change::Name(args.name)) };
    containers.update(request).await?;
    Ok(Outcome::Done)
}
