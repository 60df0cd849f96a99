//! Registry client for the OCI distribution protocol, with or without credentials.
//!
//! Registries are reached over TLS. For loopback registries, where traffic cannot be intercepted, and those that the
//! operator marks as insecure, TLS with any certificate is tried first, then plain HTTP, and no proxy is used. The
//! protocol that worked is cached for as long as it keeps working. Mirrors are tried first, without credentials, and
//! their failures only cost time. After a 429 or 503 the client backs off for as long as the registry asks, at most
//! [`MAX_BACKOFF`]: calls wait out a short backoff, and fail immediately during a longer one.
//!
//! Every error records whether it is transient. An unreachable or overloaded registry or token server and a broken
//! connection are transient; a missing image and a denied request are not.
//!
//! Guarantees: a response is read only up to the caller's limit, and a token is sent only to the registry that it is
//! for.

mod hosts;
mod refusal;
mod search;
mod tls;
mod token;
mod write;

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use reqwest::{
    Client, Method, Response, StatusCode, Url,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, LOCATION, WWW_AUTHENTICATE},
    redirect::Policy,
};
use roster_proto::wire;
use roster_util::error::chain;

pub use self::{
    hosts::{Mirror, Registry, RegistryCaError, RegistryConfig},
    search::Found,
};
use self::{
    refusal::{is_transient_status, refusal, retry_after},
    token::{Challenge, Purpose, Token},
};
use crate::{
    error::ImageError,
    reference::{Name, is_loopback},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait between two chunks of a response.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum wait for the start of a blob. Some caches send nothing until they have fetched all of it.
const BLOB_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout of the TLS probe of an insecure registry. Some plain HTTP servers do not reject it but wait for a newline.
const TLS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of the second TLS probe, after plain HTTP has failed too.
const SLOW_TLS_TIMEOUT: Duration = Duration::from_secs(10);
const REDIRECTS: usize = 10;
/// Maximum size of an error or token response.
const MAX_SMALL_RESPONSE_BYTES: usize = 64 << 10;

/// Upper bound on the backoff, whatever `Retry-After` requests.
const MAX_BACKOFF: Duration = Duration::from_secs(15 * 60);
/// Backoff after a 429 without `Retry-After`.
const DEFAULT_BACKOFF: Duration = Duration::from_secs(5);
/// The longest backoff that a call waits out, and how many times it does so.
const MAX_BACKOFF_WAIT: Duration = Duration::from_secs(10);
const MAX_BACKOFF_RETRIES: usize = 3;
/// How long a mirror is skipped after a failure.
const MIRROR_BACKOFF: Duration = Duration::from_secs(60);

const RATE_LIMIT_HINT: &str =
    " (a login may raise the limit: run `rctl login`, then `rctl apply` again or `rctl image pull`)";
const BODY_LIMIT_HINT: &str = " (raise the request size limit of the registry or its proxy)";

/// HTTP clients and cached state for all registries. The clients are created lazily, because most nodes of a lab never
/// pull.
#[derive(Default)]
pub(super) struct Registries {
    outside: Mutex<Option<Client>>,
    /// The client for insecure registries, which accepts any certificate.
    trusting: Mutex<Option<Client>>,
    known: Mutex<HashMap<String, Known>>,
    places: RegistryConfig,
    credentials: Option<Credentials>,
    /// The anonymous instance, used for mirrors, which must never see the credentials. `None` in that instance itself.
    anonymous: Option<Arc<Registries>>,
}

/// Credentials for one registry, held only for the duration of an operation.
#[derive(Clone)]
pub struct Credentials {
    pub user: String,
    pub password: String,
    /// An OAuth2 refresh token for the registry's token server, used instead of a password.
    pub identity_token: String,
}

impl From<wire::RegistryLogin> for Credentials {
    fn from(login: wire::RegistryLogin) -> Self {
        let wire::RegistryLogin { user, password, identity_token } = login;
        Self { user, password, identity_token }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Names the user in messages. An identity token has no user name.
    fn who(&self) -> String {
        if self.user.is_empty() { "your login".to_owned() } else { format!("user {}", self.user) }
    }

    fn basic(&self) -> String {
        format!("Basic {}", STANDARD.encode(format!("{}:{}", self.user, self.password)))
    }
}

/// Cached state of one registry.
#[derive(Default)]
struct Known {
    /// Whether the registry uses plain HTTP. Only probed for insecure registries.
    is_plain: Option<bool>,
    rests_until: Option<Instant>,
    /// The registry uses Basic authentication instead of tokens.
    wants_password: bool,
    /// Bearer tokens by repository and purpose.
    tokens: HashMap<(String, Purpose), Token>,
}

impl fmt::Debug for Registries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registries").finish_non_exhaustive()
    }
}

impl Registries {
    pub(super) fn new(places: RegistryConfig) -> Self {
        Self { places, ..Self::default() }
    }

    /// Returns a client for the given credentials that shares no cached registry state with this one.
    pub(super) fn with(self: &Arc<Self>, credentials: Option<Credentials>) -> Self {
        Self { credentials, places: self.places.clone(), anonymous: Some(self.clone()), ..Self::default() }
    }

    /// GETs `path` in the image's repository, trying mirrors first. The response is a success or 416 (range not
    /// satisfiable).
    pub(super) async fn get(&self, name: &Name, path: &str, headers: HeaderMap) -> Result<Response, ImageError> {
        self.ask(&Method::GET, name, path, headers).await
    }

    /// Like `get`, but with HEAD, which registries do not count as a pull.
    pub(super) async fn head(&self, name: &Name, path: &str, headers: HeaderMap) -> Result<Response, ImageError> {
        self.ask(&Method::HEAD, name, path, headers).await
    }

    /// GETs a layer from a URL in its descriptor. The response is as for `get`. No credentials are sent, because the
    /// image's author has chosen the URL.
    pub(super) async fn get_external(
        &self,
        name: &Name,
        url: &Url,
        headers: &HeaderMap,
    ) -> Result<Response, ImageError> {
        let response = self.follow(&Method::GET, name, url.clone(), headers, None).await?;
        let status = response.status();
        if status.is_success() || status == StatusCode::RANGE_NOT_SATISFIABLE {
            return Ok(response);
        }
        let what = format!("a layer of {} is at {url}, which responded with {status}", name.familiar());
        Err(failed(name, what, is_transient_status(status)))
    }

    async fn ask(&self, method: &Method, name: &Name, path: &str, headers: HeaderMap) -> Result<Response, ImageError> {
        let anonymous = self.anonymous.as_deref().unwrap_or(self);
        for mirror in self.places.mirrors_of(&name.registry) {
            let there = mirror.name_of(name);
            match anonymous.ask_at(method, mirror.root(), &there, path, headers.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => {
                    tracing::debug!(mirror = there.registry, error = error.describe(), "a mirror does not have it");
                    let now = Instant::now();
                    let mut known = anonymous.known(&there);
                    if error.is_transient() && known.rests_until.is_none_or(|until| until <= now) {
                        known.rests_until = Some(now + MIRROR_BACKOFF);
                    }
                }
            }
        }
        self.ask_at(method, "", name, path, headers).await
    }

    /// `root` is the URL path prefix before `/v2`.
    async fn ask_at(
        &self,
        mut method: &Method,
        root: &str,
        name: &Name,
        path: &str,
        headers: HeaderMap,
    ) -> Result<Response, ImageError> {
        let (mut rests, mut is_authorized) = (0, false);
        let mut tls_timeout = TLS_TIMEOUT;
        loop {
            self.rest(name).await?;
            let base = self.base(name, tls_timeout).await?;
            let url = url(name, &format!("{base}{root}/v2/{}/{path}", name.repository))?;
            let origin = url.origin();
            let answer = self.follow(method, name, url, &headers, self.authorization(name, Purpose::Pull)).await;
            if self.is_trusted(name) {
                self.known(name).is_plain = was_understood(&answer).then(|| base.starts_with("http:"));
                if may_be_wrong_protocol(&answer) && tls_timeout < SLOW_TLS_TIMEOUT {
                    tls_timeout = SLOW_TLS_TIMEOUT;
                    continue;
                }
            }
            let mut response = answer?;
            if response.status() == StatusCode::UNAUTHORIZED && response.url().origin() != origin {
                is_authorized = true;
                response = self.ask_other_registry(method, name, response, &headers).await?;
            }
            let status = response.status();
            if status.is_success() || status == StatusCode::RANGE_NOT_SATISFIABLE {
                return Ok(response);
            }
            if status == StatusCode::UNAUTHORIZED && !is_authorized {
                is_authorized = true;
                self.authorize(name, &response, Purpose::Pull).await?;
                continue;
            }
            // As in containerd, for a registry that does not implement HEAD.
            if status == StatusCode::METHOD_NOT_ALLOWED && method == Method::HEAD {
                method = &Method::GET;
                continue;
            }
            let asked_for = self.record_backoff(name, &response);
            if asked_for.is_some_and(|rest| rest <= MAX_BACKOFF_WAIT) && rests < MAX_BACKOFF_RETRIES {
                rests += 1;
                continue;
            }
            return Err(self.refused(name, response, Purpose::Pull).await);
        }
    }

    /// Repeats a request that was redirected to another registry, with an anonymous token from there. The credentials are
    /// not for that registry.
    async fn ask_other_registry(
        &self,
        method: &Method,
        name: &Name,
        refusal: Response,
        headers: &HeaderMap,
    ) -> Result<Response, ImageError> {
        let Some(challenge) = Challenge::of(refusal.headers().get_all(WWW_AUTHENTICATE)) else { return Ok(refusal) };
        let anonymous = self.anonymous.as_deref().unwrap_or(self);
        let token = anonymous.token(name, &challenge, Purpose::Pull).await?.valid();
        anonymous
            .follow(method, name, refusal.url().clone(), headers, token.map(|token| format!("Bearer {token}")))
            .await
    }

    /// The cached `Authorization` header for a request, if there is one.
    fn authorization(&self, name: &Name, purpose: Purpose) -> Option<String> {
        let known = self.known(name);
        if known.wants_password {
            return self.credentials.as_ref().map(Credentials::basic);
        }
        let token = known.tokens.get(&(name.repository.clone(), purpose)).and_then(Token::valid);
        token.map(|token| format!("Bearer {token}"))
    }

    /// Obtains the authorization that a 401 response asks for.
    async fn authorize(&self, name: &Name, refusal: &Response, purpose: Purpose) -> Result<(), ImageError> {
        match Challenge::of(refusal.headers().get_all(WWW_AUTHENTICATE)) {
            Some(challenge) => {
                let token = self.token(name, &challenge, purpose).await?;
                self.known(name).tokens.insert((name.repository.clone(), purpose), token);
            }
            None if self.credentials.is_some() => self.known(name).wants_password = true,
            None => return Err(self.not_allowed(name, purpose)),
        }
        Ok(())
    }

    async fn refused(&self, name: &Name, response: Response, purpose: Purpose) -> ImageError {
        match response.status() {
            StatusCode::UNAUTHORIZED => self.not_allowed(name, purpose),
            StatusCode::TOO_MANY_REQUESTS if purpose == Purpose::Pull && self.credentials.is_none() => {
                refusal(name, response, RATE_LIMIT_HINT).await
            }
            StatusCode::PAYLOAD_TOO_LARGE => refusal(name, response, BODY_LIMIT_HINT).await,
            _ => refusal(name, response, "").await,
        }
    }

    fn not_allowed(&self, name: &Name, purpose: Purpose) -> ImageError {
        let (image, login) = (name.familiar(), format!("run `rctl login {}`", name.registry));
        let what = match (self.credentials.as_ref().map(Credentials::who), purpose) {
            (_, Purpose::Login) => "the user or the password is wrong".to_owned(),
            (None, Purpose::Pull) => format!("{image} requires a login, or does not exist: {login}"),
            (None, Purpose::Push) => format!("pushing {image} requires a login: {login}"),
            (None, Purpose::Search) => format!("searching requires a login: {login}"),
            (Some(who), Purpose::Pull) => format!("{who} may not pull {image}, or it does not exist"),
            (Some(who), Purpose::Push) => format!("{who} may not push {image}"),
            (Some(who), Purpose::Search) => format!("{who} may not list its images"),
        };
        failed(name, what, false)
    }

    fn known(&self, name: &Name) -> Entry<'_> {
        Entry { all: self.known.lock(), registry: name.registry.clone() }
    }

    /// Waits out the registry's backoff, or fails with the remaining time if that is too long.
    async fn rest(&self, name: &Name) -> Result<(), ImageError> {
        let until = self.known(name).rests_until;
        let left = until.and_then(|until| until.checked_duration_since(Instant::now())).unwrap_or_default();
        if left > MAX_BACKOFF_WAIT {
            let hint = if self.anonymous.is_none() { RATE_LIMIT_HINT } else { "" };
            let what = format!("{}: it asked to retry after {} s{hint}", name.familiar(), left.as_secs());
            return Err(busy(name, what, left));
        }
        tokio::time::sleep(left).await;
        Ok(())
    }

    /// Records the backoff that the response calls for. Returns the registry's own `Retry-After`.
    fn record_backoff(&self, name: &Name, response: &Response) -> Option<Duration> {
        let is_busy = matches!(response.status(), StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
        let asked_for = retry_after(response);
        let rest = match asked_for {
            Some(rest) if is_busy => rest.min(MAX_BACKOFF),
            None if response.status() == StatusCode::TOO_MANY_REQUESTS => DEFAULT_BACKOFF,
            _ => return None,
        };
        self.known(name).rests_until = Some(Instant::now() + rest);
        asked_for
    }

    /// Whether the registry may use any certificate, or plain HTTP.
    fn is_trusted(&self, name: &Name) -> bool {
        name.is_on_loopback() || self.places.is_insecure(&name.registry)
    }

    fn is_trusted_at(&self, url: &Url) -> bool {
        url.host_str().is_some_and(is_loopback) || self.places.has_insecure(url)
    }

    async fn base(&self, name: &Name, tls_timeout: Duration) -> Result<String, ImageError> {
        let host = name.registry_host();
        if !self.is_trusted(name) {
            return Ok(format!("https://{host}"));
        }
        let is_plain = self.known(name).is_plain;
        let is_plain = match is_plain {
            Some(is_plain) => is_plain,
            None => {
                let client = self.client(name, true)?;
                client.get(format!("https://{host}/v2/")).timeout(tls_timeout).send().await.is_err()
            }
        };
        Ok(format!("{}://{host}", if is_plain { "http" } else { "https" }))
    }

    fn client(&self, name: &Name, is_trusted: bool) -> Result<Client, ImageError> {
        let mut slot = if is_trusted { self.trusting.lock() } else { self.outside.lock() };
        if let Some(client) = &*slot {
            return Ok(client.clone());
        }
        let builder = self
            .places
            .client(is_trusted)
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(BLOB_TIMEOUT)
            .redirect(Policy::none());
        let client = builder.build().map_err(|error| unreachable(name, &error))?;
        Ok(slot.insert(client).clone())
    }

    /// Follows redirects. Registries serve blobs from other hosts, which have their own TLS rules and must not get the
    /// token.
    async fn follow(
        &self,
        method: &Method,
        name: &Name,
        mut url: Url,
        headers: &HeaderMap,
        authorization: Option<String>,
    ) -> Result<Response, ImageError> {
        let asked = url.origin();
        let timeout = if url.path().contains("/blobs/") { BLOB_TIMEOUT } else { READ_TIMEOUT };
        for _ in 0..REDIRECTS {
            let client = self.client(name, self.is_trusted_at(&url))?;
            let mut request = client.request(method.clone(), url.clone()).headers(headers.clone());
            if let Some(authorization) = authorization.as_ref().filter(|_| url.origin() == asked) {
                request = request.header(AUTHORIZATION, authorization);
            }
            // A new client reads the host's CA certificates again, which the operator may have fixed meanwhile.
            let response = within(timeout, name, request.send()).await.inspect_err(|_| *self.outside.lock() = None)?;
            let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
            url = match location.filter(|_| response.status().is_redirection()) {
                None => return Ok(response),
                Some(location) => {
                    let wrong = |error| failed(name, format!("it redirects to {location:?}: {error}"), false);
                    url.join(location).map_err(wrong)?
                }
            };
        }
        Err(failed(name, format!("{}: too many redirects", name.familiar()), false))
    }

    async fn token(&self, name: &Name, challenge: &Challenge, purpose: Purpose) -> Result<Token, ImageError> {
        let url = url(name, &challenge.realm)?;
        let server = url.host_str().unwrap_or_default().to_owned();
        if self.credentials.is_some() && url.scheme() != "https" && !self.is_trusted_at(&url) {
            let what =
                format!("{}: refusing to send the password to its token server {server} without TLS", name.familiar());
            return Err(failed(name, what, false));
        }
        let url = challenge.url(url, &name.repository, purpose);
        let response = match &self.credentials {
            Some(Credentials { identity_token, .. }) if !identity_token.is_empty() => {
                let client = self.client(name, self.is_trusted_at(&url))?;
                let (address, form) = token::exchange(url, identity_token);
                let request = client.post(address).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form);
                within(READ_TIMEOUT, name, request.send()).await?
            }
            credentials => {
                let basic = credentials.as_ref().map(Credentials::basic);
                self.follow(&Method::GET, name, url, &HeaderMap::new(), basic).await?
            }
        };
        let status = response.status();
        if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            return Err(self.not_allowed(name, purpose));
        }
        if !status.is_success() {
            let rest = self.record_backoff(name, &response).unwrap_or_default();
            let what = format!("{}: its token server {server} responded with {status}", name.familiar());
            return Err(if is_transient_status(status) { busy(name, what, rest) } else { failed(name, what, false) });
        }
        let bytes = read(name, response, MAX_SMALL_RESPONSE_BYTES).await?;
        Token::parse(&bytes).ok_or_else(|| {
            failed(name, format!("{}: its token server {server} returned no token", name.familiar()), false)
        })
    }
}

/// A lock guard for the cached state of one registry.
struct Entry<'k> {
    all: MutexGuard<'k, HashMap<String, Known>>,
    registry: String,
}

impl std::ops::Deref for Entry<'_> {
    type Target = Known;
    fn deref(&self) -> &Known {
        static NOTHING: OnceLock<Known> = OnceLock::new();
        self.all.get(&self.registry).unwrap_or_else(|| NOTHING.get_or_init(Known::default))
    }
}

impl std::ops::DerefMut for Entry<'_> {
    fn deref_mut(&mut self) -> &mut Known {
        self.all.entry(self.registry.clone()).or_default()
    }
}

/// Reads at most `limit + 1` bytes of a response, so that the caller can detect an oversized one.
pub(super) async fn read(name: &Name, mut response: Response, limit: usize) -> Result<Vec<u8>, ImageError> {
    let mut bytes = Vec::new();
    while let Some(piece) = chunk(name, &mut response).await? {
        let left = limit + 1 - bytes.len();
        bytes.extend_from_slice(&piece[..piece.len().min(left)]);
        if bytes.len() > limit {
            break;
        }
    }
    Ok(bytes)
}

/// The next chunk of a response, or `None` at its end.
pub(super) async fn chunk(name: &Name, response: &mut Response) -> Result<Option<Bytes>, ImageError> {
    within(READ_TIMEOUT, name, response.chunk()).await
}

async fn within<T>(
    timeout: Duration,
    name: &Name,
    call: impl Future<Output = reqwest::Result<T>>,
) -> Result<T, ImageError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(result) => result.map_err(|error| unreachable(name, &error)),
        Err(_) => Err(failed(
            name,
            format!("{}: timed out after {} s without data", name.familiar(), timeout.as_secs()),
            true,
        )),
    }
}

/// The error for a failed or interrupted connection to the registry.
pub(super) fn unreachable(name: &Name, error: &reqwest::Error) -> ImageError {
    let cause = chain(error);
    // The HTTP client exposes rustls errors only as text.
    let remedy = match &cause {
        _ if cause.contains("InvalidContentType") => " (if it uses plain HTTP, add it to `ROSTER_INSECURE_REGISTRIES`)",
        _ if cause.contains("UnknownIssuer") => {
            " (add its CA certificate to `ROSTER_REGISTRY_CA`, and restart the agent)"
        }
        _ => "",
    };
    // Invalid dates are transient, because the host's clock may be corrected.
    let is_permanent = error.is_builder() || cause.contains("UnknownIssuer") || cause.contains("not valid for name");
    failed(name, format!("{}: {cause}{remedy}", name.familiar()), !is_permanent)
}

pub(super) fn failed(name: &Name, what: String, transient: bool) -> ImageError {
    ImageError::Registry { registry: name.registry.clone(), what, transient, busy_for: None }
}

fn busy(name: &Name, what: String, rest: Duration) -> ImageError {
    ImageError::Registry { registry: name.registry.clone(), what, transient: true, busy_for: Some(rest) }
}

/// Whether the response shows that the request used the right protocol (TLS or plain HTTP).
fn was_understood(answer: &Result<Response, ImageError>) -> bool {
    let understands = |status: StatusCode| {
        status.is_success() || matches!(status, StatusCode::UNAUTHORIZED | StatusCode::RANGE_NOT_SATISFIABLE)
    };
    answer.as_ref().is_ok_and(|response| understands(response.status()))
}

/// Whether the protocol may be wrong. A TLS server responds to plain HTTP with 400 or disconnects; a plain HTTP server
/// disconnects on TLS.
fn may_be_wrong_protocol(answer: &Result<Response, ImageError>) -> bool {
    match answer {
        Ok(response) => response.status() == StatusCode::BAD_REQUEST,
        Err(error) => error.is_transient(),
    }
}

fn url(name: &Name, text: &str) -> Result<Url, ImageError> {
    Url::parse(text).map_err(|error| failed(name, format!("{text:?} is not a valid URL: {error}"), false))
}
