//! The image store's form of the references that [`roster_model::image`] parses. No I/O.
//!
//! `busybox` is short for `docker.io/library/busybox:latest`. Names are stored fully qualified and displayed in short
//! form.

use std::fmt;

use roster_model::image::{DEFAULT_REGISTRY, DEFAULT_TAG, ImageName, ImageReference, InvalidReference};

use super::{digest::Digest, error::ImageError};

/// The host that serves Docker Hub. Docker uses the same one, so firewalls allow it.
const DEFAULT_REGISTRY_HOST: &str = "registry-1.docker.io";

/// An image reference as a user may write it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reference {
    Id(Digest),
    /// 12 to 63 lower-case hexadecimal digits. Treated as a name if no image id matches and there was no `sha256:`
    /// prefix.
    IdPrefix {
        digits: String,
        name: Option<Name>,
    },
    Name(Name),
}

/// A repository's image, by tag or by its manifest's digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) registry: String,
    pub(super) repository: String,
    pub(super) version: NameVersion,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NameVersion {
    Tag(String),
    Digest(Digest),
}

impl Reference {
    pub(super) fn parse(text: &str) -> Result<Self, ImageError> {
        Ok(match ImageReference::parse(text).map_err(|error| bad(text, error))? {
            ImageReference::Id(digits) => match Digest::from_hex(digits) {
                Some(id) => Self::Id(id),
                None => Self::IdPrefix { digits: digits.to_owned(), name: None },
            },
            ImageReference::IdPrefixOrName(name) => {
                Self::IdPrefix { digits: text.to_owned(), name: Some(Name::from_valid(name)) }
            }
            ImageReference::Name(name) => Self::Name(Name::from_valid(name)),
        })
    }
}

impl Name {
    pub(super) fn parse(text: &str) -> Result<Self, ImageError> {
        ImageName::parse(text).map(Self::from_valid).map_err(|error| bad(text, error))
    }

    /// As in Docker, a tag next to a digest is dropped, because the digest identifies the image.
    fn from_valid(name: ImageName<'_>) -> Self {
        let version = match name.digest {
            Some(digest) => NameVersion::Digest(digest.parse().expect("the name has been validated")),
            None => NameVersion::Tag(name.tag.unwrap_or(DEFAULT_TAG).to_owned()),
        };
        Self { registry: name.registry().to_owned(), repository: name.repository(), version }
    }

    pub(super) fn with_digest(&self, digest: Digest) -> Self {
        Self { version: NameVersion::Digest(digest), ..self.clone() }
    }

    pub(super) fn is_tag(&self) -> bool {
        matches!(self.version, NameVersion::Tag(_))
    }

    /// The short form, without Docker Hub's registry and `library/` prefix.
    pub(super) fn familiar(&self) -> String {
        ImageName::split(&self.to_string()).familiar()
    }

    /// The host that serves the registry, with its port if it has one.
    pub(super) fn registry_host(&self) -> &str {
        if self.registry == DEFAULT_REGISTRY { DEFAULT_REGISTRY_HOST } else { &self.registry }
    }

    /// Whether the registry is on a loopback address.
    pub(super) fn is_on_loopback(&self) -> bool {
        is_loopback(match self.registry.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|b| b.is_ascii_digit()) => host,
            _ => &self.registry,
        })
    }
}

/// `host` is written as in a URL, with IPv6 addresses in brackets.
pub(super) fn is_loopback(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// The fully qualified name, as stored in the index.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        match &self.version {
            NameVersion::Tag(tag) => write!(f, ":{tag}"),
            NameVersion::Digest(digest) => write!(f, "@{digest}"),
        }
    }
}

fn bad(reference: &str, error: InvalidReference) -> ImageError {
    ImageError::BadReference { reference: reference.to_owned(), reason: format!("{error} ({})", error.help()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_become_whole_and_back() {
        for (written, whole, shown) in [
            ("busybox", "docker.io/library/busybox:latest", "busybox:latest"),
            ("busybox:1.36", "docker.io/library/busybox:1.36", "busybox:1.36"),
            ("team/web", "docker.io/team/web:latest", "team/web:latest"),
            ("docker.io/web", "docker.io/library/web:latest", "web:latest"),
            ("index.docker.io/team/web:v1", "docker.io/team/web:v1", "team/web:v1"),
            ("localhost/web", "localhost/web:latest", "localhost/web:latest"),
            ("127.0.0.1:5000/a/b/c:x", "127.0.0.1:5000/a/b/c:x", "127.0.0.1:5000/a/b/c:x"),
            ("[::1]:5000/web", "[::1]:5000/web:latest", "[::1]:5000/web:latest"),
            ("a__b/c--d.e_f", "docker.io/a__b/c--d.e_f:latest", "a__b/c--d.e_f:latest"),
        ] {
            let name = Name::parse(written).unwrap_or_else(|error| panic!("{written}: {error}"));
            assert_eq!(name.to_string(), whole);
            assert_eq!(name.familiar(), shown);
            assert_eq!(Name::parse(&name.familiar()).unwrap(), name, "the short form means the same");
        }
    }

    #[test]
    fn docker_hub_is_asked_where_docker_asks_it() {
        for (name, host) in [
            ("busybox", "registry-1.docker.io"),
            ("index.docker.io/team/web", "registry-1.docker.io"),
            ("127.0.0.1:5000/web", "127.0.0.1:5000"),
            ("quay.io/team/web", "quay.io"),
        ] {
            assert_eq!(Name::parse(name).unwrap().registry_host(), host);
        }
    }

    #[test]
    fn a_digest_outweighs_a_tag() {
        let digest = Digest::of(b"x");
        let name = Name::parse(&format!("web:v1@{digest}")).unwrap();
        assert_eq!(name.to_string(), format!("docker.io/library/web@{digest}"));
    }

    #[test]
    fn ids_are_distinguished_from_names() {
        let id = Digest::of(b"x");
        assert_eq!(Reference::parse(&id.to_string()).unwrap(), Reference::Id(id));
        assert_eq!(Reference::parse(&id.hex()).unwrap(), Reference::Id(id));
        assert!(matches!(Reference::parse(&id.hex()[..12]).unwrap(), Reference::IdPrefix { name: Some(_), .. }));
        assert!(matches!(Reference::parse(&id.to_string()[..24]).unwrap(), Reference::IdPrefix { name: None, .. }));
        assert!(matches!(Reference::parse("deadbeef").unwrap(), Reference::Name(_)));
    }

    #[test]
    fn invalid_references_are_refused() {
        for wrong in ["", "web@sha256:12", "sha256:12", "a.b:99999/c"] {
            assert!(matches!(Reference::parse(wrong), Err(ImageError::BadReference { .. })), "{wrong:?}");
        }
    }

    #[test]
    fn only_this_host_is_loopback() {
        for (name, expected) in [
            ("127.0.0.1:5000/x", true),
            ("127.9.9.9/x", true),
            ("localhost:5000/x", true),
            ("[::1]:5000/x", true),
            ("localhost.evil.example/x", false),
            ("127.0.0.1.evil.example/x", false),
            ("10.0.0.1:5000/x", false),
            ("x", false),
        ] {
            assert_eq!(Name::parse(name).unwrap().is_on_loopback(), expected, "{name}");
        }
    }
}
