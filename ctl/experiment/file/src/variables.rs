//! Replaces `${NAME}` in the scalars of the parsed file, so that a variable's value cannot change the structure.
//!
//! Unlike in a Compose file, all other text with `$` is left for shells, regular expressions and request bodies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use regex::{Captures, Regex};
use roster_compose::reader::{Context, Node, Span, Value, quoted};
use roster_model::collect::CollectBTree;

/// Matches `${name}`, where `name` may end in a modifier such as `:-1`, and `$name`.
static REFERENCE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\$\{(?P<name>[^${}]*)\}|\$[A-Za-z0-9_]+").expect("a valid pattern"));

/// The keys that must be the same for all combinations.
const CONSTANT_KEYS: &[&str] = &[
    "spec",
    "repetitions",
    "warm_up",
    "step",
    "fault_run",
    "metrics",
    "scaling",
    "load.limit",
    "load.from",
    "load.service",
];
/// The agent sets these in every container, where a shell may expand them.
const CONTAINER_VARIABLES: &[&str] =
    &["ROSTER_TASK_NAME", "ROSTER_TASK_ID", "ROSTER_SERVICE", "ROSTER_STACK", "ROSTER_SLOT", "ROSTER_NODE"];
/// The most bytes that variables may add to the file.
const MAX_INSERTED: usize = 8 << 20;

/// Makes the readers skip the scalars that have variables, and refuses variables in [`CONSTANT_KEYS`].
pub(crate) fn defer(context: &mut Context<'_>, root: &mut Node, vary: &[(String, Vec<String>)]) {
    let varied: BTreeSet<&str> = vary.iter().map(|(name, _)| name.as_str()).collect_set();
    let is_variable = |name: &str| varied.contains(name) || is_reserved(name);
    visit(root, "", &mut |key, span, text| {
        let mut has_variable = false;
        for reference in REFERENCE.captures_iter(text) {
            let name = identifier(reference[0].trim_start_matches(['$', '{']));
            if reference.name("name").is_some_and(|name| is_variable(name.as_str())) {
                has_variable = true;
            } else if is_variable(name) {
                let message = format!("{} is not replaced in an experiment file", quoted(&reference[0]));
                context.warning(span, message).help(format!("write ${{{name}}} for the varied value"));
            }
        }
        if has_variable && CONSTANT_KEYS.contains(&key) {
            let message = format!("`{key}` cannot have a variable, because it must be the same for all combinations");
            context.error(span, message).help("write the value itself, and run one experiment for each value");
        }
        (!has_variable).then(|| text.to_owned())
    });
}

pub(crate) fn expand(context: &mut Context<'_>, root: &mut Node, variables: &BTreeMap<String, String>) {
    let reserved: Vec<&str> = variables.keys().map(String::as_str).filter(|name| is_reserved(name)).collect();
    let unknown_help = match reserved.is_empty() {
        true => "ROSTER_REPLICAS_<service> and ROSTER_NODES are varied counts: add the count to `vary`".to_owned(),
        false => format!("write one of: {}", reserved.join(", ")),
    };
    let mut inserted = 0_usize;
    visit(root, "", &mut |_, span, text| {
        let mut error = None;
        let expanded = REFERENCE.replace_all(text, |reference: &Captures<'_>| {
            let Some(name) = reference.name("name").map(|name| name.as_str()) else { return reference[0].to_owned() };
            match variables.get(name) {
                Some(value) if inserted + value.len() <= MAX_INSERTED => {
                    inserted += value.len();
                    return value.clone();
                }
                Some(_) => {
                    let message = format!("variables add more than {} MiB to the file", MAX_INSERTED >> 20);
                    error = Some((message, "use large variables less often"));
                }
                None if is_reserved(name) => {
                    error = Some((format!("unknown variable {}", quoted(name)), unknown_help.as_str()));
                }
                None => {}
            }
            reference[0].to_owned()
        });
        let Some((message, help)) = error else { return Some(expanded.into_owned()) };
        context.error(span, message).help(help);
        None
    });
}

/// Whether only the experiment can give this variable a value.
fn is_reserved(name: &str) -> bool {
    name.starts_with("ROSTER_") && !CONTAINER_VARIABLES.contains(&identifier(name))
}

/// The start of `text` that a shell would read as a variable's name.
fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// Replaces each scalar with the result of `replace`; the readers skip it if that is `None`. `key` is the enclosing
/// top-level key, or `load.KEY`.
fn visit(node: &mut Node, key: &str, replace: &mut dyn FnMut(&str, Span, &str) -> Option<String>) {
    let span = node.span;
    match &mut node.value {
        Value::Null | Value::AlreadyReported => {}
        Value::Scalar { text, .. } => match replace(key, span, text.as_str()) {
            Some(replaced) => *text = replaced,
            None => node.value = Value::AlreadyReported,
        },
        Value::Sequence(items) => {
            for item in items {
                visit(item, key, replace);
            }
        }
        Value::Mapping(entries) => {
            for entry in entries {
                match key {
                    // An anchor under an `x-` key is expanded where it is used.
                    "" if entry.key == "vary" || entry.key.starts_with("x-") => {}
                    "" => visit(&mut entry.value, &entry.key, replace),
                    "load" => visit(&mut entry.value, &format!("load.{}", entry.key), replace),
                    _ => visit(&mut entry.value, key, replace),
                }
            }
        }
    }
}
