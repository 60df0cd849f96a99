//! Helpers that turn a failed step into a `RuntimeError` with a `Cause`.

use roster_model::cause::Cause;

use crate::RuntimeError;

pub(super) fn failed(step: String, error: impl std::fmt::Display) -> RuntimeError {
    RuntimeError { cause: Cause::StartFailed { step, error: error.to_string() }, transient: true }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(failed("run on a blocking thread".to_owned(), error)),
    }
}
