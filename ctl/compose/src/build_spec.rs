//! What to build for a service, and in which order.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use roster_dockerfile::{GitAddress, Graph, Options, Platform, References};
use roster_model::{
    id::ServiceName,
    spec::{ExtraHost, KernelSettings, NetworkMode},
};

/// `TARGETARCH` can select stages, and the build node's architecture is not known here.
const ARCHITECTURES: [&str; 7] = ["amd64", "arm64", "arm", "386", "riscv64", "ppc64le", "s390x"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Named {
    Directory(PathBuf),
    /// The URL of a git repository.
    Git(String),
    Image(String),
    /// The image built for another service of the same Compose file.
    Service(ServiceName),
}

impl Named {
    /// Parses a value as `docker build --build-context` does. Paths are not resolved.
    pub fn read(text: &str) -> Result<Self, String> {
        if let Some(image) = text.strip_prefix("docker-image://") {
            return Ok(Self::Image(image.to_owned()));
        }
        let path = Path::new(text);
        Ok(repository(text, path)?.map_or_else(|| Self::Directory(path.to_owned()), Self::Git))
    }
}

/// What to build.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BuildSpec {
    /// The build context; `None`: there are no files to copy from.
    pub directory: Option<PathBuf>,
    /// URL of a git repository to use as the build context. It also contains the Dockerfile.
    pub git: Option<String>,
    pub dockerfile: Dockerfile,
    pub names: Vec<String>,
    pub target: String,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    pub no_cache: bool,
    /// The stages that are built without the cache, even without `no_cache`.
    pub no_cache_filter: Vec<String>,
    pub pull: bool,
    pub platform: String,
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// SSH agents for build steps: `default`, `ID=SOCKET` or `ID=KEY`.
    pub ssh: Vec<String>,
    /// Named contexts for FROM and `--from`.
    pub contexts: BTreeMap<String, Named>,
    /// Other services whose images the Dockerfile names.
    pub bases: BTreeSet<ServiceName>,
    /// Network mode of build steps; `None`: their own network, with the same connectivity as containers.
    pub network: Option<NetworkMode>,
    /// Extra `/etc/hosts` entries for build steps.
    pub hosts: Vec<ExtraHost>,
    /// Kernel settings of build steps.
    pub kernel: KernelSettings,
}

impl BuildSpec {
    /// The services that must be built first.
    pub fn dependencies(&self) -> impl Iterator<Item = &ServiceName> {
        let contexts = self.contexts.values().filter_map(|named| match named {
            Named::Service(service) => Some(service),
            _ => None,
        });
        contexts.chain(&self.bases)
    }

    /// The `named` file, or else the context's `Dockerfile`. Like Docker, uses a `dockerfile` if that is missing.
    pub fn dockerfile_path(&self, named: Option<&Path>) -> Option<PathBuf> {
        let file = named.map(Path::to_owned).or_else(|| Some(self.directory.as_ref()?.join("Dockerfile")))?;
        let lowercase = file.with_file_name("dockerfile");
        Some(if file.ends_with("Dockerfile") && !file.exists() && lowercase.is_file() { lowercase } else { file })
    }

    /// The images and repositories that this build of `file` may fetch, on a node of any architecture.
    pub fn references(&self, file: &roster_dockerfile::Dockerfile) -> References {
        let mut options = Options {
            target: Some(self.target.clone()).filter(|target| !target.is_empty()),
            args: self.args.clone(),
            ..Options::default()
        };
        for (name, context) in &self.contexts {
            let named = match context {
                Named::Image(image) => roster_dockerfile::Named::Image(image.clone()),
                Named::Directory(_) | Named::Git(_) | Named::Service(_) => roster_dockerfile::Named::Files,
            };
            options.contexts.insert(name.clone(), named);
        }
        let mut all = References::default();
        for platform in ARCHITECTURES.into_iter().filter_map(Platform::parse) {
            // The node reports the error, if it occurs with its architecture.
            let Ok(graph) = Graph::new(file.clone(), Options { platform, ..options.clone() }) else { continue };
            let references = graph.references();
            all.images.extend(references.images);
            all.repositories.extend(references.repositories);
        }
        all
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Dockerfile {
    /// `None`: `Dockerfile` in the build context.
    File(Option<PathBuf>),
    Text(String),
}

impl Default for Dockerfile {
    fn default() -> Self {
        Self::File(None)
    }
}

/// Sorts services so that each follows those it is built from. On a dependency cycle, returns the cycle's services.
pub fn in_order(builds: &BTreeMap<ServiceName, BuildSpec>) -> Result<Vec<&ServiceName>, Vec<&ServiceName>> {
    let mut left: Vec<&ServiceName> = builds.keys().collect();
    let mut order = Vec::new();
    while !left.is_empty() {
        let is_from =
            |service: &ServiceName, other: &ServiceName| builds[service].dependencies().any(|from| from == other);
        let waits = |service: &ServiceName| left.iter().any(|other| is_from(service, other));
        let (mut later, next): (Vec<&ServiceName>, Vec<_>) = left.iter().partition(|service| waits(service));
        if next.is_empty() {
            // Drop the services that only depend on a cycle and are not part of it.
            while let Some(alone) = later.iter().position(|one| !later.iter().any(|other| is_from(other, one))) {
                later.remove(alone);
            }
            return Err(later);
        }
        order.extend(next);
        left = later;
    }
    Ok(order)
}

/// Returns the repository URL if the build context is a git repository.
pub fn repository(text: &str, directory: &Path) -> Result<Option<String>, String> {
    // Like Docker, treat `github.com/...` as a URL, unless such a directory exists.
    let text = match text.starts_with("github.com/") && !directory.exists() {
        true => {
            let (path, rest) = text.find(['?', '#']).map_or((text, ""), |at| text.split_at(at));
            format!("https://{}.git{rest}", path.trim_end_matches('/').trim_end_matches(".git"))
        }
        false => text.to_owned(),
    };
    match GitAddress::parse(&text) {
        Some(Ok(_)) => Ok(Some(text)),
        Some(Err(error)) => Err(error.to_string()),
        None if text.contains("://") => {
            Err(format!("{text} is neither a directory nor a git repository (ending in .git): extract it first"))
        }
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lowercase_dockerfile_is_used_only_in_place_of_a_missing_one() {
        let directory = tempfile::tempdir().unwrap();
        let recipe = BuildSpec { directory: Some(directory.path().to_owned()), ..BuildSpec::default() };
        let [usual, lowercase, other] = ["Dockerfile", "dockerfile", "Other"].map(|name| directory.path().join(name));
        assert_eq!(recipe.dockerfile_path(None).unwrap(), usual);
        std::fs::write(&lowercase, "FROM a").unwrap();
        assert!(recipe.dockerfile_path(None).unwrap().is_file());
        assert_eq!(recipe.dockerfile_path(Some(&other)).unwrap(), other);
        std::fs::write(&usual, "FROM b").unwrap();
        assert_eq!(recipe.dockerfile_path(None).unwrap(), usual);
    }
}
