//! Connects blocking readers and writers to async code that passes chunks of bytes. Use them only on threads that may
//! block.

use std::io::{self, BufWriter, Read, Write};

use bytes::{Buf, Bytes};
use tokio::sync::mpsc;

/// A writer that sends its data to the channel in chunks of up to `size` bytes, each wrapped by `message`. It blocks
/// while the channel is full, and fails with `BrokenPipe` once the receiver is gone. Flush it at the end: dropping it
/// ignores errors.
pub fn writer<M>(channel: mpsc::Sender<M>, size: usize, message: impl Fn(Bytes) -> M) -> BufWriter<impl Write> {
    BufWriter::with_capacity(size, Writer { channel, size, message })
}

/// Sends one message like [`writer`].
pub fn send<M>(channel: &mpsc::Sender<M>, message: M) -> io::Result<()> {
    channel.blocking_send(message).map_err(|_| io::ErrorKind::BrokenPipe.into())
}

struct Writer<M, F> {
    channel: mpsc::Sender<M>,
    size: usize,
    message: F,
}

impl<M, F: Fn(Bytes) -> M> Write for Writer<M, F> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let chunk = &data[..data.len().min(self.size)];
        send(&self.channel, (self.message)(Bytes::copy_from_slice(chunk)))?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader of the chunks that `next` returns, up to its first `None`.
pub fn reader(next: impl FnMut() -> io::Result<Option<Bytes>>) -> impl Read {
    Reader { next, current: Some(Bytes::new()) }
}

/// Receives the next chunk for a [`reader`]. The sender marks the end with `None`: a sender that is dropped without it
/// causes an error, so that truncated data cannot look complete.
pub fn receive(channel: &mut mpsc::Receiver<Option<Bytes>>) -> io::Result<Option<Bytes>> {
    channel.blocking_recv().ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
}

struct Reader<F> {
    next: F,
    /// `None` after the end.
    current: Option<Bytes>,
}

impl<F: FnMut() -> io::Result<Option<Bytes>>> Read for Reader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.as_ref().is_some_and(Bytes::is_empty) {
            self.current = (self.next)()?;
        }
        self.current.as_mut().map_or(Ok(0), |chunk| chunk.reader().read(buffer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_passes_in_bounded_chunks_and_needs_an_end() {
        for has_end in [true, false] {
            let (sender, mut receiver) = mpsc::channel(8);
            send(&sender, Some(Bytes::new())).unwrap();
            writer(sender.clone(), 4, |chunk| Some(chunk).filter(|it| it.len() <= 4)).write_all(b"0123456789").unwrap();
            if has_end {
                send(&sender, None).unwrap();
            }
            drop(sender);
            let (mut reader, mut text) = (reader(move || receive(&mut receiver)), String::new());
            assert_eq!(reader.read_to_string(&mut text).is_ok(), has_end);
            assert_eq!(text, "0123456789");
            assert_eq!(reader.read(&mut [0]).is_ok(), has_end);
        }
    }

    #[test]
    fn a_writer_without_a_receiver_reports_a_broken_pipe() {
        let (sender, _) = mpsc::channel(1);
        assert_eq!(writer(sender, 1, |chunk| chunk).write_all(b"ab").unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
