//! The HTTP client for ACME. It trusts the host's CA certificates, and uses the proxy in `https_proxy`.

use std::{pin::Pin, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use roster_util::task::blocking;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Far more than a certificate chain.
const MAX_RESPONSE: usize = 1 << 20;

struct Client(reqwest::Client);

pub(super) async fn new() -> Result<Box<dyn HttpClient>, Error> {
    // This reads the trust store.
    let built = blocking(|| reqwest::Client::builder().https_only(true).timeout(REQUEST_TIMEOUT).build()).await;
    Ok(Box::new(Client(built.map_err(wrap)?)))
}

/// Whether the request got no complete response.
pub(super) fn is_transport_error(error: &Error) -> bool {
    matches!(error, Error::Other(source) if source.is::<reqwest::Error>())
}

fn wrap(error: reqwest::Error) -> Error {
    Error::Other(Box::new(error))
}

impl HttpClient for Client {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.0.clone();
        Box::pin(async move {
            let request = request.map(reqwest::Body::wrap).try_into().map_err(wrap)?;
            let (parts, body) = http::Response::from(client.execute(request).await.map_err(wrap)?).into_parts();
            let body = Limited::new(body, MAX_RESPONSE).collect().await.map_err(Error::Other)?;
            Ok(BytesResponse { parts, body: Box::new(body.to_bytes()) })
        })
    }
}
