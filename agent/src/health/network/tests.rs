mod unusual_servers;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    task::JoinHandle,
};
use tokio_rustls::TlsAcceptor;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Responds to one request and keeps the connection open. Returns the request once the client has closed it.
async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &str) -> String {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(response.as_bytes()).await.unwrap();
    _ = stream.read_to_end(&mut Vec::new()).await;
    String::from_utf8(request).unwrap()
}

async fn server(response: &'static str) -> (SocketAddr, JoinHandle<String>) {
    let (listener, address) = listen().await;
    (address, tokio::spawn(async move { respond(listener.accept().await.unwrap().0, response).await }))
}

fn http(statuses: &[u16]) -> HttpProbe {
    HttpProbe { path: "/healthz?full=1".into(), tls: false, headers: BTreeMap::new(), statuses: statuses.into() }
}

async fn run_probe(address: SocketAddr, protocol: ProbeProtocol) -> Result<(), String> {
    let result = probe(TcpStream::connect(address), &NetworkProbe { port: 8080, protocol }, TIMEOUT).await;
    result.map_err(|error| chain(&error))
}

#[tokio::test]
async fn the_status_decides_and_a_redirect_is_not_followed() {
    for (response, statuses, expected) in [
        ("HTTP/1.1 204 No Content\r\n\r\n", &[][..], Ok(())),
        ("HTTP/1.0 200 OK\r\n\r\na body that never ends", &[], Ok(())),
        ("HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n", &[], Ok(())),
        ("HTTP/1.1 302 Found\r\nLocation: /\r\nContent-Length: 0\r\n\r\n", &[200], Err("302 Found")),
        ("HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n", &[200, 401], Ok(())),
        ("HTTP/1.1 503 No\r\nContent-Length: 9\r\n\r\ndb\n down\n", &[], Err("503 Service Unavailable: db down")),
        ("HTTP/1.1 404 No\r\nContent-Length: 6\r\n\r\n<html>", &[], Err("404 Not Found")),
    ] {
        let (address, _) = server(response).await;
        assert_eq!(
            run_probe(address, ProbeProtocol::Http(http(statuses))).await,
            expected.map_err(str::to_owned),
            "{response}"
        );
    }
}

#[tokio::test]
async fn headers_replace_the_defaults() {
    let (address, request) = server("HTTP/1.1 204 No Content\r\n\r\n").await;
    let headers = [("host".into(), "shop".into()), ("X-Token".into(), "ä".into())].into();
    run_probe(address, ProbeProtocol::Http(HttpProbe { headers, ..http(&[]) })).await.unwrap();
    let request = request.await.unwrap();
    assert!(request.starts_with("GET /healthz?full=1 HTTP/1.1\r\n") && !request.contains("localhost"), "{request}");
    assert!(request.contains("\r\nHost: shop\r\n") && request.contains("\r\nX-Token: ä\r\n"), "{request}");
}

#[tokio::test]
async fn a_silent_server_passes_only_a_tcp_probe() {
    let (listener, address) = listen().await;
    assert_eq!(run_probe(address, ProbeProtocol::Tcp).await, Ok(()));
    for protocol in [ProbeProtocol::Http(http(&[])), ProbeProtocol::Grpc { service: String::new() }] {
        let silent = probe(TcpStream::connect(address), &NetworkProbe { port: 1, protocol }, BODY_TIMEOUT).await;
        assert!(matches!(silent, Err(ProbeError::Timeout(_))), "{silent:?}");
    }
    drop(listener);
    assert_eq!(run_probe(address, ProbeProtocol::Tcp).await, Err("connection refused".to_owned()));
}

#[tokio::test]
async fn https_accepts_a_self_signed_certificate() {
    let certified = rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let key = certified.signing_key.serialize_der().try_into().unwrap();
        let config = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into());
        let config = config.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
        let acceptor =
            TlsAcceptor::from(Arc::new(config.with_single_cert(vec![certified.cert.der().clone()], key).unwrap()));
        let (listener, address) = listen().await;
        tokio::spawn(async move {
            let stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
            respond(stream, "HTTP/1.1 204 No Content\r\n\r\n").await
        });
        assert_eq!(run_probe(address, ProbeProtocol::Http(HttpProbe { tls: true, ..http(&[]) })).await, Ok(()));
    }
}

#[tokio::test]
async fn a_grpc_probe_calls_the_standard_health_service() {
    let (reporter, service) = tonic_health::server::health_reporter();
    reporter.set_service_status("shop.Cart", tonic_health::ServingStatus::NotServing).await;
    let (listener, address) = listen().await;
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, incoming));
    let check = |service: &str| run_probe(address, ProbeProtocol::Grpc { service: service.to_owned() });
    assert_eq!(check("").await, Ok(()));
    assert_eq!(check("shop.Cart").await, Err("NOT_SERVING".to_owned()));
    assert!(check("other").await.unwrap_err().starts_with("NotFound"));
}
