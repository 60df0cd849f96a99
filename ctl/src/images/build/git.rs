//! Fetches git repositories with the user's own git, and so with the user's permissions and credentials.
//!
//! Guarantee: only the requested commit is fetched, if the server allows that.

use std::path::{Path, PathBuf};

use roster_ctl_common::error::Error;
use roster_dockerfile::GitAddress;
use tempfile::TempDir;

/// A temporary checkout, deleted on drop.
#[derive(Debug)]
pub(super) struct Checkout {
    /// The requested directory within the checkout.
    pub(super) directory: PathBuf,
    _dir: TempDir,
}

pub(super) fn address(text: &str) -> Result<GitAddress, Error> {
    let parsed =
        GitAddress::parse(text).ok_or_else(|| Error::Refused(format!("{text} is not a git repository URL")))?;
    parsed.map_err(|error| Error::Refused(error.to_string()))
}

/// Resolves the address to its current commit.
pub(super) fn commit(address: &GitAddress) -> Result<String, Error> {
    let GitAddress { url, reference, .. } = address;
    if address.is_commit() {
        return Ok(reference.to_ascii_lowercase());
    }
    let all = git(Path::new("."), &["ls-remote", url])?;
    // For an annotated tag, the peeled ref (`^{}`) is the commit.
    let wanted = match reference.as_str() {
        "" => vec!["HEAD".to_owned()],
        name => {
            vec![
                format!("refs/tags/{name}^{{}}"),
                format!("refs/tags/{name}"),
                format!("refs/heads/{name}"),
                format!("{name}^{{}}"),
                name.into(),
            ]
        }
    };
    let of = |name: &String| {
        all.lines().find_map(|line| line.split_once('\t').filter(|(_, found)| found == name).map(|(commit, _)| commit))
    };
    let what = if reference.is_empty() { "no commit".to_owned() } else { format!("no branch or tag {reference}") };
    wanted.iter().find_map(of).map(str::to_owned).ok_or_else(|| Error::Refused(format!("{url} has {what}")))
}

pub(super) fn fetch(address: &GitAddress, commit: &str, keep_git_dir: bool) -> Result<Checkout, Error> {
    let GitAddress { url, reference, directory, .. } = address;
    let keep_git_dir = address.keep_git_dir.unwrap_or(keep_git_dir);
    // The commit may come from a node, and git could parse arbitrary text as an option.
    if !(GitAddress { reference: commit.to_owned(), ..address.clone() }).is_commit() {
        return Err(Error::Refused(format!("{commit:?} is not a commit of {url}")));
    }
    address.verify(commit).map_err(|error| Error::Refused(error.to_string()))?;
    let dir = TempDir::with_prefix("rctl-git-")
        .map_err(|error| Error::io("cannot create a temporary directory for git", error))?;
    let git = |arguments: &[&str]| git(dir.path(), arguments);
    git(&["init", "--quiet"])?;
    git(&["remote", "add", "origin", url])?;
    let only = |what: &str| git(&["fetch", "--quiet", "--depth=1", "origin", what]);
    // Some servers refuse to fetch a commit by its hash. Fall back to the ref, which may have moved since.
    if only(commit).is_err() {
        let by_name = !address.is_commit() && only(if reference.is_empty() { "HEAD" } else { reference }).is_ok();
        if !by_name || git(&["rev-parse", "FETCH_HEAD^{commit}"])?.trim() != commit {
            git(&["fetch", "--quiet", "--tags", "origin", "+refs/heads/*:refs/remotes/origin/*"])?;
        }
    }
    git(&["checkout", "--quiet", "--detach", commit])?;
    let cannot = |error| Error::io(format!("cannot read what git fetched from {url}"), error);
    if !address.skips_submodules && dir.path().join(".gitmodules").exists() {
        git(&["submodule", "--quiet", "update", "--init", "--recursive", "--depth=1"])?;
        if !keep_git_dir {
            // All are listed first, because Git needs a submodule's `.git` to look for nested ones.
            let submodules = git(&["submodule", "--quiet", "foreach", "--recursive", r#"printf '%s\0' "$PWD""#])?;
            for submodule in submodules.split_terminator('\0') {
                std::fs::remove_file(Path::new(submodule).join(".git")).map_err(cannot)?;
            }
        }
    }
    if !keep_git_dir {
        std::fs::remove_dir_all(dir.path().join(".git")).map_err(cannot)?;
    }
    let root = dir.path().canonicalize().map_err(cannot)?;
    match root.join(directory).canonicalize() {
        // A symlink could point outside the checkout.
        Ok(found) if found.starts_with(&root) && found.is_dir() => Ok(Checkout { directory: found, _dir: dir }),
        _ => Err(Error::Refused(format!("{url} has no directory {directory}"))),
    }
}

fn git(dir: &Path, arguments: &[&str]) -> Result<String, Error> {
    let output = roster_ctl_common::git::run(dir, arguments).map_err(|error| Error::Refused(error.to_string()))?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        net::TcpListener,
        os::fd::OwnedFd,
        process::{Command, Stdio},
    };

    use super::*;

    /// Serves the repositories in a directory on loopback until the tests exit.
    fn serve(directory: &Path) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("git://{}/", listener.local_addr().unwrap());
        let base = format!("--base-path={}", directory.display());
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let other: OwnedFd = stream.try_clone().unwrap().into();
                let mut daemon = Command::new("git");
                daemon.args(["daemon", "--inetd", "--export-all", &base]).stdin(OwnedFd::from(stream)).stdout(other);
                // The daemon may run as root and serve files that another user owns.
                daemon.env("GIT_CONFIG_COUNT", "1").env("GIT_CONFIG_KEY_0", "safe.directory");
                daemon.env("GIT_CONFIG_VALUE_0", "*").stderr(Stdio::null()).status().unwrap();
            }
        });
        url
    }

    /// Creates a repository with a tag, and a branch that has advanced past it.
    fn repository(directory: &Path) {
        fs::create_dir_all(directory.join("app")).unwrap();
        let git = |arguments: &[&str]| {
            let own = ["-c", "user.name=ann", "-c", "user.email=ann@example.com"];
            git(directory, &[&own[..], arguments].concat()).unwrap()
        };
        git(&["init", "--quiet"]);
        for (text, tag) in [("one", "v1"), ("two", "v2")] {
            fs::write(directory.join("app/text"), text).unwrap();
            git(&["add", "."]);
            git(&["commit", "--quiet", "--message", text]);
            git(&["tag", "--annotate", "--message", tag, tag]);
        }
    }

    #[test]
    fn what_an_address_leads_to_is_fetched() {
        if roster_util::testing::skip_without(&["git"]) {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        repository(directory.path());
        let url = serve(directory.path());
        let of = |rest: &str| address(&format!("{url}{rest}")).unwrap();
        let text = |address: &GitAddress, keep: bool| {
            let checkout = fetch(address, &commit(address).unwrap(), keep).unwrap();
            let path = if checkout.directory.ends_with("app") { "text" } else { "app/text" };
            (fs::read_to_string(checkout.directory.join(path)).unwrap(), checkout.directory.join(".git").exists())
        };
        assert_eq!(text(&of(""), false), ("two".to_owned(), false));
        assert_eq!(text(&of("#main"), true), ("two".to_owned(), true));
        assert_eq!(text(&of("#v1:app"), false), ("one".to_owned(), false));
        let first = commit(&of("#v1")).unwrap();
        assert_eq!(text(&of(&format!("#{first}")), false), ("one".to_owned(), false));
        let query = format!("?tag=v1&checksum={first:.7}&keep-git-dir=true");
        assert_eq!(text(&of(&query), false), ("one".to_owned(), true));

        let refused = |rest: &str| commit(&of(rest)).map(|found| fetch(&of(rest), &found, false).map(drop));
        assert!(fetch(&of(""), "--quiet", false).unwrap_err().to_string().contains("is not a commit"));
        assert!(refused(&format!("?branch=main&checksum={first}")).unwrap().is_err());
        assert!(refused("#v3").unwrap_err().to_string().ends_with("has no branch or tag v3"));
        assert!(refused("#v1:none").unwrap().unwrap_err().to_string().ends_with("has no directory none"));
        assert!(commit(&address("git://127.0.0.1:1/none").unwrap()).unwrap_err().to_string().contains("git ls-remote"));
    }
}
