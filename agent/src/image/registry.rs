//! Asks registries by the OCI distribution protocol, with credentials or without.
//!
//! Registries are reached by TLS. On this host's loopback, where nobody is between, and where the operator allows it, TLS
//! is tried first with any certificate, then plain HTTP, and no proxy is used. What such a registry speaks is remembered
//! for as long as it answers to that. Mirrors are asked first, without credentials; whatever goes wrong there costs only
//! time. A registry that answers 429 or 503 is left alone for as long as it asks for, at most
//! [`LONGEST_REST`]: a short rest is waited for, in a longer one every call fails at once.
//!
//! Every error says whether the same may succeed a moment later: a registry or a token server that is not reached, breaks
//! off or is overloaded will, one that does not have or not give the image will not.
//!
//! Guarantees: an answer is read only as far as its reader wants it, and a token goes to the registry it is for alone.

mod places;
mod refusal;
mod search;
mod token;
mod write;

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use reqwest::{
    Client, Method, Response, StatusCode, Url,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, LOCATION, WWW_AUTHENTICATE},
    redirect::Policy,
};

pub use self::{
    places::{BadAuthority, Mirror, Places, Registry},
    search::Found,
};
use self::{
    refusal::{may_pass, refusal, rest_asked_for},
    token::{Challenge, Purpose, Token},
};
use super::{
    error::ImageError,
    reference::{Name, is_loopback},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two pieces of an answer.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// For a registry on loopback to answer by TLS. Some that speak plain HTTP wait for the end of a line instead.
const TLS_TIMEOUT: Duration = Duration::from_secs(2);
/// For one that does not understand plain HTTP either.
const PATIENT_TLS_TIMEOUT: Duration = Duration::from_secs(10);
const REDIRECTS: usize = 10;
/// Of an answer that is an error or a token.
const WORDS_BYTES: usize = 64 << 10;

/// The longest that a registry is left alone, whatever it asks for.
const LONGEST_REST: Duration = Duration::from_secs(15 * 60);
/// After "too many requests" without a word on how long.
const USUAL_REST: Duration = Duration::from_secs(5);
/// A rest that is waited for, and how often in one call.
const PATIENCE: Duration = Duration::from_secs(10);
const RESTS: usize = 3;
/// How long a mirror that failed is not asked.
const MIRROR_REST: Duration = Duration::from_secs(60);

const RATE_LIMIT_HINT: &str =
    " (a login may raise the limit: run `rctl login`, then `rctl apply` again or `rctl image pull`)";
const BODY_LIMIT_HINT: &str = " (raise the request size limit of the registry or its proxy)";

/// What is known of all registries. The clients are made when first needed: most nodes of a lab never pull.
#[derive(Default)]
pub(super) struct Registries {
    outside: OnceLock<Client>,
    /// For those without a certificate that counts.
    trusting: OnceLock<Client>,
    known: Mutex<HashMap<String, Known>>,
    places: Places,
    credentials: Option<Credentials>,
    /// Asks the mirrors, which must never see the credentials. `None`: this is the anonymous one.
    anonymous: Option<Arc<Registries>>,
}

/// As whom to ask, for one registry and as long as it takes.
#[derive(Clone)]
pub struct Credentials {
    pub user: String,
    pub password: String,
    /// Instead of a password: what the registry's token server takes.
    pub identity_token: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Credentials {
    /// For messages. An identity token comes without a user.
    fn who(&self) -> String {
        if self.user.is_empty() { "your login".to_owned() } else { format!("user {}", self.user) }
    }

    fn basic(&self) -> String {
        format!("Basic {}", STANDARD.encode(format!("{}:{}", self.user, self.password)))
    }
}

/// Of one registry.
#[derive(Default)]
struct Known {
    /// Found out where that is allowed: it speaks plain HTTP.
    is_plain: Option<bool>,
    rests_until: Option<Instant>,
    /// It wants the credentials themselves, and no token.
    wants_password: bool,
    /// By repository and by what is to be done there.
    tokens: HashMap<(String, Purpose), Token>,
}

impl fmt::Debug for Registries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registries").finish_non_exhaustive()
    }
}

impl Registries {
    pub(super) fn new(places: Places) -> Self {
        Self { places, ..Self::default() }
    }

    /// The same for somebody: nothing is known of them that others have found out.
    pub(super) fn with(self: &Arc<Self>, credentials: Option<Credentials>) -> Self {
        Self { credentials, places: self.places.clone(), anonymous: Some(self.clone()), ..Self::default() }
    }

    /// Asks for `path` of the image's repository, mirrors first. What is returned is a success, or 416: the range asked
    /// for is none.
    pub(super) async fn get(&self, name: &Name, path: &str, headers: HeaderMap) -> Result<Response, ImageError> {
        self.ask(&Method::GET, name, path, headers).await
    }

    /// The same without the content, which registries do not count as a pull.
    pub(super) async fn head(&self, name: &Name, path: &str, headers: HeaderMap) -> Result<Response, ImageError> {
        self.ask(&Method::HEAD, name, path, headers).await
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
                        known.rests_until = Some(now + MIRROR_REST);
                    }
                }
            }
        }
        self.ask_at(method, "", name, path, headers).await
    }

    /// `root`: what stands before `/v2` in the URL's path.
    async fn ask_at(
        &self,
        method: &Method,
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
            let answer = self.follow(method, name, url, &headers, self.authorization(name, Purpose::Pull)).await;
            if self.is_trusted(name) {
                self.known(name).is_plain = was_understood(&answer).then(|| base.starts_with("http:"));
                if may_speak_otherwise(&answer) && tls_timeout < PATIENT_TLS_TIMEOUT {
                    tls_timeout = PATIENT_TLS_TIMEOUT;
                    continue;
                }
            }
            let response = answer?;
            let status = response.status();
            if status.is_success() || status == StatusCode::RANGE_NOT_SATISFIABLE {
                return Ok(response);
            }
            if status == StatusCode::UNAUTHORIZED && !is_authorized {
                is_authorized = true;
                self.authorize(name, &response, Purpose::Pull).await?;
                continue;
            }
            let asked_for = self.note_rest(name, &response);
            if asked_for.is_some_and(|rest| rest <= PATIENCE) && rests < RESTS {
                rests += 1;
                continue;
            }
            return Err(self.refused(name, response, Purpose::Pull).await);
        }
    }

    /// What goes with a request, as far as it is known.
    fn authorization(&self, name: &Name, purpose: Purpose) -> Option<String> {
        let known = self.known(name);
        if known.wants_password {
            return self.credentials.as_ref().map(Credentials::basic);
        }
        let token = known.tokens.get(&(name.repository.clone(), purpose)).and_then(Token::valid);
        token.map(|token| format!("Bearer {token}"))
    }

    /// Gets what a registry that refused a request wants to see.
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
        Entry { all: self.known.lock().unwrap_or_else(PoisonError::into_inner), registry: name.registry.clone() }
    }

    /// Waits until the registry may be asked again, or says for how long it may not.
    async fn rest(&self, name: &Name) -> Result<(), ImageError> {
        let until = self.known(name).rests_until;
        let left = until.and_then(|until| until.checked_duration_since(Instant::now())).unwrap_or_default();
        if left > PATIENCE {
            let hint = if self.anonymous.is_none() { RATE_LIMIT_HINT } else { "" };
            let what = format!("{}: it asked to be left alone for {} s more{hint}", name.familiar(), left.as_secs());
            return Err(busy(name, what, left));
        }
        tokio::time::sleep(left).await;
        Ok(())
    }

    /// Takes down how long the registry wants to be left alone; returns what it said itself.
    fn note_rest(&self, name: &Name, response: &Response) -> Option<Duration> {
        let is_busy = matches!(response.status(), StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
        let asked_for = rest_asked_for(response);
        let rest = match asked_for {
            Some(rest) if is_busy => rest.min(LONGEST_REST),
            None if response.status() == StatusCode::TOO_MANY_REQUESTS => USUAL_REST,
            _ => return None,
        };
        self.known(name).rests_until = Some(Instant::now() + rest);
        asked_for
    }

    /// Whether it is spoken to whatever its certificate, or without any.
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
        let slot = if is_trusted { &self.trusting } else { &self.outside };
        if let Some(client) = slot.get() {
            return Ok(client.clone());
        }
        let builder = self
            .places
            .client(is_trusted)
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT)
            .redirect(Policy::none());
        let client = builder.build().map_err(|error| unreachable(name, &error))?;
        Ok(slot.get_or_init(|| client).clone())
    }

    /// Registries send blobs from elsewhere, where other rules hold and the token is nobody's business.
    async fn follow(
        &self,
        method: &Method,
        name: &Name,
        mut url: Url,
        headers: &HeaderMap,
        authorization: Option<String>,
    ) -> Result<Response, ImageError> {
        let asked = url.origin();
        for _ in 0..REDIRECTS {
            let client = self.client(name, self.is_trusted_at(&url))?;
            let mut request = client.request(method.clone(), url.clone()).headers(headers.clone());
            if let Some(authorization) = authorization.as_ref().filter(|_| url.origin() == asked) {
                request = request.header(AUTHORIZATION, authorization);
            }
            let response = request.send().await.map_err(|error| unreachable(name, &error))?;
            let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
            url = match location.filter(|_| response.status().is_redirection()) {
                None => return Ok(response),
                Some(location) => {
                    let wrong = |error| failed(name, format!("it redirects to {location:?}: {error}"), false);
                    url.join(location).map_err(wrong)?
                }
            };
        }
        Err(failed(name, format!("{}: it redirects without end", name.familiar()), false))
    }

    async fn token(&self, name: &Name, challenge: &Challenge, purpose: Purpose) -> Result<Token, ImageError> {
        let url = url(name, &challenge.realm)?;
        let server = url.host_str().unwrap_or_default().to_owned();
        if self.credentials.is_some() && url.scheme() != "https" && !self.is_trusted_at(&url) {
            let what =
                format!("{}: it wants a password to be sent to {server} where others can read it", name.familiar());
            return Err(failed(name, what, false));
        }
        let url = challenge.url(url, &name.repository, purpose);
        let response = match &self.credentials {
            Some(Credentials { identity_token, .. }) if !identity_token.is_empty() => {
                let client = self.client(name, self.is_trusted_at(&url))?;
                let (address, form) = token::exchange(url, identity_token);
                let request = client.post(address).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form);
                request.send().await.map_err(|error| unreachable(name, &error))?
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
            let rest = self.note_rest(name, &response).unwrap_or_default();
            let what = format!("{}: its token server {server} answers {status}", name.familiar());
            return Err(if may_pass(status) { busy(name, what, rest) } else { failed(name, what, false) });
        }
        let bytes = read(name, response, WORDS_BYTES).await?;
        Token::parse(&bytes).ok_or_else(|| {
            failed(name, format!("{}: its token server {server} gives no token", name.familiar()), false)
        })
    }
}

/// What is known of one registry, locked.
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

/// Reads an answer that may have so many bytes; of a longer one that many and one more.
pub(super) async fn read(name: &Name, mut response: Response, limit: usize) -> Result<Vec<u8>, ImageError> {
    let mut bytes = Vec::new();
    while let Some(piece) = response.chunk().await.map_err(|error| unreachable(name, &error))? {
        let left = limit + 1 - bytes.len();
        bytes.extend_from_slice(&piece[..piece.len().min(left)]);
        if bytes.len() > limit {
            break;
        }
    }
    Ok(bytes)
}

/// The registry was not reached, or broke off.
pub(super) fn unreachable(name: &Name, error: &reqwest::Error) -> ImageError {
    let cause = chain(error);
    // The client hands on rustls's errors as text.
    let remedy = match &cause {
        _ if cause.contains("InvalidContentType") => {
            " (if it speaks plain HTTP, name it in `ROSTER_INSECURE_REGISTRIES`)"
        }
        _ if cause.contains("UnknownIssuer") => " (name its authority's certificate in `ROSTER_REGISTRY_CA`)",
        _ => "",
    };
    failed(name, format!("{}: {cause}{remedy}", name.familiar()), !error.is_builder())
}

pub(super) fn failed(name: &Name, what: String, transient: bool) -> ImageError {
    ImageError::Registry { registry: name.registry.clone(), what, transient, busy_for: None }
}

fn busy(name: &Name, what: String, rest: Duration) -> ImageError {
    ImageError::Registry { registry: name.registry.clone(), what, transient: true, busy_for: Some(rest) }
}

/// By a registry that was asked in the way that it speaks.
fn was_understood(answer: &Result<Response, ImageError>) -> bool {
    let understands = |status: StatusCode| {
        status.is_success() || matches!(status, StatusCode::UNAUTHORIZED | StatusCode::RANGE_NOT_SATISFIABLE)
    };
    answer.as_ref().is_ok_and(|response| understands(response.status()))
}

/// Servers that speak TLS answer 400 to plain HTTP, or hang up; a registry that speaks plain HTTP hangs up on TLS.
fn may_speak_otherwise(answer: &Result<Response, ImageError>) -> bool {
    match answer {
        Ok(response) => response.status() == StatusCode::BAD_REQUEST,
        Err(error) => error.is_transient(),
    }
}

fn url(name: &Name, text: &str) -> Result<Url, ImageError> {
    Url::parse(text).map_err(|error| failed(name, format!("{text:?} is not an address: {error}"), false))
}

/// The message with those below it: the outer ones of an HTTP client say little.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let below = error.to_string();
        if !text.contains(&below) {
            text = format!("{text}: {below}");
        }
        source = error.source();
    }
    text
}
