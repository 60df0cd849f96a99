//! The resolved file for `rctl config`: all files merged, with nothing that depends on where it is read. Paths are
//! absolute, variables are interpolated, and env files and label files are inlined. Loading it again gives the same
//! stack.

use roster_model::{
    spec::{StackSpec, sent_files},
    to_compose,
};
use serde_json::{Map, Value as Json, json};

use super::{
    build_spec::Named,
    context::Context,
    deploy, environment,
    keys::{PRE_START_STEP, SERVICE},
    pre_start,
    problem::Span,
    profiles::DISABLED_KEY,
    send::{self, SentMount},
    yaml::{Entry, Node, Value},
};

/// Keys for which Compose requires a string, even if the text looks like a number or a boolean.
const STRINGS: [&str; 22] = [
    "command",
    "container_name",
    "content",
    "cpuset",
    "dns_search",
    "dockerfile",
    "domainname",
    "entrypoint",
    "environment",
    "hostname",
    "image",
    "interval",
    "name",
    "source",
    "start_interval",
    "start_period",
    "stop_grace_period",
    "stop_signal",
    "subpath",
    "test",
    "timeout",
    "user",
];
/// The only lists in which Compose takes numbers.
const LISTS_OF_NUMBERS: [&str; 3] = ["expose", "group_add", "ports"];

/// Converts the tree of a project that was loaded without errors.
pub(super) fn document(context: &mut Context<'_>, stack: &StackSpec, root: &Node, sent: &[SentMount]) -> Json {
    let mut out = Map::from_iter([("name".to_owned(), stack.name.as_str().into())]);
    for entry in entries(root) {
        let value = match entry.key.as_str() {
            "name" | "version" | DISABLED_KEY => continue,
            "services" => mapping(&entry.value, |service| self::service(context, service)),
            "secrets" | "configs" => mapping(&entry.value, |node| with_paths(context, node, &["file"])),
            "volumes" => mapping(&entry.value, |node| volume(context, node)),
            key => plain(key, &entry.value),
        };
        out.insert(entry.key.clone(), value);
    }
    if !stack.disabled_services.is_empty() {
        out.insert(DISABLED_KEY.to_owned(), json!(stack.disabled_services));
    }
    let mut out = Json::Object(out);
    // The top-level `x-send` does not apply to absolute paths, so each mount gets its own. Only the cluster can tell
    // which sources hold data, so `auto` leaves that decision to the apply.
    for SentMount { service, source, target, read_only, index, is_explicit } in sent {
        let Some(mount) = out.pointer_mut(&format!("/services/{service}/volumes/{index}")) else { continue };
        if mount.is_string() {
            let (source, target) = (source.to_string_lossy(), target.to_string_lossy());
            *mount = json!({"type": "bind", "source": source, "target": target, "read_only": read_only});
        }
        mount[sent_files::KEY] = if *is_explicit { true.into() } else { send::AUTO.into() };
    }
    to_compose::escape(&mut out);
    out
}

fn entries(node: &Node) -> &[Entry] {
    match &node.value {
        Value::Mapping(entries) => entries,
        _ => &[],
    }
}

fn mapping(node: &Node, mut each: impl FnMut(&Node) -> Json) -> Json {
    Json::Object(entries(node).iter().map(|entry| (entry.key.clone(), each(&entry.value))).collect())
}

fn service(context: &mut Context<'_>, node: &Node) -> Json {
    let mut out = Map::new();
    for entry in entries(node) {
        let value = match entry.key.as_str() {
            "env_file" | "environment" | "label_file" | "labels" => continue,
            "build" => build(context, &entry.value, node.span),
            "volumes" => list(&entry.value, |item| mount(context, item)),
            pre_start::KEY => list(&entry.value, |item| step(context, item)),
            "security_opt" => list(&entry.value, |item| security_option(context, item)),
            key => plain(key, &entry.value),
        };
        out.insert(entry.key.clone(), value);
    }
    let Some(fields) = context.fields(node, &SERVICE) else { return Json::Object(out) };
    let environment = environment::pairs(context, &fields);
    let labels = deploy::container_labels(context, &fields);
    let pairs = [
        ("environment", environment.into_iter().collect::<Vec<_>>()),
        ("labels", labels.into_iter().map(|(name, value)| (name, Some(value))).collect()),
    ];
    for (key, pairs) in pairs {
        let pairs: Map<String, Json> =
            pairs.into_iter().map(|(name, value)| (name, value.map_or(Json::Null, Json::String))).collect();
        if !pairs.is_empty() {
            out.insert(key.to_owned(), Json::Object(pairs));
        }
    }
    Json::Object(out)
}

/// A variable without a value takes it from `.env`, which is missing when the output is read elsewhere.
fn step(context: &mut Context<'_>, node: &Node) -> Json {
    let mut out = plain("", node);
    if let Some(fields) = context.fields(node, &PRE_START_STEP).filter(|fields| fields.get("environment").is_some()) {
        out["environment"] = json!(environment::pairs(context, &fields));
    }
    out
}

fn list(node: &Node, each: impl FnMut(&Node) -> Json) -> Json {
    match &node.value {
        Value::Sequence(items) => Json::Array(items.iter().map(each).collect()),
        _ => plain("", node),
    }
}

/// Makes the source of a bind mount an absolute path. Other sources are volume names and stay unchanged.
fn mount(context: &mut Context<'_>, node: &Node) -> Json {
    match &node.value {
        Value::Scalar { text: short, .. } => match short.split_once(':') {
            Some((source, rest)) if source.starts_with(['.', '~']) => {
                let path = context.host_path(node.span, source).unwrap_or_else(|| source.into());
                json!(format!("{}:{rest}", path.display()))
            }
            _ => json!(short),
        },
        _ => match node.entry("type").map(|entry| &entry.value.value) {
            Some(Value::Scalar { text, .. }) if text == "bind" => with_paths(context, node, &["source"]),
            _ => plain("", node),
        },
    }
}

/// The `build` section in long syntax, with an absolute context.
fn build(context: &mut Context<'_>, node: &Node, service: Span) -> Json {
    let (mut out, directory) = match &node.value {
        Value::Scalar { text, .. } => (json!({}), text.as_str()),
        _ => (plain("", node), "."),
    };
    let written = node.entry("context").map(|entry| &entry.value.value);
    let directory = if let Some(Value::Scalar { text, .. }) = written { text } else { directory };
    if !node.is_null() {
        let span = match &node.value {
            Value::Scalar { .. } => node.span,
            _ => node.entry("context").map_or(service, |entry| entry.value.span),
        };
        out["context"] = json!(place(context, span, directory));
    }
    if let Some(Value::Scalar { text, .. }) = node.entry("target").map(|entry| &entry.value.value) {
        out["target"] = json!(text);
    }
    if let Some(entry) = node.entry("args").filter(|entry| !entry.value.is_null()) {
        // An argument without a value takes it from `.env`, which is missing when the output is read elsewhere.
        let arguments = super::build::arguments(context, &entry.value);
        out["args"] = match entry.value.value {
            Value::Sequence(_) => arguments.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            _ => json!(arguments),
        };
    }
    if let Some(entry) = node.entry("additional_contexts") {
        let contexts = context.pairs(&entry.value, "additional_contexts").into_iter();
        let contexts = contexts.map(|(name, text, span)| (name, json!(place(context, span, text.unwrap_or_default()))));
        out["additional_contexts"] = Json::Object(contexts.collect());
    }
    if let Some(entry) = node.entry("ssh") {
        let agents = context.pairs(&entry.value, "ssh").into_iter();
        let agents = agents.map(|(id, key, span)| match key.and_then(|key| context.host_path(span, key)) {
            Some(key) => format!("{id}={}", key.display()),
            None => id,
        });
        out["ssh"] = agents.collect();
    }
    out
}

/// A build context, made absolute if it is a local directory.
fn place(context: &mut Context<'_>, span: Span, text: &str) -> String {
    let is_folder = !text.starts_with("service:") && matches!(Named::read(text), Ok(Named::Directory(_)));
    let path = if is_folder { context.host_path(span, text) } else { None };
    path.map_or_else(|| text.to_owned(), |path| path.display().to_string())
}

fn security_option(context: &mut Context<'_>, node: &Node) -> Json {
    let Value::Scalar { text: option, .. } = &node.value else { return plain("", node) };
    match option.split_once(['=', ':']) {
        Some(("seccomp", path)) if !matches!(path, "unconfined" | "builtin") && !path.starts_with('{') => {
            let path = context.host_path(node.span, path).unwrap_or_else(|| path.into());
            json!(format!("seccomp={}", path.display()))
        }
        _ => json!(option),
    }
}

/// Makes `device` absolute if `driver_opts` describes a bind mount.
fn volume(context: &mut Context<'_>, node: &Node) -> Json {
    let mut out = plain("", node);
    if let Some(options) = node.entry("driver_opts").map(|entry| &entry.value)
        && let Some(Value::Scalar { text, .. }) = options.entry("o").map(|entry| &entry.value.value)
        && text.split(',').any(|option| matches!(option, "bind" | "rbind"))
    {
        out["driver_opts"] = with_paths(context, options, &["device"]);
    }
    out
}

fn with_paths(context: &mut Context<'_>, node: &Node, keys: &[&str]) -> Json {
    let mut out = plain("", node);
    for entry in entries(node).iter().filter(|entry| keys.contains(&entry.key.as_str())) {
        if let Value::Scalar { text: path, .. } = &entry.value.value
            && let Some(path) = context.host_path(entry.value.span, path)
        {
            out[&entry.key] = json!(path);
        }
    }
    out
}

/// Converts a node as written, so that text that looks like a number is preserved: `1.10`, `022`.
fn plain(key: &str, node: &Node) -> Json {
    match &node.value {
        // Extension fields have no schema, so keep their YAML types.
        _ if key.starts_with("x-") => super::json::value(node),
        Value::Null | Value::AlreadyReported => Json::Null,
        Value::Sequence(_) => list(node, |item| match &item.value {
            Value::Scalar { text, .. } if !LISTS_OF_NUMBERS.contains(&key) => json!(text),
            _ => plain("", item),
        }),
        Value::Mapping(entries) => {
            Json::Object(entries.iter().map(|entry| (entry.key.clone(), plain(&entry.key, &entry.value))).collect())
        }
        Value::Scalar { text, .. } if STRINGS.contains(&key) => json!(text),
        Value::Scalar { text: written, .. } => {
            let value = super::json::value(node);
            let is_same = !value.is_string() && serde_json::to_string(&value).is_ok_and(|text| text == *written);
            if is_same { value } else { json!(written) }
        }
    }
}
