//! Why a call to `Local` was refused or failed.

use std::sync::Arc;

use roster_controller_raft::{Fault, OpenError};
use roster_model::id::{ClusterId, InvalidId};
use roster_tls::{IdentityError, SignError};

use super::backup::BackupError;
use crate::{cluster::ChangeError, host::data_dir::DataDirError};

#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    #[error("this controller is busy with another such call: try again")]
    Busy,
    #[error(transparent)]
    Name(#[from] InvalidId),
    #[error("cannot name this controller after its host ({0}): give it a name with --name")]
    HostName(String),
    #[error(
        "no other host could reach this controller: start it with --listen ADDR:PORT (and --advertise HOST:PORT when others \
         reach it by another address), or give the address with the command"
    )]
    NoAddress,
    #[error("{0:?} is not a valid address for this controller: write HOST:PORT")]
    BadAddress(String),
    #[error(
        "this controller would advertise {configured} after each start, not {asked}: start it with --advertise \
         {asked}"
    )]
    OtherAddress { asked: String, configured: String },
    #[error(
        "this controller already belongs to cluster {} and cannot {verb} another: `rctl cluster leave` empties it",
        .cluster.as_ref().map_or("?", ClusterId::as_str)
    )]
    Member { verb: &'static str, cluster: Option<ClusterId> },
    #[error(
        "this controller holds {services} services and {tasks} tasks, which would be lost: remove its stacks first \
         (`rctl rm`), or {verb} with a controller that is empty"
    )]
    NotBlank { verb: &'static str, services: usize, tasks: usize },
    #[error("this controller is not in a cluster")]
    NoMember,
    #[error(transparent)]
    Token(#[from] roster_tls::InvalidToken),
    #[error("this token admits agents, not controllers: `rctl token create --role controller` creates one that does")]
    AgentToken,
    #[error("cannot join")]
    Enroll(#[source] roster_tls::EnrollError),
    #[error("the cluster gave this controller no id")]
    NoPeer,
    #[error(
        "this is the only controller that votes: leaving ends the cluster. Add another one first, or use --force to give \
         up everything the cluster holds"
    )]
    LastVoter,
    #[error(
        "the cluster does not answer ({0}): try again when more than half of its controllers are up; or leave with --force, \
         then run `rctl cluster remove` on another one"
    )]
    NotTold(String),
    #[error("the cluster has a leader, {0}, and needs no recovery: `rctl cluster remove` removes a dead controller")]
    HasLeader(String),
    #[error("there is no other controller {named:?}: the others are {others}")]
    NotAnother { named: String, others: String },
    #[error(
        "{silent} cannot be reached either: bring back those that are not lost, or give up all of them with --lost: {all}"
    )]
    AlsoSilent { silent: String, all: String },
    #[error(
        "controller {name} answers and has {more} log entries that this one lacks: run `rctl cluster recover` there, \
         or give it up too with --lost {name}"
    )]
    HasMore { name: String, more: u64 },
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("the backup is larger than {0} bytes")]
    TooLarge(usize),
    #[error("the backup did not arrive")]
    Stream(#[source] Box<tonic::Status>),
    #[error(transparent)]
    Found(#[from] BootstrapError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Home(#[from] DataDirError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("the store failed")]
    Store(#[source] Arc<Fault>),
}

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("cannot create the cluster's CA")]
    Sign(#[from] SignError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("the cluster's CA is damaged: its key is not valid text")]
    Authority,
    #[error("this controller's id is not among the cluster's controllers")]
    Stranger,
}
