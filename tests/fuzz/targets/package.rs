//! Any file may be given as a Debian package. Trailing data changes nothing, and the head alone is never accepted.

#![no_main]

#[path = "../../../ctl/src/commands/cluster/setup/package/archive.rs"]
mod archive;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|rest: &[u8]| {
    let data = [b"!<arch>\ndebian-binary", rest].concat();
    let Some(head) = archive::head_length(&data) else { return };
    assert_eq!(archive::head_length(&data[..head]), None);
    assert_eq!(archive::head_length(&[&data, rest].concat()), Some(head));
});
