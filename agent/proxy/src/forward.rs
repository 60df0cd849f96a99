//! Handles one request: finds its pool, adapts it for the replica, and adapts the response for the client.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bytes::Bytes;
use http::{
    HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{CONNECTION, CONTENT_TYPE, EXPECT, HOST, LOCATION, TRANSFER_ENCODING, UPGRADE},
    uri::{Authority, PathAndQuery, Scheme},
};
use hyper::{
    body::{Body, Incoming},
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;
use tokio::{io::copy_bidirectional, time::Instant};

use crate::{
    client::{Busy, Client},
    dispatch::{self, Failure, Target},
    headers,
    pool::Pool,
    request_body::RequestBody,
    response_body::{Exchange, ResponseBody},
    sites::{self, NoRoute},
    state::{Routing, State},
    upstream::UpstreamBody,
};

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// What the requests of one connection have in common.
pub(crate) struct Session {
    pub(crate) state: Arc<State>,
    pub(crate) client: Arc<Client>,
    pub(crate) entry: Entry,
    pub(crate) worker: usize,
}

/// How a connection has reached the proxy.
pub(crate) enum Entry {
    Redirected { pool: Arc<Pool>, destination: SocketAddr },
    Http,
    Https,
}

/// A response of the proxy itself.
enum Reply {
    Error(StatusCode, &'static str),
    Redirect(HeaderValue),
    Challenge(String),
}

impl Session {
    /// Since when the client should use another connection: this process drains, or the service is no longer balanced.
    pub(crate) fn closing_since(&self) -> Option<Instant> {
        let removed_at = match &self.entry {
            Entry::Redirected { pool, .. } => pool.removed_at.get().copied(),
            Entry::Http | Entry::Https => None,
        };
        removed_at.into_iter().chain(self.state.draining_since()).min()
    }
}

/// An error resets the client's HTTP/2 stream with its reason.
pub(crate) async fn handle(
    session: Arc<Session>,
    request: Request<Incoming>,
    busy: Busy,
) -> Result<Response<ResponseBody>, h2::Error> {
    let (version, is_grpc) = (request.version(), headers::is_grpc(request.headers()));
    let mut request = request.map(|incoming| RequestBody::new(incoming, &busy, version, is_grpc));
    let progress = request.body().progress();
    let mut response = match prepare(&session, &mut request, is_grpc) {
        Ok((target, upgrade)) => {
            let mut in_flight = target.pool.counters.begin(&request);
            let is_connect = request.method() == Method::CONNECT;
            let result = match in_flight.exceeds_limit {
                true => Err(Failure::Overloaded),
                false => dispatch::send(&session.state, target, request, &mut in_flight).await,
            };
            match result.and_then(|(response, lease)| Ok((check(response, upgrade.is_some())?, lease))) {
                Ok((response, lease)) => {
                    let status = response.status();
                    in_flight.count_response(status);
                    if status.is_server_error() {
                        in_flight.log_failure(status, "the replica has responded with an error");
                    }
                    let exchange = Exchange { lease, in_flight, status, busy };
                    match upgrade {
                        Some(upgrade)
                            if status == StatusCode::SWITCHING_PROTOCOLS || is_connect && status.is_success() =>
                        {
                            return Ok(start_tunnel(response, upgrade, exchange));
                        }
                        _ => relay(response, exchange, is_grpc),
                    }
                }
                Err(failure) => {
                    let (status, message) = failure.response();
                    in_flight.count_response(status);
                    if status.is_server_error() {
                        in_flight.log_failure(status, message);
                    }
                    match failure {
                        Failure::NoReplica => in_flight.count_refusal(),
                        // The client still has the body, and may send the request again.
                        Failure::Reset(reason) if version == Version::HTTP_2 => return Err(reason.into()),
                        _ => {}
                    }
                    Reply::Error(status, message).into_response(is_grpc)
                }
            }
        }
        Err(reply) => reply.into_response(is_grpc),
    };
    if version != Version::HTTP_2 {
        // After a refusal, the client may not send the rest of its body, so the next request's start would be unknown.
        let is_cut_short = !response.status().is_success() && progress.is_some_and(|progress| !progress.is_complete());
        *response.version_mut() = Version::HTTP_11;
        if is_cut_short || session.closing_since().is_some() {
            *response.version_mut() = version;
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
    }
    Ok(response)
}

/// Turns the client's request into the replica's. Also returns the client's side of an upgrade that it asks for.
fn prepare(
    session: &Session,
    request: &mut Request<RequestBody>,
    is_grpc: bool,
) -> Result<(Target, Option<OnUpgrade>), Reply> {
    let version = request.version();
    let is_redirected = matches!(session.entry, Entry::Redirected { .. });
    let is_connect = request.method() == Method::CONNECT;
    if is_connect && (!is_redirected || version == Version::HTTP_2) {
        return Err(Reply::Error(StatusCode::NOT_IMPLEMENTED, "CONNECT is not supported"));
    }
    if headers::has_unknown_transfer_coding(request.headers()) {
        return Err(Reply::Error(StatusCode::NOT_IMPLEMENTED, "the only supported transfer coding is chunked"));
    }
    let protocol = headers::requested_upgrade(request.headers()).filter(|_| version == Version::HTTP_11);
    headers::remove_hop_by_hop(request.headers_mut());
    let (pool, port, client) = find_pool(session, request)?;
    let is_http2 = if is_redirected { version == Version::HTTP_2 } else { is_grpc };
    let is_websocket =
        !is_http2 && protocol.as_ref().is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"));
    let mut upgrade = None;
    if is_http2 {
        convert_to_http2(request)?;
    } else {
        if is_connect || protocol.is_some() {
            upgrade = request.extensions_mut().remove::<OnUpgrade>();
        }
        if let Some(protocol) = protocol {
            headers::set_upgrade(request.headers_mut(), protocol);
        }
        convert_to_http1(request, is_redirected);
    }
    Ok((Target { pool, port, client, is_http2, is_websocket, worker: session.worker }, upgrade))
}

/// Also sets the forwarding headers. Returns the pool, the port that the client has used, and the client for affinity.
fn find_pool(session: &Session, request: &mut Request<RequestBody>) -> Result<(Arc<Pool>, u16, IpAddr), Reply> {
    let routing = session.state.routing.borrow();
    let peer = &session.client;
    let is_trusted = routing.trusts(peer.address);
    let client = headers::original_client(request.headers(), peer.address, |address| routing.trusts(address));
    if let Entry::Redirected { pool, destination } = &session.entry {
        if request.uri().authority().is_none() && !request.headers().contains_key(HOST) {
            request.headers_mut().insert(HOST, header_value(&destination.to_string())?);
        }
        headers::add_client_address(request.headers_mut(), peer, is_trusted);
        let current = if pool.is_removed() { routing.pools.get(&pool.name) } else { None };
        return Ok((current.unwrap_or(pool).clone(), destination.port(), client));
    }
    let is_tls = matches!(session.entry, Entry::Https);
    let (pool, host) = find_route(&routing, request, is_tls, is_trusted)?;
    request.headers_mut().insert(HOST, host.clone());
    headers::set_forwarding(request.headers_mut(), peer, is_trusted, is_tls, host);
    Ok((pool, if is_tls { 443 } else { 80 }, client))
}

/// Returns the pool, and the host as the client has written it.
fn find_route(
    routing: &Routing,
    request: &Request<RequestBody>,
    is_tls: bool,
    is_trusted: bool,
) -> Result<(Arc<Pool>, HeaderValue), Reply> {
    let path = request.uri().path();
    if let Some(response) = path.strip_prefix(CHALLENGE_PATH).and_then(|token| routing.challenges.get(token)) {
        return Err(Reply::Challenge(response.clone()));
    }
    let mut hosts = request.headers().get_all(HOST).iter();
    let host = match (request.uri().authority(), hosts.next(), hosts.next()) {
        (Some(authority), _, None) => header_value(authority.as_str())?,
        (None, Some(host), None) => host.clone(),
        _ => return Err(INVALID_HOST),
    };
    let authority = Authority::try_from(host.as_bytes()).map_err(|_| INVALID_HOST)?;
    // Applications build links from the host, so it may have nothing but the name and a port.
    match authority.as_str().strip_prefix(authority.host()).map(str::as_bytes) {
        Some([]) => {}
        Some([b':', port @ ..]) if port.iter().all(u8::is_ascii_digit) => {}
        _ => return Err(INVALID_HOST),
    }
    let is_https = is_tls || is_trusted && headers::is_forwarded_https(request.headers());
    let route = routing.sites.find(authority.host(), path, is_https).map_err(|problem| match problem {
        NoRoute::UnknownHost => Reply::Error(StatusCode::NOT_FOUND, "no service has a route for this host name"),
        NoRoute::UnknownPath => Reply::Error(StatusCode::NOT_FOUND, "no service has a route for this path"),
        NoRoute::AmbiguousPath => Reply::Error(StatusCode::BAD_REQUEST, "the path must not have the segment .."),
    })?;
    if is_tls && !route.https {
        return Err(Reply::Error(StatusCode::NOT_FOUND, "this path has a route only for http://"));
    }
    if let Some(url) = &route.redirect {
        return Err(Reply::Redirect(header_value(&sites::redirect_location(url, &route.path, request.uri()))?));
    }
    if route.https && !is_https {
        let rest = request.uri().path_and_query().map(PathAndQuery::as_str).filter(|_| path.starts_with('/'));
        return Err(Reply::Redirect(header_value(&format!("https://{}{}", authority.host(), rest.unwrap_or("/")))?));
    }
    let (status, message) = Failure::NoReplica.response();
    Ok((routing.pools.get(&route.pool).ok_or(Reply::Error(status, message))?.clone(), host))
}

const INVALID_HOST: Reply = Reply::Error(StatusCode::BAD_REQUEST, "the request needs one valid Host header");

fn header_value(text: &str) -> Result<HeaderValue, Reply> {
    HeaderValue::from_str(text).map_err(|_| Reply::Error(StatusCode::BAD_REQUEST, "the URL has an invalid character"))
}

fn convert_to_http1(request: &mut Request<RequestBody>, is_redirected: bool) {
    // The replica of a redirected connection may be a forward proxy, which needs the whole URL.
    if !is_redirected && request.uri().authority().is_some() {
        *request.uri_mut() = request.uri().path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    }
    if request.version() == Version::HTTP_2 {
        headers::join_cookies(request.headers_mut());
    }
    if !request.body().is_end_stream() {
        // Without this, hyper would drop the body of a GET.
        if request.body().size_hint().exact().is_none() {
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        let expectation = request.headers().get(EXPECT).filter(|_| request.version() == Version::HTTP_11);
        if expectation.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue")) {
            RequestBody::wait_for_continue(request);
        }
    }
    *request.version_mut() = Version::HTTP_11;
}

fn convert_to_http2(request: &mut Request<RequestBody>) -> Result<(), Reply> {
    let host = request.headers_mut().remove(HOST);
    let mut uri = std::mem::take(request.uri_mut()).into_parts();
    uri.scheme = Some(Scheme::HTTP);
    if uri.authority.is_none() {
        uri.authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    }
    *request.uri_mut() = Uri::from_parts(uri).map_err(|_| INVALID_HOST)?;
    *request.version_mut() = Version::HTTP_2;
    Ok(())
}

fn check(response: Response<UpstreamBody>, may_upgrade: bool) -> Result<Response<UpstreamBody>, Failure> {
    let is_unasked_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS && !may_upgrade;
    match is_unasked_upgrade || headers::has_unknown_transfer_coding(response.headers()) {
        true => Err(Failure::BadResponse),
        false => Ok(response),
    }
}

fn relay(mut response: Response<UpstreamBody>, exchange: Exchange, is_grpc: bool) -> Response<ResponseBody> {
    headers::remove_hop_by_hop(response.headers_mut());
    // gRPC's "Trailers-Only" must end with its headers, also if the replica has reset the stream after them.
    if is_grpc && response.headers().contains_key(&headers::GRPC_STATUS) {
        return response.map(|_| ResponseBody::EMPTY);
    }
    response.map(|body| ResponseBody::relay(body, exchange, is_grpc))
}

fn start_tunnel(
    mut response: Response<UpstreamBody>,
    client: OnUpgrade,
    mut exchange: Exchange,
) -> Response<ResponseBody> {
    exchange.lease.count_as_stream();
    let replica = hyper::upgrade::on(&mut response);
    let protocol = response.headers().get(UPGRADE).cloned();
    headers::remove_hop_by_hop(response.headers_mut());
    if let Some(protocol) = protocol {
        headers::set_upgrade(response.headers_mut(), protocol);
    }
    tokio::spawn(async move {
        if let Ok((client, replica)) = tokio::try_join!(client, replica) {
            // An error closes both connections, which tells both sides.
            drop(copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(replica)).await);
        }
        drop(exchange);
    });
    response.map(|_| ResponseBody::EMPTY)
}

impl Reply {
    fn into_response(self, is_grpc: bool) -> Response<ResponseBody> {
        let mut response = Response::new(ResponseBody::EMPTY);
        let (status, text) = match self {
            Self::Error(status, message) if is_grpc && status.is_server_error() => {
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
                headers::set_grpc_unavailable(response.headers_mut(), message);
                return response;
            }
            Self::Redirect(location) => {
                *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
                response.headers_mut().insert(LOCATION, location);
                return response;
            }
            Self::Error(status, message) => (status, format!("{status}: {message}\n")),
            Self::Challenge(text) => (StatusCode::OK, text),
        };
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response.map(|_| ResponseBody::Text(Bytes::from(text)))
    }
}
