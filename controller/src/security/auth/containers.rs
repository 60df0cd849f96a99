//! The rights of containers that use the Docker API.
//!
//! A node makes such a call with its own credentials and names the task. The task must be one of that node, must not
//! have terminated, and gets what its service's `x-docker-api` grants now. No grant includes an admin's rights.

use std::sync::Arc;

use futures::FutureExt;
use roster_controller_core::state::ClusterState;
use roster_model::{id::TaskId, spec::docker_api::Access};
use roster_proto::{
    call,
    methods::{Callers, Kind, Method},
};
use roster_tls::{Role, Subject};
use tokio::sync::watch;
use tonic::{Extensions, Status};

use super::{policy::action, revocable::Revoked};
use crate::rpc::{forward::Origin, status::unknown_method};

/// Begins a container's name in an [`Origin`]. No user's name has a colon.
const PREFIX: &str = "container:";

/// The role by which an [`Origin`] names each level of access.
const ROLES: [(&str, Access); 3] =
    [("discoverer", Access::Discover), ("viewer", Access::View), ("operator", Access::Operate)];

/// `member` is `None` for root on the controller's host.
pub(super) fn origin(state: &ClusterState, member: Option<&Subject>, task: &str) -> Result<Origin, Status> {
    let task = TaskId::new(task).ok().and_then(|id| state.tasks.get(&id));
    let found = task.filter(|task| !task.status.state.is_terminal()).and_then(|task| {
        let node = task.node.as_ref()?;
        member.is_none_or(|member| member.role == Role::Agent && member.name == node.as_str()).then_some(())?;
        Some((task, state.services.get(&task.service)?.spec.docker_api()?))
    });
    let refused = || Status::permission_denied("this is not a running container of the node that has Docker's socket");
    let (task, grant) = found.ok_or_else(refused)?;
    let role = ROLES.iter().find(|(_, access)| *access == grant.access).map_or("", |(role, _)| role);
    Ok(Origin { caller: format!("{role}/{PREFIX}{}:{}", task.service, task.id), forwarded: false })
}

pub(super) fn is_container(caller: &str) -> bool {
    caller.split_once('/').is_some_and(|(_, name)| name.starts_with(PREFIX))
}

pub(super) fn authorize(origin: Origin, path: &str) -> Result<Origin, Status> {
    let needed = match Method::of(path).map(|method| method.callers) {
        Some(Callers::Discoverers) => Some(Access::Discover),
        Some(Callers::Viewers) => Some(Access::View),
        Some(Callers::Operators) => Some(Access::Operate),
        Some(_) => None,
        None => return Err(unknown_method(path)),
    };
    let remedy = match needed {
        Some(needed) if access(&origin.caller) >= needed => return Ok(origin),
        Some(needed) => format!("that takes `x-docker-api: {needed}` in its service"),
        None => "no container may".to_owned(),
    };
    Err(Status::permission_denied(format!("this container may not {}; {remedy}", action(path))))
}

/// For a container's admitted call: resolves when the same call would be refused. `None` for other callers, and for a
/// forwarded call, which the forwarding controller ends.
pub(super) fn revoked<T>(
    states: &watch::Receiver<Arc<ClusterState>>,
    admitted: &Origin,
    request: &http::Request<T>,
) -> Option<Revoked> {
    let task = request.headers().get(call::TASK).filter(|_| is_container(&admitted.caller) && !admitted.forwarded)?;
    // A change must get its response, even the one that lowers the caller's own grant.
    if Kind::of(request.uri().path()) == Kind::Change {
        return None;
    }
    let (task, path, mut states) = (task.to_str().ok()?.to_owned(), request.uri().path().to_owned(), states.clone());
    let refusal = async move {
        loop {
            let current = origin(&states.borrow_and_update(), None, &task);
            if let Err(status) = current.and_then(|current| authorize(current, &path)) {
                tracing::warn!(task, method = path, reason = status.message(), "ended a container's call");
                return status;
            }
            if states.changed().await.is_err() {
                // The controller is stopping, which ends the call too.
                return std::future::pending().await;
            }
        }
    };
    Some(refusal.boxed().shared())
}

/// What the caller of an admitted request may do. Users have at least `View`.
pub(crate) fn access_of(extensions: &Extensions) -> Access {
    extensions.get::<Origin>().map_or(Access::Discover, |origin| access(&origin.caller))
}

/// Whether the caller is a user with the role `viewer`, and not a container with `x-docker-api: view`.
pub(crate) fn is_viewing_user(extensions: &Extensions) -> bool {
    extensions
        .get::<Origin>()
        .is_some_and(|origin| access(&origin.caller) == Access::View && !is_container(&origin.caller))
}

fn access(caller: &str) -> Access {
    match caller.split_once('/').map_or(caller, |(role, _)| role) {
        "admin" => Access::Operate,
        role => ROLES.iter().find(|(name, _)| *name == role).map_or(Access::Discover, |(_, access)| *access),
    }
}

#[cfg(test)]
mod tests {
    use roster_controller_planner::world::World;
    use roster_model::{
        cause::Cause,
        node::Capacity,
        spec::{Mount, ServiceSpec, docker_api::OWN_SOCKET},
        task::TaskState,
    };

    use super::*;

    #[test]
    fn a_node_may_call_only_for_its_own_running_tasks_that_have_the_socket() {
        let mut world = World::default();
        world.register("a", Capacity { nano_cpus: 4_000_000_000, memory: 1 << 30 });
        let mut spec = ServiceSpec::of_image("app:1", 1);
        let (source, target) = (OWN_SOCKET.into(), "/docker.sock".into());
        spec.task.mounts.push(Mount::Bind {
            source,
            target,
            read_only: true,
            create_source: true,
            propagation: Default::default(),
        });
        world.put(&[("proxy", spec), ("web", ServiceSpec::of_image("app:1", 1))], false);
        world.plan();
        world.simulate_agents();
        let task =
            |name: &str| world.state.tasks.values().find(|task| task.service.name.as_str() == name).cloned().unwrap();
        let (proxy, web) = (task("proxy"), task("web"));
        let granted = |world: &World, role, name: &str, task: &TaskId| {
            let member = Subject { cluster: String::new(), role, name: name.to_owned() };
            origin(&world.state, Some(&member), task.as_str()).ok().map(|origin| access(&origin.caller))
        };

        assert_eq!(granted(&world, Role::Agent, "a", &proxy.id), Some(Access::Discover));
        assert_eq!(granted(&world, Role::Agent, "b", &proxy.id), None);
        assert_eq!(granted(&world, Role::Viewer, "a", &proxy.id), None);
        assert_eq!(granted(&world, Role::Agent, "a", &web.id), None);
        world.report(&proxy, TaskState::Failed, Some(Cause::Exited { code: 1 }));
        assert_eq!(granted(&world, Role::Agent, "a", &proxy.id), None);
    }
}
