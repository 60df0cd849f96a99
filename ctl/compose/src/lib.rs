//! Reads a [Compose](https://github.com/compose-spec/compose-spec) file into a `StackSpec`; [`load`] is the entry
//! point. [`reader`] lets other YAML formats use the same parser and error reporting.
//!
//! Pipeline: text (`files`) -> trees with spans (`yaml`) -> one merged, interpolated tree (`resolve`) -> fields, each
//! read by the module for its topic, with every key checked against the specification's lists (`keys`).
//!
//! Guarantees: no key but `version` is silently ignored (a key is read, ignored with a warning, "not supported yet", or
//! unknown; only other tools' `x-` fields are unchecked, and those of a service are preserved). All errors are reported
//! in one pass as [`Problems`], each with its location and a hint. The result is within the limits defined here. Time
//! and memory are bounded on hostile input. The only I/O is reading files: the Compose files and those that they name,
//! such as includes, env files, Dockerfiles and secrets, and `.env`, and checking the sources of mounts that are to be sent.
//!
//! Deliberately absent: checks that images, users or host paths exist, which only the nodes can do.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    path::{Path, PathBuf},
    rc::Rc,
};

use roster_model::{
    collect::CollectBTree,
    id::{ServiceName, StackName},
    spec::{FileId, StackSpec, sharing},
};

use crate::{
    build_spec::BuildSpec,
    context::{Context, looks_like_service},
    ignored_keys::PullPolicy,
    problem::{Diagnostics, Source, quoted},
    profiles::LeftOut,
    resolve::Resolver,
    sources::{Sources, Variables},
    yaml::{Entry, Node},
};

mod autoscale;
mod build;
mod build_bases;
pub mod build_spec;
mod changed_commands;
mod context;
mod depends;
mod deploy;
mod docker_api;
mod env_file;
mod environment;
mod expand;
mod extension_values;
mod files;
mod gpus;
mod health;
mod hooks;
mod http;
mod ignored_keys;
mod interpolate;
mod json;
mod kernel;
mod keys;
mod limits;
mod locate;
mod logging;
mod merge;
mod metrics;
mod mounts;
mod names;
mod networks;
pub mod outline;
mod placement;
mod ports;
pub mod pre_start;
mod print;
mod problem;
mod profiles;
mod project;
pub mod reader;
mod resolve;
mod rights;
mod schedule;
mod secrets;
mod selection;
mod send;
mod service;
mod shell_words;
mod snapshots;
mod sources;
mod typos;
mod units;
mod variables;
mod volumes;
mod words;
mod yaml;

#[cfg(test)]
mod tests;

pub use changed_commands::ChangedCommand;
pub use locate::is_here;
pub use networks::host_address;
pub use problem::{Excerpt, Location, Problem, Problems, Severity};
pub use send::{ProjectMount, SentMount, has_content};
pub use variables::ServiceVariables;

/// Maximum replicas per service. The store and the planner have been benchmarked up to this number.
pub const MAX_REPLICAS: u32 = 10_000;

/// The size of the largest stack that a controller accepts.
pub const MAX_STACK_BYTES: usize = 4 << 20;

/// Inputs to loading other than the files' text.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// `-f` before the command. These files precede those that the command names.
    pub files: Vec<PathBuf>,
    /// `--project-directory`: the base of relative paths, instead of the first file's directory.
    pub project_directory: Option<PathBuf>,
    /// The services that the command is for; empty: all. Services that these do not need lack their env files.
    pub services: Vec<String>,
    /// Active profiles; `*` selects all. If empty, `COMPOSE_PROFILES` applies.
    pub profiles: Vec<String>,
    /// `-p`. As in Docker, it overrides `COMPOSE_PROJECT_NAME`, which overrides the file's `name`.
    pub project_name: Option<String>,
    /// The process environment.
    pub environment: BTreeMap<String, String>,
    /// `--env-file` or `COMPOSE_ENV_FILES`: files read instead of the `.env` next to the Compose file. They must exist.
    pub env_files: Vec<PathBuf>,
    /// `--send-files`: the same as `x-send: true` at the top of the file.
    pub send_files: bool,
    /// Whether Git ignores a path. A secret's file may then be missing: see [`Loaded::missing_secrets`].
    pub is_ignored: Option<fn(&Path) -> bool>,
}

impl Options {
    /// This process's environment, without the variables that are not UTF-8. As in Compose, it has `PWD` even if no
    /// shell has set that.
    pub fn process_environment() -> BTreeMap<String, String> {
        let text = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
        let working_directory = std::env::current_dir().map(|path| ("PWD".into(), path.into()));
        working_directory.into_iter().chain(std::env::vars_os()).filter_map(text).collect_map()
    }
}

/// The build definition of each service that has one.
pub type Builds = BTreeMap<ServiceName, BuildSpec>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    pub stack: StackSpec,
    /// The services whose images must be built first.
    pub builds: Builds,
    /// Services that keep their current image, if they have one, instead of updating to a newer one
    /// (`pull_policy: missing`).
    pub settled: BTreeSet<ServiceName>,
    /// The services with `pull_policy: always`.
    pub always_pulled: BTreeSet<ServiceName>,
    /// The services with `pull_policy: never`. They are in `settled` too.
    pub never_pulled: BTreeSet<ServiceName>,
    /// The services with a periodic `pull_policy`, such as `daily`.
    pub refreshed: BTreeSet<ServiceName>,
    /// The services with `platform`. Unlike a constraint on the architecture, that allows emulation.
    pub with_platform: BTreeSet<ServiceName>,
    /// The bind mounts whose files must be sent first. They are still bind mounts in `stack`.
    pub sent: Vec<SentMount>,
    /// The bind mounts for which rctl decides how their files get to the nodes. Some may be in `sent` too.
    pub project_mounts: Vec<ProjectMount>,
    /// The other bind mounts of paths in the user's home directory that have neither `x-send` nor `x-pin`.
    pub home_mounts: Vec<SentMount>,
    /// The secrets whose Git-ignored files are missing, with those paths. They are external in `stack`.
    pub missing_secrets: BTreeMap<FileId, PathBuf>,
    /// The variables that the services use. [`ServiceVariables::check`] must precede a deployment.
    pub variables: ServiceVariables,
    /// The services' names, by those spellings in the file that differ.
    pub renamed: BTreeMap<String, String>,
    pub changed_commands: Vec<ChangedCommand>,
    /// The project directory: the base of relative paths.
    pub directory: PathBuf,
    /// Neither an option, a variable nor the file names the stack.
    pub is_named_after_directory: bool,
    pub warnings: Vec<Problem>,
}

impl Loaded {
    /// The name of the image that is built for a service without `image`.
    pub fn default_image(&self, service: &ServiceName) -> String {
        default_image(&self.stack.name, service)
    }
}

/// As in Compose.
fn default_image(stack: &StackName, service: &ServiceName) -> String {
    format!("{stack}-{service}")
}

/// All Compose files of a project, merged into one.
#[derive(Clone, Debug, PartialEq)]
pub struct Resolved {
    /// An equivalent Compose file that does not depend on where it is read.
    pub document: serde_json::Value,
    pub stack: StackSpec,
    pub warnings: Vec<Problem>,
}

/// Like [`load`], but also returns the merged file.
///
/// # Errors
/// The same errors as [`load`].
pub fn resolve(files: &[impl AsRef<Path>], options: &Options) -> Result<Resolved, Problems> {
    let mut diagnostics = Diagnostics::default();
    let read = given(files, options, &mut diagnostics)
        .and_then(|given| model(given, options, &mut diagnostics))
        .and_then(|model| Some((stack(&model, options, &mut diagnostics)?, model)));
    let (((stack, images), model), warnings) = diagnostics.finish(read)?;
    // All problems have been reported already, so discard these diagnostics.
    let mut context = Context { source: &model.sources, diagnostics: &mut Diagnostics::default() };
    let document = print::document(&mut context, &stack, &model.root, &images.sent);
    Ok(Resolved { document, stack, warnings })
}

/// Loads one or more Compose files, each merged over the previous ones. If none is given, searches for the default
/// files. `-` reads standard input. Relative paths in all files are relative to the first file's directory.
///
/// # Errors
/// All errors in the files and in those they refer to, along with the warnings.
pub fn load(files: &[impl AsRef<Path>], options: &Options) -> Result<Loaded, Problems> {
    let mut diagnostics = Diagnostics::default();
    let read = given(files, options, &mut diagnostics).and_then(|given| read(given, options, &mut diagnostics));
    let (loaded, warnings) = diagnostics.finish(read)?;
    Ok(Loaded { warnings, ..loaded })
}

/// Like [`load`], with `text` merged over the files as one more. Errors call it `name`.
///
/// # Errors
/// The same errors as [`load`].
pub fn load_with_override(files: &[PathBuf], name: &str, text: &str, options: &Options) -> Result<Loaded, Problems> {
    let mut diagnostics = Diagnostics::default();
    let read = given(files, options, &mut diagnostics).and_then(|mut given| {
        given.files.push((Source::new(name, text), None));
        read(given, options, &mut diagnostics)
    });
    let (loaded, warnings) = diagnostics.finish(read)?;
    Ok(Loaded { warnings, ..loaded })
}

/// Loads a Compose file that a program has generated. Paths are relative to `directory`, whose `.env` is not read.
///
/// # Errors
/// The same errors as [`load`].
pub fn load_text(stack: &StackName, text: &str, directory: PathBuf) -> Result<(StackSpec, Vec<Problem>), Problems> {
    let mut diagnostics = Diagnostics::default();
    let options = Options {
        project_name: Some(stack.to_string()),
        env_files: vec!["/dev/null".into()],
        environment: Options::process_environment(),
        ..Options::default()
    };
    let given = Given { files: vec![(Source::new(stack.as_str(), text), None)], directory, variables: BTreeMap::new() };
    let read = read(given, &options, &mut diagnostics);
    diagnostics.finish(read).map(|(loaded, warnings)| (loaded.stack, warnings))
}

/// Loads a Compose file as if it had been read from standard input.
///
/// # Errors
/// The same errors as [`load`].
pub fn load_input(name: &str, text: String, directory: PathBuf, options: &Options) -> Result<Loaded, Problems> {
    let mut diagnostics = Diagnostics::default();
    let read = files::source(name.to_owned(), Ok(text.into_bytes()), &mut diagnostics).and_then(|source| {
        let given = Given { files: vec![(source, None)], directory, variables: BTreeMap::new() };
        read(given, options, &mut diagnostics)
    });
    let (loaded, warnings) = diagnostics.finish(read)?;
    Ok(Loaded { warnings, ..loaded })
}

/// Splits a command line into a program and its arguments, by shell quoting rules.
pub fn command_words(text: &str) -> Result<Vec<String>, String> {
    match shell_words::split(text, shell_words::Dialect::Posix) {
        Ok(words) => Ok(words.words),
        Err(shell_words::Unfinished::Quote(quote)) => Err(format!("{text:?}: the {quote} is never closed")),
        Err(shell_words::Unfinished::Escape) => Err(format!("{text:?}: nothing follows the last \\")),
    }
}

/// Shell-quotes one word of a command that is shown to the user.
pub fn quoted_word(word: &str) -> String {
    shell_words::quote(word)
}

/// Parses any YAML into plain data, reporting errors in the same format as for a Compose file.
pub fn document(name: &str, text: &str) -> Result<serde_json::Value, Problems> {
    let mut diagnostics = Diagnostics::default();
    let source = files::source(name.to_owned(), Ok(text.into()), &mut diagnostics);
    let root = source.and_then(|source| yaml::parse(&source, yaml::EMPTY_HELP, &mut diagnostics));
    let (root, _) = diagnostics.finish(root)?;
    Ok(json::value(&root))
}

/// The input files, not yet parsed.
struct Given {
    /// Each file with its path, if it has one.
    files: Vec<(Source, Option<PathBuf>)>,
    /// The absolute project directory: the base of relative paths in all files.
    directory: PathBuf,
    /// Variables from the `.env` in the working directory, which may have selected the files.
    variables: BTreeMap<String, String>,
}

fn given(files: &[impl AsRef<Path>], options: &Options, diagnostics: &mut Diagnostics) -> Option<Given> {
    let mut paths: Vec<PathBuf> =
        options.files.iter().cloned().chain(files.iter().map(|file| file.as_ref().to_owned())).collect();
    let start = options.project_directory.as_deref().unwrap_or(Path::new(""));
    let mut file = BTreeMap::new();
    if paths.is_empty() {
        let process = options.environment.clone();
        file = environment::project(start, options, &process, diagnostics);
        let variables = Variables { process, file };
        paths = locate::files(start, &variables, diagnostics)?;
        file = variables.file;
    }
    let is_stdin = |path: &Path| path == Path::new("-");
    let first = paths.iter().find(|path| !is_stdin(path)).and_then(|path| path.parent()).unwrap_or(Path::new(""));
    let directory =
        match std::path::absolute(Path::new(".").join(options.project_directory.as_deref().unwrap_or(first))) {
            Ok(directory) => path_clean::clean(directory),
            Err(error) => {
                diagnostics
                    .general(format!("cannot determine the directory of the Compose file: {error}"))
                    .help("change to a directory that exists");
                return None;
            }
        };
    let sources: Vec<Option<_>> = paths
        .iter()
        .map(|path| match is_stdin(path) {
            true => Some((files::standard_input(diagnostics)?, None)),
            false => {
                let absolute = std::path::absolute(path).ok().map(path_clean::clean);
                Some((files::spec(path, diagnostics)?, absolute))
            }
        })
        .collect();
    Some(Given { files: sources.into_iter().collect::<Option<_>>()?, directory, variables: file })
}

/// All files merged into one tree, whose keys have not been validated yet.
struct Model {
    name: Option<StackName>,
    is_named_after_directory: bool,
    root: Node,
    left_out: LeftOut,
    renamed: BTreeMap<String, String>,
    sources: Sources,
    directory: PathBuf,
}

/// How the services obtain their images. This is not part of the stack spec.
#[derive(Default)]
struct Images {
    builds: Builds,
    settled: BTreeSet<ServiceName>,
    always_pulled: BTreeSet<ServiceName>,
    never_pulled: BTreeSet<ServiceName>,
    refreshed: BTreeSet<ServiceName>,
    with_platform: BTreeSet<ServiceName>,
    sent: Vec<SentMount>,
    project_mounts: Vec<ProjectMount>,
    home_mounts: Vec<SentMount>,
    missing_secrets: BTreeMap<FileId, PathBuf>,
}

impl Images {
    /// Gives a `pre_start` step the policies and the project's files of its service. It needs no build: whatever names
    /// the image of a built service gets that build.
    fn inherit(&mut self, service: &ServiceName, step: &ServiceName) {
        for services in [
            &mut self.settled,
            &mut self.always_pulled,
            &mut self.never_pulled,
            &mut self.refreshed,
            &mut self.with_platform,
        ] {
            if services.contains(service) {
                services.insert(step.clone());
            }
        }
        for mut sent in Vec::from_iter(self.sent.iter().filter(|sent| sent.service == *service).cloned()) {
            sent.service = step.clone();
            self.sent.push(sent);
        }
        let mounts = self.project_mounts.iter().filter(|project| project.mount.service == *service);
        for mut project in Vec::from_iter(mounts.cloned()) {
            project.mount.service = step.clone();
            self.project_mounts.push(project);
        }
    }
}

/// The warnings remain in `diagnostics`.
fn read(given: Given, options: &Options, diagnostics: &mut Diagnostics) -> Option<Loaded> {
    let directory = given.directory.clone();
    let model = model(given, options, diagnostics)?;
    let (stack, images) = stack(&model, options, diagnostics)?;
    let Images {
        builds,
        settled,
        always_pulled,
        never_pulled,
        refreshed,
        with_platform,
        sent,
        project_mounts,
        home_mounts,
        missing_secrets,
    } = images;
    Some(Loaded {
        variables: ServiceVariables::collect(&model.root, &model.sources, &diagnostics.variables),
        changed_commands: changed_commands::find(&model.root),
        renamed: model.renamed,
        stack,
        builds,
        settled,
        always_pulled,
        never_pulled,
        refreshed,
        with_platform,
        sent,
        project_mounts,
        home_mounts,
        missing_secrets,
        directory,
        is_named_after_directory: model.is_named_after_directory,
        warnings: Vec::new(),
    })
}

fn stack(model: &Model, options: &Options, diagnostics: &mut Diagnostics) -> Option<(StackSpec, Images)> {
    let mut context = Context { source: &model.sources, diagnostics };
    let (mut http_spans, mut steps) = (BTreeMap::new(), BTreeMap::new());
    let (mut services, mut images) = services(&mut context, model, options, &mut http_spans, &mut steps)?;
    let name = model.name.clone()?;
    for (service, recipe) in &mut images.builds {
        let Some(spec) = services.get_mut(service) else { continue };
        if spec.task.image.is_empty() {
            spec.task.image = default_image(&name, service);
        }
        recipe.names.insert(0, spec.task.image.clone());
    }
    let networks = networks::resolve(&mut context, &model.root, &name, &mut services);
    let snapshots = snapshots::of_stack(&mut context, &model.root);
    let volumes = volumes::resolve(&mut context, &model.root, &name, snapshots, &mut services);
    let secrets::Resolved { files, missing } =
        secrets::resolve(&mut context, &model.root, &name, &mut services, &mut images.builds, options);
    images.missing_secrets = missing;
    http::check(&mut context, &services, &http_spans);
    build::check(&mut context, &model.root, &services, &model.left_out, &mut images.builds);
    build_bases::link(&mut images.builds);
    let disabled = profiles::disabled(&mut context, &model.root, &model.left_out);
    let disabled_services = disabled.into_iter().filter(|name| !services.contains_key(name)).collect();
    let no_default_copies = snapshots::exempts_stack(&model.root);
    let mut stack =
        StackSpec { name, services, networks, volumes, files, disabled_services, snapshots, no_default_copies };
    pre_start::expand(&mut context, steps, &mut stack, &mut images);
    Some((stack, images))
}

/// The variables of the process and of the project's `.env`, which those in `given` override.
fn all_variables(
    directory: &Path,
    given: BTreeMap<String, String>,
    options: &Options,
    diagnostics: &mut Diagnostics,
) -> Variables {
    let process = options.environment.clone();
    let mut file = environment::project(directory, options, &process, diagnostics);
    let names_files =
        !options.env_files.is_empty() || process.get("COMPOSE_ENV_FILES").is_some_and(|it| !it.is_empty());
    if !names_files && given.is_empty() && environment::beside(directory).is_none() {
        diagnostics.variables.missing_env_path = Some(files::shown(&directory.join(".env")));
    }
    file.extend(given);
    Variables { process, file }
}

fn model(given: Given, options: &Options, diagnostics: &mut Diagnostics) -> Option<Model> {
    let Given { files, directory, variables } = given;
    let mut variables = Rc::new(all_variables(&directory, variables, options, diagnostics));
    let mut resolver = Resolver::new(diagnostics);
    let (sources, paths): (Vec<Source>, Vec<Option<PathBuf>>) = files.into_iter().unzip();
    let first = sources.first().map(|source| source.name().to_owned());
    let parsed: Vec<Option<Vec<Node>>> =
        sources.into_iter().map(|source| resolver.parse(source, &directory, &variables)).collect();
    let documents = parsed.into_iter().collect::<Option<Vec<_>>>()?.concat();
    // If there are several files, some may contain only comments.
    if let Some(first) = first.filter(|_| documents.is_empty()) {
        yaml::refuse_empty(&first, yaml::EMPTY_HELP, resolver.diagnostics);
        return None;
    }
    // Resolve the name first, because the rest of the files may refer to it.
    let names = documents.iter().filter_map(|document| document.entry("name"));
    let mut key = names.map(|entry| &entry.value).rfind(|node| !node.is_null()).cloned();
    if let Some(key) = &mut key {
        resolver.expand(key);
    }
    let option = options.project_name.as_deref();
    let is_named_after_directory = option.is_none() && project::from_environment(&variables).is_none() && key.is_none();
    let name = project::name(&mut resolver.context(), option, &variables, key.as_ref(), &directory);
    if let Some(name) = &name {
        Rc::make_mut(&mut variables).process.insert("COMPOSE_PROJECT_NAME".to_owned(), name.to_string());
        resolver.sources.set_variables(&variables);
    }
    let paths: Vec<PathBuf> = paths.into_iter().flatten().collect();
    let mut root = resolver.model(documents, &paths)?;
    let requests = std::mem::take(&mut resolver.snapshots_of_other_files);
    snapshots::refuse_in_other_files(&mut resolver.context(), &root, &requests);
    // A service of an inactive profile counts as mounting its volumes, so check before it is removed.
    volumes::warn_of_unmounted_snapshots(&mut resolver.context(), &root);
    let left_out =
        profiles::select(&mut resolver.context(), &mut root, &profiles::active(&options.profiles, &variables));
    let services = service_entries(&mut root).unwrap_or_default();
    let renamed = names::normalize(services);
    selection::skip_files_of_others(services, &options.services);
    Some(Model { name, is_named_after_directory, root, left_out, renamed, sources: resolver.sources, directory })
}

fn service_entries(root: &mut Node) -> Option<&mut [Entry]> {
    let yaml::Value::Mapping(entries) = &mut root.value else { return None };
    match &mut entries.iter_mut().find(|entry| entry.key == "services")?.value.value {
        yaml::Value::Mapping(services) => Some(services),
        _ => None,
    }
}

fn services(
    context: &mut Context<'_>,
    Model { root, left_out, directory, .. }: &Model,
    options: &Options,
    http_spans: &mut BTreeMap<ServiceName, http::Spans>,
    steps: &mut BTreeMap<ServiceName, Vec<pre_start::Step>>,
) -> Option<(BTreeMap<ServiceName, roster_model::spec::ServiceSpec>, Images)> {
    if let (Some(version), Some(_)) = (root.entry("apiVersion"), root.entry("kind")) {
        let help = "describe each workload below `services:`, with its `image`, `ports` and `deploy.replicas`";
        context.error(version.key_span, "this is a Kubernetes manifest, but Roster reads Compose files").help(help);
        return None;
    }
    let fields = context.fields(root, &keys::ROOT)?;
    let Some(node) = fields.get("services") else {
        // Skip this follow-on error if its cause has already been reported.
        let reported = |entry: &Entry| {
            entry.key != "services"
                && (looks_like_service(&entry.value) || typos::nearest(&entry.key, ["services"]).is_some())
        };
        if matches!(&root.value, yaml::Value::Mapping(entries) if entries.iter().any(reported)) {
            return None;
        }
        let span = fields.entry("services").map_or(root.span, |entry| entry.key_span);
        context
            .error(span, "the file has no services")
            .help("add `services:` and define each service, indented, below it");
        return None;
    };
    let entries = context.mapping(node, "`services`")?;
    if entries.is_empty() {
        let help = "add a service, or take the stack down with `rctl rm`";
        context.error(node.span, "`services` is empty").help(help);
        return None;
    }
    let mut services = BTreeMap::new();
    let mut published = Vec::new();
    let mut spans = BTreeMap::new();
    let mut waits = BTreeMap::new();
    let mut images = Images::default();
    let mut binds = Vec::new();
    let mut variable_bytes = 0;
    for entry in entries {
        if context.report_if_extension(entry, &keys::SERVICE) || context.report_if_service_key(entry) {
            continue;
        }
        let name = ServiceName::new(entry.key.as_str()).map_err(|invalid| {
            let message = format!("the service name {} is not allowed", quoted(&entry.key));
            context.error(entry.key_span, message).help(invalid.rule);
        });
        context.diagnostics.variables.service = Some(entry.key.clone());
        let service = service::read(context, entry);
        context.diagnostics.variables.service = None;
        if let Some(service) = service {
            // Each service gets its own copy of a shared env file, so the remaining ones could take gigabytes.
            variable_bytes += environment::measure_variables(&service.spec);
            if variable_bytes > MAX_STACK_BYTES {
                let limit = MAX_STACK_BYTES >> 20;
                let message =
                    format!("with this service, the variables and labels exceed the limit of {limit} MiB for a stack");
                let help = "split the stack, or move values that many services share into a config";
                context.error(entry.key_span, message).help(help);
                return None;
            }
            published.extend(service.ports.into_iter().map(|port| (entry.key.clone(), port)));
            if let Ok(name) = name {
                spans.extend(service.shares.map(|span| (name.clone(), span)));
                waits.insert(name.clone(), service.waits);
                http_spans.insert(name.clone(), service.http);
                images.builds.extend(service.build.map(|recipe| (name.clone(), recipe)));
                let is_settled = matches!(service.pull_policy, PullPolicy::Missing | PullPolicy::Never);
                images.settled.extend(is_settled.then(|| name.clone()));
                images.never_pulled.extend((service.pull_policy == PullPolicy::Never).then(|| name.clone()));
                images.always_pulled.extend((service.pull_policy == PullPolicy::Always).then(|| name.clone()));
                images.refreshed.extend((service.pull_policy == PullPolicy::Periodic).then(|| name.clone()));
                images.with_platform.extend(entry.value.entry("platform").map(|_| name.clone()));
                binds.extend(service.binds.into_iter().map(|bind| (name.clone(), bind)));
                steps.insert(name.clone(), service.pre_start);
                services.insert(name, service.spec);
            }
        }
    }
    ports::check_published(context, &published);
    send::Selection { sent: images.sent, project_mounts: images.project_mounts, home_mounts: images.home_mounts } =
        send::select(context, &fields, options.send_files, directory, &binds);
    let is_named = |name: &ServiceName| entries.iter().any(|entry| entry.key == name.as_str());
    for (name, unfit) in sharing::problems(&services, is_named) {
        if let Some(span) = spans.get(&name) {
            let partner = services.get(&name).and_then(|service| service.task.shares_with());
            let unfit = partner.and_then(|partner| profiles::unfit(left_out, partner)).unwrap_or(unfit);
            context.fit::<()>(*span, Err(unfit));
        }
    }
    autoscale::check_metrics(context, entries, &services, left_out);
    depends::check(context, &services, &waits, left_out, is_named);
    Some((services, images))
}
