//! Refusals for a caller who does not own what is in the way. The usual message would advise removing that.

use roster_controller_core::state::{
    ClusterState,
    command::{Command, CommandError},
};
use roster_model::id::ServiceId;
use roster_proto::call;
use roster_proto::wire;
use tonic::{Response, Status};

use crate::{
    cluster::{ChangeError, Changed, Cluster, Requester},
    rpc::{reply::Reply, status::refused},
};

/// Like [`Cluster::change_for`], with the refusals of [`refused_for`].
pub(crate) async fn propose(cluster: &Cluster, requester: Requester, command: Command) -> Result<Changed, Status> {
    let caller = requester.name();
    match cluster.change_for(requester, command).await {
        Err(ChangeError::Refused(refusal)) => Err(refused_for(&cluster.read(), &caller, refusal)),
        result => Ok(result?),
    }
}

/// The status for the `caller`, given as `ROLE/NAME`.
pub(crate) fn refused_for(state: &ClusterState, caller: &str, refusal: CommandError) -> Status {
    let Some((user, message)) = foreign(state, caller, &refusal) else { return refused(refusal) };
    let mut status = Status::new(refused(refusal).code(), message);
    if let Ok(user) = user.parse() {
        status.metadata_mut().insert(call::OTHER_USER, user);
    }
    status
}

/// The other user whose object causes the refusal, and the message that names them.
fn foreign<'a>(state: &'a ClusterState, caller: &str, refusal: &CommandError) -> Option<(&'a str, String)> {
    let used_by = |what: String, service: &ServiceId| {
        let user = state.service_owner(service)?.other_than(caller)?;
        Some((user, format!("{what} is used by {}, which belongs to {user}", state.services.get(service)?.title())))
    };
    match refusal {
        CommandError::ContainerExists(name) => {
            let user = state.service_owner(&state.container_named(name.as_str())?.id)?.other_than(caller)?;
            Some((user, format!("the container name {name} is already in use by {user}: choose another")))
        }
        CommandError::OtherVolume(name) => {
            let user = state.volume_owner(name)?.other_than(caller)?;
            Some((user, format!("volume {name} belongs to {user}, and has other driver options: choose another name")))
        }
        CommandError::IsCopy { copy, of } => {
            let user = state.volume_owner(copy)?.other_than(caller)?;
            Some((user, format!("{copy} is a copy of volume {of}, and belongs to {user}: choose another name")))
        }
        CommandError::HostNameTaken { service, host, holder } => {
            let (user, stack) = (state.service_owner(holder)?.other_than(caller)?, &holder.stack);
            let problem = format!("the host name {host}, which belongs to the stack {stack} of {user}");
            Some((user, format!("service {service} cannot use {problem}: choose another name")))
        }
        CommandError::VolumeInUse { volume, service } => used_by(format!("volume {volume}"), service),
        CommandError::NetworkInUse { network, service } => used_by(format!("network {network}"), service),
        CommandError::FileInUse { file, service } => used_by(format!("the {file}"), service),
        _ => None,
    }
}

/// Like [`propose`], for a call whose response has only the new version.
pub(crate) async fn change(cluster: &Cluster, requester: Requester, command: Command) -> Reply<wire::ChangeResponse> {
    let changed = propose(cluster, requester, command).await?;
    Ok(Response::new(wire::ChangeResponse { version: changed.version.0, notes: Vec::new() }))
}
