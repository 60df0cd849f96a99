//! The DNS server at 127.0.0.11, as containers on networks see it.

use std::{
    io::{Read, Write},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RData, Record, RecordType, rdata::A},
};
use roster_model::spec::Names;

use super::{
    hosts::replica,
    networks::{Stage, name, view},
    *,
};

/// Not a test: the DNS server's entry point, which [`host::name_server`] starts.
#[test]
#[ignore = "another test runs it"]
fn subprocess_dns_server() {
    let directory = PathBuf::from(std::env::args_os().next_back().unwrap());
    if directory.is_absolute() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let Err(error) = runtime.block_on(crate::dns::serve(&directory));
        panic!("{error}");
    }
}

fn question(of: &str, kind: RecordType) -> Vec<u8> {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(of).unwrap(), kind));
    message.to_vec().unwrap()
}

fn reported(answer: &[u8]) -> String {
    let message = Message::from_vec(answer).unwrap();
    assert_eq!(message.metadata.id, 7);
    let mut values: Vec<String> = message.answers.iter().map(|record| record.data.to_string()).collect();
    values.sort();
    match message.metadata.response_code {
        ResponseCode::NoError => values.join(" "),
        code => format!("{code:?}"),
    }
}

fn asks_for(from: &Path, of: &str, kind: RecordType) -> String {
    asks_at("127.0.0.11:53", from, of, kind)
}

fn asks_at(server: &'static str, from: &Path, of: &str, kind: RecordType) -> String {
    reported(&exchange(server, from, question(of, kind)))
}

fn exchange(server: &'static str, from: &Path, question: Vec<u8>) -> Vec<u8> {
    within(from, move || {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        socket.connect(server).unwrap();
        socket.send(&question).unwrap();
        let mut buffer = [0; 4096];
        let length = socket.recv(&mut buffer).unwrap();
        buffer[..length].to_vec()
    })
}

fn asks_by_tcp(server: &'static str, from: &Path, of: &str) -> String {
    let question = question(of, RecordType::A);
    within(from, move || {
        let mut stream = std::net::TcpStream::connect(server).unwrap();
        stream.write_all(&[&(question.len() as u16).to_be_bytes(), &*question].concat()).unwrap();
        let mut length = [0; 2];
        stream.read_exact(&mut length).unwrap();
        let mut answer = vec![0; usize::from(u16::from_be_bytes(length))];
        stream.read_exact(&mut answer).unwrap();
        reported(&answer)
    })
}

/// An upstream DNS server on the host that resolves every name and records the queried names.
fn upstream() -> Arc<Mutex<Vec<String>>> {
    let socket = UdpSocket::bind("0.0.0.0:53").unwrap();
    let asked = Arc::new(Mutex::new(Vec::new()));
    let seen = asked.clone();
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            let question = Message::from_vec(&buffer[..length]).unwrap();
            let mut answer = Message::response(question.metadata.id, OpCode::Query);
            let of = question.queries[0].name().clone();
            seen.lock().unwrap().push(of.to_ascii());
            answer.add_queries(question.queries);
            answer.add_answer(Record::from_rdata(of, 5, RData::A(A([192, 0, 2, 99].into()))));
            socket.send_to(&answer.to_vec().unwrap(), from).unwrap();
        }
    });
    asked
}

#[test]
#[ignore = "needs root"]
fn network_names_resolve_locally_and_others_are_forwarded() {
    on_a_host(|dir| async move {
        let asked = upstream();
        let network = Network::open(NetworkConfig { dns: vec![HOST], ..config(&dir) }).await.unwrap();
        let mut front = view(1, &[("s/web", Some(200)), ("s/each", None), ("other/web", Some(201))]);
        front.services.get_mut(&"s/web".parse().unwrap()).unwrap().aliases =
            ["Shop".to_owned(), "shop.example".to_owned()].into();
        let mut inside = view(2, &[("s/db", Some(200)), ("s/web", None)]);
        inside.settings.internal = true;
        let mut stage = Stage::of(vec![("s_front", front), ("s_inside", inside)]);
        let links = Names { links: [("Store".to_owned(), "web".parse().unwrap())].into(), ..Names::default() };
        let client = stage.join_with(&network, "s/web.1", &[("s_front", 11), ("s_inside", 11)], &links).await;
        stage.join(&network, "s/web.2", &[("s_front", 12)]).await;
        let each = stage.join(&network, "s/each.1", &[("s_front", 13)]).await;
        stage.join(&network, "s/each.2", &[("s_front", 14)]).await;
        let db = stage.join(&network, "s/db.1", &[("s_inside", 15)]).await;
        let stranger = stage.join(&network, "other/web.1", &[("s_front", 16)]).await;
        network.apply_directory(&stage.0).await.unwrap();
        // A container's own DNS server causes no port conflict.
        let own = within(&client, || UdpSocket::bind("0.0.0.0:53").unwrap());

        for (of, is) in [
            ("web.", "10.201.1.200"),
            ("WEB.", "10.201.1.200"),
            ("shop.", "10.201.1.200"),
            ("store.", "10.201.1.200"),
            ("tasks.web.", "10.201.1.11 10.201.1.12"),
            ("tasks.shop.", "10.201.1.11 10.201.1.12"),
            ("web.2.", "10.201.1.12"),
            ("web-2.", "10.201.1.12"),
            ("s-web-2.", "10.201.1.12"),
            ("web.s_front.", "10.201.1.200"),
            ("web.2.s_front.", "10.201.1.12"),
            ("each.", "10.201.1.13 10.201.1.14"),
            ("db.", "10.201.2.200"),
        ] {
            assert_eq!(asks_for(&client, of, RecordType::A), is, "{of}");
            assert_eq!(asks_for(&client, of, RecordType::AAAA), "", "{of}");
            assert_eq!(asks_by_tcp("127.0.0.11:53", &client, of), is, "{of} by TCP");
        }
        assert_eq!(asks_for(&stranger, "web.", RecordType::A), "10.201.1.201", "the own stack's goes first");
        assert_eq!(asks_for(&client, "12.1.201.10.in-addr.arpa.", RecordType::PTR), "web.2.s_front.");
        assert_eq!(asks_for(&client, "99.1.201.10.in-addr.arpa.", RecordType::PTR), "NXDomain");
        assert_eq!(asks_for(&db, "web.", RecordType::A), "10.201.2.11", "only what is on its own networks");
        assert_eq!(asked.lock().unwrap().len(), 0);

        assert_eq!(asks_for(&db, "example.org.", RecordType::A), "NXDomain");
        assert_eq!(asks_for(&each, "db.", RecordType::A), "192.0.2.99");
        assert_eq!(asks_for(&client, "example.org.", RecordType::A), "192.0.2.99");
        assert_eq!(*asked.lock().unwrap(), ["db.", "example.org."]);

        // For an alias that is a public domain, only the zone's own records are forwarded.
        for kind in [RecordType::TXT, RecordType::SOA, RecordType::NS] {
            assert_eq!(asks_for(&client, "shop.example.", kind), "192.0.2.99", "{kind}");
            for own in ["shop.", "web.2.", "tasks.web.", "web.s_front."] {
                assert_eq!(asks_for(&client, own, kind), "", "{kind} {own}");
            }
        }
        assert_eq!(asks_for(&client, "shop.example.", RecordType::A), "10.201.1.200");
        for kind in [RecordType::AAAA, RecordType::MX, RecordType::HTTPS] {
            assert_eq!(asks_for(&client, "shop.example.", kind), "", "{kind}");
        }

        for (last, node_is_down) in [(21, false), (22, true)] {
            let addresses = [(name("s_front"), [10, 201, 1, last].into())].into();
            let (service, name) = ("s/each".parse().unwrap(), format!("each.{last}").into());
            stage.0.replicas.push(Arc::new(Replica {
                service,
                name,
                addresses,
                ready: false,
                excluded: false,
                host_names: Vec::new(),
                node_is_down,
            }));
        }
        network.apply_directory(&stage.0).await.unwrap();
        assert_eq!(asks_for(&client, "each.", RecordType::A), "10.201.1.13 10.201.1.14");
        assert_eq!(asks_for(&client, "tasks.each.", RecordType::A), "10.201.1.13 10.201.1.14 10.201.1.21");

        stage.0.replicas.retain(|replica| &*replica.name != "each.1");
        network.apply_directory(&stage.0).await.unwrap();
        assert_eq!(asks_for(&client, "each.", RecordType::A), "10.201.1.14");
        drop(own);
    });
}

#[test]
#[ignore = "needs root"]
fn names_outlive_the_agent_and_their_server_is_replaced() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200))]))]);
        let web = stage.join(&network, "s/web.1", &[("front", 11)]).await;
        network.apply_directory(&stage.0).await.unwrap();
        let router = dir.join("run/router");
        let server = || crate::dns::process::holder(&router).unwrap();
        let first = server().unwrap();
        drop(network);
        assert_eq!(asks_for(&web, "web.", RecordType::A), "10.201.1.200");

        let network = Network::open(config(&dir)).await.unwrap();
        network.router.adopt().await.unwrap();
        assert_eq!(server(), Some(first), "the next agent has no reason to start another");
        // As after an upgrade: the process re-execs and keeps its sockets.
        run(&format!("kill -HUP {first}"));
        for _ in 0..50 {
            assert_eq!(asks_for(&web, "web.", RecordType::A), "10.201.1.200");
        }
        assert_eq!(server(), Some(first));

        run(&format!("kill -KILL {first}"));
        until("the server to end", || server().is_none()).await;
        assert_eq!(network.router.repair().await.unwrap(), ["the containers' DNS server was not running"]);
        assert_eq!(asks_for(&web, "web.", RecordType::A), "10.201.1.200");
        assert!(stage.0.networks.contains_key(&name("front")));
    });
}

#[test]
#[ignore = "needs root"]
fn host_network_containers_resolve_the_names_of_their_stack() {
    on_a_host(|dir| async move {
        let asked = upstream();
        let network = Network::open(NetworkConfig { dns: vec![HOST], ..config(&dir) }).await.unwrap();
        let mut closed = view(2, &[("b/web", Some(200))]);
        closed.settings.internal = true;
        let stage = Stage::of(vec![("a_default", view(1, &[("a/web", Some(200))])), ("b_default", closed)]);
        network.apply_directory(&stage.0).await.unwrap();
        for (stack, (on, view)) in ["a", "b"].into_iter().zip(&stage.0.networks) {
            let endpoint = NetworkEndpoint {
                network: on.clone(),
                address: view.settings.gateway,
                settings: view.settings.clone(),
                own_names: Vec::new(),
            };
            network.join_dns(&task(stack), stack, &endpoint).await.unwrap();
        }
        let host = Path::new("/proc/thread-self/ns/net");
        for (gateway, web) in [("10.201.1.1:53", "10.201.1.200"), ("10.201.2.1:53", "10.201.2.200")] {
            assert_eq!(asks_at(gateway, host, "web.", RecordType::A), web);
            assert_eq!(asks_by_tcp(gateway, host, "web."), web);
            assert_eq!(asks_at(gateway, host, "example.org.", RecordType::A), "192.0.2.99");
        }
        assert_eq!(*asked.lock().unwrap(), ["example.org."; 2]);

        network.apply_directory(&Directory::default()).await.unwrap();
        for stack in ["a", "b"] {
            network.detach(&task(stack)).await.unwrap();
        }
        assert_router_is_idle(&dir);
    });
}

#[test]
#[ignore = "needs root"]
fn a_response_that_is_too_long_for_udp_keeps_the_addresses_that_fit() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = Stage::of(vec![("front", view(1, &[("s/web", None)]))]);
        let client = stage.join(&network, "s/client.1", &[("front", 11)]).await;
        stage.0.replicas.extend((100..200).map(|last| Arc::new(replica("s/web", [10, 201, 1, last]))));
        network.apply_directory(&stage.0).await.unwrap();
        let response = exchange("127.0.0.11:53", &client, question("web.", RecordType::A));
        let message = Message::from_vec(&response).unwrap();
        assert!(response.len() <= 512 && message.metadata.truncation, "{} bytes: {message:?}", response.len());
        assert!(message.answers.len() >= 29, "{message:?}");
        assert_eq!(asks_by_tcp("127.0.0.11:53", &client, "web.").split(' ').count(), 100);
    });
}
