//! The only place that converts typed errors into gRPC statuses, at the API boundary. The codes have the meanings given
//! in `control.proto`.
//!
//! No module imports this one: `?` and `into` find the impls. So each module knows its own errors, and none knows the
//! status codes of another's.

use roster_proto::wire;
use roster_tls::{EnrollError, SignError};
use roster_util::error::chain;
use tonic::{Code, Status};

use crate::{
    api::live::TargetError,
    cluster::ChangeError,
    host::key::KeyFileError,
    membership::local::{BootstrapError, LocalError},
    nodes::broker::{AskErrors, NodeRequestError},
    peers::IncomingError,
    requests::{filter::FilterError, validate::InvalidSpec},
    rpc::status::{not_proposed, not_read, refused, retry_safe},
    security::{identity::IssueError, renewal::RotateError, vault::VaultError},
};

impl From<VaultError> for Status {
    fn from(error: VaultError) -> Self {
        match error {
            VaultError::Change(error) => error.into(),
            VaultError::Read(error) => not_read(error),
            VaultError::NoKey(_) | VaultError::TooFew { .. } | VaultError::Stopping => retry_safe(chain(&error)),
            VaultError::KeyFile(_) | VaultError::Sealed(_) => Status::data_loss(chain(&error)),
            VaultError::Cipher => Status::internal(chain(&error)),
        }
    }
}

impl From<KeyFileError> for Status {
    fn from(error: KeyFileError) -> Self {
        VaultError::from(error).into()
    }
}

impl From<ChangeError> for Status {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Refused(refusal) => refused(refusal),
            ChangeError::Propose(error) => not_proposed(error),
            ChangeError::UpgradeIncomplete { .. } => Self::failed_precondition(error.to_string()),
        }
    }
}

impl From<IncomingError> for Status {
    fn from(error: IncomingError) -> Self {
        let code = match error {
            IncomingError::File { .. } => Code::Unavailable,
            IncomingError::TooLarge { .. } | IncomingError::TooMuch { .. } => Code::ResourceExhausted,
            IncomingError::Gap { .. } => Code::Aborted,
            IncomingError::Damaged => Code::DataLoss,
        };
        Status::new(code, chain(&error))
    }
}

impl From<LocalError> for Status {
    fn from(error: LocalError) -> Self {
        let code = match &error {
            LocalError::Change(_) | LocalError::Found(BootstrapError::Change(_)) => Code::Unknown,
            LocalError::Enroll(EnrollError::Refused(status)) => status.code(),
            LocalError::Name(_)
            | LocalError::HostName(_)
            | LocalError::NoAddress
            | LocalError::BadAddress(_)
            | LocalError::OtherAddress { .. }
            | LocalError::Token(_)
            | LocalError::AgentToken
            | LocalError::Backup(_)
            | LocalError::NotAnother { .. }
            | LocalError::AlsoSilent { .. } => Code::InvalidArgument,
            LocalError::Member { .. }
            | LocalError::NotBlank { .. }
            | LocalError::NoMember
            | LocalError::NoPeer
            | LocalError::LastVoter
            | LocalError::HasLeader(_)
            | LocalError::HasMore { .. } => Code::FailedPrecondition,
            LocalError::Busy | LocalError::Enroll(_) | LocalError::NotTold(_) | LocalError::Stream(_) => {
                Code::Unavailable
            }
            LocalError::TooLarge(_) => Code::ResourceExhausted,
            LocalError::Found(_) | LocalError::Home(_) | LocalError::Open(_) | LocalError::Store(_) => Code::Internal,
        };
        match error {
            LocalError::Change(error) | LocalError::Found(BootstrapError::Change(error)) => error.into(),
            error => Status::new(code, chain(&error)),
        }
    }
}

impl From<InvalidSpec> for Status {
    fn from(error: InvalidSpec) -> Self {
        Status::invalid_argument(error.to_string())
    }
}

impl From<FilterError> for Status {
    fn from(error: FilterError) -> Self {
        let code = match error {
            FilterError::Invalid(_) | FilterError::Ambiguous { .. } | FilterError::Contradiction { .. } => {
                Code::InvalidArgument
            }
            FilterError::NotFound { .. } | FilterError::Misspelled { .. } => Code::NotFound,
        };
        let mut status = Status::new(code, error.to_string());
        if matches!(error, FilterError::Misspelled { .. }) {
            status.metadata_mut().insert(roster_proto::call::SIMILAR_NAME, 1.into());
        }
        status
    }
}

impl From<TargetError> for Status {
    fn from(error: TargetError) -> Self {
        match error {
            TargetError::Filter(error) => error.into(),
            TargetError::NotRunning(_) | TargetError::NoneRuns { .. } => Status::failed_precondition(error.to_string()),
        }
    }
}

impl From<NodeRequestError> for Status {
    fn from(error: NodeRequestError) -> Self {
        AskErrors(vec![error]).into()
    }
}

impl From<IssueError> for Status {
    fn from(error: IssueError) -> Self {
        let text = chain(&error);
        match error {
            IssueError::Sign(SignError::Request(_) | SignError::Kind) => Status::invalid_argument(text),
            IssueError::NotInitialised | IssueError::Sign(SignError::Expired) => Status::failed_precondition(text),
            _ => Status::internal(text),
        }
    }
}

impl From<RotateError> for Status {
    fn from(error: RotateError) -> Self {
        match error {
            RotateError::UnderWay(_) | RotateError::Ending => Status::failed_precondition(error.to_string()),
            RotateError::Issue(error) => error.into(),
            RotateError::Change(error) => error.into(),
        }
    }
}

/// Uses the most severe code and includes every message.
impl From<AskErrors> for Status {
    fn from(errors: AskErrors) -> Self {
        let gravity = |code: &Code| match code {
            Code::InvalidArgument => 5,
            Code::FailedPrecondition => 4,
            Code::ResourceExhausted => 3,
            Code::Unavailable => 2,
            Code::NotFound => 1,
            _ => 0,
        };
        let code = errors.0.iter().map(ask_code).max_by_key(gravity).unwrap_or(Code::Unknown);
        let mut status = Status::new(code, errors.to_string());
        let rest = |error: &NodeRequestError| {
            if let NodeRequestError::RegistryBusy { seconds, .. } = error { Some(*seconds) } else { None }
        };
        if let Some(seconds) = errors.0.iter().filter_map(rest).max() {
            status.metadata_mut().insert(roster_proto::call::REGISTRY_BUSY, seconds.into());
        }
        status
    }
}

fn ask_code(error: &NodeRequestError) -> Code {
    match error {
        NodeRequestError::NoSession(_)
        | NodeRequestError::Lost(_)
        | NodeRequestError::Stalled(_)
        | NodeRequestError::RegistryBusy { .. } => Code::Unavailable,
        NodeRequestError::TooMany => Code::ResourceExhausted,
        NodeRequestError::Failed { kind, .. } => match kind {
            wire::failure::Kind::NotFound => Code::NotFound,
            wire::failure::Kind::Invalid => Code::InvalidArgument,
            wire::failure::Kind::Precondition | wire::failure::Kind::PauseTooLong => Code::FailedPrecondition,
            wire::failure::Kind::Unavailable => Code::Unavailable,
            wire::failure::Kind::Unspecified => Code::Unknown,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identical_errors_are_reported_once() {
        let away = |node: &str| NodeRequestError::NoSession(node.parse().unwrap());
        let status = Status::from(AskErrors(vec![away("vm1"), away("vm2"), away("vm1")]));
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(status.message(), format!("{}; {}", away("vm1"), away("vm2")));
    }
}
