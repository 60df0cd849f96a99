//! Gets the project's files to the containers that mount them: see [`decision`] for the rules.

mod cluster;
mod copies;
mod decision;
mod git;
mod one_shots;

use std::{io, path::Path};

use roster_client::{Client, ConnectOptions};
use roster_compose::{Loaded, ProjectMount, SentMount, has_content, is_never_sent};
use roster_model::spec::Mount;

use self::{
    cluster::Cluster,
    copies::CopiedMount,
    decision::{Candidate, Local, Treatment},
};
use super::{
    distribution::warn_of,
    sent_files::{self, SentFiles, exclude_data},
};
use crate::{error::Error, render::notice};

/// Whether rctl may copy a writable directory of which Git cannot tell what is source code and what is local data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consent {
    Given,
    /// A terminal is asked, and a script is refused.
    Ask,
    /// Nothing is copied yet, as in a plan.
    NotNeeded,
}

/// What remains to be done after the mounts of a file have been rewritten.
#[derive(Debug, Default)]
pub(super) struct ProjectFiles {
    cluster: Cluster,
    copied: Vec<CopiedMount>,
}

impl ProjectFiles {
    /// Rewrites the mounts, and adds those to be sent to `loaded.sent`. This needs all services of the file, because any
    /// of them may write to a directory. `is_sent_by_option`: `--send-files` was given.
    pub(super) async fn decide(
        loaded: &mut Loaded,
        is_sent_by_option: bool,
        client: &Client,
        options: &ConnectOptions,
    ) -> Result<Self, Error> {
        let mut excluded = exclude_data(loaded, client, options).await?;
        let mut this = Self::default();
        if !loaded.project_mounts.is_empty() {
            this.cluster = Cluster::read(loaded, client, options).await?;
        }
        let candidates = loaded.project_mounts.iter().map(|mount| candidate(mount, &loaded.sent));
        let candidates: Vec<Candidate> = candidates.collect();
        let treatments = decision::decide(&loaded.stack, &candidates, &this.cluster, is_sent_by_option);
        for (Candidate { project, .. }, treatment) in candidates.iter().zip(treatments) {
            loaded.sent.retain(|sent| *sent != project.mount);
            if !matches!(treatment, Treatment::Bind { .. }) {
                excluded.retain(|(mount, _)| *mount != project.mount);
            }
            this.rewrite(loaded, project, treatment)?;
        }
        warn_of(&Vec::from_iter(excluded.into_iter().map(|(_, warning)| warning)));
        one_shots::track_changes(loaded, &this.cluster);
        Ok(this)
    }

    fn rewrite(&mut self, loaded: &mut Loaded, project: &ProjectMount, treatment: Treatment) -> Result<(), Error> {
        let SentMount { service, source, target, .. } = &project.mount;
        let title = format!("{}/{service}", loaded.stack.name);
        let Some(spec) = loaded.stack.services.get_mut(service) else { return Ok(()) };
        let Some(mount) = spec.task.mounts.iter_mut().find(|mount| mount.target() == target) else { return Ok(()) };
        match treatment {
            Treatment::Send => loaded.sent.push(project.mount.clone()),
            Treatment::SendUnlessUnfit if sent_files::is_sendable(source) => loaded.sent.push(project.mount.clone()),
            Treatment::SendUnlessUnfit => _ = spec.project_sources.insert(source.clone(), String::new()),
            Treatment::KeepSent(deployed) => {
                notice::warn(&format!(
                    "{title}: {} does not exist, so it keeps the files sent earlier",
                    source.display()
                ));
                *mount = deployed;
            }
            Treatment::Bind { source: used, is_tracked, lacks_files } => {
                if used != *source {
                    notice::note(&format!(
                        "{title}: {} keeps its data in {}, where it was deployed from, and not in this checkout",
                        target.display(),
                        used.display()
                    ));
                } else if lacks_files {
                    notice::warn(&format!(
                        "{title}: no node is known to have the files in {}, so {} is empty; `rctl apply --send-files` \
                         provides them",
                        source.display(),
                        target.display()
                    ));
                }
                if let Mount::Bind { source, .. } = mount {
                    source.clone_from(&used);
                }
                spec.project_sources.extend(is_tracked.then(|| (used, String::new())));
            }
            Treatment::Copy { root } => {
                let copied = CopiedMount::new(&loaded.stack.name, project.clone(), root, &self.cluster);
                *mount = copied.mount();
                loaded.stack.volumes.insert(copied.volume.clone(), copied.volume_spec());
                self.copied.push(copied);
            }
            Treatment::Refuse => return Err(never_sent(&title, source, target)),
        }
        Ok(())
    }

    /// Packs the files of the copies for the services that `loaded` still has.
    pub(super) fn pack(&mut self, loaded: &mut Loaded, sent: &mut SentFiles, consent: Consent) -> Result<(), Error> {
        self.copied.retain(|copied| loaded.stack.services.contains_key(&copied.project.mount.service));
        copies::pack(&mut self.copied, &mut loaded.stack, &self.cluster, sent, consent)
    }

    /// Says what becomes of each copy. With `quiet`, only warns.
    pub(super) fn report(&self, loaded: &Loaded, quiet: bool) {
        copies::report(&self.copied, &loaded.stack.name, quiet);
    }

    /// Fails if the checkout and a container have both changed a file.
    pub(super) async fn check_conflicts(&self, sent: &SentFiles, options: &ConnectOptions) -> Result<(), Error> {
        copies::check_conflicts(&self.copied, &self.cluster, sent, options).await
    }
}

fn candidate(project: &ProjectMount, sent: &[SentMount]) -> Candidate {
    let source = &project.mount.source;
    let local = match has_content(source) {
        Ok(true) if source.file_name().is_some_and(is_never_sent) => Local::NeverSent,
        Ok(true) => Local::Content,
        Ok(false) => Local::Empty,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Local::Missing,
        // Such as a database's directory. If it has to be sent, that reports the error.
        Err(_) => Local::Content,
    };
    Candidate { project: project.clone(), local, is_selected: sent.contains(&project.mount) }
}

fn never_sent(service: &str, source: &Path, target: &Path) -> Error {
    Error::Refused(format!(
        "{service}: no node has {source}, and `.env` and `.git` are never sent, because they often hold credentials. \
         Replace the mount with `secrets: [{{source: env, target: {}}}]`, and declare `secrets: {{env: {{file: \
         {source}}}}}` at the top level. Or write `x-send: false` on the mount",
        target.display(),
        source = source.display(),
    ))
}
