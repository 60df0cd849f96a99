//! Each side rejects messages that the other would never send.

use std::{fs, os::unix::fs::symlink, sync::mpsc};

use bytes::Bytes;
use prost::Message;

use super::support::{Trees, describe};
use crate::{
    Incoming, MAX_MESSAGE, Pass, Sender, SyncError,
    message::{
        Data, Directory, End, File, HardLink, Hello, Hole, Reply, ReplyRecord, Request, RequestRecord, SegmentHash,
        Special, VERSION,
    },
    receive,
};

/// Delivers the messages, and then fails.
fn incoming(messages: Vec<Bytes>) -> Box<dyn Incoming> {
    let (sender, receiver) = mpsc::channel();
    messages.into_iter().for_each(|message| sender.send(message).unwrap());
    Box::new(receiver)
}

fn request(request: Request) -> Bytes {
    RequestRecord::from(request).encode_length_delimited_to_vec().into()
}

fn hello(version: u32, roots: u64) -> Bytes {
    request(Request::Hello(Hello { version, roots, hash_key: vec![0; 32].into() }))
}

/// The receiver's error. Its root has a symlink `out` to a directory outside, which must not change.
fn rejection(messages: Vec<Bytes>) -> SyncError {
    let trees = Trees::new();
    fs::write(trees.outside.join("file"), "outside").unwrap();
    symlink(&trees.outside, trees.target.join("out")).unwrap();
    let (untouched, (outgoing, _replies)) = (describe(&trees.outside), mpsc::sync_channel(16));
    let result = receive(vec![trees.target.clone()], Box::new(outgoing), incoming(messages), 0, || panic!("completed"));
    assert_eq!(describe(&trees.outside), untouched);
    result.unwrap_err()
}

fn rejection_in_root(requests: Vec<Request>) -> SyncError {
    let start = [hello(VERSION, 1), request(Request::Directory(Directory::default()))];
    rejection(start.into_iter().chain(requests.into_iter().map(request)).collect())
}

fn file(name: &'static str, in_place: bool) -> Request {
    Request::File(File { name: name.into(), size: 4, in_place, ..File::default() })
}

fn link(target: &'static str) -> Request {
    Request::HardLink(HardLink { name: "link".into(), target: target.into() })
}

fn data(offset: u64) -> Request {
    Request::Data(Data { offset, bytes: "data".into() })
}

#[test]
fn the_first_message_must_match_the_receiver() {
    assert!(matches!(rejection(vec![hello(VERSION + 1, 1)]), SyncError::Version { .. }));
    assert!(matches!(rejection(vec![hello(VERSION, 2)]), SyncError::Protocol(_)));
    assert!(matches!(rejection(vec![request(Request::Ping(()))]), SyncError::Protocol(_)));
}

#[test]
fn undecodable_messages_are_rejected() {
    let directory = |root, path: &'static str| {
        request(Request::Directory(Directory { root, path: path.into(), ..Directory::default() }))
    };
    let garbage = [vec![], vec![0], vec![5, 1], vec![0xff; 20], vec![0; MAX_MESSAGE + 1]].map(Bytes::from);
    let misplaced = [request(file("file", false)), directory(1, ""), directory(0, "../outside"), directory(0, "/")];
    for message in garbage.into_iter().chain(misplaced) {
        let error = rejection(vec![hello(VERSION, 1), message]);
        assert!(matches!(error, SyncError::Protocol(_)), "{error}");
    }
}

#[test]
fn invalid_entries_are_rejected() {
    let names = ["", ".", "..", "../outside/file", "out/file", "a\0b"].map(|name| vec![file(name, false)]);
    let others = [
        vec![file("out", true)],
        vec![link("../outside/file")],
        vec![data(0)],
        vec![file("file", false), data(1)],
        vec![file("file", false), data(u64::MAX)],
        vec![file("file", false), Request::Hole(Hole { offset: 2, length: u64::MAX })],
        vec![Request::Special(Special { name: "special".into(), ..Special::default() })],
        vec![Request::Hello(Hello::default())],
    ];
    for requests in names.into_iter().chain(others) {
        let error = rejection_in_root(requests);
        assert!(matches!(error, SyncError::Protocol(_)), "{error}");
    }
}

#[test]
fn paths_through_symlinks_are_not_found() {
    let directory = request(Request::Directory(Directory { path: "out".into(), ..Directory::default() }));
    for error in [rejection(vec![hello(VERSION, 1), directory]), rejection_in_root(vec![link("out/file")])] {
        assert!(matches!(error, SyncError::Io { action: "find", .. }), "{error}");
    }
}

#[test]
fn a_wrong_digest_is_rejected() {
    let end = request(Request::End(End { is_final: true, digest: vec![0; 32].into() }));
    assert!(matches!(rejection(vec![hello(VERSION, 1), end]), SyncError::DigestMismatch));
}

#[test]
fn the_sender_rejects_invalid_replies() {
    let reply = |reply| Bytes::from(ReplyRecord::from(reply).encode_length_delimited_to_vec());
    for replies in [
        vec![vec![0xff; 20].into()],
        vec![vec![0].into()],
        vec![reply(Reply::File("short".into()))],
        vec![reply(Reply::Segment(SegmentHash::default()))],
        vec![reply(Reply::Done(())), reply(Reply::File(vec![0; 12].into()))],
    ] {
        let (trees, (outgoing, _requests)) = (Trees::new(), mpsc::sync_channel(16));
        let mut sender =
            Sender::new(vec![trees.source.clone()], Box::new(outgoing), incoming(replies), Default::default());
        let error = sender.pass(Pass::Live).unwrap_err();
        assert!(matches!(error, SyncError::Protocol(_)), "{error}");
    }
}
