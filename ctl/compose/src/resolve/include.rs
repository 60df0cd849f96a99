//! `include`: loads complete Compose projects, each with its own directory and variables. The including file is merged
//! on top.

use std::{
    path::{Path, PathBuf},
    rc::Rc,
};

use super::Resolver;
use crate::{
    context::Context,
    environment, files,
    keys::INCLUDE,
    merge::merge,
    problem::{Span, quoted},
    sources::Variables,
    yaml::{Node, Value},
};

/// Top-level keys taken from an included project. Its name and its `x-` fields are dropped.
const ADDED: [&str; 6] = ["services", "networks", "volumes", "secrets", "configs", "models"];

/// A local path and the location that refers to it.
type Named = (PathBuf, Span);

struct Include {
    /// Merged in order, like files given on the command line.
    files: Vec<Named>,
    directory: Option<PathBuf>,
    /// Used instead of the `.env` in the project directory.
    env_files: Option<Vec<Named>>,
}

/// Resolves a document's `include`. `including` is the chain of files that led to it.
pub(super) fn apply(resolver: &mut Resolver<'_>, document: &mut Node, including: &[PathBuf]) {
    let Value::Mapping(entries) = &mut document.value else { return };
    let Some(at) = entries.iter().position(|entry| entry.key == "include") else { return };
    let list = entries.remove(at).value;
    if list.is_null() {
        return;
    }
    let mut context = resolver.context();
    let items = context.list(&list, "include").unwrap_or_default();
    let includes: Vec<Include> = items.iter().filter_map(|item| read(&mut context, item)).collect();
    for include in includes {
        let Some(mut model) = load(resolver, include, including) else { continue };
        resolver.note_snapshots(&model);
        if let Value::Mapping(entries) = &mut model.value {
            entries.retain(|entry| ADDED.contains(&entry.key.as_str()));
        }
        // The document keeps its span, which selects the variables for the files that its services extend.
        let span = document.span;
        let own = std::mem::replace(document, Node::new(span, Value::Null));
        *document = Node { span, ..merge(model, own, &[], &resolver.sources, resolver.diagnostics) };
    }
}

fn read(context: &mut Context<'_>, item: &Node) -> Option<Include> {
    if !matches!(item.value, Value::Mapping(_)) {
        context.item(item, "include")?;
        return Some(Include { files: named(context, item, "include"), directory: None, env_files: None });
    }
    let fields = context.fields(item, &INCLUDE)?;
    let Some(path) = fields.get("path") else {
        context.error(item.span, "this include has no `path`").help("add `path: ../other/compose.yaml`");
        return None;
    };
    let directory = fields.get("project_directory").and_then(|node| {
        let text = context.word(node, "project_directory")?;
        context.host_path(node.span, text)
    });
    let env_files = fields.get("env_file").map(|node| named(context, node, "env_file"));
    Some(Include { files: named(context, path, "path"), directory, env_files })
}

fn named(context: &mut Context<'_>, node: &Node, key: &str) -> Vec<Named> {
    let items = match &node.value {
        Value::Sequence(items) => items.as_slice(),
        _ => std::slice::from_ref(node),
    };
    let path = |item: &Node| {
        context.text_or_list(item, key)?;
        let text = context.word(item, key)?;
        if text.contains("://") || text.starts_with("git@") {
            let help = "download it first, and use the local path";
            context.not_supported(item.span, "including a remote file", help);
            return None;
        }
        Some((context.host_path(item.span, text)?, item.span))
    };
    items.iter().filter_map(path).collect()
}

/// Returns `None`, after reporting the error, if the project cannot be read.
fn load(resolver: &mut Resolver<'_>, include: Include, including: &[PathBuf]) -> Option<Node> {
    let (first, span) = include.files.first()?;
    let directory = include.directory.unwrap_or_else(|| first.parent().unwrap_or(Path::new("/")).to_owned());
    let outer = Rc::clone(&resolver.sources.of(*span).variables);
    let env_files = match include.env_files {
        // `env_file: /dev/null` is Compose's way to specify no env file.
        Some(named) => named.into_iter().map(|(path, _)| path).filter(|path| path != Path::new("/dev/null")).collect(),
        None => environment::beside(&directory).into_iter().collect::<Vec<_>>(),
    };
    let mut file = environment::project_files(&env_files, &|name| outer.get(name), resolver.diagnostics);
    // The including project's variables take precedence.
    file.extend(outer.file.clone());
    let variables = Rc::new(Variables { process: outer.process.clone(), file });
    let mut documents = Vec::new();
    for (path, span) in &include.files {
        if including.contains(path) {
            let message = format!("{} includes itself", files::shown(path));
            resolver.error(*span, message).help("remove this line");
            return None;
        }
        let source = read_named(resolver, path, *span)?;
        documents.extend(resolver.parse(source, &directory, &variables)?);
    }
    let including: Vec<PathBuf> =
        including.iter().cloned().chain(include.files.into_iter().map(|(path, _)| path)).collect();
    resolver.model(documents, &including)
}

/// Reads a file that a Compose file refers to at `span`.
pub(super) fn read_named(resolver: &mut Resolver<'_>, path: &Path, span: Span) -> Option<crate::problem::Source> {
    let name = files::shown(path);
    match files::bytes(path) {
        Ok(bytes) => files::source(name, Ok(bytes), resolver.diagnostics),
        Err(error) => {
            let message = format!("cannot read {}: {error}", quoted(&name));
            resolver
                .error(span, message)
                .help("correct the path; it is relative to the directory of the file that contains it");
            None
        }
    }
}
