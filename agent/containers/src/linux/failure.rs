//! Helpers that turn a failed step into a `RuntimeError` with a `Cause`.

use roster_model::cause::Cause;

use crate::RuntimeError;

pub(super) fn failed(step: String, error: impl std::fmt::Display) -> RuntimeError {
    RuntimeError { cause: Cause::StartFailed { step, error: error.to_string() }, transient: true }
}
