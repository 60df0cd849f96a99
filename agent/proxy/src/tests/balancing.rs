//! Which replica gets a request, and what happens when the replicas change.

use super::*;
use crate::{
    limits::{DISPATCH_TIMEOUT, DRAIN_TIMEOUT, MIN_STREAM_BYTES, REFUSED_TIMEOUT, STREAM_AGE},
    pool::Choice,
};

async fn three_mocks() -> ([Mock; 3], Table) {
    let mocks = [Mock::start(1).await, Mock::start(2).await, Mock::start(3).await];
    let table = table(&mocks.each_ref().map(|mock| mock.backend));
    (mocks, table)
}

#[tokio::test]
async fn the_requests_of_one_connection_rotate() {
    let (_mocks, table) = three_mocks().await;
    let proxy = Proxy::start(&table).await;
    for address in [proxy.redirect, proxy.http] {
        for mut client in Client::both(address).await {
            assert_eq!(client.replicas(1).await, "1");
            proxy.state.apply(&table);
            assert_eq!(client.replicas(5).await, "23123");
        }
    }
}

#[tokio::test]
async fn a_replica_is_busy_until_its_response_has_ended() {
    let (_mocks, table) = three_mocks().await;
    let proxy = Proxy::start(&table).await;
    let mut client = Client::http2(proxy.redirect).await;
    let (request, upload) = streaming(post("/echo", ""));
    let stream = client.begin(request).await.head().await;
    assert_eq!(client.replicas(6).await, "232323");
    drop(upload);
    Answer::read(stream).await;
    assert_eq!(client.replicas(3).await, "123");
}

/// Opens a stream, and waits until the proxy has sent its first data.
async fn open_stream(address: SocketAddr, is_http2: bool) -> (String, impl Sized) {
    let mut client = Client::over(TcpStream::connect(address).await.unwrap(), is_http2).await;
    let (request, upload) = streaming(post("/echo", ""));
    upload.send(hyper::body::Frame::data("event".into())).unwrap();
    let mut response = client.begin(request).await.head().await;
    assert_eq!(next_data(&mut response).await, "event");
    (response.headers()["x-replica"].to_str().unwrap().to_owned(), (client, upload, response))
}

#[tokio::test]
async fn a_new_replica_gets_the_next_streams_but_only_its_share_of_the_requests() {
    for is_http2 in [false, true] {
        let (mocks, all) = three_mocks().await;
        let proxy = Proxy::start(&table(&[mocks[0].backend, mocks[1].backend])).await;
        let (mut replicas, mut streams) = (String::new(), Vec::new());
        for _ in 0..8 {
            let (replica, stream) = open_stream(proxy.redirect, is_http2).await;
            replicas += &replica;
            streams.push(stream);
        }
        assert_eq!(replicas, "12121212");
        skip_time(STREAM_AGE * 2).await;
        proxy.state.apply(&all);

        let mut client = Client::http2(proxy.redirect).await;
        let mut waiting = Vec::new();
        for _ in 0..6 {
            waiting.push(client.begin(request("/wait", &[])).await);
        }
        for mock in &mocks {
            mock.until_waiting(2).await;
        }
        assert_eq!(proxy.service().in_flight, 14, "the autoscaler counts streams");
        for _ in 0..3 {
            let (replica, stream) = open_stream(proxy.redirect, is_http2).await;
            assert_eq!(replica, "3");
            streams.push(stream);
            skip_time(STREAM_AGE * 2).await;
        }
    }
}

/// Returns when the client has the head of a response of this length. The replica then sends nothing more.
async fn begin_download(proxy: &Proxy, replica: &TcpListener, length: u64) -> (TcpStream, TcpStream) {
    let mut client = send_text(proxy.redirect, "GET /download HTTP/1.1\r\nHost: web\r\n\r\n").await;
    let (mut server, _) = accept(replica).await;
    server.write_all(format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n").as_bytes()).await.unwrap();
    assert!(read_head(&mut client).await.starts_with("HTTP/1.1 200"));
    (client, server)
}

#[tokio::test]
async fn requests_do_not_queue_at_a_restarted_replica_while_another_has_only_downloads() {
    for is_client_slow in [false, true] {
        let ((listener, busy), restarted) = (listen(1).await, Mock::start(2).await);
        let proxy = Proxy::start(&table(&[busy])).await;
        let mut downloads = Vec::new();
        for _ in 0..3 {
            let (client, server) = begin_download(&proxy, &listener, 1 << 40).await;
            if is_client_slow {
                // The client reads nothing, so all buffers fill.
                while server.try_write(&[0; 1 << 16]).is_ok() {
                    tokio::task::yield_now().await;
                }
            }
            downloads.push((client, server));
        }
        skip_time(STREAM_AGE * 2).await;
        proxy.state.apply(&table(&[busy, restarted.backend]));

        let mut pages = Vec::new();
        for round in 1..=3 {
            let first = send_text(proxy.redirect, "GET /wait HTTP/1.1\r\nHost: web\r\n\r\n").await;
            restarted.until_waiting(round).await;
            let second = send_text(proxy.redirect, "GET /wait HTTP/1.1\r\nHost: web\r\n\r\n").await;
            pages.push((first, second, accept(&listener).await));
        }
    }
}

#[tokio::test]
async fn downloads_are_spread_evenly_and_count_until_they_end() {
    let replicas = [listen(1).await, listen(2).await];
    let proxy = Proxy::start(&table(&[replicas[0].1, replicas[1].1])).await;
    let mut downloads = [Vec::new(), Vec::new()];
    for index in [0, 1, 0, 1] {
        downloads[index].push(begin_download(&proxy, &replicas[index].0, MIN_STREAM_BYTES).await);
        skip_time(STREAM_AGE * 2).await;
    }
    downloads[1].clear();
    until("the downloads have ended", || proxy.service().in_flight == 2).await;
    for index in [1, 1, 0] {
        downloads[index].push(begin_download(&proxy, &replicas[index].0, MIN_STREAM_BYTES).await);
        skip_time(STREAM_AGE * 2).await;
    }
}

#[tokio::test]
async fn a_replica_that_sends_short_responses_slowly_gets_no_further_requests() {
    let ((listener, slow), fast) = (listen(1).await, Mock::start(2).await);
    let proxy = Proxy::start(&table(&[slow])).await;
    let mut responses = Vec::new();
    for _ in 0..3 {
        responses.push(begin_download(&proxy, &listener, MIN_STREAM_BYTES - 1).await);
    }
    skip_time(STREAM_AGE * 2).await;
    proxy.state.apply(&table(&[slow, fast.backend]));
    let mut client = Client::http2(proxy.redirect).await;
    let mut waiting = Vec::new();
    for _ in 0..3 {
        waiting.push(client.begin(request("/wait", &[])).await);
    }
    fast.until_waiting(3).await;
}

#[tokio::test]
async fn an_upgraded_connection_weighs_less_than_a_waiting_request() {
    let ((listener, first), second) = (listen(1).await, Mock::start(2).await);
    let proxy = Proxy::start(&table(&[first])).await;
    let mut tunnels = Vec::new();
    for _ in 0..2 {
        let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n";
        let mut client = send_text(proxy.redirect, &format!("GET / HTTP/1.1\r\nHost: web\r\n{upgrade}")).await;
        let (mut server, _) = accept(&listener).await;
        server.write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}").as_bytes()).await.unwrap();
        assert!(read_head(&mut client).await.starts_with("HTTP/1.1 101"));
        tunnels.push((client, server));
    }
    proxy.state.apply(&table(&[first, second.backend]));
    let _waiting = send_text(proxy.redirect, "GET /wait HTTP/1.1\r\nHost: web\r\n\r\n").await;
    second.until_waiting(1).await;
    let _next = send_text(proxy.redirect, "GET /next HTTP/1.1\r\nHost: web\r\n\r\n").await;
    assert!(accept(&listener).await.1.starts_with("GET /next"));
}

#[tokio::test]
async fn a_replica_that_fails_quickly_gets_only_its_share_until_it_recovers() {
    let (mocks, table) = three_mocks().await;
    let proxy = Proxy::start(&table).await;
    let mut client = Client::http2(proxy.redirect).await;
    // The others are always busier than the third.
    let _waiting = [client.begin(request("/wait", &[])).await, client.begin(request("/wait", &[])).await];
    mocks[0].until_waiting(1).await;
    mocks[1].until_waiting(1).await;
    mocks[2].set_status(500);
    assert_eq!(client.replicas(12).await, "312312312312");
    mocks[2].set_status(200);
    assert!(client.replicas(40).await.ends_with("333333"));
}

#[tokio::test]
async fn affinity_follows_the_client_behind_a_trusted_proxy_and_is_the_same_everywhere() {
    let (mocks, mut table) = three_mocks().await;
    table.pools.get_mut(POOL).unwrap().affinity = true;
    let choices = async |table: &Table| {
        let proxy = Proxy::start(table).await;
        let (mut client, mut replicas) = (Client::http1(proxy.http).await, String::new());
        for user in 0..24 {
            let chain = format!("192.0.2.1, 198.51.100.{user}, 127.0.0.9");
            replicas += client.send(request("/", &[("x-forwarded-for", &chain)])).await.header("x-replica");
        }
        replicas
    };
    let untrusted = choices(&table).await;
    assert_eq!(untrusted, untrusted[..1].repeat(24));
    table.trusted_proxies = vec!["127.0.0.0/8".into()];
    let before = choices(&table).await;
    assert!(["1", "2", "3"].iter().all(|replica| before.contains(replica)), "{before}");
    assert_eq!(choices(&table).await, before);
    table.pools.get_mut(POOL).unwrap().backends.retain(|backend| *backend != mocks[2].backend);
    let after = choices(&table).await;
    assert!(before.chars().zip(after.chars()).all(|(old, new)| old == new || old == '3'), "{before} {after}");
}

#[tokio::test]
async fn a_request_moves_on_from_replicas_that_refuse_or_do_not_respond() {
    let (_refusing, first) = bind(1);
    // A full backlog makes the kernel drop further connections.
    let (socket, second) = bind(2);
    let silent = socket.listen(0).unwrap();
    let _filler = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
    let mock = Mock::start(3).await;
    for is_http2 in [false, true] {
        let proxy = Proxy::start(&table(&[first, second, mock.backend])).await;
        let mut client = Client::over(TcpStream::connect(proxy.redirect).await.unwrap(), is_http2).await;
        assert_eq!(client.send(post("/", "order")).await.received("body"), ["order"]);
        let requests = proxy.state.statistics().backends.into_values().map(|backend| backend.requests);
        assert_eq!(requests.collect::<Vec<_>>(), [0, 0, 1]);
    }
}

#[tokio::test]
async fn a_request_that_was_sent_on_a_new_connection_is_not_repeated() {
    let ((listener, first), mock) = (listen(1).await, Mock::start(2).await);
    let proxy = Proxy::start(&table(&[first, mock.backend])).await;
    let mut client = Client::http1(proxy.redirect).await;
    let pending = client.begin(request("/", &[])).await;
    drop(accept(&listener).await);
    assert_eq!(pending.answer().await.status, 502);
    assert_eq!(mock.requests(), 0);
    assert_eq!(client.replicas(1).await, "2");
}

#[tokio::test]
async fn a_request_survives_the_crash_and_replacement_of_the_only_replica() {
    let (_crashed, backend) = bind(1);
    let proxy = Proxy::start(&table(&[backend])).await;
    let mut client = Client::http1(proxy.redirect).await;
    let pending = client.begin(post("/", "order")).await;
    until("the request has arrived", || proxy.service().in_flight == 1).await;
    proxy.state.apply(&held_table());
    skip_time(REFUSED_TIMEOUT * 5).await;
    let mock = Mock::start(2).await;
    proxy.state.apply(&table(&[mock.backend]));
    assert_eq!(pending.answer().await.received("body"), ["order"]);
}

#[tokio::test]
async fn waiting_for_a_replica_is_bounded() {
    let (_refusing, backend) = bind(1);
    let proxy = Proxy::start(&table(&[])).await;
    let mut client = Client::http1(proxy.redirect).await;
    assert_eq!(client.get("/").await.text, "503 Service Unavailable: the service has no replica that is ready\n");
    for (table, time, status) in [(held_table(), DISPATCH_TIMEOUT, 503), (table(&[backend]), REFUSED_TIMEOUT, 502)] {
        proxy.state.apply(&table);
        let pending = client.begin(request("/", &[])).await;
        until("the request waits", || proxy.service().in_flight == 1).await;
        skip_time(time).await;
        assert_eq!(pending.answer().await.status, status);
    }
    let service = proxy.service();
    assert_eq!((service.responses, service.refused, service.in_flight), ([0, 0, 0, 0, 3], 2, 0));
    assert_eq!(service.latency_buckets.iter().sum::<u64>(), 3);
    assert_eq!(service.latency_buckets.last(), Some(&1));
    assert!(service.latency_sum >= DISPATCH_TIMEOUT + REFUSED_TIMEOUT);
}

#[tokio::test]
async fn a_removed_replica_finishes_its_requests_and_then_has_no_connection() {
    for is_http2 in [false, true] {
        let ((proxy, old), new) = (Proxy::with_mock().await, Mock::start(2).await);
        let mut client = Client::over(TcpStream::connect(proxy.redirect).await.unwrap(), is_http2).await;
        let pending = client.begin(request("/wait", &[])).await;
        old.until_waiting(1).await;
        let mut other = Client::over(TcpStream::connect(proxy.redirect).await.unwrap(), is_http2).await;
        assert_eq!(other.replicas(1).await, "1");
        proxy.state.apply(&table(&[new.backend]));
        assert_eq!(other.replicas(2).await, "22");
        until("the idle connection is closed", || old.connections() == 1).await;
        assert_eq!(proxy.state.statistics().backends[&old.backend.address].in_flight, 1);
        old.release(1);
        assert_eq!(pending.answer().await.status, 200);
        until("the last connection is closed", || old.connections() == 0).await;
        assert!(!proxy.state.statistics().backends.contains_key(&old.backend.address));
        assert_eq!(client.replicas(1).await, "2");
    }
}

#[tokio::test]
async fn requests_and_streams_to_a_failed_host_are_aborted_until_it_returns() {
    let (proxy, mock) = Proxy::with_mock().await;
    let (mut waiting, mut streams) = (Vec::new(), Vec::new());
    for mut client in Client::both(proxy.redirect).await {
        waiting.push((client.begin(request("/wait", &[])).await, client));
    }
    for mut client in Client::both(proxy.redirect).await {
        let (request, upload) = streaming(post("/echo", ""));
        streams.push((client.begin(request).await.head().await, upload, client));
    }
    mock.until_waiting(2).await;
    proxy.state.apply(&Table { failed: [mock.backend.address].into(), ..table(&[]) });
    for (pending, _client) in waiting {
        assert_eq!(pending.answer().await.status, 502);
    }
    for (response, _upload, _client) in streams {
        soon(http_body_util::BodyExt::collect(response)).await.unwrap_err();
    }
    proxy.state.apply(&table(&[mock.backend]));
    assert_eq!(Client::http1(proxy.redirect).await.replicas(1).await, "1");
}

#[tokio::test]
async fn a_connection_whose_pool_is_removed_gets_one_more_response_from_its_last_replicas() {
    let ((proxy, _old), last) = (Proxy::with_mock().await, Mock::start(2).await);
    let [mut http1, mut http2] = Client::both(proxy.redirect).await;
    assert_eq!(http1.replicas(1).await + &http2.replicas(1).await, "11");
    proxy.state.apply(&table(&[last.backend]));
    let pending = http2.begin(request("/wait", &[])).await;
    last.until_waiting(1).await;
    proxy.state.apply(&Table::default());
    let answer = http1.get("/").await;
    assert_eq!((answer.header("x-replica"), answer.header("connection")), ("2", "close"));
    last.release(1);
    assert_eq!(pending.answer().await.status, 200);
    until("both are closed", || http1.is_closed() && http2.is_closed()).await;
    assert_eq!(read_rest(&mut send_text(proxy.redirect, "").await).await, "");
}

#[tokio::test]
async fn a_removed_pool_forgets_its_replicas_even_if_a_client_stays() {
    let (proxy, mock) = Proxy::with_mock().await;
    let pool = proxy.state.routing.borrow().pools[POOL].clone();
    proxy.state.apply(&Table::default());
    assert!(matches!(pool.choose(mock.backend.address.into(), &[]), Choice::Replica(..)));
    skip_time(DRAIN_TIMEOUT).await;
    assert!(matches!(pool.choose(mock.backend.address.into(), &[]), Choice::Empty));
}

#[tokio::test]
async fn a_destination_with_a_port_wins_and_a_backend_without_one_takes_the_clients() {
    let (proxy, other) = Proxy::with_mock().await;
    let (socket, address) = (TcpSocket::new_v4().unwrap(), Ipv4Addr::new(127, 0, 1, 2));
    socket.bind((address, proxy.redirect.port()).into()).unwrap();
    let mock = Mock::start_on((socket, Backend { address, port: None }), 1);
    let mut table = table(&[other.backend]);
    table.pools.insert("exact".into(), Pool { backends: vec![mock.backend], ..Pool::default() });
    let (address, port) = (proxy.redirect.ip(), Some(proxy.redirect.port()));
    table.destinations.push(Destination { address, port, pool: "exact".into() });
    proxy.state.apply(&table);
    assert_eq!(Client::http1(proxy.redirect).await.replicas(1).await, "2");
}
