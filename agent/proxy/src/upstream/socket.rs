//! A TCP connection to a replica.

use std::{
    io::{self, IoSlice},
    net::SocketAddrV4,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpSocket, TcpStream},
    sync::SemaphorePermit,
    time::{Sleep, sleep},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::{limits::TCP_KEEPALIVE, open_files, statistics::UPSTREAM_TTL};

/// How long the replica gets to close first. The side that closes first blocks its port for a minute, so a server
/// without keep-alive would otherwise exhaust this host's ports at 500 requests per second.
const CLOSE_DELAY: Duration = Duration::from_millis(50);

pub(super) struct UpstreamSocket {
    stream: TcpStream,
    /// `None` once it has resolved.
    aborted: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    has_input_ended: bool,
    close_delay: Option<Pin<Box<Sleep>>>,
    _file: SemaphorePermit<'static>,
}

impl UpstreamSocket {
    /// After `aborted` is cancelled, the socket fails instead of waiting.
    pub(super) async fn connect(
        address: SocketAddrV4,
        mss: Option<u32>,
        aborted: CancellationToken,
    ) -> io::Result<Self> {
        let file = open_files::REPLICAS.reserve().await;
        let socket = TcpSocket::new_v4()?;
        if let Some(mss) = mss {
            SockRef::from(&socket).set_tcp_mss(mss)?;
        }
        let stream = socket.connect(address.into()).await?;
        stream.set_nodelay(true)?;
        stream.set_ttl(UPSTREAM_TTL)?;
        SockRef::from(&stream).set_tcp_keepalive(&TCP_KEEPALIVE)?;
        let aborted = Some(Box::pin(aborted.cancelled_owned()));
        Ok(Self { stream, aborted, has_input_ended: false, close_delay: None, _file: file })
    }

    fn wait<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if self.aborted.as_mut().is_some_and(|aborted| aborted.as_mut().poll(cx).is_pending()) {
            return Poll::Pending;
        }
        self.aborted = None;
        // Without this, the kernel would keep sending the request to a host that may return.
        SockRef::from(&self.stream).set_linger(Some(Duration::ZERO))?;
        Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
    }

    fn after_write(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<usize>>,
        length: usize,
    ) -> Poll<io::Result<usize>> {
        match result {
            Poll::Pending => self.wait(cx),
            // A server may respond and close without reading the body. Reading finds that response, or the error.
            Poll::Ready(Err(_)) if !self.has_input_ended => Poll::Ready(Ok(length)),
            result => result,
        }
    }
}

impl AsyncRead for UpstreamSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let space = buffer.remaining();
        let Poll::Ready(result) = Pin::new(&mut self.stream).poll_read(cx, buffer) else { return self.wait(cx) };
        self.has_input_ended |= space > 0 && buffer.remaining() == space;
        Poll::Ready(result)
    }
}

impl AsyncWrite for UpstreamSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, data);
        self.after_write(cx, result, data.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, data);
        self.after_write(cx, result, data.iter().map(|slice| slice.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.stream.poll_peek(cx, &mut ReadBuf::new(&mut [0])).is_pending()
            && self.close_delay.get_or_insert_with(|| Box::pin(sleep(CLOSE_DELAY))).as_mut().poll(cx).is_pending()
        {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
