//! Raft messages from another controller: whatever decodes successfully survives a round trip.

#![no_main]

use libfuzzer_sys::fuzz_target;
use roster_controller_raft::{Message, decode, encode};

fuzz_target!(|bytes: &[u8]| {
    if let Ok(message) = decode::<Message>(bytes) {
        let again = decode::<Message>(&encode(&message)).expect("it was read before");
        // Compare the debug output: protobuf's equality distinguishes a message that dropped unknown fields from one
        // that had none.
        assert_eq!(format!("{again:?}"), format!("{message:?}"));
    }
});
