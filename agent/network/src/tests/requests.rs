//! Compares the counted requests with the number actually sent.

use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
};

use super::{
    networks::{Stage, view},
    *,
};

/// The last byte of each request, and also the response.
const END: u8 = b'\n';

/// Responds to every request on every connection.
fn answer_all(netns: &Path) {
    let listener = within(netns, || TcpListener::bind("0.0.0.0:80").unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            std::thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(length @ 1..) = stream.read(&mut buffer) {
                    if buffer[..length].contains(&END) {
                        stream.write_all(&[END]).unwrap();
                    }
                }
            });
        }
    });
}

/// Sends one request, with one write per part.
fn request(stream: &mut TcpStream, parts: &[&[u8]]) {
    for part in parts {
        stream.write_all(part).unwrap();
    }
    stream.write_all(&[END]).unwrap();
    stream.read_exact(&mut [0]).unwrap();
}

fn connect(to: [u8; 4]) -> TcpStream {
    let stream = TcpStream::connect(SocketAddr::from((to, 80))).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

#[test]
#[ignore = "needs root"]
fn each_request_counts_once_however_it_is_sent() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200))]))]);
        let web = stage.join(&network, "s/web.1", &[("front", 11)]).await;
        let client = stage.join(&network, "s/client.1", &[("front", 20)]).await;
        [&web, &client].into_iter().for_each(|netns| answer_all(netns));
        network.apply_directory(&stage.0).await.unwrap();
        let bridged = attach(&network, "bridged").await;
        let asked: BTreeSet<TaskId> = ["s-web-1", "bridged"].map(task).into();
        let counts = async |asked: &BTreeSet<TaskId>| {
            let counts = network.count_requests(asked).await.unwrap();
            counts.into_iter().map(|(task, count)| (task.to_string(), count)).collect::<Vec<_>>()
        };
        let of_web = |count| vec![("s-web-1".to_owned(), count)];
        assert_eq!(counts(&asked).await, of_web(0), "none of what is on no network");

        // Send to the replica's own address and to the service's. On a very busy host, the kernel may fail to record
        // that a long request was counted, and count more of its packets. That is tolerated if it does not persist.
        let mut before = 0;
        for tries in 0.. {
            for address in [[10, 201, 1, 11], [10, 201, 1, 200]] {
                within(&client, move || {
                    let mut kept = connect(address);
                    (0..100).for_each(|_| request(&mut kept, &[]));
                    let large = vec![b'x'; 1 << 20];
                    (0..10).for_each(|_| request(&mut kept, &[b"headers", b"and", &large]));
                    (0..20).for_each(|_| request(&mut connect(address), &[]));
                });
            }
            let so_far = counts(&asked).await[0].1;
            let counted = so_far - std::mem::replace(&mut before, so_far);
            if counted == 2 * 130 {
                break;
            }
            assert!(tries < 10 && counted > 2 * 130, "{counted} were counted");
        }
        // A request from the host counts; one that the replica sends to another container does not.
        request(&mut connect([10, 201, 1, 11]), &[]);
        within(&web, || request(&mut connect([10, 201, 1, 20]), &[]));
        // A proxy counts its own requests.
        let mut from_proxy = connect([10, 201, 1, 11]);
        from_proxy.set_ttl(roster_proxy::UPSTREAM_TTL).unwrap();
        request(&mut from_proxy, &[]);
        assert_eq!(counts(&asked).await, of_web(before + 1));
        drop(bridged);

        // The count continues while other containers come and go and the router's rules are reloaded.
        let both: BTreeSet<TaskId> = ["s-web-1", "s-client-1"].map(task).into();
        assert_eq!(counts(&both).await, [("s-client-1".to_owned(), 0), ("s-web-1".to_owned(), before + 1)]);
        stage.join(&network, "s/web.2", &[("front", 12)]).await;
        network.apply_directory(&stage.0).await.unwrap();
        within(&client, || request(&mut connect([10, 201, 1, 11]), &[]));
        assert_eq!(counts(&asked).await, of_web(before + 2));
        // A restarted agent takes over the existing counter table.
        drop(network);
        let network = Network::open(config(&dir)).await.unwrap();
        network.apply_directory(&stage.0).await.unwrap();
        assert_eq!(network.count_requests(&BTreeSet::new()).await.unwrap().len(), 0);
        let router = dir.join("run/router/netns");
        assert!(!within(&router, || run("nft list tables")).contains("roster_requests"));
        network.remove().await.unwrap();
        assert_eq!(traces(&dir), NOTHING);
    });
}

#[test]
#[ignore = "needs root"]
fn changing_the_counters_causes_no_repair() {
    on_a_host(|dir| async move {
        let network = Network::open(config(&dir)).await.unwrap();
        let mut stage = Stage::of(vec![("front", view(1, &[("s/web", Some(200))]))]);
        stage.join(&network, "s/web.1", &[("front", 11)]).await;
        network.apply_directory(&stage.0).await.unwrap();
        let destinations = crate::Destinations { addresses: vec![[10, 201, 1, 200].into()], ports: vec![8080] };
        for services in [[("s/web".parse().unwrap(), destinations)].into(), [].into()] {
            network.count_requests(&[task("s-web-1")].into()).await.unwrap();
            assert_eq!(network.count_refusals(&services).await.unwrap().len(), services.len());
            assert_eq!(network.router.repair().await.unwrap(), [""; 0]);
            assert_eq!(network.bridge.repair().await.unwrap(), [""; 0]);
        }
        network.remove().await.unwrap();
    });
}
