//! What passes through the proxy, and what it changes.

use hyper::body::Frame;
use socket2::SockRef;

use super::*;
use crate::limits::HALF_CLOSE_WINDOW;

const GET: &str = "GET / HTTP/1.1\r\nHost: shop.example\r\n\r\n";

#[tokio::test]
async fn headers_keep_their_case_and_lose_only_those_of_the_connection() {
    let (proxy, listener) = Proxy::with_listener().await;
    let text = "GET /a%2Fb/../c?d HTTP/1.1\r\nhOST: API:8000\r\nSOAPAction: x\r\n\
                Connection: keep-alive, X-Hop, Host\r\nX-Hop: 1\r\nKeep-Alive: 5\r\nTE: gzip, trailers\r\n\r\n";
    let mut client = send_text(proxy.redirect, text).await;
    let (mut replica, head) = accept(&listener).await;
    let mut lines: Vec<_> = head.trim_end().lines().collect();
    lines[1..].sort_unstable();
    let expected =
        ["GET /a%2Fb/../c?d HTTP/1.1", "SOAPAction: x", "TE: trailers", "X-Forwarded-For: 127.0.0.1", "hOST: API:8000"];
    assert_eq!(lines, expected);
    let response = "HTTP/1.1 200 Fine\r\nETag: 1\r\nDate: today\r\nContent-Length: 0\r\nKeep-Alive: timeout=5\r\n\r\n";
    replica.write_all(response.as_bytes()).await.unwrap();
    assert_eq!(read_head(&mut client).await, response.replace("Keep-Alive: timeout=5\r\n", ""));
}

#[tokio::test]
async fn a_redirected_connection_keeps_its_protocol_and_the_headers_of_a_proxy_in_front() {
    let (proxy, _mock) = Proxy::with_mock().await;
    let headers = [("x-forwarded-for", "192.0.2.1"), ("x-forwarded-proto", "https"), ("x-real-ip", "192.0.2.1")];
    let lines = ["GET / HTTP/1.1\n", "GET http://shop.example/ HTTP/2.0\n"];
    for (mut client, line) in Client::both(proxy.redirect).await.into_iter().zip(lines) {
        let answer = client.send(request("/", &headers)).await;
        assert!(answer.text.starts_with(line), "{answer:?}");
        for (name, value) in headers {
            assert_eq!(answer.received(name), [value]);
        }
    }
}

#[tokio::test]
async fn bodies_stream_in_both_directions_at_once() {
    let (proxy, _mock) = Proxy::with_mock().await;
    for address in [proxy.redirect, proxy.http] {
        for mut client in Client::both(address).await {
            let (request, upload) = streaming(post("/echo", ""));
            let mut response = client.begin(request).await.head().await;
            for event in ["data: 1\n\n", "data: 2\n\n"] {
                upload.send(Frame::data(event.into())).unwrap();
                assert_eq!(next_data(&mut response).await, event);
            }
            let large = "0123456789".repeat(200_000);
            upload.send(Frame::data(large.clone().into())).unwrap();
            drop(upload);
            assert!(Answer::read(response).await.text == large);
        }
    }
}

#[tokio::test]
async fn a_get_keeps_its_chunked_body_and_a_head_response_its_length() {
    let (proxy, _mock) = Proxy::with_mock().await;
    let text = "GET / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nquery\r\n0\r\n\r\n";
    read_until(&mut send_text(proxy.redirect, text).await, "body: query\n").await;
    for mut client in Client::both(proxy.http).await {
        let mut head = request("/", &[]);
        *head.method_mut() = http::Method::HEAD;
        let answer = client.send(head).await;
        assert!(answer.header("content-length").parse::<u32>().unwrap() > 0);
        assert_eq!(answer.text, "");
    }
}

#[tokio::test]
async fn an_upgraded_stream_survives_deployments_and_half_closes() {
    let (proxy, listener) = Proxy::with_listener().await;
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
    let mut client = send_text(proxy.http, &format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n{upgrade}\r\n")).await;
    let (mut replica, head) = accept(&listener).await;
    assert!(head.contains(upgrade), "{head}");
    replica.write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}\r\nhello").as_bytes()).await.unwrap();
    let head = read_head(&mut client).await;
    assert!(head.starts_with("HTTP/1.1 101") && head.contains(upgrade), "{head}");
    read_until(&mut client, "hello").await;
    proxy.state.apply(&table(&[]));
    assert_eq!((proxy.service().in_flight, proxy.state.statistics().connections), (1, 1));
    client.write_all(b"last words").await.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(read_rest(&mut replica).await, "last words");
    replica.write_all(b"bye").await.unwrap();
    drop(replica);
    assert_eq!(read_rest(&mut client).await, "bye");
    until("the stream has ended", || proxy.service().in_flight == 0).await;
    assert_eq!(proxy.service().responses, [1, 0, 0, 0, 0]);
}

#[tokio::test]
async fn a_request_for_a_websocket_shares_no_connection_with_other_requests() {
    let (proxy, mock) = Proxy::with_mock().await;
    let mut client = Client::http1(proxy.redirect).await;
    client.get("/").await;
    skip_time(crate::limits::KEEP_ALIVE_PROOF).await;
    let upgrade = [("connection", "Upgrade"), ("upgrade", "WebSocket")];
    assert_eq!(client.send(request("/", &upgrade)).await.status, 200);
    assert_eq!(mock.accepted(), 2);
    until("the connection of the declined upgrade is closed", || mock.connections() == 1).await;
}

#[tokio::test]
async fn an_upgrade_to_http2_is_ignored() {
    let (proxy, _mock) = Proxy::with_mock().await;
    let headers = [("connection", "Upgrade, HTTP2-Settings"), ("upgrade", "h2c"), ("http2-settings", "AA")];
    let answer = Client::http1(proxy.redirect).await.send(request("/", &headers)).await;
    assert_eq!(answer.status, 200);
    assert!(headers.iter().all(|(name, _)| answer.received(name).is_empty()), "{answer:?}");
}

#[tokio::test]
async fn the_replica_decides_whether_a_client_continues() {
    let (proxy, listener) = Proxy::with_listener().await;
    let text = "PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n";
    let mut client = send_text(proxy.redirect, text).await;
    let (mut replica, _) = accept(&listener).await;
    replica.write_all(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n").await.unwrap();
    let head = read_head(&mut client).await;
    assert!(head.starts_with("HTTP/1.1 401") && head.contains("Connection: close"), "{head}");
    // The second replica ignores the expectation.
    for interim in ["HTTP/1.1 100 Continue\r\n\r\n", ""] {
        let mut client = send_text(proxy.redirect, text).await;
        let (mut replica, _) = accept(&listener).await;
        replica.write_all(interim.as_bytes()).await.unwrap();
        assert_eq!(read_head(&mut client).await, "HTTP/1.1 100 Continue\r\n\r\n");
        client.write_all(b"data").await.unwrap();
        read_until(&mut replica, "data").await;
        replica.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").await.unwrap();
        assert!(read_head(&mut client).await.starts_with("HTTP/1.1 204"));
    }
}

#[tokio::test]
async fn an_early_response_reaches_a_client_that_sends_its_whole_body_first() {
    let (proxy, listener) = Proxy::with_listener().await;
    let body = vec![b'x'; 32 << 20];
    let head = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n", body.len());
    let mut client = send_text(proxy.redirect, &head).await;
    let refuse = async {
        let (mut replica, _) = accept(&listener).await;
        replica.read_u8().await.unwrap();
        replica.write_all(b"HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\n\r\nno").await.unwrap();
    };
    tokio::join!(refuse, soon(client.write_all(&body))).1.unwrap();
    let response = read_rest(&mut client).await;
    assert!(response.starts_with("HTTP/1.1 413") && response.ends_with("no"), "{response}");
}

#[tokio::test]
async fn an_http2_client_may_finish_its_upload_after_an_early_response() {
    let (proxy, _mock) = Proxy::with_mock().await;
    let (mut client, connection) = h2::client::handshake(TcpStream::connect(proxy.http).await.unwrap()).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post("http://unknown.example/").body(()).unwrap();
    let (response, mut upload) = client.send_request(request, false).unwrap();
    assert_eq!(soon(response).await.unwrap().status(), StatusCode::NOT_FOUND);
    // More than the stream's window, so the proxy must have read some of it.
    for _ in 0..64 {
        upload.reserve_capacity(16 << 10);
        while upload.capacity() < 16 << 10 {
            soon(std::future::poll_fn(|cx| upload.poll_capacity(cx))).await.expect("no reset").unwrap();
        }
        upload.send_data(vec![0; 16 << 10].into(), false).unwrap();
    }
}

#[tokio::test]
async fn servers_without_keep_alive_do_not_close_the_clients_connection() {
    let (proxy, listener) = Proxy::with_listener().await;
    let mut client = Client::http1(proxy.redirect).await;
    for head in ["HTTP/1.0 200 OK", "HTTP/1.1 200 OK\r\nConnection: close", "HTTP/1.1 200 OK\r\nContent-Length: 2"] {
        for _ in 0..3 {
            let pending = client.begin(post("/", "")).await;
            let (mut replica, _) = accept(&listener).await;
            replica.write_all(format!("{head}\r\n\r\nok").as_bytes()).await.unwrap();
            drop(replica);
            assert_eq!(pending.answer().await.text, "ok");
        }
    }
}

#[tokio::test]
async fn connections_to_a_replica_are_reused_and_expire() {
    let (proxy, mock) = Proxy::with_mock().await;
    for mut client in Client::both(proxy.redirect).await {
        let is_reused = async {
            loop {
                let accepted = mock.accepted();
                client.replicas(20).await;
                if mock.accepted() == accepted {
                    return;
                }
            }
        };
        soon(is_reused).await;
        until("the idle connection is closed", || mock.connections() == 0).await;
        assert_eq!(client.replicas(1).await, "1");
    }
}

#[tokio::test]
async fn a_truncated_response_does_not_look_complete() {
    let (proxy, listener) = Proxy::with_listener().await;
    for mut client in Client::both(proxy.http).await {
        let pending = client.begin(request("/", &[])).await;
        let (mut replica, _) = accept(&listener).await;
        replica.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n").await.unwrap();
        let response = pending.head().await;
        drop(replica);
        soon(http_body_util::BodyExt::collect(response)).await.unwrap_err();
    }
}

#[tokio::test]
async fn an_http_1_0_client_that_half_closes_gets_its_response() {
    let (proxy, mock) = Proxy::with_mock().await;
    let mut client = send_text(proxy.redirect, "").await;
    // The request and the close leave together.
    SockRef::from(&client).set_tcp_cork(true).unwrap();
    client.write_all(b"GET /wait HTTP/1.0\r\n\r\n").await.unwrap();
    client.shutdown().await.unwrap();
    mock.until_waiting(1).await;
    mock.release(1);
    let response = read_rest(&mut client).await;
    assert!(
        response.starts_with("HTTP/1.0 200") && response.contains(&format!("host: {}", proxy.redirect)),
        "{response}"
    );
}

#[tokio::test]
async fn a_client_that_disconnects_cancels_its_request() {
    let (proxy, listener) = Proxy::with_listener().await;
    for response in ["", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"] {
        let mut client = send_text(proxy.redirect, GET).await;
        let (mut replica, _) = accept(&listener).await;
        replica.write_all(response.as_bytes()).await.unwrap();
        if !response.is_empty() {
            read_head(&mut client).await;
        }
        skip_time(HALF_CLOSE_WINDOW).await;
        drop(client);
        assert_eq!(read_rest(&mut replica).await, "");
        assert_eq!(proxy.service().in_flight, 0);
    }
    let (proxy, mock) = Proxy::with_mock().await;
    let mut client = Client::http2(proxy.redirect).await;
    let pending = client.begin(request("/wait", &[])).await;
    mock.until_waiting(1).await;
    pending.0.abort();
    mock.until_waiting(0).await;
}

/// RFC 9110 (7.6.3) asks for `Via`, but nginx by default does not compress its response to a request that has it.
#[tokio::test]
async fn no_via_is_added_and_the_final_response_follows_interim_ones() {
    let (proxy, listener) = Proxy::with_listener().await;
    let mut client = send_text(proxy.http, "GET / HTTP/1.1\r\nHost: shop.example\r\n\r\n").await;
    let (mut server, head) = accept(&listener).await;
    assert!(!head.to_ascii_lowercase().contains("\nvia:"), "{head}");
    let interim = "HTTP/1.1 102 Processing\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n";
    server.write_all(format!("{interim}HTTP/1.1 204 No Content\r\n\r\n").as_bytes()).await.unwrap();
    assert!(read_head(&mut client).await.starts_with("HTTP/1.1 204"));
}

#[tokio::test]
async fn a_query_needs_quotes_and_angle_brackets_encoded() {
    let (proxy, _mock) = Proxy::with_mock().await;
    for (query, status) in [("\"", 400), ("<", 400), (">", 400), ("%22%3C%3E{}[]|^`\\'", 200)] {
        let mut client = send_text(proxy.http, &format!("GET /?{query} HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        assert!(read_head(&mut client).await.starts_with(&format!("HTTP/1.1 {status}")), "{query}");
    }
}

#[tokio::test]
async fn the_protocol_is_detected_if_the_first_bytes_arrive_one_by_one() {
    let (proxy, _mock) = Proxy::with_mock().await;
    const SETTINGS: u8 = 4;
    let mut clients = [send_text(proxy.http, "P").await, send_text(proxy.http, "P").await];
    let mut incomplete = send_text(proxy.http, "PR").await;
    until("the proxy has the connections", || proxy.state.connections.len() == 3).await;
    incomplete.shutdown().await.unwrap();
    assert_eq!(read_rest(&mut incomplete).await, "");

    clients[0].write_all(format!("ROPFIND / HTTP/1.1\r\nHost: {HOST}\r\n\r\n").as_bytes()).await.unwrap();
    assert!(read_head(&mut clients[0]).await.starts_with("HTTP/1.1 200"));
    clients[1].write_all(b"RI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    let mut frame = [0; 4];
    soon(clients[1].read_exact(&mut frame)).await.unwrap();
    assert_eq!(frame[3], SETTINGS);
}
