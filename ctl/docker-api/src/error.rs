//! An error response.

use http::StatusCode;
use roster_model::id::InvalidId;
use roster_proto::convert::ConvertError;
use tonic::Code;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Clients print the message as it is, and some look for Docker's wording in it, such as "No such container".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub status: StatusCode,
    pub message: String,
}

impl Error {
    pub(crate) fn new(status: StatusCode, message: impl ToString) -> Self {
        Self { status, message: message.to_string() }
    }

    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn not_found(message: impl ToString) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn conflict(message: impl ToString) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub(crate) fn internal(message: impl ToString) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    pub(crate) fn unavailable(message: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub(crate) fn unsupported(what: &str, instead: &str) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, format!("Roster does not support {what}: {instead}"))
    }

    /// Replaces the message of a 404.
    pub(crate) fn if_not_found(self, message: String) -> Self {
        if self.status == StatusCode::NOT_FOUND { Self::not_found(message) } else { self }
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        let code = match status.code() {
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
            Code::PermissionDenied | Code::Unauthenticated => StatusCode::FORBIDDEN,
            Code::Unavailable | Code::DeadlineExceeded | Code::Unimplemented => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(code, status.message())
    }
}

impl From<roster_client::Error> for Error {
    fn from(error: roster_client::Error) -> Self {
        match error {
            roster_client::Error::Status(status) => status.into(),
            roster_client::Error::NotFound(message) => Self::not_found(message),
            other => Self::unavailable(other),
        }
    }
}

impl From<InvalidId> for Error {
    fn from(error: InvalidId) -> Self {
        Self::invalid(error)
    }
}

impl From<ConvertError> for Error {
    fn from(error: ConvertError) -> Self {
        Self::internal(format!("cannot read the controller's response: {error}"))
    }
}
