//! The messages between an agent, its shims and the containers' init processes, and the records that they write.

#![no_main]

use std::{fs, fs::File, os::fd::OwnedFd, sync::LazyLock};

use libfuzzer_sys::{
    arbitrary::{self, Arbitrary},
    fuzz_target,
};
use roster_fuzz::Place;
use roster_runtime::{
    channel::{Channel, InitMessage},
    store::Store,
};
use roster_shim::{
    lease::LeaseFile,
    record::BundleDir,
    report::{ExecReport, LiveReport, Order, StartReport, cause},
};

static PLACE: LazyLock<Place> = LazyLock::new(Place::new);

#[derive(Arbitrary, Debug)]
enum Said<'a> {
    Start(&'a [u8]),
    Exec(&'a [u8]),
    Live(&'a [u8]),
    Order(&'a [u8]),
    Word { packet: &'a [u8], descriptor: bool },
    Record { file: u8, text: &'a [u8] },
}

fuzz_target!(|output: Said<'_>| {
    match output {
        Said::Start(text) => match serde_json::from_slice(text) {
            Ok(StartReport::Failed(error)) => assert!(!cause(error).to_string().is_empty()),
            Ok(StartReport::Running(_)) | Err(_) => {}
        },
        Said::Exec(text) => same_again::<ExecReport>(text),
        Said::Live(text) => same_again::<LiveReport>(text),
        Said::Order(text) => same_again::<Order>(text),
        Said::Word { packet, descriptor } => word(packet, descriptor),
        Said::Record { file, text } => record(file, text),
    }
});

/// A message that can be parsed survives a round trip.
fn same_again<T: serde::Serialize + serde::de::DeserializeOwned>(text: &[u8]) {
    let Ok(understood) = serde_json::from_slice::<T>(text) else { return };
    let output = serde_json::to_string(&understood).expect("written");
    let again: T = serde_json::from_str(&output).expect("read");
    assert_eq!(serde_json::to_string(&again).expect("written"), output);
}

fn word(packet: &[u8], descriptor: bool) {
    let descriptor = descriptor.then(|| OwnedFd::from(File::open("/dev/null").expect("opened")));
    let Ok(Some(word)) = InitMessage::parse(packet, descriptor) else { return };
    let (one, other) = Channel::pair().expect("a pair");
    // A message that exceeds the packet size fails when it is sent.
    if one.send_message(&word).is_ok() {
        let heard = other.recv_message().expect("heard").expect("a word");
        assert_eq!(std::mem::discriminant(&heard), std::mem::discriminant(&word));
    }
}

/// A corrupt record is treated as missing.
fn record(file: u8, text: &[u8]) {
    let directory = PLACE.empty();
    let bundle = BundleDir(directory.join("one"));
    fs::create_dir(&bundle.0).expect("made");
    let name =
        ["running.json", "exit.json", "runtime.json", "config.json", "state.json", "lease"][usize::from(file) % 6];
    fs::write(bundle.file(name), text).expect("written");
    bundle.running().expect("read");
    bundle.ended().expect("read");
    bundle.foreign().expect("read");
    // A missing file must not block, and an invalid one must produce an error message.
    let _ = bundle.spec().map_err(|error| assert!(!error.to_string().is_empty()));
    let container = Store::new(directory).find("one").expect("there");
    let _ = container.record().map_err(|error| assert!(!error.to_string().is_empty()));
    LeaseFile::within(&bundle.0).read();
}
