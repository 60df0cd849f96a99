//! Git repository URLs, as used for a build context and in ADD.

use crate::error::GitAddressError;

/// `URL[#[REF][:SUBDIR]]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GitAddress {
    pub url: String,
    /// A branch, tag or commit. Empty means the repository's default branch.
    pub reference: String,
    /// A subdirectory of the repository. Empty means its root.
    pub directory: String,
}

impl GitAddress {
    /// Returns `None` if the text is not a git URL. An HTTP URL counts only if it ends in `.git`.
    pub fn parse(text: &str) -> Option<Result<Self, GitAddressError>> {
        let (url, rest) = text.split_once('#').unwrap_or((text, ""));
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
        let directory = directory.trim_matches('/');
        if reference.starts_with('-')
            || reference.contains(|letter: char| letter.is_whitespace() || letter.is_control())
        {
            return Some(Err(GitAddressError::InvalidReference(text.to_owned())));
        }
        if directory.split('/').any(|part| part == "..") {
            return Some(Err(GitAddressError::OutsideRepository(text.to_owned())));
        }
        Some(Ok(Self { url: url.to_owned(), reference: reference.to_owned(), directory: directory.to_owned() }))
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
