//! Error responses of registries.

use std::time::Duration;

use reqwest::{Response, StatusCode, header::RETRY_AFTER};
use serde::Deserialize;

use super::{MAX_SMALL_RESPONSE_BYTES, busy, failed, read};
use crate::{error::ImageError, reference::Name};

/// Whether the status is transient: the server is overloaded or failing, rather than refusing the request.
pub(super) fn is_transient_status(status: StatusCode) -> bool {
    status.is_server_error() || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

/// An error body as defined by the distribution specification.
#[derive(Default, Deserialize)]
struct ErrorBody {
    #[serde(default)]
    errors: Vec<ErrorDetail>,
}

#[derive(Deserialize)]
struct ErrorDetail {
    #[serde(default)]
    code: String,
    #[serde(default)]
    message: String,
}

/// `hint` is appended to the message.
pub(super) async fn refusal(name: &Name, response: Response, hint: &str) -> ImageError {
    let (status, rest) = (response.status(), retry_after(&response).unwrap_or_default());
    // If the body is unreadable or in another format, only the status is reported.
    let bytes = read(name, response, MAX_SMALL_RESPONSE_BYTES).await.unwrap_or_default();
    let words: ErrorBody = serde_json::from_slice(&bytes).unwrap_or_default();
    let has = |codes: &[&str]| words.errors.iter().any(|word| codes.contains(&word.code.as_str()));
    if status == StatusCode::NOT_FOUND || has(&["MANIFEST_UNKNOWN", "NAME_UNKNOWN", "BLOB_UNKNOWN", "NOT_FOUND"]) {
        let place = format!("{} does not have it", name.registry);
        return ImageError::NotFound { reference: name.familiar(), place };
    }
    let mut what = format!("{}: it returned {status}", name.familiar());
    for word in words.errors.iter().filter(|word| !word.message.is_empty()) {
        what = format!("{what}: {}", word.message);
    }
    what += hint;
    if is_transient_status(status) || has(&["TOOMANYREQUESTS"]) {
        busy(name, what, rest)
    } else {
        failed(name, what, false)
    }
}

pub(super) fn retry_after(response: &Response) -> Option<Duration> {
    parse_retry_after(response.headers().get(RETRY_AFTER)?.to_str().ok()?)
}

/// Parses a Retry-After header: seconds, or a date (RFC 9110, 10.2.3).
fn parse_retry_after(header: &str) -> Option<Duration> {
    let header = header.trim();
    if let Ok(seconds) = header.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let at = jiff::fmt::rfc2822::parse(header).ok()?.timestamp();
    Some(at.duration_since(jiff::Timestamp::now()).try_into().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_given_in_seconds_or_as_a_date() {
        assert_eq!(parse_retry_after("120"), Some(Duration::from_secs(120)));
        assert_eq!(parse_retry_after("Fri, 01 Jan 2021 00:00:00 GMT"), Some(Duration::ZERO));
        let soon = jiff::Timestamp::now() + Duration::from_secs(100);
        let soon = soon.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
        let rest = parse_retry_after(&soon).unwrap();
        assert!(rest > Duration::from_secs(60) && rest <= Duration::from_secs(100), "{rest:?} until {soon}");
        assert_eq!(parse_retry_after("soon"), None);
    }
}
