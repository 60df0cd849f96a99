//! Gets the project's files to the containers that mount them: see [`decision`] for the rules.

pub mod cache;
pub mod cluster;
mod consent;
mod decision;
pub mod fetch;
mod git;
pub mod home_paths;
mod ignored;
pub mod mounts;
pub mod node_files;
pub mod notes;
mod one_shots;
mod report;
pub mod sent_files;
mod unmounted;
mod update;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use roster_client::{
    Client, ConnectOptions,
    apply::{StackSource, request_plan},
};
use roster_compose::{Loaded, ProjectMount, SentMount, has_content};
use roster_ctl_common::{error::Error, git::WorkTree, notice, output::warn_of};
use roster_model::spec::{Mount, sent_files::is_never_sent};
use roster_project_files::{listing::join, merge::difference};

use self::{
    cache::{LeftOut, UploadedImage},
    cluster::Cluster,
    decision::{Candidate, Local, Treatment},
    mounts::StoredMount,
    node_files::NodeFiles,
    sent_files::{SentFiles, exclude_data},
    unmounted::Unmounted,
    update::{Packer, Update},
};
pub use self::{consent::Consent, decision::Policy};

/// What remains to be done after the mounts of a file have been rewritten.
#[derive(Debug, Default)]
pub struct ProjectFiles {
    cluster: Cluster,
    /// `None` if the file mounts no local files.
    nodes: Option<NodeFiles>,
    stored: Vec<StoredMount>,
    /// The mounts that use their own path on a node.
    bound: Vec<ProjectMount>,
    /// See [`mounts::hidden_paths`].
    hidden: BTreeSet<PathBuf>,
    unmounted: Unmounted,
    updates: Vec<Update>,
    /// The positions in `updates` of the ignored sources from which files are added.
    additions: Vec<usize>,
}

impl ProjectFiles {
    /// Rewrites the mounts, and adds those to be sent to `loaded.sent`. This needs all services of the file, because any
    /// of them may write to a directory.
    pub async fn decide(
        loaded: &mut Loaded,
        policy: Policy,
        client: &Client,
        options: &ConnectOptions,
    ) -> Result<Self, Error> {
        let mut excluded = exclude_data(loaded, client, options).await?;
        let mut this = Self { hidden: mounts::hidden_paths(loaded), ..Self::default() };
        if !loaded.project_mounts.is_empty() || !loaded.sent.is_empty() {
            this.nodes = Some(NodeFiles::connect(options).await?);
        }
        if !loaded.project_mounts.is_empty() {
            this.cluster = Cluster::read(loaded, client, options).await?;
            loaded.project_mounts.retain(|project| !this.cluster.has_as_node_path(project));
            if let Some(nodes) = &this.nodes {
                this.unmounted = Unmounted::select(loaded, &mut this.cluster, nodes).await;
            }
        }
        let candidates = Vec::from_iter(loaded.project_mounts.iter().map(|mount| candidate(mount, &loaded.sent)));
        let treatments = decision::decide(&loaded.stack, &candidates, &this.cluster, policy, sent_files::is_sendable);
        for (Candidate { project, .. }, treatment) in candidates.iter().zip(treatments) {
            loaded.sent.retain(|sent| *sent != project.mount);
            if !matches!(treatment, Treatment::Bind { .. }) {
                excluded.retain(|(mount, _)| *mount != project.mount);
            }
            this.rewrite(loaded, project, treatment)?;
        }
        this.exempt_from_snapshots(loaded);
        warn_of(&Vec::from_iter(excluded.into_iter().map(|(_, warning)| warning)));
        one_shots::track_changes(loaded, &this.cluster);
        Ok(this)
    }

    /// Nested mounts share a volume, so it stays covered unless all that can write to it are exempt.
    fn exempt_from_snapshots(&self, loaded: &mut Loaded) {
        for (name, spec) in &mut loaded.stack.volumes {
            let mounts = self.stored.iter().filter(|stored| stored.volume == *name).map(|stored| &stored.project);
            let mut writable = mounts.filter(|project| !project.mount.read_only).peekable();
            spec.no_snapshots |= writable.peek().is_some() && writable.all(|project| project.no_snapshots);
        }
    }

    pub fn nodes_with_checkout(&self) -> impl Iterator<Item = &String> {
        self.cluster.nodes.iter().flat_map(|nodes| &nodes.with_checkout)
    }

    /// Fails if an edit has not arrived. Call this once an apply has stopped the old replicas, which may have written
    /// after [`Self::decide`].
    pub async fn check_late_writes(&self) -> Result<(), Error> {
        let Some(nodes) = &self.nodes else { return Ok(()) };
        self.unmounted.check_again(nodes).await;
        report::require_delivery(&self.updates, nodes).await
    }

    fn rewrite(&mut self, loaded: &mut Loaded, project: &ProjectMount, treatment: Treatment) -> Result<(), Error> {
        let SentMount { service, source, target, .. } = &project.mount;
        let title = format!("{}/{service}", loaded.stack.name);
        let Some(spec) = loaded.stack.services.get_mut(service) else { return Ok(()) };
        let Some(mount) = spec.task.mounts.iter_mut().find(|mount| mount.target() == target) else { return Ok(()) };
        match treatment {
            Treatment::Send => loaded.sent.push(project.mount.clone()),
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
                        "{title}: no node is known to have the files in {}, so {} may be empty; `rctl apply --send-files` \
                         provides them",
                        source.display(),
                        target.display()
                    ));
                }
                self.bound.extend((used == *source).then(|| project.clone()));
                if let Mount::Bind { source, .. } = mount {
                    source.clone_from(&used);
                }
                spec.project_sources.extend(is_tracked.then(|| (used, String::new())));
            }
            Treatment::Store { root, inner } => {
                let stored = StoredMount::new(&loaded.stack.name, project, &root);
                *mount = stored.mount();
                loaded.stack.volumes.insert(stored.volume.clone(), stored.volume_spec());
                for path in &inner {
                    let mut nested = project.clone();
                    (nested.mount.source, nested.mount.target) = (source.join(path), target.join(path));
                    let nested = StoredMount::new(&loaded.stack.name, &nested, &nested.mount.source);
                    spec.task.mounts.push(nested.mount());
                    self.stored.push(nested);
                }
                self.stored.push(StoredMount { mount_points: inner, ..stored });
            }
            Treatment::Refuse => return Err(never_sent(&title, &mounts::shown(project, source), target)),
        }
        Ok(())
    }

    /// Creates the missing sources of new stored directories, as Compose does, because a project's scripts write there.
    /// This must precede packing and building, or the next apply would find a change.
    pub fn create_missing_sources(&self, loaded: &Loaded) {
        for mount in self.stored.iter().filter(|mount| !self.cluster.volumes.contains_key(&mount.volume)) {
            let (source, is_applied) =
                (mount.source(), loaded.stack.services.contains_key(&mount.project.mount.service));
            if !is_applied || source != mount.root || source.symlink_metadata().is_ok() {
                continue;
            }
            // The container gets this mode, so it must not depend on the umask.
            let created =
                fs::create_dir_all(source).and_then(|()| fs::set_permissions(source, Permissions::from_mode(0o755)));
            if let Err(error) = created {
                notice::warn(&format!("cannot create {}, so it exists only on its node: {error}", source.display()));
            }
        }
    }

    /// Packs the sources of the stored directories, for the services that `loaded` still has. Fails at a conflict.
    pub async fn pack(&mut self, loaded: &mut Loaded, sent: &mut SentFiles, consent: Consent) -> Result<(), Error> {
        let Some(nodes) = &self.nodes else { return Ok(()) };
        self.stored.retain(|stored| loaded.stack.services.contains_key(&stored.project.mount.service));
        self.bound.retain(|project| loaded.stack.services.contains_key(&project.mount.service));
        if consent != Consent::NotNeeded {
            self.refuse_blind_mounts()?;
        }
        let mut by_source: BTreeMap<PathBuf, Vec<StoredMount>> = BTreeMap::new();
        for mount in &self.stored {
            by_source.entry(mount.source().to_owned()).or_default().push(mount.clone());
        }
        let writable = mounts::writable_sources(loaded);
        let sources = loaded.project_mounts.iter().map(|project| &project.mount.source);
        let missing = sources.filter(|source| !source.exists()).cloned().collect();
        let mut packer = Packer {
            stack: &mut loaded.stack,
            sent,
            cluster: &self.cluster,
            nodes,
            consent,
            hidden: &self.hidden,
            missing,
        };
        for (source, mut mounts) in by_source {
            // Messages name the first mount's service, in commands that write.
            mounts.sort_by_key(|mount| mount.project.mount.read_only);
            self.updates.push(packer.pack(mounts, writable.contains(&source)).await?);
        }
        report::refuse_conflicts(&self.updates)
    }

    /// A new bind mount would stay one, although its node may turn out not to see the checkout.
    fn refuse_blind_mounts(&self) -> Result<(), Error> {
        let mounts = self.bound.iter().map(|project| &project.mount).filter(|_| self.cluster.are_all_silent);
        let mut new = mounts.filter(|mount| self.cluster.deployed_source(mount) != Some(&mount.source));
        match new.find(|mount| !mount.read_only || has_content(&mount.source).unwrap_or(false)) {
            None => Ok(()),
            Some(SentMount { service, source, .. }) => Err(Error::Refused(format!(
                "no node responds, so it is unknown whether {service} would find the files in {}. Nothing was changed: \
                 apply again once `rctl node ls` shows a Ready node",
                source.display()
            ))),
        }
    }

    /// Asks before a command that the user did not mean as an update changes the files of deployed replicas.
    pub fn confirm_changes(&self) -> Result<(), Error> {
        let question = "The deployed replicas share these files, and would see the changes too. Send them?";
        if self.updates.iter().all(|update| update.actions().is_empty()) || Consent::Ask.is_given(question)? {
            return Ok(());
        }
        Err(Error::Usage("nothing was sent or run: `rctl exec` runs a command with the deployed files".to_owned()))
    }

    /// Decides which ignored sources add files to their directories.
    pub async fn choose_additions(
        &mut self,
        loaded: &mut Loaded,
        sent: &mut SentFiles,
        consent: Consent,
    ) -> Result<(), Error> {
        let Some(nodes) = &self.nodes else { return Ok(()) };
        for (index, update) in self.updates.iter().enumerate().filter(|(_, update)| update.is_ignored()) {
            if ignored::is_wanted(update, &loaded.stack, &self.cluster, nodes, consent).await? {
                update.renew_images(&mut loaded.stack, sent, &self.cluster);
                self.additions.push(index);
            }
        }
        Ok(())
    }

    /// Says what changes in each mount. With `quiet`, only warns.
    pub async fn report(&self, loaded: &Loaded, sent: &SentFiles, quiet: bool) {
        let Some(nodes) = &self.nodes else { return };
        for mount in &loaded.sent {
            if let Some((deployed, listing)) = sent.report(loaded, mount, quiet)
                && let Some(before) = UploadedImage::list_files(&mount.source, deployed, nodes).await
            {
                let source = Path::new(".").join(mount.source.strip_prefix(&loaded.directory).unwrap_or(&mount.source));
                let name = |path: &Path| join(&source, path).display().to_string();
                report::print_actions(&difference(&before, listing), name);
            }
        }
        for update in &self.updates {
            if !quiet {
                report::print_update(update, &loaded.stack, &self.cluster);
                report::mention_deleted(update, nodes).await;
            }
            report::warn_of_update(update, loaded);
        }
        let mut compared = BTreeSet::new();
        for project in self.bound.iter().filter(|project| compared.insert(&project.mount.source)) {
            report::warn_of_other_files(project, &self.cluster, nodes).await;
        }
    }

    pub async fn mention_fetch(&self, loaded: &Loaded) {
        if let Some(nodes) = &self.nodes {
            notes::mention_fetch(&self.stored, &loaded.stack, nodes).await;
        }
    }

    /// Makes the stored directories ready for the apply of `wanted`.
    pub async fn prepare_directories(&self, wanted: &StackSource, client: &mut Client) -> Result<(), Error> {
        let Some(nodes) = &self.nodes else { return Ok(()) };
        if !self.additions.is_empty() {
            let plan = request_plan(client, wanted, false).await?;
            for index in &self.additions {
                ignored::send(&self.updates[*index], &plan, &self.cluster, nodes).await?;
            }
        }
        for update in &self.updates {
            update.prepare_merge(nodes).await?;
            let source = update.mount().source();
            LeftOut::new(source, &update.ignored).mark_reported(source);
        }
        Ok(())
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
    let is_outside = project.relative(source).starts_with("..") && WorkTree::find(source).is_none();
    Candidate {
        project: project.clone(),
        local,
        is_directory: !source.is_file(),
        is_outside,
        is_selected: sent.contains(&project.mount),
    }
}

fn never_sent(service: &str, source: &str, target: &Path) -> Error {
    Error::Refused(format!(
        "{service}: no node has {source}, and `.env` and `.git` are never sent, because they often hold credentials. \
         Replace the mount with {}. Or write `x-send: false` on the mount",
        report::secret_advice(source, target),
    ))
}
