//! Reads the HTTP/1 response to a probe.
//!
//! Only the status matters and the connection is not reused, so this is as lenient as curl. hyper and httparse reject
//! responses that work in practice, and a probe that fails on them restarts a healthy container.

use std::io;

use http::StatusCode;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// Maximum size of all status lines and headers together. curl accepts 300 KiB.
const MAX_HEAD: u64 = 1 << 20;
/// Maximum bytes read of a body. Closing with unread data resets the connection, which servers log as an error.
pub const MAX_BODY: u64 = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    #[error("the connection was closed without a response")]
    Closed,
    #[error("the response is not HTTP, it begins with {0:?}: check `port` and `scheme`")]
    NotHttp(String),
    #[error("the response's headers are larger than {MAX_HEAD} bytes")]
    TooLarge,
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Head {
    pub status: StatusCode,
    length: Option<u64>,
    is_chunked: bool,
}

impl Head {
    /// Reads up to the body of the final response, skipping informational (1xx) responses.
    pub async fn read(stream: impl AsyncBufRead + Unpin) -> Result<Self, ResponseError> {
        let mut stream = stream.take(MAX_HEAD);
        while let Some(line) = read_line(&mut stream).await? {
            if line.is_empty() || stream.limit() == 0 {
                continue;
            }
            let status = parse_status(&line).ok_or_else(|| ResponseError::NotHttp(format!("{line:.40}")))?;
            let mut head = Self { status, length: None, is_chunked: false };
            // The status is known, so a closed or reset connection only ends the headers.
            while let Ok(Some(line)) = read_line(&mut stream).await
                && !line.is_empty()
            {
                head.parse_header(&line);
            }
            let is_final = !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS;
            if is_final && stream.limit() > 0 {
                return Ok(head);
            }
        }
        Err(if stream.limit() == 0 { ResponseError::TooLarge } else { ResponseError::Closed })
    }

    fn parse_header(&mut self, line: &str) {
        match line.to_ascii_lowercase().split_once(':') {
            Some(("content-length", value)) => self.length = value.trim().parse().ok(),
            Some(("transfer-encoding", value)) => self.is_chunked = value.contains("chunked"),
            _ => {}
        }
    }

    /// Appends the beginning of the body to `body`, which keeps what was read if this fails or is cancelled.
    pub async fn read_body(&self, stream: impl AsyncBufRead + Unpin, body: &mut Vec<u8>) -> io::Result<()> {
        let mut stream = stream.take(MAX_BODY);
        if matches!(self.status.as_u16(), 101 | 204 | 304) {
            return Ok(());
        }
        if !self.is_chunked {
            return stream.take(self.length.unwrap_or(MAX_BODY)).read_to_end(body).await.map(drop);
        }
        while let Some(size) = read_line(&mut stream).await?.as_deref().and_then(parse_chunk_size) {
            (&mut stream).take(size).read_to_end(body).await?;
            read_line(&mut stream).await?;
            if size == 0 {
                break;
            }
        }
        Ok(())
    }
}

/// The next line without its LF or CRLF; `None` at the end of the stream.
async fn read_line(mut stream: impl AsyncBufRead + Unpin) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    stream.read_until(b'\n', &mut line).await?;
    Ok((!line.is_empty()).then(|| String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned()))
}

fn parse_status(line: &str) -> Option<StatusCode> {
    let mut words = line.split_ascii_whitespace();
    words.next()?.get(..5).filter(|protocol| protocol.eq_ignore_ascii_case("HTTP/"))?;
    words.next()?.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

fn parse_chunk_size(line: &str) -> Option<u64> {
    u64::from_str_radix(line.split(';').next()?.trim(), 16).ok()
}
