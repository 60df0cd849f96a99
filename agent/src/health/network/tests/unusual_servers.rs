//! Servers that deviate from HTTP in ways that curl accepts, and servers that need a TLS server name.

use nix::sys::socket::{setsockopt, sockopt};

use super::*;

/// Probes a server that has responded and closed the connection before the request is written.
async fn probe_early_response(response: &[u8]) -> Result<(), String> {
    let (client, mut server) = tokio::io::duplex(response.len() + 1);
    server.write_all(response).await.unwrap();
    drop(server);
    let deadline = Deadline { at: Instant::now() + TIMEOUT, timeout: TIMEOUT };
    get(tokio::io::join(client, tokio::io::sink()), 80, &http(&[200]), deadline).await.map_err(|error| chain(&error))
}

#[tokio::test]
async fn only_the_final_status_matters() {
    let many = format!("HTTP/1.1 200 OK\r\n{}\r\n", "Set-Cookie: a=b\r\n".repeat(4_000));
    let long = format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "a".repeat(90_000));
    for response in [
        many.as_bytes(),
        long.as_bytes(),
        b"HTTP/1.1 200 OK\r\nX: a\r\n b\r\n\tc\r\n\r\n",
        b"HTTP/1.1 200 \xe4\r\nA name : \x01\xff\r\n: x\r\nno colon\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nok",
        b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok",
        b"HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nnot chunked",
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\nHTTP/1.1 200 OK\r\n\r\n",
        b"HTTP/1.1 200 OK\nX: a\n\nok\n",
        b"HTTP/1.1 200\r\n\r\n",
        b"HTTP/1.1  200OK\r\n\r\n",
        b"HTTP/2 200\r\n\r\n",
        b"\r\nhttp/1.1 200 OK\r\n\r\n",
        b"HTTP/1.1 200 OK\n",
    ] {
        assert_eq!(probe_early_response(response).await, Ok(()), "{:.100}", String::from_utf8_lossy(response));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_says_what_the_server_sent() {
    let endless = "HTTP/1.1 100 Continue\r\n\r\n".repeat(50_000);
    for (response, expected) in [
        ("", "the connection was closed without a response"),
        ("HTTP/1.1 100 Continue\r\n\r\n", "the connection was closed without a response"),
        ("HTTP/1.1 101 Switching Protocols\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", "101 Switching Protocols"),
        ("SSH-2.0 200\r\n", "the response is not HTTP, it begins with \"SSH-2.0 200\": check `port` and `scheme`"),
        ("HTTP/1.1 2000\n", "the response is not HTTP, it begins with \"HTTP/1.1 2000\": check `port` and `scheme`"),
        (endless.as_str(), "the response's headers are larger than 1048576 bytes"),
        (
            "HTTP/1.1 503\r\nTransfer-Encoding: Chunked\r\n\r\n4;x\r\ndb d\r\n3\r\nown\r\n0\r\n\r\n",
            "503 Service Unavailable: db down",
        ),
    ] {
        assert_eq!(probe_early_response(response.as_bytes()).await, Err(expected.to_owned()));
    }
}

#[tokio::test]
async fn a_reset_after_an_early_response_does_not_matter() {
    let (listener, address) = listen().await;
    let client = TcpStream::connect(address).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    server.write_all(b"HTTP/1.1 200 OK\r\n\r\nok").await.unwrap();
    client.readable().await.unwrap();
    setsockopt(&server, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 }).unwrap();
    drop(server);
    let spec = NetworkProbe { port: 80, protocol: ProbeProtocol::Http(http(&[])) };
    probe(async { Ok(client) }, &spec, TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn the_tls_server_name_is_taken_from_the_host_header() {
    let certified = rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
    let key = certified.signing_key.serialize_der().try_into().unwrap();
    let config = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let (listener, address) = listen().await;
    for (name, value, expected) in [
        ("Accept", "text", Some("localhost")),
        ("Host", "shop.example", Some("shop.example")),
        ("host", "shop.example:8443", Some("shop.example")),
        ("Host", "127.0.0.1:8443", None),
        ("Host", "[::1]:8443", None),
        ("Host", "not a name", Some("localhost")),
    ] {
        let serve = async {
            let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
            respond(&mut stream, "HTTP/1.1 204 No Content\r\n\r\n").await;
            assert_eq!(stream.get_ref().1.server_name(), expected, "{value}");
        };
        let spec = HttpProbe { tls: true, headers: [(name.into(), value.into())].into(), ..http(&[]) };
        let (result, ()) = tokio::join!(run_probe(address, ProbeProtocol::Http(spec)), serve);
        assert_eq!(result, Ok(()), "{value}");
    }
}
