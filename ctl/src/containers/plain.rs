//! Finds and removes plain containers. [`spec`] reads their options.

pub(crate) mod spec;

use roster_client::{Client, Containers, Transport, wait};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    service_list::listed,
};
use roster_model::{container::Container, id::ServiceId, report::ServiceView, task::Task};
use roster_proto::wire;

use crate::console::failures::Failures;

/// Finds a plain container by its name or a prefix of its ID, even if a service has that name.
pub(crate) async fn find(client: &Client, name: &str) -> Result<ServiceView, Error> {
    among(&listed(client, true).await?, name)?.cloned().ok_or_else(|| {
        Error::NotFound(format!("there is no container {name}: `rctl ps -a` lists them, without a stack"))
    })
}

pub(crate) fn among<'a>(services: &'a [ServiceView], name: &str) -> Result<Option<&'a ServiceView>, Error> {
    let matching = |test: &dyn Fn(&Container) -> bool| -> Vec<&'a ServiceView> {
        services.iter().filter(|view| view.container.as_ref().is_some_and(test)).collect()
    };
    match (&matching(&|it| it.name.as_str() == name)[..], &matching(&|it| it.id.has_prefix(name))[..]) {
        ([one], _) | ([], [one]) => Ok(Some(one)),
        (_, []) => Ok(None),
        _ => Err(Error::Usage(format!("the IDs of several containers begin with {name}: write more of it"))),
    }
}

/// Returns when the container has exited.
pub(crate) async fn remove(transport: &Transport, id: &ServiceId, force: bool, volumes: bool) -> Result<(), Error> {
    let request = wire::RemoveContainerRequest { container: id.to_string(), force, volumes };
    let version = Containers::new(transport.clone()).remove(request).await?.into_inner().version;
    if force {
        wait::stopped(&mut roster_client::control_over(transport.clone()), id, version).await?;
    }
    Ok(())
}

/// The stopped plain containers and the finished one-offs.
pub(crate) async fn stopped(client: &Client) -> Result<Vec<ServiceView>, Error> {
    let mut services = listed(client, true).await?;
    services.retain(|view| match view.container {
        Some(_) => view.stopped && view.converged,
        None => view.one_off.is_some() && view.finished > 0 && !view.removing,
    });
    Ok(services)
}

pub(crate) fn ids(containers: &[ServiceView]) -> Vec<String> {
    containers.iter().map(|view| view.id.to_string()).collect()
}

pub(crate) fn names(containers: &[ServiceView]) -> String {
    containers.iter().map(ServiceView::name).collect::<Vec<_>>().join(", ")
}

pub(crate) async fn prune(transport: &Transport, stopped: &[ServiceView]) -> Result<Outcome, Error> {
    let (mut failures, mut client) = (Failures::default(), roster_client::control_over(transport.clone()));
    for view in stopped {
        let result = if view.container.is_some() {
            remove(transport, &view.id, false, false).await
        } else {
            match client.remove_service(wire::RemoveServiceRequest { service: view.id.to_string() }).await {
                Err(status) if status.code() != tonic::Code::NotFound => Err(status.into()),
                // A one-off may have been removed automatically since it was listed.
                _ => Ok(()),
            }
        };
        let (removed, name) = (failures.note(result), view.name());
        removed.map_or(Ok(()), |()| write_out(&format!("removed container {name}\n")))?;
    }
    failures.finish()
}

/// Waits until the controller knows that the run that began at `version` has ended.
pub(crate) async fn exited(client: &mut Client, id: &ServiceId, version: u64) -> Result<(), Error> {
    let has_ended = |task: &Task| task.status.state.is_terminal() || task.attempt > 0 || task.spec_version.0 > version;
    wait::until(client, id, version, |_, tasks| tasks.iter().all(has_ended).then_some(())).await?;
    Ok(())
}
