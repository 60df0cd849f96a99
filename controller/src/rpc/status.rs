//! Functions that build a `tonic::Status`: with a hint on how the call may be retried, or from an error's whole source
//! chain. Typed errors are converted in [`crate::server::errors`].

use roster_controller_core::state::command::CommandError;
use roster_controller_raft::{MembersError, ProposeError, ReadError, StepError};
use roster_model::id::InvalidId;
use roster_proto::{call, convert::ConvertError};
use roster_util::error::chain;
use tonic::{Code, Status, metadata::MetadataValue};

/// UNIMPLEMENTED; the method with this path is from a later release.
pub fn unknown_method(path: &str) -> Status {
    let method = path.trim_start_matches('/');
    Status::unimplemented(format!("a controller runs a release that lacks {method}: upgrade the controllers first"))
}

/// UNAVAILABLE; nothing was done.
pub fn retry_safe(words: impl Into<String>) -> Status {
    unavailable(words, call::RETRY_SAFE)
}

/// UNAVAILABLE; the call may have taken effect, and a retry with the same request id applies it only once.
pub fn retry_same_id(words: impl Into<String>) -> Status {
    unavailable(words, call::RETRY_SAME_ID)
}

/// UNAVAILABLE; the caller's credential is from before a restore, and may have been revoked after the backup.
pub fn awaits_revocations() -> Status {
    retry_safe(
        "the cluster was restored, and accepts earlier credentials once its nodes have reported what was revoked since \
         the backup. If no node is left, create new ones with sudo on a controller's host: `rctl user add` or `rctl \
         token create`",
    )
}

/// FAILED_PRECONDITION because of this controller's role; another controller may serve the call.
pub fn retry_elsewhere(words: impl Into<String>) -> Status {
    let mut status = Status::failed_precondition(words);
    status.metadata_mut().insert(call::RETRY, MetadataValue::from_static(call::RETRY_ELSEWHERE));
    status
}

fn unavailable(words: impl Into<String>, retry: &'static str) -> Status {
    let mut status = Status::unavailable(words);
    status.metadata_mut().insert(call::RETRY, MetadataValue::from_static(retry));
    status
}

/// A function for `map_err` instead of a `From` impl, because both types belong to other crates.
pub fn malformed(error: ConvertError) -> Status {
    Status::invalid_argument(error.to_string())
}

pub fn invalid_id(error: InvalidId) -> Status {
    Status::invalid_argument(error.to_string())
}

pub fn refused(refusal: CommandError) -> Status {
    let code = match refusal {
        CommandError::Stale { .. } => Code::Aborted,
        CommandError::NoSuchStack(_) | CommandError::NoSuchService(_) | CommandError::NoSuchNode(_) => Code::NotFound,
        CommandError::NoSuchLabel { .. } | CommandError::NoSuchTask(_) | CommandError::NoSuchContainer(_) => {
            Code::NotFound
        }
        CommandError::NoSuchNetwork(_) | CommandError::NoSuchVolume(_) | CommandError::NoSuchFile(_) => Code::NotFound,
        CommandError::NoSuchController(_) | CommandError::NoSuchToken(_) | CommandError::NoSuchUser(_) => {
            Code::NotFound
        }
        CommandError::GlobalService(_)
        | CommandError::Autoscaled { .. }
        | CommandError::OnSchedule(_)
        | CommandError::Singleton(..)
        | CommandError::BeingRemoved(_)
        | CommandError::OneOff(_)
        | CommandError::Stopped(_)
        | CommandError::ContainerRuns(_)
        | CommandError::PlainContainer(_)
        | CommandError::ContainerNode { .. }
        | CommandError::PortAllocated { .. }
        | CommandError::ReservedStack(_)
        | CommandError::Held(_)
        | CommandError::NothingToUndo(_)
        | CommandError::CannotUndo { .. }
        | CommandError::Replaced { .. }
        | CommandError::PausedSingleton(_)
        | CommandError::PortTaken { .. }
        | CommandError::HostNameTaken { .. }
        | CommandError::RouteConflict { .. }
        | CommandError::RoutePortTaken { .. }
        | CommandError::PortServesRoutes { .. }
        | CommandError::SecondWriter { .. }
        | CommandError::SecondServer { .. }
        | CommandError::ReplicasShareData { .. }
        | CommandError::OneOffServer { .. }
        | CommandError::NodeBusy { .. }
        | CommandError::OnlyCopy { .. }
        | CommandError::UnknownNetwork { .. }
        | CommandError::NetworkOfAnother { .. }
        | CommandError::NetworkInUse { .. }
        | CommandError::AddressTaken { .. }
        | CommandError::SubnetTaken { .. }
        | CommandError::NotFenced { .. }
        | CommandError::NodeAnswers(_)
        | CommandError::OtherVolume(_)
        | CommandError::VolumeBeingRemoved(_)
        | CommandError::VolumeInUse { .. }
        | CommandError::VolumeMoving(_)
        | CommandError::CannotMove { .. }
        | CommandError::MoveStepTooLate
        | CommandError::BeingRestored(_)
        | CommandError::RestoreAwaitsNode { .. }
        | CommandError::CannotRestore { .. }
        | CommandError::RestoreStepTooLate
        | CommandError::IsCopy { .. }
        | CommandError::SnapshotExists(_)
        | CommandError::SnapshotOutdated
        | CommandError::UnknownFile { .. }
        | CommandError::FileOfAnother { .. }
        | CommandError::FileInUse { .. }
        | CommandError::AlreadyInitialised(_)
        | CommandError::NotInitialised
        | CommandError::CannotEncrypt(_)
        | CommandError::NetworkNeedsEncryption(_)
        | CommandError::LastVoter => Code::FailedPrecondition,
        CommandError::ControllerExists { .. }
        | CommandError::VolumeExists(_)
        | CommandError::FileExists(_)
        | CommandError::TokenExists(_)
        | CommandError::NameTaken(_)
        | CommandError::NetworkExists(_)
        | CommandError::ContainerExists(_)
        | CommandError::ServiceExists(_) => Code::AlreadyExists,
        CommandError::InvalidLabel { .. }
        | CommandError::OutOfRange { .. }
        | CommandError::AddressOutside { .. }
        | CommandError::NoAuthority => Code::InvalidArgument,
        CommandError::UnknownToken
        | CommandError::TokenExpired { .. }
        | CommandError::TokenUsedUp(_)
        | CommandError::Removed(_) => Code::Unauthenticated,
        CommandError::NoFreePort { .. } | CommandError::NoFreeSubnet(_) | CommandError::Limit(_) => {
            Code::ResourceExhausted
        }
    };
    Status::new(code, refusal.to_string())
}

pub fn not_proposed(error: ProposeError) -> Status {
    let words = chain(&error);
    match error {
        ProposeError::TooLarge { .. } => Status::resource_exhausted(words),
        ProposeError::NotLeader { .. } => retry_safe(words),
        ProposeError::LeadershipLost { .. } | ProposeError::ShuttingDown | ProposeError::Failed(_) => {
            retry_same_id(words)
        }
    }
}

pub fn not_read(error: ReadError) -> Status {
    retry_safe(chain(&error))
}

pub fn members_not_changed(error: MembersError) -> Status {
    let words = chain(&error);
    match error {
        MembersError::NotLeader { .. } => retry_safe(words),
        MembersError::Lost { .. }
        | MembersError::NotTaken { .. }
        | MembersError::ShuttingDown
        | MembersError::Failed(_) => retry_same_id(words),
        MembersError::UnderWay => Status::aborted(words),
        MembersError::Unknown { .. } => Status::not_found(words),
        MembersError::Twice { .. } => Status::invalid_argument(words),
        MembersError::AlreadySo { .. }
        | MembersError::NotCaughtUp { .. }
        | MembersError::LosesQuorum { .. }
        | MembersError::Unreachable { .. } => Status::failed_precondition(words),
    }
}

pub fn not_stepped(error: StepError) -> Status {
    let code = match error {
        StepError::Malformed(_) => Code::InvalidArgument,
        StepError::NotForUs { .. } | StepError::Undecodable(_) => Code::FailedPrecondition,
        StepError::Ended => Code::Unavailable,
    };
    Status::new(code, chain(&error))
}
