//! Downloads a blob from its registry, resuming after interruptions.
//!
//! Proxies cut long responses and connections fail; the rest is then fetched with a range request (RFC 9110, 14.2). A
//! registry without range support resends the whole blob, and the part already received is skipped. The download
//! continues while it makes progress, and fails after at least [`TRIES`] attempts and [`Retries::outage`] without any.

use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::{Stream, stream};
use reqwest::{
    Response, StatusCode, Url,
    header::{CONTENT_RANGE, HeaderMap, RANGE},
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    digest::Digest,
    error::ImageError,
    import::Blob,
    reference::Name,
    registry::{Registries, chunk, failed},
};

const TRIES: u32 = 5;
/// Backoff after the second attempt without progress, doubled for each further one.
const DELAY: Duration = Duration::from_millis(200);
const MAX_DELAY: Duration = Duration::from_secs(5);

/// Shared by the downloads of one pull.
#[derive(Clone)]
pub(super) struct Retries {
    /// How long a download is retried without progress.
    pub(super) outage: Duration,
    /// Cancelled when a download fails twice in a row. The registry may limit connections, so prefetches then end.
    pub(super) parallel_downloads: CancellationToken,
}

pub(super) struct Download<'d> {
    registries: &'d Registries,
    name: &'d Name,
    digest: Digest,
    size: u64,
    /// Other sources of a foreign layer, which its registry need not have.
    urls: &'d [Url],
    /// Current offset, including bytes from an earlier download.
    at: u64,
    answer: Option<Answer>,
    /// Whether the registry is believed to support range requests.
    takes_ranges: bool,
    /// Consecutive attempts without progress.
    failures: u32,
    retries: Retries,
}

struct Answer {
    response: Response,
    /// Leading bytes of the response to skip because they were already received.
    known: u64,
}

impl<'d> Download<'d> {
    /// Streams the blob starting at offset `from`. More than `size` bytes in total is an error.
    pub(super) fn stream(
        registries: &'d Registries,
        name: &'d Name,
        Blob { digest, size }: Blob,
        urls: &'d [Url],
        from: u64,
        retries: Retries,
    ) -> impl Stream<Item = Result<Bytes, ImageError>> + 'd {
        let download = Self {
            registries,
            name,
            digest,
            size,
            urls,
            at: from,
            answer: None,
            takes_ranges: true,
            failures: 0,
            retries,
        };
        stream::try_unfold(download, async |mut download| Ok(download.next().await?.map(|piece| (piece, download))))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ImageError> {
        let (mut first_failure, mut delay) = (None, DELAY);
        loop {
            if self.at == self.size && self.answer.is_none() {
                return Ok(None);
            }
            let error = match self.piece().await {
                Ok(Some(piece)) => return Ok(Some(piece)),
                Ok(None) => {
                    let what =
                        format!("{} of {} was interrupted after {} bytes", self.digest, self.name.familiar(), self.at);
                    failed(self.name, what, true)
                }
                Err(error) if error.is_transient() => error,
                Err(error) => return Err(error),
            };
            self.answer = None;
            if self.at == self.size {
                continue;
            }
            self.failures += 1;
            let outage = first_failure.get_or_insert_with(Instant::now).elapsed();
            if self.failures >= TRIES && outage >= self.retries.outage {
                return Err(error);
            }
            tracing::debug!(blob = %self.digest, at = self.at, size = self.size, %error, "resuming the download");
            if self.failures > 1 {
                self.retries.parallel_downloads.cancel();
                tokio::time::sleep(delay).await;
                delay = MAX_DELAY.min(delay * 2);
            }
        }
    }

    /// Returns the next chunk of the response, or `None` at its end.
    async fn piece(&mut self) -> Result<Option<Bytes>, ImageError> {
        let answer = match self.answer.take() {
            Some(answer) => answer,
            None => self.ask().await?,
        };
        let answer = self.answer.insert(answer);
        while let Some(mut piece) = chunk(self.name, &mut answer.response).await? {
            let known = piece.len().min(usize::try_from(answer.known).unwrap_or(usize::MAX));
            piece.advance(known);
            answer.known -= known as u64;
            if piece.is_empty() {
                continue;
            }
            self.at += piece.len() as u64;
            if self.at > self.size {
                let what = format!("{} should have {} bytes and has more", self.digest, self.size);
                return Err(ImageError::bad(self.name.familiar(), what));
            }
            self.failures = 0;
            return Ok(Some(piece));
        }
        Ok(None)
    }

    async fn ask(&mut self) -> Result<Answer, ImageError> {
        if self.at > 0 && self.takes_ranges {
            let range = format!("bytes={}-", self.at).parse().expect("digits are a header's value");
            let response = self.get(HeaderMap::from_iter([(RANGE, range)])).await?;
            match (response.status(), begin_of(&response)) {
                (StatusCode::PARTIAL_CONTENT, Some(begin)) if begin <= self.at => {
                    return Ok(Answer { response, known: self.at - begin });
                }
                (StatusCode::OK, _) => return Ok(Answer { response, known: self.at }),
                _ => self.takes_ranges = false,
            }
        }
        let response = self.get(HeaderMap::new()).await?;
        Ok(Answer { response, known: self.at })
    }

    /// Asks the registry first, because a mirror for hosts without internet access has the foreign layers too.
    async fn get(&self, headers: HeaderMap) -> Result<Response, ImageError> {
        let mut result = self.registries.get(self.name, &format!("blobs/{}", self.digest), headers.clone()).await;
        for url in self.urls {
            match &result {
                Err(error) => tracing::debug!(%url, error = error.describe(), "trying another source of a layer"),
                Ok(_) => break,
            }
            result = self.registries.get_external(self.name, url, &headers).await;
        }
        result
    }
}

/// Returns the start offset from a Content-Range header such as `bytes 1000-1999/2000`.
fn begin_of(response: &Response) -> Option<u64> {
    let range = response.headers().get(CONTENT_RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes ")?.split('-').next()?.trim().parse().ok()
}
