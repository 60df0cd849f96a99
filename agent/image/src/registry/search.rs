//! Image search. Docker Hub has its own search API; other registries at most list their repositories.

use std::time::Duration;

use reqwest::{Response, StatusCode, Url, header::LINK};
use roster_model::image::DEFAULT_REGISTRY;
use serde::{Deserialize, de::DeserializeOwned};

use super::{Credentials, Purpose, Registries, TLS_TIMEOUT, failed, read, url, write::TRIES};
use crate::{ImageStore, error::ImageError, reference::Name};

const DOCKER_HUB: &str = "https://index.docker.io/v1/search";
/// The maximum number of results that Docker Hub allows.
const HUB_LIMIT: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of one response.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// Names per catalog page, and the maximum number of pages requested.
const PAGE: usize = 1000;
const PAGES: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub name: String,
    pub description: String,
    pub stars: u64,
    pub official: bool,
}

impl ImageStore {
    /// `term` is `WORDS` for Docker Hub, or `REGISTRY/WORDS`.
    pub async fn search(
        &self,
        term: &str,
        limit: usize,
        credentials: Option<Credentials>,
    ) -> Result<Vec<Found>, ImageError> {
        let registries = self.store.registries.with(credentials);
        match term.split_once('/').filter(|(first, _)| first.contains(['.', ':']) || *first == "localhost") {
            Some((registry, words)) if registry != DEFAULT_REGISTRY => registries.catalog(registry, words, limit).await,
            named => registries.hub(DOCKER_HUB, named.map_or(term, |(_, words)| words), limit).await,
        }
    }
}

impl Registries {
    pub(crate) async fn hub(&self, at: &str, term: &str, limit: usize) -> Result<Vec<Found>, ImageError> {
        #[derive(Deserialize)]
        struct Answer {
            results: Vec<Entry>,
        }
        #[derive(Deserialize)]
        struct Entry {
            name: String,
            #[serde(default)]
            description: Option<String>,
            #[serde(default)]
            star_count: u64,
            #[serde(default)]
            is_official: bool,
        }
        let name = any_of(DEFAULT_REGISTRY)?;
        let mut address = url(&name, at)?;
        address.query_pairs_mut().append_pair("q", term).append_pair("n", &limit.min(HUB_LIMIT).to_string());
        let answer = self.asked(&name, address).await?;
        let answer: Answer = parsed(&name, answer).await?;
        let found = answer.results.into_iter().map(|entry| Found {
            name: entry.name,
            description: entry.description.unwrap_or_default(),
            stars: entry.star_count,
            official: entry.is_official,
        });
        Ok(found.take(limit).collect())
    }

    /// Returns the repositories in the catalog whose names contain `words`.
    async fn catalog(&self, registry: &str, words: &str, limit: usize) -> Result<Vec<Found>, ImageError> {
        #[derive(Deserialize)]
        struct Answer {
            repositories: Option<Vec<String>>,
        }
        let name = any_of(registry)?;
        let base = self.base(&name, TLS_TIMEOUT).await?;
        let mut next = Some(url(&name, &format!("{base}/v2/_catalog?n={PAGE}"))?);
        let (mut found, mut pages) = (Vec::new(), 0);
        while let Some(address) = next.take() {
            let answer = self.asked(&name, address).await?;
            pages += 1;
            next = following(&answer).filter(|_| pages < PAGES);
            let answer: Answer = parsed(&name, answer).await?;
            let fits = |name: &String| name.contains(words);
            found.extend(answer.repositories.unwrap_or_default().into_iter().filter(fits));
            if found.len() >= limit {
                break;
            }
        }
        found.truncate(limit);
        let whole = |found: String| Found { name: format!("{registry}/{found}"), ..Found::default() };
        Ok(found.into_iter().map(whole).collect())
    }

    async fn asked(&self, name: &Name, address: Url) -> Result<Response, ImageError> {
        let answer = self
            .send_at_most(TRIES, Purpose::Search, name, address, &|client, url| Ok(client.get(url).timeout(TIMEOUT)))
            .await?;
        match answer.status() {
            status if status.is_success() => Ok(answer),
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
                Err(failed(name, format!("{} does not support listing its images", name.registry), false))
            }
            _ => Err(self.refused(name, answer, Purpose::Search).await),
        }
    }
}

/// A placeholder name, for requests that only need the registry's address.
fn any_of(registry: &str) -> Result<Name, ImageError> {
    Name::parse(&format!("{registry}/library/any"))
}

async fn parsed<T: DeserializeOwned>(name: &Name, answer: Response) -> Result<T, ImageError> {
    let bytes = read(name, answer, MAX_RESPONSE_BYTES).await?;
    serde_json::from_slice(&bytes)
        .map_err(|error| failed(name, format!("{} sent a malformed response: {error}", name.registry), false))
}

/// The next page from `Link: </v2/_catalog?last=x&n=1000>; rel="next"`, if it is on the same registry.
fn following(answer: &Response) -> Option<Url> {
    let link = answer.headers().get(LINK)?.to_str().ok()?;
    let (address, relation) = link.trim_start().strip_prefix('<')?.split_once('>')?;
    let next = answer.url().join(address).ok()?;
    (relation.contains("next") && next.origin() == answer.url().origin()).then_some(next)
}
