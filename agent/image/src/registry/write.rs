//! Uploads blobs and manifests to a registry.
//!
//! A blob is uploaded in one request, which all registries support, or in chunks if a proxy rejects that. Requests to a
//! busy registry are retried. An interrupted upload resumes at the offset that the registry reports, or else restarts.

use std::{fs::File, io, path::Path, time::Duration};

use reqwest::{
    Body, Client, RequestBuilder, Response, StatusCode, Url,
    header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, LOCATION, RANGE},
};
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio_util::io::ReaderStream;

use super::{
    AUTHORIZATION, CONNECT_TIMEOUT, MAX_BACKOFF_WAIT, Purpose, REDIRECTS, Registries, TLS_TIMEOUT, failed,
    is_transient_status, unreachable, url,
};
use crate::{digest::Digest, error::ImageError, reference::Name};

/// Timeout for uploading one blob.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
pub(super) const TRIES: u32 = 5;
/// Backoff before the first retry, doubled for each further one.
const DELAY: Duration = Duration::from_millis(500);
/// The chunk size, unless the registry asks for more. Some registries reject larger chunks.
const MAX_CHUNK: u64 = 4 << 20;
/// A chunk that a proxy rejects is halved, down to this size. nginx allows 1 MiB by default.
const MIN_CHUNK: u64 = 64 << 10;
/// A chunk is kept in memory, so a registry may not ask for more than this.
const MAX_REQUIRED_CHUNK: u64 = 256 << 20;
const CHUNK_MIN_LENGTH: &str = "oci-chunk-min-length";

type MakeRequest<'a> = &'a (dyn Fn(&Client, Url) -> io::Result<RequestBuilder> + Sync);

/// A blob upload in progress.
struct Upload<'a> {
    name: &'a Name,
    digest: Digest,
    path: &'a Path,
    size: u64,
    /// The URL for the next request.
    place: Url,
    /// The current chunk size.
    piece: u64,
    /// The smallest chunk size that may be used.
    min_piece: u64,
}

impl Registries {
    /// Checks that the registry accepts the credentials.
    pub(crate) async fn verify(&self, name: &Name) -> Result<(), ImageError> {
        let address = format!("{}/v2/", self.base(name, TLS_TIMEOUT).await?);
        let get = |client: &Client, url| Ok(client.get(url));
        let answer = self.send_at_most(TRIES, Purpose::Login, name, url(name, &address)?, &get).await?;
        match answer.status() {
            status if status.is_success() => Ok(()),
            StatusCode::FORBIDDEN => Err(self.not_allowed(name, Purpose::Login)),
            _ => Err(self.refused(name, answer, Purpose::Login).await),
        }
    }

    /// The blob's size, if the repository has it.
    pub(crate) async fn has_blob(&self, name: &Name, digest: Digest) -> Result<Option<u64>, ImageError> {
        let address = self.address(name, &format!("blobs/{digest}")).await?;
        let answer = self.send(name, address, &|client, url| Ok(client.head(url))).await?;
        let size = answer.headers().get(CONTENT_LENGTH).and_then(|size| size.to_str().ok()?.parse().ok());
        match answer.status() {
            status if status.is_success() => Ok(size),
            StatusCode::NOT_FOUND => Ok(None),
            _ => Err(self.refused(name, answer, Purpose::Push).await),
        }
    }

    /// Mounts a blob from another repository. Returns false if the registry does not support or allow it.
    pub(crate) async fn mount_blob(&self, name: &Name, digest: Digest, from: &str) -> Result<bool, ImageError> {
        let mut address = self.address(name, "blobs/uploads/").await?;
        address.query_pairs_mut().append_pair("mount", &digest.to_string()).append_pair("from", from);
        match self.send(name, address, &|client, url| Ok(client.post(url).header(CONTENT_LENGTH, 0))).await {
            Err(error) if error.is_transient() => Err(error),
            answer => Ok(answer.is_ok_and(|answer| answer.status() == StatusCode::CREATED)),
        }
    }

    pub(crate) async fn put_blob(&self, name: &Name, digest: Digest, path: &Path) -> Result<(), ImageError> {
        let size = path.metadata().map_err(|error| ImageError::io("read", path, error))?.len();
        let (place, min_piece) = self.begin(name).await?;
        let mut upload = Upload { name, digest, path, size, place, piece: MAX_CHUNK.max(min_piece), min_piece };
        let (mut tries, mut arrived) = (0, None);
        loop {
            let sent = match arrived {
                Some(bytes) => self.put_chunks(&mut upload, bytes).await,
                None => self.put_whole(&mut upload).await,
            };
            let Err(error) = sent else { return Ok(()) };
            tries += 1;
            // Some registries report an offset but then refuse to resume from it, so a failed resume is retried from
            // the start.
            if tries >= TRIES || (!error.is_transient() && arrived.is_none()) {
                return Err(error);
            }
            tokio::time::sleep(DELAY * 2u32.pow(tries - 1)).await;
            arrived = if error.is_transient() { self.arrived(&mut upload).await? } else { None };
            if arrived.is_none() {
                (upload.place, _) = self.begin(name).await?;
            }
        }
    }

    /// Returns how many bytes the registry has received, or `None` if none or unknown.
    async fn arrived(&self, upload: &mut Upload<'_>) -> Result<Option<u64>, ImageError> {
        let answer = self.send(upload.name, upload.place.clone(), &|client, url| Ok(client.get(url))).await?;
        let range = answer.headers().get(RANGE).filter(|_| answer.status().is_success());
        let last = range.and_then(|range| range.to_str().ok()?.split_once('-')?.1.parse::<u64>().ok());
        // An empty upload is also reported as `0-0`.
        let Some(last) = last.filter(|last| (1..upload.size).contains(last)) else { return Ok(None) };
        if answer.headers().contains_key(LOCATION) {
            upload.place = self.next_location(upload.name, answer).await?;
        }
        Ok(Some(last + 1))
    }

    async fn put_whole(&self, upload: &mut Upload<'_>) -> Result<(), ImageError> {
        let Upload { name, digest, path, size, .. } = *upload;
        let whole = |client: &Client, url| {
            let file = tokio::fs::File::from_std(File::open(path)?);
            let body = Body::wrap_stream(ReaderStream::with_capacity(file, 256 << 10));
            Ok(binary(client.put(url), size).body(body))
        };
        let mut answer =
            self.send_at_most(1, Purpose::Push, name, with_digest(upload.place.clone(), digest), &whole).await?;
        // The client follows the redirects of other requests itself, but cannot repeat a streamed body.
        for _ in 0..REDIRECTS {
            let Some(next) = location(&answer).filter(|_| answer.status().is_redirection()) else { break };
            answer = self.send_at_most(1, Purpose::Push, name, next, &whole).await?;
        }
        match answer.status() {
            status if status.is_success() => Ok(()),
            StatusCode::PAYLOAD_TOO_LARGE | StatusCode::RANGE_NOT_SATISFIABLE => {
                (upload.place, _) = self.begin(name).await?;
                self.put_chunks(upload, 0).await
            }
            _ => Err(self.refused(name, answer, Purpose::Push).await),
        }
    }

    async fn put_chunks(&self, upload: &mut Upload<'_>, mut at: u64) -> Result<(), ImageError> {
        let Upload { name, digest, path, size, .. } = *upload;
        let cannot = |error| ImageError::io("read", path, error);
        let mut file = tokio::fs::File::open(path).await.map_err(cannot)?;
        while at < size {
            let mut piece = vec![0; usize::try_from(upload.piece.min(size - at)).unwrap_or_default()];
            file.seek(io::SeekFrom::Start(at)).await.map_err(cannot)?;
            file.read_exact(&mut piece).await.map_err(cannot)?;
            let end = at + piece.len() as u64;
            let range = format!("{at}-{}", end - 1);
            let patch = |client: &Client, url| {
                Ok(binary(client.patch(url), piece.len() as u64).header(CONTENT_RANGE, &range).body(piece.clone()))
            };
            let answer = self.send_at_most(1, Purpose::Push, name, upload.place.clone(), &patch).await?;
            if answer.status() == StatusCode::PAYLOAD_TOO_LARGE && end - at > upload.min_piece {
                upload.piece = upload.min_piece.max((end - at).next_power_of_two() / 2);
                continue;
            }
            upload.place = self.next_location(name, answer).await?;
            at = end;
        }
        let end = with_digest(upload.place.clone(), digest);
        let answer = self.send(name, end, &|client, url| Ok(binary(client.put(url), 0))).await?;
        if answer.status().is_success() { Ok(()) } else { Err(self.refused(name, answer, Purpose::Push).await) }
    }

    pub(crate) async fn put_manifest(
        &self,
        name: &Name,
        reference: &str,
        media_type: &str,
        manifest: &[u8],
    ) -> Result<(), ImageError> {
        let address = self.address(name, &format!("manifests/{reference}")).await?;
        let put = |client: &Client, url| Ok(client.put(url).header(CONTENT_TYPE, media_type).body(manifest.to_vec()));
        let answer = self.send(name, address, &put).await?;
        if answer.status().is_success() { Ok(()) } else { Err(self.refused(name, answer, Purpose::Push).await) }
    }

    /// Returns the URL of a new upload, and its smallest chunk size.
    async fn begin(&self, name: &Name) -> Result<(Url, u64), ImageError> {
        let address = self.address(name, "blobs/uploads/").await?;
        let answer = self.send(name, address, &|client, url| Ok(client.post(url).header(CONTENT_LENGTH, 0))).await?;
        let required = answer.headers().get(CHUNK_MIN_LENGTH).and_then(|bytes| bytes.to_str().ok()?.parse().ok());
        let min_piece = required.unwrap_or(MIN_CHUNK).clamp(MIN_CHUNK, MAX_REQUIRED_CHUNK);
        Ok((self.next_location(name, answer).await?, min_piece))
    }

    /// Returns the upload URL for the next request, from the `Location` header.
    async fn next_location(&self, name: &Name, answer: Response) -> Result<Url, ImageError> {
        if !answer.status().is_success() {
            return Err(self.refused(name, answer, Purpose::Push).await);
        }
        location(&answer).ok_or_else(|| failed(name, "its response has no upload location".to_owned(), false))
    }

    async fn address(&self, name: &Name, path: &str) -> Result<Url, ImageError> {
        let base = self.base(name, TLS_TIMEOUT).await?;
        url(name, &format!("{base}/v2/{}/{path}", name.repository))
    }

    /// Sends a request with authorization, retrying transient failures. The response may have an error status.
    async fn send(&self, name: &Name, url: Url, make: MakeRequest<'_>) -> Result<Response, ImageError> {
        self.send_at_most(TRIES, Purpose::Push, name, url, make).await
    }

    /// Like `send`, with at most `most` attempts. Uploads of data must not simply be repeated, because a part may have
    /// arrived.
    pub(super) async fn send_at_most(
        &self,
        most: u32,
        purpose: Purpose,
        name: &Name,
        url: Url,
        make: MakeRequest<'_>,
    ) -> Result<Response, ImageError> {
        let is_trusted = self.is_trusted_at(&url);
        // Use a separate client: the usual one has a read timeout, which would expire during a long upload.
        let builder = self.places.client(is_trusted).connect_timeout(CONNECT_TIMEOUT).timeout(UPLOAD_TIMEOUT);
        let client = builder.build().map_err(|error| unreachable(name, &error))?;
        let (mut tries, mut is_authorized) = (0, false);
        loop {
            self.rest(name).await?;
            let mut request = make(&client, url.clone()).map_err(|error| failed(name, error.to_string(), false))?;
            // An upload may go to another host with a pre-signed URL, which must not get the credentials.
            let registry = Url::parse(&self.base(name, TLS_TIMEOUT).await?).ok();
            let is_registry = registry.is_some_and(|registry| registry.origin() == url.origin());
            if let Some(authorization) = self.authorization(name, purpose).filter(|_| is_registry) {
                request = request.header(AUTHORIZATION, authorization);
            }
            let answer = request.send().await.map_err(|error| unreachable(name, &error));
            tries += 1;
            match answer {
                Ok(answer) if answer.status() == StatusCode::UNAUTHORIZED && !is_authorized => {
                    match self.authorize(name, &answer, purpose).await {
                        Ok(()) => {
                            is_authorized = true;
                            continue;
                        }
                        Err(error) if !error.is_transient() || tries >= most => return Err(error),
                        Err(_) => {}
                    }
                }
                Ok(answer) if !is_transient_status(answer.status()) => return Ok(answer),
                Ok(answer) => {
                    if self.record_backoff(name, &answer).is_some_and(|rest| rest > MAX_BACKOFF_WAIT) || tries >= most {
                        return Ok(answer);
                    }
                }
                Err(error) if !error.is_transient() || tries >= most => return Err(error),
                Err(_) => {}
            }
            tokio::time::sleep(DELAY * 2u32.pow(tries - 1)).await;
        }
    }
}

fn location(answer: &Response) -> Option<Url> {
    answer.url().join(answer.headers().get(LOCATION)?.to_str().ok()?).ok()
}

fn binary(request: RequestBuilder, size: u64) -> RequestBuilder {
    request.header(CONTENT_TYPE, "application/octet-stream").header(CONTENT_LENGTH, size)
}

fn with_digest(mut place: Url, digest: Digest) -> Url {
    place.query_pairs_mut().append_pair("digest", &digest.to_string());
    place
}
