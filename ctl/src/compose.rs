//! Reads a [Compose](https://github.com/compose-spec/compose-spec) file into a [`StackSpec`].
//!
//! The way: text ([`files`]) -> trees with places ([`yaml`]) -> one tree of all files, variables expanded ([`resolve`]) ->
//! fields, each read by the module named after it, every key checked against the specification's lists ([`keys`]).
//!
//! Guarantees: nothing in a file is silently ignored (a key is read, "not supported yet", or unknown; only `x-` fields
//! are free, and those of a service are kept); all that is wrong is told in one go, each with its place and what to do;
//! what comes out holds the limits named here; neither time nor memory grows beyond bounds on hostile input. Pure but
//! for the files read: the spec, what it includes and extends, `.env`, env files, secrets and configs.
//!
//! Deliberately absent: whether images, users or host paths exist, which only the nodes know.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    rc::Rc,
};

use roster_model::{
    id::{ServiceName, StackName},
    spec::{StackSpec, sharing},
};

mod autoscale;
mod build;
mod context;
mod depends;
mod deploy;
mod env_file;
mod environment;
mod expand;
pub mod experiment;
mod extends;
mod files;
mod gpus;
mod health;
mod include;
mod interpolate;
mod json;
mod kernel;
mod keys;
mod limits;
mod locate;
mod merge;
mod moot;
mod mounts;
mod names;
mod networks;
mod placement;
mod ports;
mod print;
mod problem;
mod profiles;
mod project;
mod proxies;
mod resolve;
mod rights;
mod schedule;
mod secrets;
mod service;
mod shell_words;
mod sources;
mod typos;
mod units;
mod volumes;
mod words;
mod yaml;

#[cfg(test)]
mod spellings;
#[cfg(test)]
mod tests;

use self::{
    context::{Context, looks_like_service},
    problem::{Diagnostics, Source, quoted},
    profiles::LeftOut,
    resolve::Resolver,
    sources::{Sources, Variables},
    yaml::{Entry, Node},
};
use crate::build::Recipe;
pub(crate) use locate::is_here;
pub(crate) use networks::host_address;
pub use problem::{Excerpt, Location, Problem, Problems, Severity};
pub(crate) use units::{bytes, cpus};

/// Replicas of one service. The store and the planner are measured up to here.
pub const MAX_REPLICAS: u32 = 10_000;

/// What a spec depends on beside its text.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Active profiles; `*` stands for all. Without any, those of `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// `-p`: wins over `COMPOSE_PROJECT_NAME` in the environment, and that over the file's `name`, as for Docker.
    pub project_name: Option<String>,
    /// Of the process.
    pub environment: BTreeMap<String, String>,
    /// `--env-file`, or `COMPOSE_ENV_FILES`: read instead of the `.env` beside the spec, and must exist.
    pub env_files: Vec<PathBuf>,
}

/// From what the images of services are built.
pub type Builds = BTreeMap<ServiceName, Recipe>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    pub stack: StackSpec,
    /// Of the services whose images are to be built first.
    pub builds: Builds,
    /// Services that take no newer image as long as there is one.
    pub settled: BTreeSet<ServiceName>,
    /// Where relative paths begin.
    pub folder: PathBuf,
    pub warnings: Vec<Problem>,
}

/// All files of a spec as one.
#[derive(Clone, Debug, PartialEq)]
pub struct Resolved {
    /// A Compose file again, which means the same wherever it is read.
    pub document: serde_json::Value,
    pub stack: StackSpec,
    pub warnings: Vec<Problem>,
}

/// As [`load`], with the file that all of them make.
///
/// # Errors
/// As [`load`].
pub fn resolve(files: &[impl AsRef<Path>], options: &Options) -> Result<Resolved, Problems> {
    let mut diagnostics = Diagnostics::default();
    let read = given(files, options, &mut diagnostics)
        .and_then(|given| model(given, options, &mut diagnostics))
        .and_then(|model| Some((stack(&model, &mut diagnostics)?, model)));
    let (((stack, _), model), warnings) = diagnostics.finish(read)?;
    // All is told already.
    let mut context = Context { source: &model.sources, diagnostics: &mut Diagnostics::default() };
    let document = print::document(&mut context, stack.name.as_str(), &model.root);
    Ok(Resolved { document, stack, warnings })
}

/// Reads a spec of one file or of several, each merged over those before it; without any, of those that are found.
/// `-` reads standard input. Relative paths in all of them begin at the first one's folder.
///
/// # Errors
/// Everything that is wrong with the files and those that they name, with the warnings.
pub fn load(files: &[impl AsRef<Path>], options: &Options) -> Result<Loaded, Problems> {
    let mut diagnostics = Diagnostics::default();
    let read = given(files, options, &mut diagnostics).and_then(|given| {
        let folder = given.folder.clone();
        Some((read(given, options, &mut diagnostics)?, folder))
    });
    let (((stack, Images { builds, settled }), folder), warnings) = diagnostics.finish(read)?;
    Ok(Loaded { stack, builds, settled, folder, warnings })
}

/// A program and its arguments in one line, by a shell's quoting rules.
pub(crate) fn command_words(text: &str) -> Result<Vec<String>, String> {
    match shell_words::split(text) {
        Ok(words) => Ok(words.words),
        Err(shell_words::Unfinished::Quote(quote)) => Err(format!("{text:?}: the {quote} is never closed")),
        Err(shell_words::Unfinished::Escape) => Err(format!("{text:?}: nothing follows the last \\")),
    }
}

/// A word of a command that is shown, as it must be typed.
pub(crate) fn quoted_word(word: &str) -> String {
    shell_words::quote(word)
}

/// Any YAML as plain data, with what is wrong told as of a spec.
pub(crate) fn document(name: &str, text: &str) -> Result<serde_json::Value, Problems> {
    let mut diagnostics = Diagnostics::default();
    let root = yaml::parse(&Source::new(name, text), &mut diagnostics);
    let (root, _) = diagnostics.finish(root)?;
    Ok(json::value(&root))
}

/// The files of a spec, not yet parsed.
struct Given {
    /// With their paths, where they have any.
    files: Vec<(Source, Option<PathBuf>)>,
    /// Absolute: relative paths in all of them begin here.
    folder: PathBuf,
    /// Set by the `.env` in the working directory, which may have led to the files.
    variables: BTreeMap<String, String>,
}

fn given(files: &[impl AsRef<Path>], options: &Options, diagnostics: &mut Diagnostics) -> Option<Given> {
    let mut paths: Vec<PathBuf> = files.iter().map(|file| file.as_ref().to_owned()).collect();
    let mut file = BTreeMap::new();
    if paths.is_empty() {
        let process = options.environment.clone();
        file = environment::project(Path::new(""), options, &process, diagnostics);
        let variables = Variables { process, file };
        paths = locate::files(Path::new(""), &variables, diagnostics)?;
        file = variables.file;
    }
    let is_stdin = |path: &Path| path == Path::new("-");
    let first = paths.iter().find(|path| !is_stdin(path)).and_then(|path| path.parent()).unwrap_or(Path::new(""));
    let folder = match std::path::absolute(Path::new(".").join(first)) {
        Ok(folder) => context::clean(&folder),
        Err(error) => {
            diagnostics
                .general(format!("cannot tell the folder of the spec: {error}"))
                .help("change into a folder that exists");
            return None;
        }
    };
    let sources: Vec<Option<_>> = paths
        .iter()
        .map(|path| match is_stdin(path) {
            true => Some((files::standard_input(diagnostics)?, None)),
            false => {
                let absolute = std::path::absolute(path).ok().map(|path| context::clean(&path));
                Some((files::spec(path, diagnostics)?, absolute))
            }
        })
        .collect();
    Some(Given { files: sources.into_iter().collect::<Option<_>>()?, folder, variables: file })
}

/// All files as one tree, in which no key has been looked at yet.
struct Model {
    name: Option<StackName>,
    root: Node,
    left_out: LeftOut,
    sources: Sources,
}

/// Beside the spec: how its services come to their images.
#[derive(Default)]
struct Images {
    builds: Builds,
    settled: BTreeSet<ServiceName>,
}

fn read(given: Given, options: &Options, diagnostics: &mut Diagnostics) -> Option<(StackSpec, Images)> {
    stack(&model(given, options, diagnostics)?, diagnostics)
}

fn stack(model: &Model, diagnostics: &mut Diagnostics) -> Option<(StackSpec, Images)> {
    let mut context = Context { source: &model.sources, diagnostics };
    let (mut services, mut images) = services(&mut context, model)?;
    let name = model.name.clone()?;
    for (service, recipe) in &mut images.builds {
        let Some(spec) = services.get_mut(service) else { continue };
        if spec.task.image.is_empty() {
            // As Compose calls it.
            spec.task.image = format!("{name}-{service}");
        }
        recipe.names.insert(0, spec.task.image.clone());
    }
    let networks = networks::resolve(&mut context, &model.root, &name, &mut services);
    let volumes = volumes::resolve(&mut context, &model.root, &name, &mut services);
    let files = secrets::resolve(&mut context, &model.root, &name, &mut services, &mut images.builds);
    build::check(&mut context, &model.root, &services, &model.left_out, &mut images.builds);
    Some((StackSpec { name, services, networks, volumes, files }, images))
}

fn model(given: Given, options: &Options, diagnostics: &mut Diagnostics) -> Option<Model> {
    let Given { files, folder, variables } = given;
    let process = options.environment.clone();
    let mut file = environment::project(&folder, options, &process, diagnostics);
    file.extend(variables);
    let mut variables = Rc::new(Variables { process, file });
    let mut resolver = Resolver::new(diagnostics);
    let (sources, paths): (Vec<Source>, Vec<Option<PathBuf>>) = files.into_iter().unzip();
    let first = sources.first().map(|source| source.name().to_owned());
    let parsed: Vec<Option<Vec<Node>>> =
        sources.into_iter().map(|source| resolver.parse(source, &folder, &variables)).collect();
    let documents = parsed.into_iter().collect::<Option<Vec<_>>>()?.concat();
    // Of several files some may hold nothing but comments.
    if let Some(first) = first.filter(|_| documents.is_empty()) {
        yaml::refuse_empty(&first, resolver.diagnostics);
        return None;
    }
    // The name comes first, for the rest of the files may refer to it.
    let names = documents.iter().filter_map(|document| document.entry("name"));
    let mut key = names.map(|entry| &entry.value).rfind(|node| !node.is_null()).cloned();
    if let Some(key) = &mut key {
        resolver.expand(key);
    }
    let option = options.project_name.as_deref();
    let name = project::name(&mut resolver.context(), option, &variables, key.as_ref(), &folder);
    if let Some(name) = &name {
        Rc::make_mut(&mut variables).process.insert("COMPOSE_PROJECT_NAME".to_owned(), name.to_string());
        resolver.sources.set_variables(&variables);
    }
    let paths: Vec<PathBuf> = paths.into_iter().flatten().collect();
    let mut root = resolver.model(documents, &paths)?;
    let left_out =
        profiles::select(&mut resolver.context(), &mut root, &profiles::active(&options.profiles, &variables));
    names::normalize(&mut resolver.context(), &mut root);
    Some(Model { name, root, left_out, sources: resolver.sources })
}

fn services(
    context: &mut Context<'_>,
    Model { root, left_out, .. }: &Model,
) -> Option<(BTreeMap<ServiceName, roster_model::spec::ServiceSpec>, Images)> {
    let fields = context.fields(root, &keys::ROOT)?;
    if let Some(entry) = fields.entry("version") {
        context.warning(entry.key_span, "`version` is obsolete and ignored").help("remove it");
    }
    let Some(node) = fields.get("services") else {
        // Where the reason is told already, the consequence is not worth a message.
        let told = |entry: &Entry| {
            entry.key != "services"
                && (looks_like_service(&entry.value) || typos::nearest(&entry.key, ["services"]).is_some())
        };
        if matches!(&root.value, yaml::Value::Mapping(entries) if entries.iter().any(told)) {
            return None;
        }
        let span = fields.entry("services").map_or(root.span, |entry| entry.key_span);
        context
            .error(span, "the file has no services")
            .help("write `services:` and below it, indented, each by its name");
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
    for entry in entries {
        let name = ServiceName::new(entry.key.as_str()).map_err(|invalid| {
            let message = format!("the service's name {} is not allowed", quoted(&entry.key));
            context.error(entry.key_span, message).help(invalid.rule);
        });
        if let Some(service) = service::read(context, entry) {
            published.extend(service.ports.into_iter().map(|port| (entry.key.clone(), port)));
            if let Ok(name) = name {
                spans.extend(service.shares.map(|span| (name.clone(), span)));
                waits.insert(name.clone(), service.waits);
                images.builds.extend(service.build.map(|recipe| (name.clone(), recipe)));
                images.settled.extend(service.keeps_image.then(|| name.clone()));
                services.insert(name, service.spec);
            }
        }
    }
    ports::check_published(context, &published);
    let specs = entries.iter().filter_map(|entry| {
        Some((entry.key.as_str(), entry.key_span, services.get(&ServiceName::new(entry.key.as_str()).ok()?)?))
    });
    proxies::warn(context, specs);
    let is_named = |name: &ServiceName| entries.iter().any(|entry| entry.key == name.as_str());
    for (name, unfit) in sharing::problems(&services, is_named) {
        if let Some(span) = spans.get(&name) {
            let partner = services.get(&name).and_then(|service| service.task.shares_with());
            let unfit = partner.and_then(|partner| profiles::unfit(left_out, partner)).unwrap_or(unfit);
            context.fit::<()>(*span, Err(unfit));
        }
    }
    depends::check(context, &services, &waits, left_out, is_named);
    Some((services, images))
}
