//! Errors, which the page shows as plain text.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use roster_proto::convert::ConvertError;
use tonic::Code;

#[derive(Debug)]
pub(crate) struct Error(pub(crate) StatusCode, pub(crate) String);

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self(StatusCode::BAD_REQUEST, message.to_string())
    }

    pub(crate) fn forbidden(message: &str) -> Self {
        Self(StatusCode::FORBIDDEN, message.to_owned())
    }

    pub(crate) fn not_found(message: String) -> Self {
        Self(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn internal(message: impl ToString) -> Self {
        Self(StatusCode::INTERNAL_SERVER_ERROR, message.to_string())
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        let code = match status.code() {
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
            Code::Aborted => StatusCode::CONFLICT,
            Code::PermissionDenied | Code::Unauthenticated => StatusCode::FORBIDDEN,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self(code, status.message().to_owned())
    }
}

impl From<roster_client::Error> for Error {
    fn from(error: roster_client::Error) -> Self {
        match error {
            roster_client::Error::Status(status) => status.into(),
            roster_client::Error::NotFound(message) => Self::not_found(message),
            other => Self(StatusCode::SERVICE_UNAVAILABLE, other.to_string()),
        }
    }
}

impl From<ConvertError> for Error {
    fn from(error: ConvertError) -> Self {
        Self::internal(format!("cannot read the controller's response ({error}); see `rctl version`"))
    }
}
