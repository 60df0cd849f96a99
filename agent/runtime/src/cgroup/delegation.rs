//! Enables controllers for a cgroup on v2.
//!
//! A controller works in a cgroup only if every ancestor enables it in `cgroup.subtree_control`. The kernel rejects
//! that for a non-root cgroup that has processes of its own. The write waits for nearby cgroups that are being removed,
//! so only missing controllers are written.
//!
//! Source: the kernel's Documentation/admin-guide/cgroup-v2.rst, "Controllers".

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{absent, roots::ALWAYS};
use crate::error::{StartError, Step};

/// An ancestor cgroup and the controllers that it already enables for its children.
struct Ancestor {
    path: PathBuf,
    handed: String,
}

/// The controllers missing from a cgroup's `cgroup.subtree_control`.
#[derive(Debug, PartialEq, Eq)]
struct MissingControllers {
    path: PathBuf,
    lacking: Vec<String>,
}

/// Enables all available controllers for an existing cgroup, for its programs and for tools that read its metrics. The
/// `asked` ones and [`ALWAYS`] are required; an ancestor may reject the others.
pub(super) fn enable(root: &Path, group: &Path, asked: &[&str]) -> Result<(), StartError> {
    let offered = read(&root.join("cgroup.controllers"))?;
    let there = read(&group.join("cgroup.controllers"))?;
    if lacking(asked, &there).is_empty() && there == offered {
        return Ok(());
    }
    let mut above = Vec::new();
    for path in group.ancestors().skip(1).take_while(|dir| dir.starts_with(root)) {
        above.push(Ancestor { path: path.to_owned(), handed: read(&path.join("cgroup.subtree_control"))? });
    }
    above.reverse();
    for MissingControllers { path, lacking } in plan(&offered, above, asked)? {
        enable_in_subtree(&path, &lacking, asked)?;
    }
    Ok(())
}

/// The writes to make, ordered from the root down.
fn plan(offered: &str, above: Vec<Ancestor>, asked: &[&str]) -> Result<Vec<MissingControllers>, StartError> {
    if let Some(name) = lacking(asked, offered).first() {
        let otherwise =
            "it is not available in the cgroup v2 root: enable it in the kernel, or unmount it from cgroup v1";
        let reason = absent::reason(name, otherwise.to_owned());
        return Err(StartError::impossible(format!("using the cgroup controller {name}"), reason));
    }
    let all: Vec<&str> = offered.split_ascii_whitespace().collect();
    let hand_down = |Ancestor { path, handed }| {
        let lacking: Vec<_> = lacking(&all, &handed).into_iter().map(str::to_owned).collect();
        (!lacking.is_empty()).then_some(MissingControllers { path, lacking })
    };
    Ok(above.into_iter().filter_map(hand_down).collect())
}

/// Uses a single write if the kernel accepts all controllers, which it does except in special cgroups.
fn enable_in_subtree(path: &Path, lacking: &[String], asked: &[&str]) -> Result<(), StartError> {
    let write = |names: &[&String]| {
        let value = names.iter().map(|name| format!("+{name}")).collect::<Vec<_>>().join(" ");
        fs::write(path.join("cgroup.subtree_control"), &value).map_err(|error| refused(path, &value, error))
    };
    if write(&lacking.iter().collect::<Vec<_>>()).is_ok() {
        return Ok(());
    }
    let is_needed = |name: &&String| asked.contains(&name.as_str()) || ALWAYS.contains(&name.as_str());
    let (needed, rest): (Vec<_>, Vec<_>) = lacking.iter().partition(is_needed);
    if !needed.is_empty() {
        write(&needed)?;
    }
    // These are optional, and an ancestor may not have them available.
    rest.into_iter().for_each(|name| drop(write(&[name])));
    Ok(())
}

fn lacking<'a>(needed: &[&'a str], there: &str) -> Vec<&'a str> {
    needed.iter().copied().filter(|name| !there.split_ascii_whitespace().any(|other| other == *name)).collect()
}

fn read(path: &Path) -> Result<String, StartError> {
    fs::read_to_string(path).step(|| format!("read {}", path.display()))
}

fn refused(path: &Path, value: &str, error: io::Error) -> StartError {
    let what = format!("enabling the cgroup controllers {value:?} in {}", path.display());
    if error.raw_os_error() == Some(nix::libc::EBUSY) {
        let reason = "it has processes of its own, so it cannot enable them for children: choose another cgroup \
                      above the container's";
        return StartError::impossible(what, reason);
    }
    StartError::Step { step: what, error: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn above(groups: &[(&str, &str)]) -> Vec<Ancestor> {
        groups.iter().map(|(path, handed)| Ancestor { path: path.into(), handed: (*handed).to_owned() }).collect()
    }

    #[test]
    fn only_missing_controllers_are_enabled_from_the_root_down() {
        let above = above(&[("/c", "cpu io memory pids"), ("/c/roster", "memory"), ("/c/roster/web", "")]);
        let plan = plan("cpu io memory pids\n", above, &["pids", "memory"]).unwrap();
        let expected =
            [("/c/roster", vec!["cpu", "io", "pids"]), ("/c/roster/web", vec!["cpu", "io", "memory", "pids"])].map(
                |(path, lacking)| MissingControllers {
                    path: path.into(),
                    lacking: lacking.into_iter().map(str::to_owned).collect(),
                },
            );
        assert_eq!(plan, expected);
    }

    #[test]
    fn a_controller_missing_at_the_root_is_an_error_only_if_requested() {
        let error = plan("cpu memory\n", above(&[("/c", "")]), &["memory", "pids"]).unwrap_err().to_string();
        assert!(error.contains("cgroup controller pids"), "{error}");
        assert_eq!(plan("cpu pids\n", above(&[("/c", "cpu pids")]), &["pids"]), Ok(Vec::new()));
    }
}
