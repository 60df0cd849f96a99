//! Runs every call in a tracing span with its method and an ID, which a forwarded call keeps. One call can therefore be
//! followed through the logs of several controllers.

use std::{
    task::{Context, Poll},
    time::Instant,
};

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response};
use roster_proto::call;
use tonic::{Code, Status, body::Body};
use tower::{Layer, Service};
use tracing::{Instrument, debug, info_span};

/// The span begins before the caller is authenticated, so the logged length of its path is limited.
const MAX_METHOD: usize = 80;

#[derive(Clone, Copy, Debug)]
pub(crate) struct TraceLayer;

impl<S> Layer<S> for TraceLayer {
    type Service = Traced<S>;

    fn layer(&self, inner: S) -> Traced<S> {
        Traced(inner)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Traced<S>(S);

impl<S> Service<Request<Body>> for Traced<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let id = trace_id(request.headers());
        let span = info_span!("rpc", %id, method = %format_args!("{:.MAX_METHOD$}", request.uri().path()));
        request.headers_mut().insert(call::TRACE_ID, HeaderValue::from_str(&id).expect("an ID is visible ASCII"));
        let (began, response) = (Instant::now(), span.in_scope(|| self.0.call(request)));
        let logged = async move {
            let response = response.await?;
            // The status of a stream follows its messages, so this reports only that the stream has begun.
            let code = Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code());
            debug!(?code, took = ?began.elapsed(), "responded");
            Ok(response)
        };
        Box::pin(logged.instrument(span))
    }
}

/// The caller's trace ID, else its request ID, which the retries of a change share, else a new one. An ID that could be
/// mistaken for other parts of a log line is ignored.
fn trace_id(headers: &HeaderMap) -> String {
    let is_plain = |id: &&str| {
        (1..=call::MAX_REQUEST_ID).contains(&id.len()) && id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    let given = |name| headers.get(name)?.to_str().ok().filter(is_plain);
    let id = given(call::TRACE_ID).or_else(|| given(call::REQUEST_ID));
    id.map_or_else(|| format!("{:016x}", rand::random::<u64>()), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(headers: &[(&'static str, &str)]) -> String {
        trace_id(&headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect())
    }

    #[test]
    fn only_a_plain_id_is_taken_from_the_caller() {
        assert_eq!(id(&[(call::REQUEST_ID, "r"), (call::TRACE_ID, "deploy-7")]), "deploy-7");
        for unusable in ["", "a}: root", &"a".repeat(65)] {
            assert_eq!(id(&[(call::REQUEST_ID, "r"), (call::TRACE_ID, unusable)]), "r");
        }
        assert_ne!(id(&[]), id(&[]));
    }
}
