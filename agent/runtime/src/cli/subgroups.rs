//! `exec --cgroup`: existing child cgroups of a container's cgroup.

use std::path::{Component, Path, PathBuf};

use super::Error;
use crate::cgroup::CgroupDirs;

/// The container's cgroups, with the requested children substituted. `/` is the container's own cgroup.
pub(super) fn below(dirs: &CgroupDirs, wanted: &[String]) -> Result<CgroupDirs, Error> {
    let refused = |text: &str, why: &str| Error::Refused(format!("--cgroup {text}: {why}"));
    let mut below = dirs.0.clone();
    for text in wanted {
        let (controllers, path) = match text.split_once(':') {
            Some((controllers, path)) => (Some(controllers), path),
            None if wanted.len() > 1 => return Err(refused(text, "if repeated, each must be CONTROLLER:PATH")),
            None => (None, text.as_str()),
        };
        let path: PathBuf = Path::new(path).components().filter(|part| *part != Component::RootDir).collect();
        if !path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
            return Err(refused(text, "it is outside the container's cgroup"));
        }
        match controllers {
            None => below.iter_mut().for_each(|dir| dir.push(&path)),
            Some(_) if dirs.is_v2() => {
                return Err(refused(text, "on cgroup v2 one cgroup has all controllers: give only its path"));
            }
            Some(controllers) => {
                for controller in controllers.split(',') {
                    let index = dirs.0.iter().position(|dir| has(dir, controller));
                    let index = index.ok_or_else(|| {
                        refused(text, &format!("the container has no cgroup for controller {controller:?}"))
                    })?;
                    below[index] = dirs.0[index].join(&path);
                }
            }
        }
    }
    match below.iter().find(|dir| !dir.is_dir()) {
        Some(missing) => {
            Err(Error::Refused(format!("--cgroup: there is no cgroup {}: create it first", missing.display())))
        }
        None => Ok(CgroupDirs(below)),
    }
}

/// Whether a v1 cgroup is in this controller's hierarchy, whose mount point is named after its controllers.
fn has(group: &Path, controller: &str) -> bool {
    let root = group.ancestors().take_while(|dir| dir.join("cgroup.procs").exists()).last();
    let name = root.and_then(Path::file_name).and_then(|name| name.to_str()).unwrap_or_default();
    name.split(',').any(|one| one == controller)
}
