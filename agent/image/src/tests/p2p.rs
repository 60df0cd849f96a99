//! Tests of direct image transfer between nodes.

use std::{path::Path, sync::Arc, time::Duration};

use nix::{
    mount::{MsFlags, mount, umount},
    sched::{CloneFlags, unshare},
};
use roster_model::id::NodeId;
use roster_proto::wire::{self, image_answer::Source, layers_answer::Answer, layers_request::Request};
use roster_tls::{Authority, Identity, KeyAndRequest, Role, Subject, accept, node_server_config};
use tokio::{net::TcpListener, sync::oneshot, task::JoinHandle};

use super::{
    Fixture,
    build::{ImageSource, Tar, docker_archive},
};
use crate::{
    ImageStore, Offered,
    digest::Digest,
    error::ImageError,
    p2p::{Partial, PeerConnection, TransferError, fetch},
};

#[derive(Debug)]
struct FixedIdentity(Identity);

impl crate::IdentitySource for FixedIdentity {
    fn current(&self) -> std::io::Result<Option<Identity>> {
        Ok(Some(self.0.clone()))
    }
}

/// Identities of nodes of one new cluster.
fn certified_together<const N: usize>(nodes: [&str; N]) -> [Identity; N] {
    const CLUSTER: &str = "k3vq7m2xw5ot4zpa";
    let now = std::time::SystemTime::now();
    let authority = Authority::new(CLUSTER, now).unwrap();
    nodes.map(|name| {
        let key = KeyAndRequest::generate(name).unwrap();
        let subject = Subject { cluster: CLUSTER.to_owned(), role: Role::Agent, name: name.to_owned() };
        let lifetime = std::time::Duration::from_secs(3600);
        Identity {
            certificates: vec![authority.sign(&key.request_der, &subject, lifetime, now).unwrap()],
            key_pem: key.key_pem,
            authorities: vec![authority.certificate().to_vec()],
            cluster: CLUSTER.to_owned(),
            controllers: Vec::new(),
            peer: None,
        }
    })
}

struct Node {
    store: Arc<ImageStore>,
    identity: Identity,
    dir: tempfile::TempDir,
}

impl Node {
    async fn start(identity: Identity) -> Self {
        let Fixture { store, dir } = Fixture::new();
        let store = Arc::new(store);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        tokio::spawn(store.clone().accept_peers(listener, Arc::new(FixedIdentity(identity.clone()))));
        Self { store, identity, dir }
    }

    /// Issues a ticket, as the leader would.
    async fn offer(&self, reference: &str, to: &Identity) -> (Offered, Source) {
        let ticket = format!("for {}", name(to));
        let mut offered = None;
        until(|| {
            offered = self.store.offer(reference, name(to), ticket.clone()).unwrap();
            offered.is_some()
        })
        .await;
        let offered = offered.unwrap();
        let source = at(&self.identity, format!("127.0.0.1:{}", offered.port), ticket);
        (offered, source)
    }

    async fn fetch(&self, source: &Source, partial: &mut Option<Partial>) -> Result<Digest, TransferError> {
        let expected = self.store.store.expect("shop:1");
        fetch(&self.store.store, &self.identity, source, &expected, partial).await
    }

    async fn file(&self, layer: usize, name: &str) -> Vec<u8> {
        let image = self.store.resolve("shop:1").await.unwrap().unwrap();
        std::fs::read(image.layers[layer].join(name)).unwrap()
    }
}

fn name(identity: &Identity) -> NodeId {
    NodeId::new(identity.subject().unwrap().name).unwrap()
}

fn at(identity: &Identity, address: String, ticket: String) -> Source {
    Source { node: name(identity).to_string(), addresses: vec![address], ticket }
}

async fn until(mut is_so: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(Duration::from_secs(60), async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    waited.await.expect("it should have come to this by now");
}

/// A mock node that sends the scripted pieces. Its task returns the number of layers that it was told to skip.
async fn play(identity: &Identity, image: &ImageSource, pieces: Vec<Piece>) -> (Source, JoinHandle<u32>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let source = at(identity, listener.local_addr().unwrap().to_string(), String::new());
    let (config, image) = (node_server_config(identity).unwrap(), image.clone());
    let playing = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut talk = PeerConnection::new(accept(config, stream).await.unwrap().stream);
        talk.recv_message::<wire::LayersRequest>().await.unwrap();
        let names = vec!["docker.io/library/shop:1".to_owned()];
        say(&mut talk, Answer::Head(wire::ImageHead { config: image.config_bytes().into(), names })).await;
        let Some(Request::Present(present)) = talk.recv_message::<wire::LayersRequest>().await.unwrap().request else {
            panic!("it should say what it has");
        };
        for piece in pieces {
            match piece {
                Piece::Data(data) => {
                    for data in data.chunks(100_000) {
                        say(&mut talk, Answer::Data(data.to_vec().into())).await;
                    }
                }
                Piece::Done => say(&mut talk, Answer::Done(wire::layers_answer::Done {})).await,
                Piece::Wait(mut go_on) => {
                    while tokio::time::timeout(Duration::from_secs(1), &mut go_on).await.is_err() {
                        say(&mut talk, Answer::Waiting(wire::layers_answer::Waiting {})).await;
                    }
                }
            }
        }
        // Wait until the peer disconnects.
        _ = talk.recv_message::<wire::LayersRequest>().await;
        present
    });
    (source, playing)
}

enum Piece {
    Data(Vec<u8>),
    Done,
    Wait(oneshot::Receiver<()>),
}

async fn say<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(talk: &mut PeerConnection<S>, answer: Answer) {
    // The peer may disconnect early.
    _ = talk.send_message(&wire::LayersAnswer { answer: Some(answer) }).await;
}

/// The size of the largest file under `dir`, other than the ballast file. That is the file being written.
fn largest(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => largest(&entry.path()),
            Ok(meta) if entry.file_name() != "reserve" => meta.len(),
            _ => 0,
        })
        .max()
        .unwrap_or(0)
}

fn shop() -> ImageSource {
    let big: Vec<u8> = (0..4_000_000_u32).map(|number| (number / 7 % 251) as u8).collect();
    let replaced = Tar::new().file("a", "first").file("b", big.clone()).file("a", "second").file("c", big.clone());
    ImageSource::new("shop:1", vec![Tar::new().file("big", big).finish(), replaced.finish()])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_node_passes_on_what_it_is_still_getting() {
    let [first, second, third, fourth] = certified_together(["n1", "n2", "n3", "n4"]);
    let image = shop();
    let (go_on, wait) = oneshot::channel();
    let (head, tail) = image.layers[0].split_at(3_200_000);
    let pieces = vec![
        Piece::Data(head.to_vec()),
        Piece::Wait(wait),
        Piece::Data(tail.to_vec()),
        Piece::Done,
        Piece::Data(image.layers[1].clone()),
        Piece::Done,
    ];
    let (source, playing) = play(&first, &image, pieces).await;
    let (second, third, fourth) = (Node::start(second).await, Node::start(third).await, Node::start(fourth).await);
    let watched = async {
        // The last node receives the start of the layer before the first node has sent the rest.
        until(|| largest(fourth.dir.path()) > 1_000_000).await;
        go_on.send(()).unwrap();
    };
    let (mut none, mut nothing, mut nil) = (None, None, None);
    let from_second = async {
        let (_offered, source) = second.offer("shop:1", &third.identity).await;
        third.fetch(&source, &mut nothing).await
    };
    let from_third = async {
        let (_offered, source) = third.offer("shop:1", &fourth.identity).await;
        fourth.fetch(&source, &mut nil).await
    };
    let (a, b, c, ()) = tokio::join!(second.fetch(&source, &mut none), from_second, from_third, watched);
    for id in [a, b, c] {
        assert_eq!(id.unwrap().to_string(), image.id());
    }
    assert_eq!(playing.await.unwrap(), 0);
    assert_eq!(fourth.file(1, "a").await, b"second");
    assert_eq!(fourth.file(0, "big").await, third.file(1, "c").await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn wrong_bytes_cost_one_layer() {
    let [liar, honest, node] = certified_together(["n1", "n2", "n3"]);
    let image = shop();
    let mut wrong = image.layers[1].clone();
    wrong[600] ^= 1;
    let pieces = vec![Piece::Data(image.layers[0].clone()), Piece::Done, Piece::Data(wrong), Piece::Done];
    let (source, _playing) = play(&liar, &image, pieces).await;
    let node = Node::start(node).await;
    let mut partial = None;
    let error = node.fetch(&source, &mut partial).await.unwrap_err();
    assert!(matches!(error, TransferError::Image(ImageError::DigestMismatch { .. })), "{error}");
    assert!(node.store.resolve("shop:1").await.unwrap().is_none());

    let (source, playing) = play(&honest, &image, vec![Piece::Data(image.layers[1].clone()), Piece::Done]).await;
    assert_eq!(node.fetch(&source, &mut partial).await.unwrap().to_string(), image.id());
    assert_eq!(playing.await.unwrap(), 1);
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_gets_full_loses_nothing_that_was_there() {
    let test = async |dir: &Path| {
        let [source, node] = certified_together(["n1", "n2"]);
        let store = ImageStore::open(&dir.join("store")).unwrap();
        let small = ImageSource::hello("small:1");
        store.load(&docker_archive(std::slice::from_ref(&small))[..]).await.unwrap();
        let pieces = vec![Piece::Data(shop().layers[0].clone()), Piece::Done];
        let (source, _playing) = play(&source, &shop(), pieces).await;
        let (expected, mut partial) = (store.store.expect("shop:1"), None);
        let error = fetch(&store.store, &node, &source, &expected, &mut partial).await.unwrap_err();
        let TransferError::Image(ImageError::Io { source, .. }) = &error else { panic!("{error}") };
        assert_eq!(source.kind(), std::io::ErrorKind::StorageFull);
        drop((partial, store));
        // The existing image also survives an agent restart.
        let store = ImageStore::open(&dir.join("store")).unwrap();
        let image = store.resolve("small:1").await.unwrap().unwrap();
        assert_eq!(std::fs::read(image.layers[0].join("bin/hello")).unwrap(), b"small:1");
        assert!(largest(dir) < 100_000);
    };
    // The mount is visible only to this thread and the runtime threads that it spawns.
    let thread = std::thread::spawn(move || {
        let dir = tempfile::tempdir().unwrap();
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        mount(Some("tmpfs"), dir.path(), Some("tmpfs"), MsFlags::empty(), Some("size=2m")).unwrap();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test(dir.path()));
        umount(dir.path()).unwrap();
    });
    thread.join().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn only_the_node_that_the_leader_names_gets_the_image() {
    let [first, second, third] = certified_together(["n1", "n2", "n3"]);
    let [stranger] = certified_together(["n2"]);
    let (first, second, third) = (Node::start(first).await, Node::start(second).await, Node::start(third).await);
    first.store.load(&docker_archive(&[shop()])[..]).await.unwrap();
    let (offered, source) = first.offer("shop:1", &second.identity).await;

    let refused = |error: TransferError| matches!(error, TransferError::Refused(reason) if reason.contains("ticket"));
    assert!(refused(third.fetch(&source, &mut None).await.unwrap_err()));
    let stranger = Node::start(stranger).await;
    assert!(matches!(stranger.fetch(&source, &mut None).await.unwrap_err(), TransferError::Unreachable(_)));
    // The server's certificate must belong to the expected node.
    let other = Source { node: "n3".to_owned(), ..source.clone() };
    assert!(matches!(second.fetch(&other, &mut None).await.unwrap_err(), TransferError::Unreachable(_)));

    assert_eq!(second.fetch(&source, &mut None).await.unwrap().to_string(), shop().id());
    drop(offered);
    assert!(refused(second.fetch(&source, &mut None).await.unwrap_err()));
}
