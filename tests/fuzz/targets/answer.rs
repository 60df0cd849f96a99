//! The load generator's HTTP response parser gives the same result however the input is split.

#![no_main]

use libfuzzer_sys::fuzz_target;
use roster_load::http_response::{Malformed, Reader};

fn status<'a>(answers_head: bool, pieces: impl IntoIterator<Item = &'a [u8]>) -> Result<Option<u16>, Malformed> {
    let mut reader = Reader::new(answers_head);
    for piece in pieces {
        if let Some(answer) = reader.read(piece)? {
            return Ok(Some(answer.status));
        }
    }
    Ok(reader.end().map(|answer| answer.status))
}

fuzz_target!(|input: (bool, u8, &[u8])| {
    let (answers_head, length, bytes) = input;
    let whole = status(answers_head, [bytes]);
    assert_eq!(status(answers_head, bytes.chunks(usize::from(length) + 1)), whole);
});
