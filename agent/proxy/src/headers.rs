//! The changes to a message's headers on its way through the proxy.

use std::net::{IpAddr, SocketAddr};

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE},
};

use crate::client::Client;

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_UNAVAILABLE: &str = "14";

/// Besides `X-Forwarded-*`, applications take the client's address or scheme from these.
const FORWARDING_HEADERS: [&str; 9] = [
    "forwarded",
    "x-forwarded",
    "x-real-ip",
    "client-ip",
    "x-client-ip",
    "x-cluster-client-ip",
    "true-client-ip",
    "cf-connecting-ip",
    "x-url-scheme",
];

/// The items of a header that is a list.
fn items<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl DoubleEndedIterator<Item = &'a str> + use<'a> {
    // A value that is not ASCII becomes one empty item.
    headers.get_all(name).into_iter().flat_map(|value| value.to_str().unwrap_or_default().split(',')).map(str::trim)
}

fn has_item(headers: &HeaderMap, name: &HeaderName, item: &str) -> bool {
    items(headers, name).any(|found| found.eq_ignore_ascii_case(item))
}

/// Removes the headers that concern only one connection, except `TE: trailers`, which gRPC needs.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let is_hop_by_hop = |name: &HeaderName| {
        [CONNECTION, TE, TRANSFER_ENCODING, UPGRADE].contains(name)
            || matches!(name.as_str(), "keep-alive" | "proxy-connection")
    };
    if !headers.keys().any(is_hop_by_hop) {
        return;
    }
    let accepts_trailers = has_item(headers, &TE, "trailers");
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let is_named = |name: &HeaderName| name != HOST && has_item(headers, &CONNECTION, name.as_str());
    let names: Vec<_> = headers.keys().filter(|name| is_hop_by_hop(name) || is_named(name)).cloned().collect();
    for name in names {
        headers.remove(name);
    }
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
}

/// Whether the body has a transfer coding that hyper does not decode, so that it cannot be passed on.
pub(crate) fn has_unknown_transfer_coding(headers: &HeaderMap) -> bool {
    let mut codings = items(headers, &TRANSFER_ENCODING).filter(|coding| !coding.eq_ignore_ascii_case("identity"));
    codings.next().is_some_and(|first| !first.eq_ignore_ascii_case("chunked") || codings.next().is_some())
}

/// The protocol to which a request wants to switch. An upgrade to HTTP/2 is ignored, because the later requests would
/// be neither routed nor balanced.
pub(crate) fn requested_upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(UPGRADE)?;
    (has_item(headers, &CONNECTION, "upgrade") && !has_item(headers, &UPGRADE, "h2c")).then(|| protocol.clone())
}

pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// HTTP/2 may split the cookies into several headers, which HTTP/1 does not allow.
pub(crate) fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        join(headers, &COOKIE, b"; ");
    }
}

fn join(headers: &mut HeaderMap, name: &HeaderName, separator: &[u8]) {
    let values: Vec<_> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    let joined = HeaderValue::from_bytes(&values.join(separator)).expect("the parts are valid header values");
    headers.insert(name, joined);
}

fn append_client(headers: &mut HeaderMap, client: &Client) {
    if headers.append(&FORWARDED_FOR, client.address_text.clone()) {
        join(headers, &FORWARDED_FOR, b", ");
    }
}

/// For a route. Only a trusted proxy's forwarding headers are kept.
pub(crate) fn set_forwarding(
    headers: &mut HeaderMap,
    client: &Client,
    is_trusted: bool,
    is_tls: bool,
    host: HeaderValue,
) {
    if !is_trusted {
        let names: Vec<_> = headers.keys().filter(|name| is_forwarding_header(name.as_str())).cloned().collect();
        for name in names {
            headers.remove(name);
        }
    }
    append_client(headers, client);
    headers.entry(&FORWARDED_PROTO).or_insert(HeaderValue::from_static(if is_tls { "https" } else { "http" }));
    headers.entry(&FORWARDED_HOST).or_insert(host);
}

fn is_forwarding_header(name: &str) -> bool {
    if name.contains('_') {
        // CGI and WSGI servers do not distinguish underscores from hyphens.
        return is_forwarding_header(&name.replace('_', "-"));
    }
    name.starts_with("x-forwarded-") || FORWARDING_HEADERS.contains(&name)
}

/// For a redirected connection, whose replica would have seen the client's address without the proxy.
///
/// The header of a proxy in front, such as nginx in another container, stays unchanged: applications that trust one
/// proxy take its last entry for the user's address.
pub(crate) fn add_client_address(headers: &mut HeaderMap, client: &Client, is_trusted: bool) {
    let is_private = match client.address {
        IpAddr::V4(address) => address.is_private() || address.is_loopback(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    };
    if !((is_private || is_trusted) && headers.contains_key(&FORWARDED_FOR)) {
        append_client(headers, client);
    }
}

/// The last address in the chain of proxies that is not trusted. That client may have forged the earlier ones.
pub(crate) fn original_client(headers: &HeaderMap, peer: IpAddr, trusts: impl Fn(IpAddr) -> bool) -> IpAddr {
    let mut client = peer;
    if trusts(peer) {
        for item in items(headers, &FORWARDED_FOR).rev() {
            match item.parse().or_else(|_| item.parse::<SocketAddr>().map(|address| address.ip())) {
                Ok(address) if trusts(client) => client = address.to_canonical(),
                _ => break,
            }
        }
    }
    client
}

pub(crate) fn is_forwarded_https(headers: &HeaderMap) -> bool {
    let scheme = items(headers, &FORWARDED_PROTO).next().unwrap_or_default();
    scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("wss")
}

/// False for gRPC-Web, which works over HTTP/1.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

pub(crate) fn is_grpc_unavailable(headers: &HeaderMap) -> bool {
    headers.get(&GRPC_STATUS).is_some_and(|status| status == GRPC_UNAVAILABLE)
}

pub(crate) fn set_grpc_unavailable(headers: &mut HeaderMap, message: &'static str) {
    headers.insert(&GRPC_STATUS, HeaderValue::from_static(GRPC_UNAVAILABLE));
    headers.insert("grpc-message", HeaderValue::from_static(message));
}
