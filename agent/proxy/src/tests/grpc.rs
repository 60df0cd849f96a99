//! gRPC, and HTTP/2 to replicas.

use bytes::Bytes;
use h2::{Reason, server::Connection};
use http::{HeaderMap, Request, Response};
use hyper::body::Frame;

use super::*;

fn call(path: &str) -> Request<Body> {
    let mut request = request(path, &[("content-type", "application/grpc+proto"), ("te", "trailers")]);
    *request.method_mut() = http::Method::POST;
    request
}

fn status(code: u16) -> HeaderMap {
    [("grpc-status".parse().unwrap(), code.into())].into_iter().collect()
}

async fn accept_http2(listener: &TcpListener) -> Connection<TcpStream, Bytes> {
    h2::server::handshake(soon(listener.accept()).await.unwrap().0).await.unwrap()
}

/// Keeps the connection working, and takes no more requests from it.
fn keep_open(mut connection: Connection<TcpStream, Bytes>) -> tokio::task::JoinHandle<Result<(), h2::Error>> {
    tokio::spawn(std::future::poll_fn(move |cx| connection.poll_closed(cx)))
}

#[tokio::test]
async fn streams_and_trailers_pass_in_both_directions() {
    let (proxy, _mock) = Proxy::with_mock().await;
    for address in [proxy.redirect, proxy.http] {
        let mut client = Client::http2(address).await;
        let answer = client.send(call("/Shop/Order")).await;
        assert!(answer.text.starts_with("POST http://shop.example/Shop/Order HTTP/2.0\n"), "{answer:?}");
        assert_eq!(answer.received("te"), ["trailers"]);
        let (request, upload) = streaming(call("/echo"));
        let mut response = client.begin(request).await.head().await;
        upload.send(Frame::data("message".into())).unwrap();
        assert_eq!(next_data(&mut response).await, "message");
        upload.send(Frame::trailers(status(5))).unwrap();
        assert_eq!(Answer::read(response).await.trailers, status(5));
    }
}

#[tokio::test]
async fn grpc_web_reaches_a_route_over_http1() {
    let (proxy, _mock) = Proxy::with_mock().await;
    let request = request("/", &[("content-type", "application/grpc-web+proto")]);
    assert!(Client::http2(proxy.http).await.send(request).await.text.starts_with("GET / HTTP/1.1\n"));
}

#[tokio::test]
async fn a_missing_or_lost_replica_is_unavailable() {
    let (proxy, listener) = Proxy::with_listener().await;
    let mut client = Client::http2(proxy.redirect).await;
    let pending = client.begin(call("/")).await;
    let mut connection = accept_http2(&listener).await;
    let (_, mut respond) = soon(connection.accept()).await.unwrap().unwrap();
    let _stream = respond.send_response(Response::new(()), false).unwrap();
    let replica = keep_open(connection);
    let response = pending.head().await;
    replica.abort();
    assert_eq!(Answer::read(response).await.trailers["grpc-status"], "14");

    proxy.state.apply(&table(&[]));
    let response = client.begin(call("/")).await.head().await;
    assert!(hyper::body::Body::is_end_stream(response.body()));
    let answer = Answer::read(response).await;
    assert_eq!(answer.status, 200);
    assert_eq!((answer.header("content-type"), answer.header("grpc-status")), ("application/grpc", "14"));
}

#[tokio::test]
async fn a_replica_that_reports_unavailable_gets_only_its_share() {
    let mocks = [Mock::start(1).await, Mock::start(2).await];
    let proxy = Proxy::start(&table(&[mocks[0].backend, mocks[1].backend])).await;
    let mut client = Client::http2(proxy.redirect).await;
    let _waiting = client.begin(call("/wait")).await;
    mocks[0].until_waiting(1).await;
    assert_eq!(client.replicas(2).await, "22");
    let (request, upload) = streaming(call("/echo"));
    upload.send(Frame::trailers(status(14))).unwrap();
    client.send(request).await;
    assert_eq!(client.replicas(4).await, "1212");
}

#[tokio::test]
async fn streams_beyond_a_replicas_limit_get_another_connection() {
    let mock = Mock::start_on(bind(1), 3);
    let proxy = Proxy::start(&table(&[mock.backend])).await;
    let (mut client, mut calls) = (Client::http2(proxy.redirect).await, Vec::new());
    for _ in 0..9 {
        calls.push(client.begin(call("/wait")).await);
    }
    mock.until_waiting(9).await;
    until("three connections carry them", || mock.connections() == 3).await;
    mock.release(9);
    for call in calls {
        assert_eq!(call.answer().await.header("x-replica"), "1");
    }
}

#[tokio::test]
async fn a_refused_stream_moves_on_or_is_left_to_the_client_if_its_body_is_gone() {
    let ((listener, first), mock) = (listen(1).await, Mock::start(2).await);
    tokio::spawn(async move {
        loop {
            let mut connection = accept_http2(&listener).await;
            tokio::spawn(async move {
                while let Some(Ok((request, mut respond))) = connection.accept().await {
                    tokio::spawn(async move {
                        request.into_body().data().await;
                        respond.send_reset(Reason::REFUSED_STREAM);
                    });
                }
            });
        }
    });
    let proxy = Proxy::start(&table(&[first, mock.backend])).await;
    let mut client = Client::http2(proxy.redirect).await;
    let error = soon(client.begin(post("/", "order")).await.0).await.unwrap().unwrap_err();
    let cause = std::error::Error::source(&error).unwrap().downcast_ref::<h2::Error>().unwrap();
    assert_eq!((cause.reason(), mock.requests()), (Some(Reason::REFUSED_STREAM), 0));
    assert_eq!(client.replicas(4).await, "2222");
}

#[tokio::test]
async fn a_replicas_goaway_fails_no_call() {
    let (proxy, listener) = Proxy::with_listener().await;
    let mut client = Client::http2(proxy.redirect).await;
    for _ in 0..3 {
        // The upload is still open when the status arrives.
        let (request, _upload) = streaming(call("/"));
        let pending = client.begin(request).await;
        let mut connection = accept_http2(&listener).await;
        let (request, mut respond) = soon(connection.accept()).await.unwrap().unwrap();
        respond.send_response(Response::builder().header("grpc-status", 7).body(()).unwrap(), true).unwrap();
        drop((request, respond));
        connection.graceful_shutdown();
        soon(keep_open(connection)).await.unwrap().unwrap();
        assert_eq!(pending.answer().await.headers, status(7));
    }
}
