//! ADD from URLs and git repositories.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use futures::StreamExt;
use roster_agent_image::Digest;
use roster_dockerfile::GitAddress;
use roster_proto::wire::{self, build_question::Question};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::{
    fs::File,
    io::{AsyncWriteExt, BufWriter},
};

use super::{caller::Caller, context, error::BuildError, tree::Tree};

/// Maximum size of one downloaded file.
const MAX_BYTES: u64 = 32 << 30;
const BUFFER_BYTES: usize = 256 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time without data from the server.
const READ_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// BuildKit's name for a file whose URL has no path.
const UNNAMED: &str = "__unnamed__";

/// A downloaded file.
#[derive(Debug)]
pub(super) struct Fetched {
    /// The last path segment of its URL.
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) digest: Digest,
    /// `Last-Modified` as Unix time; 0 if the server did not send it.
    pub(super) modified: i64,
}

/// The kind of an ADD source.
pub(super) enum AddSource {
    /// A path in the build context.
    Path(String),
    Web(String),
    Git(GitAddress),
}

impl AddSource {
    pub(super) fn parse(source: &str) -> Result<Self, BuildError> {
        if let Some(git) = GitAddress::parse(source) {
            return Ok(Self::Git(git?));
        }
        let is_address = source.starts_with("http://") || source.starts_with("https://");
        Ok(if is_address { Self::Web(source.to_owned()) } else { Self::Path(source.to_owned()) })
    }
}

/// Files of a git repository. The caller fetches them, because it has git and the credentials.
pub(super) struct Repository {
    source: wire::GitSource,
    directory: String,
    skips_submodules: bool,
}

impl Repository {
    /// Asks the caller to resolve the reference to a commit.
    pub(super) async fn find(
        git: &GitAddress,
        checksum: Option<&str>,
        keep_git_dir: bool,
        caller: &Caller,
    ) -> Result<Self, BuildError> {
        let GitAddress { url, reference, directory, .. } = git;
        // The other parameters are resolved here, so that they also work with an older rctl.
        let query = if git.skips_submodules { "?submodules=false" } else { "" };
        let address = format!("{url}{query}#{reference}:{directory}");
        let commit = if git.is_commit() {
            reference.to_ascii_lowercase()
        } else {
            caller.ask(Question::Commit(address.clone())).await?.commit
        };
        git.verify(&commit)?;
        if let Some(expected) = checksum
            && !GitAddress::checksum_matches(expected, &commit)
        {
            return Err(BuildError::CommitMismatch { url: url.clone(), expected: expected.to_owned(), found: commit });
        }
        let source = wire::GitSource { address, commit, keep_git_dir: git.keep_git_dir.unwrap_or(keep_git_dir) };
        Ok(Self { source, directory: directory.clone(), skips_submodules: git.skips_submodules })
    }

    /// The cache key for the files. It includes the URL only if `.git` is kept, which records the remote.
    pub(super) fn key(&self) -> Value {
        let wire::GitSource { address, commit, keep_git_dir } = &self.source;
        let kind = if self.skips_submodules { "git without submodules" } else { "git" };
        json!([kind, commit, self.directory, keep_git_dir.then_some(address)])
    }

    /// Fetches the files into a new directory.
    pub(super) async fn fetch(&self, dir: PathBuf, caller: &Caller) -> Result<Tree, BuildError> {
        let wants = wire::BuildWantsContext { git: Some(self.source.clone()), ..Default::default() };
        let archive = caller.archive(wants).await?;
        context::receive_into(dir.clone(), archive).await?;
        Tree::open(&dir).map_err(BuildError::file("open", dir.display()))
    }
}

pub(super) async fn all(addresses: &[String], checksum: Option<&str>, dir: &Path) -> Result<Vec<Fetched>, BuildError> {
    let mut fetched = Vec::new();
    for (number, address) in addresses.iter().enumerate() {
        let file = one(address, dir.join(format!("fetched-{number}"))).await?;
        if let Some(expected) = checksum.filter(|expected| *expected != file.digest.to_string()) {
            return Err(BuildError::ChecksumMismatch {
                url: address.clone(),
                expected: expected.to_owned(),
                found: file.digest,
            });
        }
        fetched.push(file);
    }
    Ok(fetched)
}

async fn one(address: &str, path: PathBuf) -> Result<Fetched, BuildError> {
    let failed = |source| BuildError::Download { url: address.to_owned(), source };
    // Some servers, such as GitHub's API, refuse requests without a User-Agent.
    let client = reqwest::Client::builder().user_agent(concat!("roster-agent/", env!("CARGO_PKG_VERSION")));
    let client = client.connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT).build().map_err(failed)?;
    let answer = client.get(address).send().await.and_then(reqwest::Response::error_for_status).map_err(failed)?;
    let modified = answer.headers().get("last-modified").and_then(|date| date.to_str().ok()).and_then(seconds);
    let cannot = &BuildError::file("store", address);
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, File::create_new(&path).await.map_err(cannot)?);
    let (mut hasher, mut total) = (Sha256::new(), 0u64);
    let mut pieces = answer.bytes_stream();
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(failed)?;
        total += piece.len() as u64;
        if total > MAX_BYTES {
            return Err(BuildError::DownloadTooLarge { url: address.to_owned(), limit: MAX_BYTES });
        }
        hasher.update(&piece);
        file.write_all(&piece).await.map_err(cannot)?;
    }
    file.flush().await.map_err(cannot)?;
    Ok(Fetched {
        name: file_name(address).to_owned(),
        path,
        digest: Digest::finished(hasher),
        modified: modified.unwrap_or(0),
    })
}

fn file_name(address: &str) -> &str {
    let bare = address.split(['?', '#']).next().unwrap_or(address);
    let name = bare.splitn(4, '/').nth(3).and_then(|path| Path::new(path).file_name()?.to_str());
    name.unwrap_or(UNNAMED)
}

fn seconds(date: &str) -> Option<i64> {
    jiff::fmt::rfc2822::parse(date).ok().map(|date| date.timestamp().as_second())
}
