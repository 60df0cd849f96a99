//! `environment` and `env_file` of a service.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use path_clean::clean;
use roster_model::{collect::CollectBTree, spec::ServiceSpec};

use super::{
    Options,
    context::{Context, Fields},
    env_file, files,
    interpolate::Lookup,
    keys::ENV_FILE,
    problem::{Diagnostics, Source, Span, quoted},
    yaml::{Node, Value},
};

/// Maximum number of env files per service.
const MAX_ENV_FILES: usize = 100;

#[derive(Default)]
pub(super) struct Environment {
    pub(super) set: BTreeMap<String, String>,
    /// Variables to unset even if the image defines them.
    pub(super) unset: BTreeSet<String>,
}

/// Reads a container's environment.
pub(super) fn read(context: &mut Context<'_>, fields: &Fields<'_>) -> Environment {
    let mut environment = Environment::default();
    for (name, value) in pairs(context, fields) {
        match value {
            Some(value) => {
                environment.set.insert(name, value);
            }
            None => {
                environment.unset.insert(name);
            }
        }
    }
    environment
}

/// `environment` overrides the env files, and later files override earlier ones. A value of `None` means that only the
/// name is given and it is not set in rctl's environment, so it must be unset in the container too.
pub(super) fn pairs(context: &mut Context<'_>, fields: &Fields<'_>) -> BTreeMap<String, Option<String>> {
    let own = fields.get("environment").map(|node| own(context, node)).unwrap_or_default();
    let mut from_files = BTreeMap::new();
    if let Some(node) = fields.get("env_file") {
        let files = listed(context, node, "env_file");
        if files.len() > MAX_ENV_FILES {
            context.error(node.span, format!("more than {MAX_ENV_FILES} env files")).help("merge some of them");
        }
        for file in files.into_iter().take(MAX_ENV_FILES) {
            let variables = context.variables(file.span);
            let lookup = |name: &str| variables.get(name).or_else(|| own.get(name)?.as_deref());
            from_files.extend(load(context, &file, &lookup, &from_files));
        }
    }
    from_files.into_iter().map(|(name, value)| (name, Some(value))).chain(own).collect_map()
}

fn own(context: &mut Context<'_>, node: &Node) -> BTreeMap<String, Option<String>> {
    let mut environment = BTreeMap::new();
    for (name, value, span) in context.pairs(node, "environment") {
        if name.is_empty() || name.contains('=') || name.contains(char::is_whitespace) {
            context
                .error(span, format!("{} is not a valid environment variable name", quoted(&name)))
                .help("a name has at least one character, no `=` and no white space");
            continue;
        }
        // A name without a value takes its value from rctl's environment.
        let value = value.map(str::to_owned).or_else(|| {
            let inherited = context.variables(span).get(&name).map(str::to_owned);
            let source = context.source;
            context.diagnostics.record_inherited(&name, inherited.as_deref(), || source.location(span.start));
            inherited
        });
        environment.insert(name, value);
    }
    environment
}

/// Reads `label_file`, which has the syntax of an env file. As in Compose, its variables are only the earlier labels.
pub(super) fn labels(context: &mut Context<'_>, node: &Node) -> BTreeMap<String, String> {
    let mut labels: BTreeMap<String, String> = BTreeMap::new();
    for file in listed(context, node, "label_file").into_iter().take(MAX_ENV_FILES) {
        let values = load(context, &file, &|name| labels.get(name).map(String::as_str), &BTreeMap::new());
        labels.extend(values);
    }
    labels
}

/// The bytes that the service's variables and labels take at least in a request.
pub(super) fn measure_variables(service: &ServiceSpec) -> usize {
    let pairs = service.task.environment.iter().chain(&service.task.labels).chain(&service.labels);
    pairs.map(|(name, value)| name.len() + value.len()).sum()
}

struct EnvFile {
    path: PathBuf,
    required: bool,
    /// Values are literal: no quoting, trailing comments or interpolation.
    raw: bool,
    span: Span,
}

/// As in Compose, a file that is listed twice keeps its first position, with its last settings.
fn listed(context: &mut Context<'_>, node: &Node, key: &str) -> Vec<EnvFile> {
    let items = match &node.value {
        Value::Sequence(items) => items.as_slice(),
        _ => std::slice::from_ref(node),
    };
    let mut files = Vec::new();
    let mut positions = BTreeMap::new();
    for file in items.iter().filter_map(|item| one(context, item, key)) {
        match *positions.entry(file.path.clone()).or_insert(files.len()) {
            position if position < files.len() => files[position] = file,
            _ => files.push(file),
        }
    }
    files
}

fn one(context: &mut Context<'_>, node: &Node, key: &str) -> Option<EnvFile> {
    let (path, required, raw) = if let Value::Mapping(_) = node.value {
        let fields = context.fields(node, &ENV_FILE)?;
        let required = fields.get("required").and_then(|node| context.boolean(node, "required")).unwrap_or(true);
        let Some(path) = fields.get("path") else {
            context.error(node.span, "this env file has no `path`").help("add `path: ./file.env`");
            return None;
        };
        let format = fields.get("format").and_then(|node| context.choice(node, "format", &[("raw", ())]));
        (path, required, format.is_some())
    } else {
        context.text_or_list(node, key)?;
        (node, true, false)
    };
    let text = context.word(path, "path")?;
    Some(EnvFile { path: context.host_path(path.span, text)?, required, raw, span: path.span })
}

/// Reads an env file. `lookup` has the variables that it may use, besides its own and those of `earlier` files.
fn load(
    context: &mut Context<'_>,
    file: &EnvFile,
    lookup: Lookup<'_>,
    earlier: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let name = files::shown(&file.path);
    let bytes = match files::bytes(&file.path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound && !file.required => return BTreeMap::new(),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let help = "create it, correct the path, or mark it with `required: false`";
            context.error(file.span, format!("the env file {name} does not exist")).help(help);
            return BTreeMap::new();
        }
        Err(error) => {
            let help = "check the path and the file's permissions";
            context.error(file.span, format!("cannot read the env file {name}: {error}")).help(help);
            return BTreeMap::new();
        }
    };
    files::variables(name, Ok(bytes), context.diagnostics, |source, diagnostics| match file.raw {
        true => env_file::parse_raw(source, lookup, diagnostics),
        false => env_file::parse(source, lookup, earlier, diagnostics),
    })
}

/// The `.env` file in the project directory, if any. A directory of that name is a Python virtual environment and is
/// ignored.
pub(super) fn beside(directory: &Path) -> Option<PathBuf> {
    let path = clean(directory.join(".env"));
    match fs::metadata(&path) {
        Ok(found) => (!found.is_dir()).then_some(path),
        // Any other error is reported when the file is read.
        Err(error) => (error.kind() != ErrorKind::NotFound).then_some(path),
    }
}

/// Interpolation variables from the env files that were specified, or else from the `.env` in the directory.
pub(super) fn project(
    directory: &Path,
    options: &Options,
    process: &BTreeMap<String, String>,
    diagnostics: &mut Diagnostics,
) -> BTreeMap<String, String> {
    let from_environment = process.get("COMPOSE_ENV_FILES").filter(|files| !files.is_empty());
    let paths = match (&options.env_files[..], from_environment) {
        ([], None) if disables_env_file(process) => Vec::new(),
        ([], None) => beside(directory).into_iter().collect(),
        ([], Some(files)) => files.split(',').map(PathBuf::from).collect(),
        (files, _) => files.to_owned(),
    };
    project_files(&paths, &|name| process.get(name).map(String::as_str), diagnostics)
}

fn disables_env_file(process: &BTreeMap<String, String>) -> bool {
    let value = process.get("COMPOSE_DISABLE_ENV_FILE");
    value.is_some_and(|value| matches!(value.to_ascii_lowercase().as_str(), "1" | "t" | "true"))
}

/// Reads the env files; later ones override earlier ones.
pub(super) fn project_files(
    paths: &[PathBuf],
    outer: Lookup<'_>,
    diagnostics: &mut Diagnostics,
) -> BTreeMap<String, String> {
    let mut all: BTreeMap<String, String> = BTreeMap::new();
    for path in paths {
        let parse = |source: &Source, diagnostics: &mut Diagnostics| env_file::parse(source, outer, &all, diagnostics);
        let values = files::variables(files::shown(path), files::bytes(path), diagnostics, parse);
        all.extend(values);
    }
    all
}
