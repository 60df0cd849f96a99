//! Git repository URLs, as used for a build context and in ADD.

use crate::error::GitAddressError;

/// Minimum length of an abbreviated commit hash.
const MIN_COMMIT_DIGITS: usize = 7;

/// `URL[?QUERY][#[REF][:SUBDIR]]`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GitAddress {
    pub url: String,
    /// A branch, tag or commit. Empty means the repository's default branch.
    pub reference: String,
    /// A subdirectory of the repository. Empty means its root.
    pub directory: String,
    /// The commit that the reference must resolve to. Empty means any.
    pub checksum: String,
    /// Overrides the option of the build or the instruction.
    pub keep_git_dir: Option<bool>,
    pub skips_submodules: bool,
}

impl GitAddress {
    /// Returns `None` if the text is not a git URL. An HTTP URL counts only if its path ends in `.git`.
    pub fn parse(text: &str) -> Option<Result<Self, GitAddressError>> {
        let (url, rest) = text.split_once('#').unwrap_or((text, ""));
        let (url, query) = url.split_once('?').unwrap_or((url, ""));
        let is_git = match url.split_once("://") {
            Some(("http" | "https", path)) => path.trim_end_matches('/').ends_with(".git"),
            Some(("git" | "ssh", _)) => true,
            Some(_) => false,
            None => url.starts_with("git@") && url.contains(':'),
        };
        if !is_git {
            return None;
        }
        let (reference, directory) = rest.split_once(':').unwrap_or((rest, ""));
        let address =
            Self { url: url.into(), reference: reference.into(), directory: directory.into(), ..Self::default() };
        Some(address.with_query(query, text))
    }

    /// Applies BuildKit's query parameters, and validates the result. `text` is the whole URL.
    fn with_query(mut self, query: &str, text: &str) -> Result<Self, GitAddressError> {
        for (key, value) in form_urlencoded::parse(query.as_bytes()) {
            self.set_parameter(&key, &value, text)?;
        }
        if self.reference.is_empty() {
            self.reference.clone_from(&self.checksum);
        }
        if self.reference.starts_with('-')
            || self.reference.contains(|letter: char| letter == ':' || letter.is_whitespace() || letter.is_control())
        {
            return Err(GitAddressError::InvalidReference(text.to_owned()));
        }
        self.directory = self.directory.trim_matches('/').to_owned();
        if self.directory.split('/').any(|part| part == "..") {
            return Err(GitAddressError::OutsideRepository(text.to_owned()));
        }
        Ok(self)
    }

    fn set_parameter(&mut self, key: &str, value: &str, url: &str) -> Result<(), GitAddressError> {
        let invalid = |expected| GitAddressError::InvalidParameter { url: url.into(), key: key.into(), expected };
        let (field, prefix) = match key {
            "ref" => (&mut self.reference, ""),
            "branch" => (&mut self.reference, "refs/heads/"),
            "tag" => (&mut self.reference, "refs/tags/"),
            "subdir" => (&mut self.directory, ""),
            "checksum" | "commit" => (&mut self.checksum, ""),
            "keep-git-dir" | "submodules" => {
                let is_on = match value.to_ascii_lowercase().as_str() {
                    "" | "1" | "t" | "true" => true,
                    "0" | "f" | "false" => false,
                    _ => return Err(invalid("true or false")),
                };
                match key {
                    "submodules" => self.skips_submodules = !is_on,
                    _ => self.keep_git_dir = Some(is_on),
                }
                return Ok(());
            }
            _ => return Err(GitAddressError::UnknownParameter { url: url.into(), key: key.into() }),
        };
        if value.is_empty() {
            return Err(invalid("followed by = and a value"));
        }
        let value = format!("{prefix}{}", value.strip_prefix(prefix).unwrap_or(value));
        if !field.is_empty() && *field != value {
            return Err(GitAddressError::ConflictingParameter { url: url.into(), key: key.into() });
        }
        *field = value;
        Ok(())
    }

    /// Whether `checksum` is the commit's hash or an abbreviation of it.
    pub fn checksum_matches(checksum: &str, commit: &str) -> bool {
        checksum.len() >= MIN_COMMIT_DIGITS && commit.starts_with(&checksum.to_ascii_lowercase())
    }

    /// Checks the commit that the reference has resolved to against the URL's checksum.
    pub fn verify(&self, commit: &str) -> Result<(), GitAddressError> {
        if self.checksum.is_empty() || Self::checksum_matches(&self.checksum, commit) {
            return Ok(());
        }
        Err(GitAddressError::ChecksumMismatch {
            url: self.url.clone(),
            expected: self.checksum.clone(),
            found: commit.to_owned(),
        })
    }

    /// Whether the reference is a full commit hash.
    pub fn is_commit(&self) -> bool {
        matches!(self.reference.len(), 40 | 64) && self.reference.bytes().all(|digit| digit.is_ascii_hexdigit())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_selects_what_is_fetched() {
        let parse = |rest: &str| GitAddress::parse(&format!("https://a.example/b.git{rest}")).unwrap();
        for (query, fragment) in [
            ("?branch=fix%2Fa&subdir=/c/", "#refs/heads/fix/a:c"),
            ("?tag=refs/tags/v1", "#refs/tags/v1"),
            ("?ref=v1#v1:c", "#v1:c"),
            ("?submodules", ""),
        ] {
            assert_eq!(parse(query).unwrap(), parse(fragment).unwrap());
        }
        let pinned = parse(&format!("?commit={}&keep-git-dir&submodules=false", "a".repeat(40))).unwrap();
        assert!(pinned.is_commit() && pinned.keep_git_dir == Some(true) && pinned.skips_submodules);
        for wrong in [
            "?brnch=a",
            "?branch",
            "?branch=a&tag=a",
            "?ref=a#b",
            "?ref=-a",
            "?ref=a:b",
            "?subdir=%2E%2E",
            "?submodules=2",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
        assert_eq!(GitAddress::parse("https://a.example/download?name=b.git"), None);
    }

    #[test]
    fn git_urls_are_distinguished_from_other_sources() {
        let parts = |text: &str| {
            let found = GitAddress::parse(text)?.expect("it is right");
            Some((found.url, found.reference, found.directory))
        };
        let expected =
            |url: &str, reference: &str, directory: &str| Some((url.into(), reference.into(), directory.into()));
        assert_eq!(parts("https://a.example/b.git"), expected("https://a.example/b.git", "", ""));
        assert_eq!(parts("https://a.example/b.git#v1:c/d/"), expected("https://a.example/b.git", "v1", "c/d"));
        assert_eq!(parts("git@a.example:b/c#:d"), expected("git@a.example:b/c", "", "d"));
        assert_eq!(parts("ssh://git@a.example:22/b#main"), expected("ssh://git@a.example:22/b", "main", ""));
        for other in
            ["https://a.example/b.tar.gz", "https://a.example/b.git/c", "a.git", "ext::sh", "file:///b.git", "."]
        {
            assert_eq!(GitAddress::parse(other), None, "{other}");
        }
        for wrong in ["git://a/b#--upload-pack=x", "git://a/b#a b", "git://a/b#main:../c"] {
            assert!(GitAddress::parse(wrong).is_some_and(|found| found.is_err()), "{wrong}");
        }
    }
}
