//! Functions that build a `tonic::Status`: with a hint on how the call may be retried, or from an error's whole source
//! chain. Typed errors are converted in [`crate::errors`].

use roster_model::id::InvalidId;
use roster_proto::{call, convert::ConvertError};
use tonic::{Status, metadata::MetadataValue};

/// UNAVAILABLE; nothing was done.
pub fn retry_safe(words: impl Into<String>) -> Status {
    unavailable(words, call::RETRY_SAFE)
}

/// UNAVAILABLE; the call may have taken effect, and a retry with the same request id applies it only once.
pub fn retry_same_id(words: impl Into<String>) -> Status {
    unavailable(words, call::RETRY_SAME_ID)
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

/// The error and its chain of sources, on one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(source) = next {
        text.push_str(": ");
        text.push_str(&source.to_string());
        next = source.source();
    }
    text
}
