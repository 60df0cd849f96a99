//! What any room needs to make a gRPC status by hand: how a refused call may be made again, and an error's whole chain in
//! words. Typed errors become statuses in [`crate::errors`].

use roster_model::id::InvalidId;
use roster_proto::{call, convert::ConvertError};
use tonic::{Status, metadata::MetadataValue};

/// UNAVAILABLE; nothing was done.
pub fn retry_safe(words: impl Into<String>) -> Status {
    unavailable(words, call::RETRY_SAFE)
}

/// UNAVAILABLE; it may have been done, and under the same request id it is done once.
pub fn retry_same_id(words: impl Into<String>) -> Status {
    unavailable(words, call::RETRY_SAME_ID)
}

/// FAILED_PRECONDITION, for what this controller is; another one may do it.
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

/// For `map_err`: both types belong to other crates.
pub fn malformed(error: ConvertError) -> Status {
    Status::invalid_argument(error.to_string())
}

pub fn invalid_id(error: InvalidId) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The error and what lies beneath it, on one line.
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
