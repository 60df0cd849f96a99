//! The messages that the receiver of a volume copy gets from the sender.

#![no_main]

use std::{fs, io, os::unix::fs::symlink, sync::LazyLock, vec};

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use roster_fuzz::Place;
use roster_sync::{Incoming, Outgoing, receive};

static PLACE: LazyLock<Place> = LazyLock::new(Place::new);

/// A valid first message up to its key of 32 bytes: version 1, and one root.
const HELLO: &[u8] = b"\x28\x0a\x26\x08\x01\x10\x01\x1a\x20";
/// Begins the listing of the root directory.
const ROOT: &[u8] = b"\x02\x2a\x00";

struct Script(vec::IntoIter<Bytes>);

impl Incoming for Script {
    fn receive(&mut self) -> io::Result<Bytes> {
        self.0.next().ok_or(io::ErrorKind::UnexpectedEof.into())
    }
}

struct Discard;

impl Outgoing for Discard {
    fn send(&mut self, _: Bytes) -> io::Result<()> {
        Ok(())
    }
}

fuzz_target!(|input: (u8, Vec<&[u8]>)| {
    let (valid_messages, messages) = input;
    let root = PLACE.empty();
    fs::create_dir(root.join("a")).expect("made");
    fs::write(root.join("b"), "b").expect("written");
    symlink("../canary", root.join("c")).expect("made");
    symlink("/mnt", root.join("d")).expect("made");
    // Without a valid start, few inputs would reach the entries.
    let start = [[HELLO, &[0; 32]].concat().into(), Bytes::from_static(ROOT)];
    let start = start.into_iter().take(usize::from(valid_messages % 3));
    let script: Vec<Bytes> = start.chain(messages.into_iter().map(Bytes::copy_from_slice)).collect();
    let received = receive(vec![root], Box::new(Discard), Box::new(Script(script.into_iter())), 0, || Ok(()));
    // A volume may contain devices.
    PLACE.check_outside();
    if let Err(error) = received {
        assert!(!error.to_string().is_empty());
    }
});
