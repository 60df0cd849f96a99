//! The one copy of a writable source: a named volume, into which the agent merges the checkout's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::{Path, PathBuf},
};

use roster_client::ConnectOptions;
use roster_compose::{ProjectMount, SentMount, has_content};
use roster_model::{
    collect::CollectBTree,
    id::{StackName, VolumeName},
    spec::{Mount, StackSpec, VolumeSpec, sent_files::VolumeFiles},
};
use roster_proto::wire;
use tonic::Code;

use super::{Consent, cluster::Cluster, git};
use crate::{
    commands::{image_archive::hex, sent_files::SentFiles},
    error::Error,
    git::{GitError, WorkTree},
    prompt,
    render::{counted, notice, table::clean},
    terminal,
};

/// The path of the copy in its volume. The agent keeps its records next to it.
const TOP: &str = "files";
/// The volume's label that has the source, relative to the project directory.
const SOURCE_LABEL: &str = "roster.source";
/// Keeps a request far below the limit for gRPC messages.
const FILES_PER_CHECK: usize = 2000;
/// Further names are only counted.
const MAX_NAMES: usize = 5;

#[derive(Debug)]
pub(super) struct CopiedMount {
    pub(super) project: ProjectMount,
    pub(super) volume: VolumeName,
    /// The source that the copy was made of.
    root: PathBuf,
    is_new: bool,
    /// The image of the source's files, once it is packed.
    image: Option<String>,
    /// What stays behind.
    ignored: BTreeSet<PathBuf>,
}

/// `root` is relative to the project directory, so that every checkout gives the same name.
pub(super) fn volume_name(stack: &StackName, root: &Path) -> VolumeName {
    let readable = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let name: String = root.to_string_lossy().chars().map(readable).take(40).collect();
    let name = Some(name.trim_start_matches('-')).filter(|name| !name.is_empty()).unwrap_or("project");
    let hash = hex(root.as_os_str().as_bytes());
    VolumeName::new(format!("{stack}_{name}-{hash:.8}")).expect("a stack's name is short, and the rest is ASCII")
}

impl CopiedMount {
    pub(super) fn new(stack: &StackName, project: ProjectMount, root: PathBuf, cluster: &Cluster) -> Self {
        let volume = volume_name(stack, &project.relative(&root));
        let is_new = !cluster.volumes.contains(&volume);
        Self { project, volume, root, is_new, image: None, ignored: BTreeSet::new() }
    }

    pub(super) fn mount(&self) -> Mount {
        let SentMount { target, read_only, .. } = &self.project.mount;
        Mount::Volume {
            name: Some(self.volume.clone()),
            target: target.clone(),
            read_only: *read_only,
            no_copy: false,
            subpath: Some(self.subpath()),
            labels: BTreeMap::new(),
        }
    }

    pub(super) fn volume_spec(&self) -> VolumeSpec {
        VolumeSpec { labels: [(SOURCE_LABEL.to_owned(), self.shown_root())].into(), ..VolumeSpec::default() }
    }

    fn subpath(&self) -> PathBuf {
        Path::new(TOP).iter().chain(self.project.mount.source.iter().skip(self.root.iter().count())).collect()
    }

    fn shown_root(&self) -> String {
        self.shown(&self.root)
    }

    /// The path as a Compose file would have it.
    fn shown(&self, path: &Path) -> String {
        let relative = self.project.relative(path);
        format!("{}{}", if relative.starts_with("..") { "" } else { "./" }, relative.display())
    }
}

pub(super) fn pack(
    copied: &mut [CopiedMount],
    stack: &mut StackSpec,
    cluster: &Cluster,
    sent: &mut SentFiles,
    consent: Consent,
) -> Result<(), Error> {
    let mounts = copied.iter().map(|copy| &copy.project.mount);
    let writable = mounts.filter(|mount| !mount.read_only).map(|mount| mount.source.clone()).collect_set();
    let mut confirmed = BTreeSet::new();
    for copy in copied {
        let SentMount { service, source, target, .. } = &copy.project.mount;
        if copy.is_new && *source == copy.root && confirmed.insert(source.clone()) {
            if cluster.nodes.as_ref().is_some_and(|nodes| nodes.is_any_silent) {
                ask_consent(source, "a node that does not respond may have data there", consent)?;
            } else if WorkTree::find(source).is_none() && !copy.project.has_key {
                let reason = "it is not in a Git work tree, which would tell source files from local data";
                ask_consent(source, reason, consent)?;
            }
        }
        // A source that is only read gets all its files, as if it were sent.
        let ignored = match writable.contains(source) {
            true => git::ignored(source).map_err(|error| git_failure(source, &error))?,
            false => BTreeSet::new(),
        };
        let is_empty = ignored.contains(source) || !source.exists() || has_content(source).is_ok_and(|has| !has);
        let image = match cluster.deployed_image(&copy.project.mount) {
            // Another checkout lacks the data that the copy began with, which is no reason to delete it.
            Some(deployed) if is_empty => deployed.to_owned(),
            _ => {
                let image = sent.pack_copy(source, &ignored)?;
                (copy.ignored, copy.image) = (ignored, Some(image.clone()));
                image
            }
        };
        if let Some(spec) = stack.services.get_mut(service) {
            spec.task.volume_files.insert(target.clone(), VolumeFiles { image, service: service.clone() });
        }
    }
    Ok(())
}

fn git_failure(source: &Path, error: &GitError) -> Error {
    Error::Refused(clean(&format!(
        "cannot tell which files in {} Git ignores, so nothing was copied or changed: {error}",
        source.display()
    )))
}

fn ask_consent(source: &Path, doubt: &str, consent: Consent) -> Result<(), Error> {
    let reason = clean(&format!("{} is mounted writable and needs a copy on a node, but {doubt}", source.display()));
    match consent {
        Consent::Given => return Ok(()),
        Consent::NotNeeded => {
            notice::note(&format!(
                "{reason}: `rctl apply` asks before it copies all of it, unless you pass --send-files"
            ));
            return Ok(());
        }
        Consent::Ask if terminal::is_attended() => {
            let answer = prompt::is_confirmed(&format!("{reason}.\nCopy all of it to a node?"));
            if answer.map_err(|error| Error::io("cannot read the answer", error))? {
                return Ok(());
            }
        }
        Consent::Ask => {}
    }
    Err(Error::Refused(format!(
        "{reason}. Nothing was changed. `rctl apply --send-files` copies all of it to one node; with `x-send: false` on \
         the mount, the container starts without these files"
    )))
}

pub(super) fn report(copied: &[CopiedMount], stack: &StackName, quiet: bool) {
    for volume in copied.iter().map(|copy| &copy.volume).collect_set() {
        let mounts: Vec<&CopiedMount> = copied.iter().filter(|copy| copy.volume == *volume).collect();
        let (root, is_new) = (mounts[0].shown_root(), mounts[0].is_new);
        let services = mounts.iter().map(|copy| copy.project.mount.service.to_string()).collect_set();
        let services = Vec::from_iter(services).join(", ");
        let line = match is_new {
            true => format!("{stack}: {root} is copied to volume {volume} for {services}, and is data from now on"),
            false => format!("{stack}: {root} is in volume {volume} for {services}, and gets this checkout's changes"),
        };
        if !quiet {
            anstream::eprintln!("{}", clean(&line));
        }
        let in_project = |copy: &&CopiedMount| -> Vec<String> {
            let never_sent = Some(copy.project.mount.source.join(".env")).filter(|file| file.exists());
            copy.ignored.iter().chain(&never_sent).map(|path| copy.shown(path)).collect()
        };
        let left = mounts.iter().flat_map(in_project).collect_set();
        if is_new && !left.is_empty() {
            notice::warn(&format!(
                "{stack}: the copy leaves out `.env` and what Git ignores: {}. If a service needs one, mount it by its \
                 own name, or pass `.env` with `env_file`",
                names(left)
            ));
        }
    }
}

fn names(names: BTreeSet<String>) -> String {
    let more = names.len().saturating_sub(MAX_NAMES);
    let listed = Vec::from_iter(names.into_iter().take(MAX_NAMES)).join(", ");
    if more > 0 { format!("{listed} and {more} more") } else { listed }
}

pub(super) async fn check_conflicts(
    copied: &[CopiedMount],
    cluster: &Cluster,
    sent: &SentFiles,
    options: &ConnectOptions,
) -> Result<(), Error> {
    let mut all = Vec::new();
    for copy in copied.iter().filter(|copy| !copy.is_new) {
        let is_changed = |image: &&String| cluster.deployed_image(&copy.project.mount) != Some(image);
        let Some(image) = copy.image.as_ref().filter(is_changed) else { continue };
        let subpath = copy.subpath();
        let file = |(path, fingerprint): &(PathBuf, String)| wire::check_files_request::File {
            path: subpath.iter().chain(path).collect::<PathBuf>().into_os_string().into_vec().into(),
            fingerprint: fingerprint.clone(),
        };
        let (mut volumes, mut conflicts) = (roster_client::volumes(options).await?, Vec::new());
        for files in sent.fingerprints(image).chunks(FILES_PER_CHECK) {
            let request =
                wire::CheckFilesRequest { volume: copy.volume.to_string(), files: files.iter().map(file).collect() };
            match volumes.check_files(request).await {
                Ok(response) => conflicts.extend(response.into_inner().paths),
                // A viewer cannot apply the plan.
                Err(status) if status.code() == Code::PermissionDenied => return Ok(()),
                Err(status) => {
                    return Err(Error::Refused(format!(
                        "{} has changed, but cannot be compared with its copy in volume {}: {}",
                        copy.project.mount.source.display(),
                        copy.volume,
                        status.message()
                    )));
                }
            }
        }
        let inner = |path: &[u8]| Some(Path::new(OsStr::from_bytes(path)).strip_prefix(&subpath).ok()?.to_owned());
        all.extend(conflicts.iter().filter_map(|path| Some((&copy.project.mount, inner(path)?))));
    }
    if all.is_empty() { Ok(()) } else { Err(conflict(&all)) }
}

/// Each path is relative to its mount.
fn conflict(conflicts: &[(&SentMount, PathBuf)]) -> Error {
    let below = |top: &Path, path: &Path| top.iter().chain(path).collect::<PathBuf>().display().to_string();
    let files = conflicts.iter().map(|(mount, path)| below(&mount.source, path)).collect_set();
    let (SentMount { service, source, target, .. }, first) = &conflicts[0];
    let [here, there] = [source, target].map(|top| roster_compose::quoted_word(&below(top, first)));
    Error::Refused(clean(&format!(
        "{} changed both in this checkout and in a container, so nothing was applied: {}. To keep the container's \
         version, run `rctl cp {service}:{there} {here}`. To use yours, run `rctl cp {here} {service}:{there}`. Then \
         apply again",
        counted(files.len(), "file"),
        names(files),
    )))
}
