//! The HTTP probe's response parser gives the same, bounded result however the input is split.

#![no_main]

use futures::executor::block_on;
use libfuzzer_sys::fuzz_target;
use roster_agent::health::http_response::{Head, MAX_BODY};
use tokio::io::{AsyncBufRead, BufReader};

async fn read(mut stream: impl AsyncBufRead + Unpin) -> Result<(Head, Vec<u8>), String> {
    let head = Head::read(&mut stream).await.map_err(|error| error.to_string())?;
    let mut body = Vec::new();
    head.read_body(stream, &mut body).await.expect("reading from memory cannot fail");
    assert!(body.len() as u64 <= MAX_BODY);
    Ok((head, body))
}

fuzz_target!(|input: (u8, &[u8])| {
    let (length, bytes) = input;
    assert_eq!(block_on(read(BufReader::with_capacity(usize::from(length) + 1, bytes))), block_on(read(bytes)));
});
