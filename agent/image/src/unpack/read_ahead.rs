//! Reads a stream and processes it on two threads, with bounded memory. Decompressing a layer takes about as long as
//! hashing and writing its files.

use std::{
    io::{self, Read},
    panic::resume_unwind,
    sync::mpsc,
    thread,
};

use bytes::Bytes;
use roster_util::chunks;

const CHUNK_BYTES: usize = 128 << 10;
const MAX_CHUNKS: usize = 16;

/// `consume` sees the same bytes and errors as if it read `input` itself. Fails only if no thread can be started.
pub(super) fn read_ahead<T: Send>(
    mut input: impl Read,
    consume: impl FnOnce(&mut dyn Read) -> T + Send,
) -> io::Result<T> {
    thread::scope(|scope| {
        let (sender, receiver) = mpsc::sync_channel::<io::Result<Bytes>>(MAX_CHUNKS);
        let consumer = thread::Builder::new()
            .spawn_scoped(scope, move || consume(&mut chunks::reader(move || receiver.recv().ok().transpose())))?;
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let chunk = match input.read(&mut buffer) {
                Ok(0) => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result.map(|length| Bytes::copy_from_slice(&buffer[..length])),
            };
            let is_last = chunk.is_err();
            if sender.send(chunk).is_err() || is_last {
                break;
            }
        }
        drop(sender);
        Ok(consumer.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_arrives_after_the_bytes_before_it() {
        let content: Vec<u8> = (0..=250).cycle().take(2 * MAX_CHUNKS * CHUNK_BYTES).collect();
        let failure = chunks::reader(|| Err::<Option<Bytes>, _>(io::ErrorKind::TimedOut.into()));
        let mut received = Vec::new();
        let result = read_ahead(content.as_slice().chain(failure), |input| input.read_to_end(&mut received)).unwrap();
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(received == content);
    }

    #[test]
    fn reading_ends_when_the_consumer_returns() {
        assert_eq!(read_ahead(io::repeat(7), |input| input.read(&mut [0; 3]).unwrap()).unwrap(), 3);
    }
}
