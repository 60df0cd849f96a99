//! A registry's authentication challenge (RFC 9110, 11.6.1), and the bearer token that its token server issues.
//!
//! The protocol: distribution, "Token Authentication Specification".

use std::time::{Duration, Instant};

use reqwest::{
    Url,
    header::{GetAll, HeaderValue},
};
use serde::Deserialize;

/// The specification's default lifetime in seconds, which is also the least that a server may give.
const MIN_LIFETIME: i64 = 60;
/// A token is not used within this time of its expiry.
const MARGIN: Duration = Duration::from_secs(5);

/// What a request is for, which decides the scope of its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Pull,
    Push,
    Login,
    Search,
}

/// A Bearer challenge: where to get a token, and for which service and scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Challenge {
    pub(super) realm: String,
    service: Option<String>,
    scope: Option<String>,
}

impl Challenge {
    /// Returns `None` if the registry offers no Bearer challenge.
    pub(super) fn of(headers: GetAll<'_, HeaderValue>) -> Option<Self> {
        headers.iter().find_map(|header| {
            let challenges = http_auth::parse_challenges(header.to_str().ok()?).ok()?;
            let bearer = challenges.into_iter().find(|challenge| challenge.scheme.eq_ignore_ascii_case("bearer"))?;
            let value = |key: &str| {
                let found = bearer.params.iter().find(|(name, _)| name.eq_ignore_ascii_case(key));
                found.map(|(_, value)| value.to_unescaped())
            };
            Some(Self { realm: value("realm")?, service: value("service"), scope: value("scope") })
        })
    }

    /// The scopes are those that Docker asks for. Some token servers refuse a repository that the user may not push
    /// to, or create it, so a login names none. Others grant `pull` on a new repository only together with `push`.
    pub(super) fn url(&self, mut realm: Url, repository: &str, purpose: Purpose) -> Url {
        // Mounting a blob needs two scopes.
        let mut scopes: Vec<&str> = self.scope.iter().flat_map(|scope| scope.split_whitespace()).collect();
        let prefix = format!("repository:{repository}:");
        let (pull, push) = (format!("{prefix}pull"), format!("{prefix}pull,push"));
        match purpose {
            Purpose::Pull if scopes.is_empty() => scopes.push(&pull),
            Purpose::Push => {
                let is_included = |actions: &str| actions.split(',').all(|action| matches!(action, "pull" | "push"));
                scopes.retain(|scope| !scope.strip_prefix(&prefix).is_some_and(is_included));
                scopes.push(&push);
            }
            Purpose::Login => scopes.clear(),
            Purpose::Pull | Purpose::Search => {}
        }
        let mut query = realm.query_pairs_mut();
        query.extend_pairs(self.service.iter().map(|service| ("service", service)));
        query.extend_pairs(scopes.iter().map(|scope| ("scope", scope)));
        drop(query);
        realm
    }
}

/// Turns a token URL into the equivalent request for an identity token: the server's URL, and the form to POST to it.
pub(super) fn exchange(mut url: Url, identity_token: &str) -> (Url, String) {
    let mut form = url.clone();
    form.query_pairs_mut()
        .append_pair("grant_type", "refresh_token")
        .append_pair("client_id", "roster")
        .append_pair("refresh_token", identity_token);
    url.set_query(None);
    (url, form.query().unwrap_or_default().to_owned())
}

#[derive(Clone)]
pub(super) struct Token {
    text: String,
    until: Instant,
}

impl Token {
    pub(super) fn parse(answer: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Answer {
            token: Option<String>,
            access_token: Option<String>,
            expires_in: Option<i64>,
        }
        let answer: Answer = serde_json::from_slice(answer).ok()?;
        let text = answer.token.or(answer.access_token).filter(|token| !token.is_empty())?;
        let seconds = answer.expires_in.unwrap_or_default().clamp(MIN_LIFETIME, 24 * 3600);
        Some(Self { text, until: Instant::now() + Duration::from_secs(seconds.unsigned_abs()) })
    }

    pub(super) fn valid(&self) -> Option<String> {
        (Instant::now() + MARGIN < self.until).then(|| self.text.clone())
    }
}

#[cfg(test)]
mod tests {
    use reqwest::header::{HeaderMap, WWW_AUTHENTICATE};

    use super::*;

    fn challenge(header: &str) -> Option<Challenge> {
        let headers = HeaderMap::from_iter([(WWW_AUTHENTICATE, header.parse().unwrap())]);
        Challenge::of(headers.get_all(WWW_AUTHENTICATE))
    }

    #[test]
    fn a_token_is_asked_for_as_the_registry_says() {
        let found =
            challenge(r#"Basic realm="x", Bearer realm="https://a.example/token?x=y",service="the hub""#).unwrap();
        let url = found.url(Url::parse(&found.realm).unwrap(), "team/web", Purpose::Pull);
        assert_eq!(url.as_str(), "https://a.example/token?x=y&service=the+hub&scope=repository%3Ateam%2Fweb%3Apull");
        assert_eq!(challenge("Basic realm=\"x\""), None);
        assert_eq!(challenge("nonsense,,=\""), None);
    }

    #[test]
    fn the_scope_depends_on_the_purpose() {
        let scopes = |named: &str, purpose| -> Vec<String> {
            let found = challenge(&format!(r#"Bearer realm="https://a.example/token",scope="{named}""#)).unwrap();
            let url = found.url(Url::parse(&found.realm).unwrap(), "web", purpose);
            url.query_pairs().map(|(_, scope)| scope.into_owned()).collect()
        };
        assert!(scopes("", Purpose::Login).is_empty() && scopes("repository:*:pull", Purpose::Login).is_empty());
        assert_eq!(scopes("registry:catalog:*", Purpose::Search), ["registry:catalog:*"]);
        assert_eq!(scopes("repository:hub/web:pull", Purpose::Pull), ["repository:hub/web:pull"]);
        for named in ["", "repository:web:pull", "repository:web:push,pull"] {
            assert_eq!(scopes(named, Purpose::Push), ["repository:web:pull,push"]);
        }
        let mount = scopes("repository:web:pull,push repository:base:pull", Purpose::Push);
        assert_eq!(mount, ["repository:base:pull", "repository:web:pull,push"]);
    }

    #[test]
    fn a_token_is_valid_until_shortly_before_its_end() {
        let valid = |answer: &str| Token::parse(answer.as_bytes()).unwrap().valid();
        assert_eq!(valid(r#"{"token":"a","access_token":"b"}"#).as_deref(), Some("a"));
        assert_eq!(valid(r#"{"access_token":"b","expires_in":300}"#).as_deref(), Some("b"));
        for seconds in [-1, 0, 3] {
            assert_eq!(valid(&format!(r#"{{"token":"a","expires_in":{seconds}}}"#)).as_deref(), Some("a"));
        }
        assert_eq!(Token { text: "a".to_owned(), until: Instant::now() + MARGIN / 2 }.valid(), None);
        assert!(Token::parse(b"{}").is_none() && Token::parse(br#"{"token":""}"#).is_none());
    }
}
