//! Reads a Compose file, and builds, sends and resolves what all or some of its services need.
//!
//! The *selected* services are those that the command applies. If it names none, the selection is empty, which means
//! the whole file. For example, `rctl apply web` selects `web` and its `pre_start` steps. If `web` depends on `db`,
//! that is selected too, but only if it is stopped or not deployed. The other services are not changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use roster_client::{
    Client, ConnectOptions,
    apply::StackSource,
    images::{self, Purpose},
    owners,
};
use roster_compose::{Loaded, Options, build_spec::BuildSpec, outline::outline};
use roster_ctl_common::{error::Error, notice, project, service_list};
use roster_ctl_project_files::{
    Consent, Policy, ProjectFiles, cache::AppliedStacks, home_paths, sent_files::SentFiles,
};
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, ServiceName},
    report::ServiceView,
    spec::{Mode, ServiceSpec},
};

use crate::{
    cli::{PullPolicy, SpecFile},
    images::{downloads, registry::find_login},
    project::{
        missing_secrets,
        ownership::renames,
        service_builds::{Choices, build_services, share_builds},
    },
};

pub(crate) struct Sources {
    /// After [`Self::prepare`], it has only the selected services.
    pub(crate) loaded: Loaded,
    /// Empty if the whole file is applied.
    selected: BTreeSet<ServiceName>,
    /// The file's other services. They are sent too, so that the controller can check the references between services.
    unselected: BTreeMap<ServiceName, ServiceSpec>,
    /// `--send-files`
    send_files: bool,
    /// `--prune`
    prune: bool,
    /// `--scale`
    pub(crate) scaled: BTreeMap<ServiceName, u32>,
    /// Ask before a stored directory changes.
    pub(crate) confirms_changes: bool,
    /// After [`Self::prepare`]: the variable names to store with the apply, if the file has variables.
    pub(crate) variables: Option<BTreeSet<String>>,
}

impl Sources {
    pub(crate) fn from_arguments(args: &SpecFile) -> Result<Self, Error> {
        let options = Options { send_files: args.send_files, ..args.files.options() };
        let (mut files, mut services) = (args.files.named.clone(), args.services.clone());
        if let Some(first) = &args.files.file {
            let name = first.to_string_lossy();
            match !files.is_empty() || !options.files.is_empty() || is_service(first, &options)? {
                true => services.push(name.into_owned()),
                false => files.push(first.clone()),
            }
        }
        let mut sources = Self { prune: args.prune, ..Self::load(&files, options, &services)? };
        if args.no_build {
            sources.loaded.builds.clear();
        }
        for (name, replicas) in &args.scale {
            let name = find_service(&sources.loaded, name)?;
            override_replicas(&mut sources.loaded, &name, *replicas)?;
            sources.scaled.insert(name, *replicas);
        }
        if let Some(policy) = args.pull {
            override_pull_policies(&mut sources.loaded, policy);
        }
        Ok(sources)
    }

    pub(crate) fn load(files: &[PathBuf], options: Options, services: &[String]) -> Result<Self, Error> {
        let send_files = options.send_files;
        let loaded = project::load(files, options, services)?;
        roster_ctl_common::output::warn(&loaded.warnings);
        let named = services.iter().map(|name| find_service(&loaded, name)).collect::<Result<_, _>>()?;
        let selected = reachable(&named, |name| steps(&loaded, name));
        Ok(Self {
            loaded,
            selected,
            unselected: BTreeMap::new(),
            send_files,
            prune: false,
            scaled: BTreeMap::new(),
            confirms_changes: false,
            variables: None,
        })
    }

    /// Checks the selected services, packs their files, builds their images, and pins their specs to both. For a plan,
    /// built images get no name and no files are uploaded.
    pub(crate) async fn prepare(
        &mut self,
        purpose: Purpose,
        quiet: bool,
        client: &mut Client,
        options: &ConnectOptions,
    ) -> Result<ProjectFiles, Error> {
        renames::check(&self.loaded, client, options).await?;
        let policy = Policy { send_files: self.send_files, ..Policy::default() };
        let mut project = ProjectFiles::decide(&mut self.loaded, policy, client, options).await?;
        share_builds(&mut self.loaded, client).await?;
        if !self.selected.is_empty() {
            let deployed = service_list::listed(client, false).await?;
            self.refuse_partial_prune(&deployed)?;
            self.add_dependencies(&deployed);
            self.drop_unselected();
        }
        let loaded = &mut self.loaded;
        if !loaded.changed_commands.is_empty() {
            warn_of_changed_commands(loaded, &service_list::listed(client, false).await?);
        }
        if !loaded.variables.is_empty() {
            let had_value = owners::variables_with_value(client, loaded.stack.name.as_str()).await?;
            self.variables = Some(loaded.variables.check(&loaded.stack, &had_value)?);
        }
        missing_secrets::check(loaded, options).await?;
        home_paths::require_on_a_node(loaded, client, options).await?;
        if purpose == Purpose::Apply {
            AppliedStacks::record(&loaded.directory, &loaded.stack.name, loaded.is_named_after_directory);
            project.create_missing_sources(loaded);
        }
        let mut sent = SentFiles::for_update(loaded, client).await?;
        sent.pack(loaded)?;
        let consent = match purpose {
            _ if self.send_files => Consent::Given,
            Purpose::Plan => Consent::NotNeeded,
            Purpose::Apply => Consent::Ask,
        };
        project.pack(loaded, &mut sent, consent).await?;
        project.report(loaded, &sent, quiet).await;
        if purpose == Purpose::Plan {
            project.mention_fetch(loaded).await;
        }
        if self.confirms_changes {
            project.confirm_changes()?;
        }
        project.choose_additions(loaded, &mut sent, consent).await?;
        let choices = Choices { unnamed: purpose == Purpose::Plan, hides_cached: true, ..Choices::default() };
        let built = build_services(&mut loaded.stack, &loaded.builds, &choices, quiet, options).await;
        built.inspect_err(|_| mention_no_build(loaded))?;
        let shown = if quiet {
            Vec::new()
        } else {
            loaded.stack.services.values().map(|service| service.task.image.clone()).collect()
        };
        downloads::during(client, &shown, images::pin_file(client, loaded, purpose, find_login, notice::print))
            .await??;
        if purpose == Purpose::Apply {
            sent.upload(options).await?;
            project.prepare_directories(&self.wanted(), client).await?;
        }
        Ok(project)
    }

    /// Empty if the whole file is applied.
    pub(crate) fn selected(&self) -> &BTreeSet<ServiceName> {
        &self.selected
    }

    /// Omits a prepared service from the apply. If `loaded` then has no services, nothing must be applied.
    pub(crate) fn deselect(&mut self, service: &ServiceName) {
        self.unselected.extend(self.loaded.stack.services.remove_entry(service));
        self.selected = self.loaded.stack.services.keys().cloned().collect_set();
    }

    pub(crate) fn is_selected(&self, service: &ServiceName) -> bool {
        self.selected.is_empty() || self.selected.contains(service)
    }

    /// Whether the apply removes the services that are not in the file.
    pub(crate) fn prunes(&self) -> bool {
        self.prune && self.selected.is_empty()
    }

    /// Refuses `--prune` with named services if there is something to prune, which only an apply of the whole file can
    /// do. Otherwise the option is accepted, because scripts often pass it with every command.
    fn refuse_partial_prune(&self, deployed: &[ServiceView]) -> Result<(), Error> {
        let stack = &self.loaded.stack;
        let is_in_file = |name| stack.services.contains_key(name) || stack.disabled_services.contains(name);
        let mut own = deployed.iter().filter(|view| view.id.stack == stack.name && view.one_off.is_none());
        match own.find(|view| !is_in_file(&view.id.name)) {
            Some(ServiceView { id, .. }) if self.prune => Err(Error::Usage(format!(
                "{id} is not in the file, but --prune needs the whole file: name no service, or run `rctl rm {id}`"
            ))),
            _ => Ok(()),
        }
    }

    /// Selects the dependencies that are not deployed, or are stopped.
    fn add_dependencies(&mut self, deployed: &[ServiceView]) {
        let stack = &self.loaded.stack;
        let is_missing = |name: &&ServiceName| {
            stack.services.contains_key(*name)
                && !deployed.iter().any(|view| {
                    view.id.stack == stack.name && view.id.name == **name && !view.stopped && !view.removing
                })
        };
        self.selected = reachable(&self.selected, |name| {
            let service = &stack.services[name];
            service
                .depends_on
                .keys()
                .chain(service.task.shares_with())
                .filter(is_missing)
                .cloned()
                .chain(steps(&self.loaded, name))
                .collect()
        });
    }

    /// Moves the other services from `loaded` to `unselected`. The build of such a service stays if the build of a
    /// selected service depends on it.
    pub(crate) fn drop_unselected(&mut self) {
        let Self { loaded, selected, unselected, .. } = self;
        if selected.is_empty() {
            return;
        }
        let built = reachable(selected, |name| {
            loaded.builds.get(name).into_iter().flat_map(BuildSpec::dependencies).cloned().collect()
        });
        loaded.builds.retain(|name, _| built.contains(name));
        loaded.sent.retain(|mount| selected.contains(&mount.service));
        (loaded.stack.services, *unselected) =
            std::mem::take(&mut loaded.stack.services).into_iter().partition(|(name, _)| selected.contains(name));
    }

    /// The stack to send to the controller: all services of the file, and which of them to apply.
    pub(crate) fn wanted(&self) -> StackSource {
        let mut stack = self.loaded.stack.clone();
        stack.services.extend(self.unselected.clone());
        match self.selected.is_empty() {
            true => StackSource::File(stack.into()),
            false => StackSource::Services(stack.into(), self.selected.iter().map(ToString::to_string).collect()),
        }
    }
}

/// Whether the first argument is a service of the project, instead of a Compose file.
fn is_service(argument: &Path, options: &Options) -> Result<bool, Error> {
    let name = argument.to_string_lossy();
    if argument.exists() && !argument.is_dir() || name == "-" {
        return Ok(false);
    }
    if ServiceName::new(&*name).is_ok() {
        return Ok(outline(&[], options)?.is_some());
    }
    // An argument such as `compose.prod.yml` is probably a misspelled file. An error in the project's own file is
    // ignored here, so that the user is told of the missing file instead.
    Ok(outline(&[], options).is_ok_and(|project| project.is_some_and(|project| project.has_service(&name))))
}

/// `name` is the file's spelling, or Roster's.
fn find_service(loaded: &Loaded, name: &str) -> Result<ServiceName, Error> {
    let normalized = loaded.renamed.get(name).map_or(name, String::as_str);
    let known = || loaded.stack.services.keys();
    known().find(|known| known.as_str() == normalized).cloned().ok_or_else(|| {
        let known = Vec::from_iter(known().map(ServiceName::as_str)).join(", ");
        Error::NotFound(format!("the Compose file has no service {name:?}, only {known}; name each file with -f"))
    })
}

/// Suggests `--no-build` after a failed build, if a built service has an image name of its own. A project that
/// publishes its images often expects them to be pulled, and its build may need further preparation.
fn mention_no_build(loaded: &Loaded) {
    // The default name of a built image has neither a registry nor a tag.
    let has_own_name = |name| {
        loaded
            .stack
            .services
            .get(name)
            .is_some_and(|spec| spec.task.image.split('@').take(1).any(|image| image.contains(['/', ':'])))
    };
    if loaded.builds.keys().any(has_own_name) {
        notice::note("`rctl up --no-build` uses the services' existing images instead of building them");
    }
}

fn override_replicas(loaded: &mut Loaded, name: &ServiceName, count: u32) -> Result<(), Error> {
    match loaded.stack.services.get_mut(name) {
        Some(ServiceSpec { mode: Mode::Replicated { replicas }, autoscale: None, .. }) => *replicas = count,
        _ => {
            return Err(Error::Usage(format!(
                "--scale: {name} is global or has `x-autoscale`; change that in the file"
            )));
        }
    }
    Ok(())
}

fn warn_of_changed_commands(loaded: &Loaded, deployed: &[ServiceView]) {
    for changed in loaded.changed_commands.iter().filter(|changed| loaded.stack.services.contains_key(&changed.service))
    {
        let id = ServiceId::new(loaded.stack.name.clone(), changed.service.clone());
        if deployed.iter().any(|view| view.id == id && changed.is_in(&view.spec.task)) {
            notice::warn(&format!(
                "the `{}` of {id} changes its meaning: its backslashes and `$(...)` are now read as in Docker Compose. \
                 `rctl plan --show-secrets` shows both forms; to keep the deployed one, write it as a list",
                changed.key
            ));
        }
    }
}

/// The service's steps of `pre_start`, which are applied with it.
fn steps(loaded: &Loaded, service: &ServiceName) -> Vec<ServiceName> {
    let steps = loaded.stack.services.iter().filter(|(_, spec)| spec.step_of() == Some(service.as_str()));
    steps.map(|(name, _)| name.clone()).collect()
}

fn override_pull_policies(loaded: &mut Loaded, policy: PullPolicy) {
    let all = loaded.stack.services.keys().cloned().collect_set();
    loaded.never_pulled.clear();
    (loaded.always_pulled, loaded.settled) = match policy {
        PullPolicy::Always => (all, BTreeSet::new()),
        PullPolicy::Missing => (BTreeSet::new(), all),
    };
}

/// The services of `start`, and all that repeated calls of `next` lead to.
fn reachable(start: &BTreeSet<ServiceName>, next: impl Fn(&ServiceName) -> Vec<ServiceName>) -> BTreeSet<ServiceName> {
    let (mut found, mut open) = (start.clone(), Vec::from_iter(start.clone()));
    while let Some(name) = open.pop() {
        open.extend(next(&name).into_iter().filter(|name| found.insert(name.clone())));
    }
    found
}
