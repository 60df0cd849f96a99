//! The operator's registry settings for this host: insecure registries, mirrors and additional CA certificates.

use std::{collections::BTreeSet, path::PathBuf, str::FromStr};

use reqwest::{ClientBuilder, Url};
use roster_model::image::DEFAULT_REGISTRY;
use roster_model::image::{is_component, is_registry};
use rustls::pki_types::{CertificateDer, pem::PemObject};

use super::tls;
use crate::reference::Name;

#[derive(Clone, Debug, Default)]
pub struct RegistryConfig {
    insecure: BTreeSet<String>,
    mirrors: Vec<Mirror>,
    authorities: Vec<CertificateDer<'static>>,
}

#[derive(Debug, thiserror::Error)]
#[error("--registry-ca (ROSTER_REGISTRY_CA) {}: {problem}", path.display())]
pub struct RegistryCaError {
    path: PathBuf,
    problem: String,
}

/// A registry that is tried first for another registry's images: `docker.io=https://mirror.lan:5000`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    of: String,
    registry: Registry,
    /// The URL path prefix before `/v2`: empty, or `/PATH`.
    root: String,
    /// The prefix of repository names, such as a Harbor project: empty, or `PATH/`.
    namespace: String,
}

impl Mirror {
    pub(super) fn root(&self) -> &str {
        &self.root
    }

    /// The image's name at this mirror.
    pub(super) fn name_of(&self, name: &Name) -> Name {
        let repository = format!("{}{}", self.namespace, name.repository);
        Name { registry: self.registry.host.clone(), repository, version: name.version.clone() }
    }
}

/// `HOST[:PORT]`, as at the start of an image name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    host: String,
    /// Written with `http://`.
    is_plain: bool,
}

impl RegistryConfig {
    pub fn new(insecure: &[Registry], mirrors: &[Mirror]) -> Self {
        let plain = mirrors.iter().map(|mirror| &mirror.registry).filter(|registry| registry.is_plain);
        let insecure = insecure.iter().chain(plain).map(|registry| registry.host.clone()).collect();
        Self { insecure, mirrors: mirrors.to_vec(), authorities: Vec::new() }
    }

    /// Trusts the CA certificates in these PEM files for registries, in addition to the host's own.
    pub fn trusting(mut self, files: &[PathBuf]) -> Result<Self, RegistryCaError> {
        for path in files {
            let bad = |problem| RegistryCaError { path: path.clone(), problem };
            let bytes = std::fs::read(path).map_err(|error| bad(format!("cannot read it: {error}")))?;
            let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
            match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
                Ok(found) if !found.is_empty() => self.authorities.extend(found),
                _ => return Err(bad("it must hold certificates as PEM (-----BEGIN CERTIFICATE-----)".to_owned())),
            }
        }
        Ok(self)
    }

    /// With `is_insecure`, the client accepts any certificate and uses no proxy.
    pub(super) fn client(&self, is_insecure: bool) -> ClientBuilder {
        let builder = ClientBuilder::new().user_agent(concat!("roster-agent/", env!("CARGO_PKG_VERSION")));
        match is_insecure {
            true => builder.no_proxy().tls_danger_accept_invalid_certs(true),
            false => builder.tls_backend_preconfigured(tls::client_config(&self.authorities)),
        }
    }

    pub(super) fn is_insecure(&self, registry: &str) -> bool {
        self.insecure.contains(registry)
    }

    /// Whether the URL belongs to an insecure registry.
    pub(super) fn has_insecure(&self, url: &Url) -> bool {
        let host = url.host_str().unwrap_or_default();
        match url.port() {
            Some(port) => self.is_insecure(&format!("{host}:{port}")),
            None => self.is_insecure(host),
        }
    }

    pub(super) fn mirrors_of(&self, registry: &str) -> impl Iterator<Item = &Mirror> {
        self.mirrors.iter().filter(move |mirror| mirror.of == registry)
    }
}

impl FromStr for Registry {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (host, is_plain) = match text.split_once("://") {
            None => (text, false),
            Some(("https", rest)) => (rest, false),
            Some(("http", rest)) => (rest, true),
            Some(_) => return Err("write a registry as HOST or HOST:PORT"),
        };
        let host = host.trim_end_matches('/').to_ascii_lowercase();
        match host.is_empty() || host.contains('/') || !is_registry(&host) {
            true => Err("write a registry as HOST or HOST:PORT, without a path"),
            false => Ok(Self { host, is_plain }),
        }
    }
}

impl FromStr for Mirror {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (of, url) = text.split_once('=').unwrap_or((DEFAULT_REGISTRY, text));
        let host_begins = url.find("://").map_or(0, |at| at + "://".len());
        let (registry, path) = url.split_at(url[host_begins..].find('/').map_or(url.len(), |at| host_begins + at));
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        if !parts.iter().all(|part| is_component(part)) {
            return Err("a mirror's path has lower-case letters and digits, with '.', '_', '-' or '/' between them");
        }
        let (root, namespace) = match parts.iter().position(|part| *part == "v2") {
            Some(at) => (&parts[..at], &parts[at + 1..]),
            None => (&parts[..0], &parts[..]),
        };
        Ok(Self {
            of: of.parse::<Registry>()?.host,
            registry: registry.parse()?,
            root: root.iter().map(|part| format!("/{part}")).collect(),
            namespace: namespace.iter().map(|part| format!("{part}/")).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_can_be_written_in_several_ways() {
        let hosts = |mirrors: &[&str], of: &str| -> Vec<String> {
            let mirrors: Vec<Mirror> = mirrors.iter().map(|mirror| mirror.parse().expect("a mirror")).collect();
            RegistryConfig::new(&[], &mirrors).mirrors_of(of).map(|mirror| mirror.registry.host.clone()).collect()
        };
        let all = ["https://one.lan", "ghcr.io=two.lan:5000", "docker.io=http://Three.lan/"];
        assert_eq!(hosts(&all, "docker.io"), ["one.lan", "three.lan"]);
        assert_eq!(hosts(&all, "ghcr.io"), ["two.lan:5000"]);
        for wrong in ["", "ftp://one.lan", "docker.io=", "one.lan/../a", "one.lan/a?b", "ghcr.io/a=one.lan", "a b"] {
            assert!(wrong.parse::<Mirror>().is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_mirror_may_have_a_path() {
        let name = Name::parse("web").expect("a name");
        for (url, root, repository) in [
            ("https://harbor.lan/hub/", "", "hub/library/web"),
            ("harbor.lan/v2/hub", "", "hub/library/web"),
            ("https://harbor.lan/api/docker/hub/v2", "/api/docker/hub", "library/web"),
        ] {
            let mirror: Mirror = url.parse().expect("a mirror");
            let there = mirror.name_of(&name);
            assert_eq!((&*there.registry, mirror.root(), &*there.repository), ("harbor.lan", root, repository));
        }
    }

    #[test]
    fn listed_registries_and_http_mirrors_are_insecure() {
        let mirror = "http://mirror.lan:5000".parse().expect("a mirror");
        let places = RegistryConfig::new(&["registry.lan".parse().expect("a registry")], &[mirror]);
        let is_insecure = |url: &str| places.has_insecure(&url.parse().expect("an address"));
        assert!(is_insecure("https://registry.lan/v2/") && is_insecure("http://mirror.lan:5000/v2/"));
        assert!(!is_insecure("https://registry.lan:5000/v2/") && !is_insecure("http://mirror.lan/v2/"));
    }
}
