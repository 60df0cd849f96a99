//! `secrets` and `configs`: their contents, and where each service mounts them.
//!
//! A service refers to one by its key. Once the whole file is read, [`resolve`] replaces the key with the cluster-wide
//! name (`STACK_KEY`, or the value of `name`) and reads the contents of those in use.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use path_clean::clean;
use roster_model::{
    collect::CollectBTree,
    id::{FileName, ServiceName, StackName},
    spec::{Content, FileId, FileKind, FileMount, FileSource, MAX_FILE, ServiceSpec, TaskSpec},
};

use crate::{
    Builds, Options, build,
    context::{Context, Fields},
    extension_values::route_items,
    files, http,
    keys::{FILE, FILE_MOUNT},
    problem::{Span, quoted},
    typos::nearest,
    yaml::{Entry, Node, Value},
};

/// Maximum total size that one apply can send to a controller.
const MAX_TOTAL_BYTES: usize = 3 << 20;
/// World-readable, as in Docker.
const MODE: u32 = 0o444;
const VARIABLE_KEY: &str = "x-env";

/// The Compose key for this kind.
fn key(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Config => "configs",
        FileKind::Secret => "secrets",
    }
}

/// The base directory of a relative target.
fn base_dir(kind: FileKind) -> &'static Path {
    Path::new(match kind {
        FileKind::Config => "/",
        FileKind::Secret => "/run/secrets",
    })
}

/// Reads a service's mounts. They refer to keys until [`resolve`] replaces these with names.
pub(super) fn read(context: &mut Context<'_>, fields: &Fields<'_>) -> Vec<FileMount> {
    let mut mounts: Vec<FileMount> = Vec::new();
    for kind in [FileKind::Config, FileKind::Secret] {
        let Some(node) = fields.get(key(kind)) else { continue };
        for item in context.list(node, key(kind)).unwrap_or_default() {
            let mount = match &item.value {
                Value::Mapping(_) => long(context, kind, item),
                _ => context.item(item, key(kind)).and_then(|text| named(context, kind, item.span, text)),
            };
            let Some(mount) = mount else { continue };
            if mounts.iter().any(|other| other.target == mount.target) {
                let message = format!("two secrets or configs at {}", mount.target.display());
                context.error(item.span, message).help("give one of them another `target`");
            }
            mounts.push(mount);
        }
    }
    mounts
}

fn named(context: &mut Context<'_>, kind: FileKind, span: Span, text: &str) -> Option<FileMount> {
    let name = FileName::new(text).map_err(|invalid| {
        context.error(span, format!("{} is not a valid {} name", quoted(text), kind.as_str())).help(invalid.rule);
    });
    let target = base_dir(kind).join(text);
    Some(FileMount {
        file: FileId { kind, name: name.ok()? },
        revision: String::new(),
        target,
        uid: 0,
        gid: 0,
        mode: MODE,
        variable: None,
    })
}

fn long(context: &mut Context<'_>, kind: FileKind, node: &Node) -> Option<FileMount> {
    let fields = context.fields(node, &FILE_MOUNT)?;
    let Some(source) = fields.get("source") else {
        let help = format!("add `source:` with a name from the top-level `{}`", key(kind));
        context.error(node.span, format!("this {} has no `source`", kind.as_str())).help(help);
        return None;
    };
    let text = context.word(source, "source")?;
    let mut mount = named(context, kind, source.span, text)?;
    if let Some(node) = fields.get("target") {
        mount.target = target(context, kind, node)?;
    }
    let mut id = |key| fields.get(key).and_then(|node| context.integer(node, key, 0..=u64::from(u32::MAX - 1)));
    let (uid, gid) = (id("uid"), id("gid"));
    mount.uid = uid.and_then(|id| u32::try_from(id).ok()).unwrap_or(0);
    mount.gid = gid.and_then(|id| u32::try_from(id).ok()).unwrap_or(0);
    if let Some(node) = fields.get("mode") {
        mount.mode = context.mode(node)?;
    }
    if let Some(entry) = node.entry(VARIABLE_KEY) {
        mount.variable = Some(variable(context, &entry.value)?);
    }
    Some(mount)
}

fn variable(context: &mut Context<'_>, node: &Node) -> Option<String> {
    let name = context.word(node, VARIABLE_KEY)?;
    if matches!(name, "true" | "false") || name.contains(|c: char| c == '=' || c.is_whitespace() || c.is_control()) {
        let message = format!("{} is not the name of a variable", quoted(name));
        context.error(node.span, message).help("write only a name, like `x-env: DB_PASSWORD`");
        return None;
    }
    Some(name.to_owned())
}

/// Checks the service's `x-env` variables. The nodes check the content of external secrets.
fn check_variables(context: &mut Context<'_>, span: Span, task: &TaskSpec, sources: &BTreeMap<FileId, FileSource>) {
    let mut names: BTreeSet<&String> = task.environment.keys().collect();
    for FileMount { file, variable, .. } in &task.files {
        let Some(name) = variable else { continue };
        if !names.insert(name) {
            let help = "remove it from `environment` and `env_file`, and name it in only one `x-env`";
            context.error(span, format!("the variable {} is set twice", quoted(name))).help(help);
        }
        if let Some(FileSource::Open(content)) = sources.get(file)
            && let Err(reason) = content.as_variable(name)
        {
            let message = format!("the {file} cannot be the variable {}: {reason}", quoted(name));
            context.error(span, message).help("change its content, or remove `x-env` and read the mounted file");
        }
    }
}

fn target(context: &mut Context<'_>, kind: FileKind, node: &Node) -> Option<PathBuf> {
    let text = context.word(node, "target")?;
    let path = clean(base_dir(kind).join(text));
    if text.ends_with('/') || path.file_name().is_none() || path.starts_with("/proc") {
        let message = format!("{} is not a valid file path in a container", quoted(text));
        context.error(node.span, message).help("write a file's path, like /etc/app.conf");
        return None;
    }
    Some(path)
}

pub(super) struct Resolved {
    pub(super) files: BTreeMap<FileId, FileSource>,
    /// The secrets whose Git-ignored files are missing, with those paths.
    pub(super) missing: BTreeMap<FileId, PathBuf>,
}

/// Returns the secrets and configs in use, and replaces their keys in mounts and routes with cluster-wide names.
pub(super) fn resolve(
    context: &mut Context<'_>,
    root: &Node,
    stack: &StackName,
    services: &mut BTreeMap<ServiceName, ServiceSpec>,
    builds: &mut Builds,
    options: &Options,
) -> Resolved {
    let declared = [FileKind::Config, FileKind::Secret].map(|kind| (kind, declared(context, root, kind, stack)));
    let declared = declared.into_iter().collect_map();
    let mut used = BTreeMap::new();
    for (service, spec) in &mut *services {
        let mounted = spec.task.files.iter_mut().map(|mount| (mount.file.kind, &mut mount.file.name));
        let certificates =
            spec.routes.iter_mut().filter_map(|route| Some((FileKind::Secret, route.certificate.as_mut()?)));
        for (kind, name) in mounted.chain(certificates) {
            match declared[&kind].get(name.as_str()) {
                Some(Some(found)) => {
                    name.clone_from(&found.id.name);
                    let first: &&Declared<'_> = used.entry(found.id.clone()).or_insert(found);
                    if first.span != found.span && !matches!(found.from, From::Outside) {
                        let message =
                            format!("two of the `{}` are called {}", key(kind), quoted(found.id.name.as_str()));
                        let first = context.source.location(first.span.start);
                        context
                            .error(found.span, message)
                            .related("the other is at", first)
                            .help("give them different names");
                    }
                }
                // Its declaration is invalid and has been reported.
                Some(None) => {}
                None => {
                    let span = place(root, service.as_str(), key(kind), name.as_str()).unwrap_or(root.span);
                    undeclared(context, span, &FileId { kind, name: name.clone() }, declared[&kind].keys());
                }
            }
        }
    }
    for_builds(context, root, &declared[&FileKind::Secret], builds);
    let mut sources = BTreeMap::new();
    let mut missing = BTreeMap::new();
    let mut size = 0;
    for (id, found) in used {
        let may_be_missing = |path: &Path| {
            let is_allowed =
                id.kind == FileKind::Secret && options.is_ignored.is_some_and(|is_ignored| is_ignored(path));
            if is_allowed {
                missing.insert(id.clone(), path.to_owned());
            }
            is_allowed
        };
        let Some(source) = content(context, found, may_be_missing) else { continue };
        if let FileSource::Open(Content(content)) = &source {
            size += content.len();
            if size > MAX_TOTAL_BYTES && size - content.len() <= MAX_TOTAL_BYTES {
                let message =
                    format!("the secrets and configs of one file may total at most {} MiB", MAX_TOTAL_BYTES >> 20);
                let help = format!(
                    "create some in the cluster with `rctl {} create`, and write `external: true` here",
                    id.kind.as_str()
                );
                context.error(found.span, message).help(help);
            }
        }
        sources.insert(id, source);
    }
    for (service, spec) in
        services.iter().filter(|(_, spec)| spec.task.files.iter().any(|mount| mount.variable.is_some()))
    {
        let entry = root.entry("services").and_then(|services| services.value.entry(service.as_str()));
        check_variables(context, entry.map_or(root.span, |entry| entry.key_span), &spec.task, &sources);
    }
    Resolved { files: sources, missing }
}

/// Resolves the build secrets for `RUN --mount=type=secret`.
fn for_builds(
    context: &mut Context<'_>,
    root: &Node,
    declared: &BTreeMap<String, Option<Declared<'_>>>,
    builds: &mut Builds,
) {
    let kind = FileKind::Secret;
    for (service, recipe) in builds {
        let Some(entry) = build::key(root, service, "secrets").filter(|entry| !entry.value.is_null()) else { continue };
        for item in context.list(&entry.value, "secrets").unwrap_or_default() {
            let mount = match &item.value {
                Value::Mapping(_) => long(context, kind, item),
                _ => context.item(item, "secrets").and_then(|text| named(context, kind, item.span, text)),
            };
            let Some(mount) = mount else { continue };
            let id = mount.target.strip_prefix(base_dir(kind)).unwrap_or(&mount.target).to_string_lossy().into_owned();
            match declared.get(mount.file.name.as_str()) {
                Some(Some(found)) => match content(context, found, |_| false) {
                    Some(FileSource::Open(Content(content))) => _ = recipe.secrets.insert(id, content.to_vec()),
                    Some(_) => {
                        let instead = "declare one with `file` or `environment`";
                        context.not_supported(item.span, "an external secret in a build", instead);
                    }
                    None => {}
                },
                // Its declaration is invalid and has been reported.
                Some(None) => {}
                None => undeclared(context, item.span, &mount.file, declared.keys()),
            }
        }
    }
}

fn undeclared<'k>(context: &mut Context<'_>, span: Span, file: &FileId, known: impl Iterator<Item = &'k String>) {
    let (top, name) = (key(file.kind), file.name.as_str());
    let help = match nearest(name, known.map(String::as_str)) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("add `{name}: {{file: ./{name}}}` below `{top}:` at the top of the file"),
    };
    context.error(span, format!("the {} {} is not declared", file.kind.as_str(), quoted(name))).help(help);
}

/// The location at which a service refers to the secret or config.
fn place(root: &Node, service: &str, top: &str, name: &str) -> Option<Span> {
    let service = &root.entry("services")?.value.entry(service)?.value;
    let is_name = |node: &Node| matches!(&node.value, Value::Scalar { text, .. } if text == name);
    let names = |item: &&Node| is_name(item) || item.entry("source").is_some_and(|source| is_name(&source.value));
    if let Some(Value::Sequence(items)) = service.entry(top).map(|entry| &entry.value.value)
        && let Some(item) = items.iter().find(names)
    {
        return Some(item.span);
    }
    let routes = route_items(&service.entry(http::ROUTE_KEY)?.value);
    let mut certificates = routes.into_iter().filter_map(|route| route.entry("certificate"));
    certificates.find(|entry| is_name(&entry.value)).map(|entry| entry.value.span)
}

/// An entry of the top-level section.
struct Declared<'n> {
    id: FileId,
    span: Span,
    from: From<'n>,
}

enum From<'n> {
    Outside,
    File(&'n Node),
    Variable(&'n Node),
    Text(&'n Node),
}

fn declared<'n>(
    context: &mut Context<'_>,
    root: &'n Node,
    kind: FileKind,
    stack: &StackName,
) -> BTreeMap<String, Option<Declared<'n>>> {
    let Some(node) = root.entry(key(kind)).map(|entry| &entry.value).filter(|node| !node.is_null()) else {
        return BTreeMap::new();
    };
    let entries = context.mapping(node, &format!("`{}`", key(kind))).unwrap_or_default();
    entries.iter().map(|entry| (entry.key.clone(), declaration(context, entry, kind, stack))).collect_map()
}

fn declaration<'n>(
    context: &mut Context<'_>,
    entry: &'n Entry,
    kind: FileKind,
    stack: &StackName,
) -> Option<Declared<'n>> {
    const SOURCES: &str = "give its source: `file: ./PATH`, `environment: VARIABLE`, `content: TEXT`, or \
                           `external: true` if the cluster has it already";
    let span = entry.key_span;
    let what = || format!("the {} {}", kind.as_str(), quoted(&entry.key));
    if entry.value.is_null() {
        context.error(span, format!("{} is empty", what())).help(SOURCES);
        return None;
    }
    let fields = context.fields(&entry.value, &FILE)?;
    let (is_external, old_name) = external(context, &fields);
    let mut sources = Vec::new();
    sources.extend(is_external.then_some(("external", From::Outside)));
    sources.extend(fields.get("file").map(|node| ("file", From::File(node))));
    sources.extend(fields.get("environment").map(|node| ("environment", From::Variable(node))));
    sources.extend(fields.get("content").map(|node| ("content", From::Text(node))));
    if let [(one, _), (other, _), ..] = &sources[..] {
        context.error(span, format!("{} has both `{one}` and `{other}`", what())).help("keep one of the two");
        return None;
    }
    let Some((_, from)) = sources.pop() else {
        context.error(span, format!("{} has no content", what())).help(SOURCES);
        return None;
    };
    let (span, name) = match fields.get("name") {
        Some(node) => (node.span, context.word(node, "name")?.to_owned()),
        None if is_external => (span, old_name.unwrap_or(&entry.key).to_owned()),
        None => (span, format!("{stack}_{}", entry.key)),
    };
    let name = FileName::new(name.as_str()).map_err(|invalid| {
        context.error(span, format!("the {} name {} is not allowed", kind.as_str(), quoted(&name))).help(invalid.rule);
    });
    Some(Declared { id: FileId { kind, name: name.ok()? }, span, from })
}

/// Reads `external`: a boolean, or the legacy mapping that holds the name.
fn external<'n>(context: &mut Context<'_>, fields: &Fields<'n>) -> (bool, Option<&'n str>) {
    let Some(node) = fields.get("external") else { return (false, None) };
    match &node.value {
        Value::Mapping(_) => (true, node.entry("name").and_then(|name| context.word(&name.value, "name"))),
        _ => (context.boolean(node, "external").unwrap_or(false), None),
    }
}

/// A file that does not exist gives [`FileSource::External`] if `may_be_missing` accepts its path.
fn content(
    context: &mut Context<'_>,
    declared: &Declared<'_>,
    may_be_missing: impl FnOnce(&Path) -> bool,
) -> Option<FileSource> {
    let (span, bytes) = match declared.from {
        From::Outside => return Some(FileSource::External),
        From::File(node) => {
            let text = context.word(node, "file")?;
            let path = context.host_path(node.span, text)?;
            if path.try_exists().is_ok_and(|exists| !exists) && may_be_missing(&path) {
                return Some(FileSource::External);
            }
            (node.span, file(context, node.span, &path)?)
        }
        From::Variable(node) => {
            let name = context.word(node, "environment")?;
            let Some(value) = context.variables(node.span).get(name) else {
                let message = format!("the variable {} is not set", quoted(name));
                context
                    .error(node.span, message)
                    .help("set it where rctl runs, or in the `.env` next to the Compose file");
                return None;
            };
            (node.span, value.as_bytes().to_vec())
        }
        From::Text(node) => (node.span, context.text(node, "content")?.as_bytes().to_vec()),
    };
    if bytes.len() > MAX_FILE {
        let message = format!("the {} is larger than {} MiB", declared.id.kind.as_str(), MAX_FILE >> 20);
        context.error(span, message).help("keep large files in an image or a volume");
        return None;
    }
    Some(FileSource::Open(Content(bytes.into())))
}

/// Reads a file, up to one byte over the size limit.
fn file(context: &mut Context<'_>, span: Span, path: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    // Reading a pipe could block forever.
    if path != Path::new("/dev/null") && path.metadata().is_ok_and(|there| !there.is_file() && !there.is_dir()) {
        context.error(span, format!("{} is not a regular file", files::shown(path))).help("use a regular file");
        return None;
    }
    let read = File::open(path).and_then(|file| file.take(MAX_FILE as u64 + 1).read_to_end(&mut bytes));
    if let Err(error) = read {
        context.error(span, format!("cannot read {}: {error}", files::shown(path))).help(match error.kind() {
            io::ErrorKind::NotFound => "check the path: it is relative to the directory of the first Compose file",
            io::ErrorKind::IsADirectory => "name a file",
            _ => "check the file's permissions",
        });
        return None;
    }
    Some(bytes)
}
