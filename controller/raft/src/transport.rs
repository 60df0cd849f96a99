//! The interface to the network, which carries Raft messages and, separately, snapshots.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use ::raft::eraftpb::Message;
use bytes::Bytes;
use parking_lot::Mutex;

/// Delivers the driver's messages to the peers named in `to`. Raft tolerates lost, duplicated and late messages.
pub trait Transport: Send + 'static {
    /// Never blocks: messages that cannot be queued are dropped. `messages` never contains a MsgSnapshot.
    fn send(&mut self, messages: Vec<Message>);

    /// Sends a MsgSnapshot, whose data is in `machine` instead of the message. Never blocks. The result must be
    /// reported ([`super::Store::report_snapshot`]), because raft sends that peer nothing else until then.
    ///
    /// After a failure the same snapshot (same index, same bytes) is sent again as long as the log continues from it,
    /// so that a transfer can be resumed.
    fn send_snapshot(&mut self, message: Message, machine: Arc<EncodedMachine>);
}

/// The transport of a single peer, which has no other peers to send to.
#[derive(Clone, Copy, Debug)]
pub struct Alone;

impl Transport for Alone {
    fn send(&mut self, _: Vec<Message>) {}

    fn send_snapshot(&mut self, _: Message, _: Arc<EncodedMachine>) {}
}

type Encode = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// A machine as of one index, to be sent to any number of peers; encoded when the first of them needs it.
pub struct EncodedMachine {
    encode: Mutex<Option<Encode>>,
    bytes: OnceLock<Bytes>,
}

impl EncodedMachine {
    pub(super) fn new(encode: impl FnOnce() -> Vec<u8> + Send + 'static) -> Self {
        Self { encode: Mutex::new(Some(Box::new(encode))), bytes: OnceLock::new() }
    }

    /// The first call encodes the machine, which takes time proportional to its size: do not call it on an async
    /// runtime thread.
    pub fn bytes(&self) -> Bytes {
        let encode = || {
            let encode = self.encode.lock().take();
            Bytes::from(encode.expect("the bytes are asked for once")())
        };
        self.bytes.get_or_init(encode).clone()
    }
}

impl fmt::Debug for EncodedMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncodedMachine").field("bytes", &self.bytes.get().map(Bytes::len)).finish_non_exhaustive()
    }
}
