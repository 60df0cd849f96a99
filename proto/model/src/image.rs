//! The parts of image references and of image configurations that all programs read. The agent's image store validates
//! both.

use std::collections::BTreeMap;

use serde::{Deserialize, de::IgnoredAny};

pub const DEFAULT_REGISTRY: &str = "docker.io";
pub const DEFAULT_TAG: &str = "latest";
/// The namespace of Docker Hub's repositories that are written without one.
const OFFICIAL: &str = "library/";

/// `[registry/]repository[:tag][@digest]`, as it was written. `busybox` is short for `docker.io/library/busybox:latest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageName<'a> {
    /// `[registry/]repository`
    pub path: &'a str,
    pub tag: Option<&'a str>,
    pub digest: Option<&'a str>,
}

impl<'a> ImageName<'a> {
    /// Accepts any text.
    pub fn split(text: &'a str) -> Self {
        let (rest, digest) = text.split_once('@').map_or((text, None), |(rest, digest)| (rest, Some(digest)));
        match rest.rsplit_once(':') {
            // A colon before the last slash belongs to the registry's port.
            Some((path, tag)) if !tag.contains('/') => Self { path, tag: Some(tag), digest },
            _ => Self { path: rest, tag: None, digest },
        }
    }

    /// The first component is a registry if it could not be part of a repository's name.
    fn registry_and_rest(&self) -> (&'a str, &'a str) {
        let is_host = |it: &str| it == "localhost" || it.contains(|c: char| ".:".contains(c) || c.is_ascii_uppercase());
        match self.path.split_once('/') {
            Some(("index.docker.io", rest)) => (DEFAULT_REGISTRY, rest),
            Some((first, rest)) if is_host(first) => (first, rest),
            _ => (DEFAULT_REGISTRY, self.path),
        }
    }

    pub fn registry(&self) -> &'a str {
        self.registry_and_rest().0
    }

    /// The repository's name within its registry: `library/busybox`.
    pub fn repository(&self) -> String {
        match self.registry_and_rest() {
            (DEFAULT_REGISTRY, rest) if !rest.contains('/') => format!("{OFFICIAL}{rest}"),
            (_, rest) => rest.to_owned(),
        }
    }

    /// The path without Docker Hub's registry and `library/`.
    pub fn short_path(&self) -> &'a str {
        match self.registry_and_rest() {
            (DEFAULT_REGISTRY, rest) => rest.strip_prefix(OFFICIAL).filter(|it| !it.contains('/')).unwrap_or(rest),
            _ => self.path,
        }
    }

    /// The form in which nodes list their images, which is the same for all spellings: the short path with the digest,
    /// or else with the tag.
    pub fn familiar(&self) -> String {
        match self.digest {
            Some(digest) => format!("{}@{digest}", self.short_path()),
            None => format!("{}:{}", self.short_path(), self.tag.unwrap_or(DEFAULT_TAG)),
        }
    }

    /// The reference that a spec stores once the tag has been resolved to `digest`.
    pub fn pinned(&self, digest: &str) -> String {
        format!("{}:{}@{digest}", self.path, self.tag.unwrap_or(DEFAULT_TAG))
    }
}

/// What an image's configuration declares.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageConfig {
    /// `None`: the image counts as being for every host.
    pub architecture: Option<String>,
    /// The paths of its `VOLUME`s.
    pub volumes: Vec<String>,
    /// As written, such as `80/tcp`.
    pub exposed_ports: Vec<String>,
}

impl ImageConfig {
    /// Reads the JSON of an OCI image configuration. A malformed one declares nothing.
    pub fn from_json(json: &[u8]) -> Self {
        type Keys = Option<BTreeMap<String, IgnoredAny>>;
        #[derive(Default, Deserialize)]
        struct Whole {
            architecture: Option<String>,
            config: Option<Settings>,
        }
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Settings {
            volumes: Keys,
            exposed_ports: Keys,
        }
        let Whole { architecture, config } = serde_json::from_slice(json).unwrap_or_default();
        let Settings { volumes, exposed_ports } = config.unwrap_or_default();
        let keys = |map: Keys| map.unwrap_or_default().into_keys().collect();
        Self {
            architecture: architecture.filter(|name| !name.is_empty()),
            volumes: keys(volumes),
            exposed_ports: keys(exposed_ports),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_docker_reads_them() {
        for (text, registry, repository, familiar) in [
            ("shop", "docker.io", "library/shop", "shop:latest"),
            ("library/shop:1", "docker.io", "library/shop", "shop:1"),
            ("index.docker.io/team/shop", "docker.io", "team/shop", "team/shop:latest"),
            ("docker.io/library/a/b", "docker.io", "library/a/b", "library/a/b:latest"),
            ("ghcr.io/library/shop:1@sha256:2", "ghcr.io", "library/shop", "ghcr.io/library/shop@sha256:2"),
            ("localhost/shop", "localhost", "shop", "localhost/shop:latest"),
            ("127.0.0.1:5000/shop", "127.0.0.1:5000", "shop", "127.0.0.1:5000/shop:latest"),
            ("Registry/shop", "Registry", "shop", "Registry/shop:latest"),
        ] {
            let name = ImageName::split(text);
            assert_eq!((name.registry(), &*name.repository(), &*name.familiar()), (registry, repository, familiar));
        }
    }

    #[test]
    fn a_configuration_may_omit_or_null_any_part() {
        let whole =
            br#"{"architecture": "arm64", "config": {"Volumes": {"/a": {}}, "ExposedPorts": {"80/tcp": null}}}"#;
        let expected = ImageConfig {
            architecture: Some("arm64".into()),
            volumes: vec!["/a".into()],
            exposed_ports: vec!["80/tcp".into()],
        };
        assert_eq!(ImageConfig::from_json(whole), expected);
        for empty in ["", "{}", r#"{"architecture": "", "config": null}"#, r#"{"config": {"Volumes": null}}"#] {
            assert_eq!(ImageConfig::from_json(empty.as_bytes()), ImageConfig::default());
        }
    }
}
