//! State shared by all section readers: the source files that spans refer to, and the diagnostics. Also has the scalar
//! readers, so that every field reports the same mistake in the same way.
//!
//! Readers return what they could read and continue, so that one pass finds all errors.

use std::{
    collections::HashSet,
    fmt::{self, Write as _},
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

use path_clean::clean;
use roster_model::spec::rules::RuleError;

use super::{
    keys::{self, Section, extensions},
    problem::{Diagnostics, Problem, Span, quoted},
    sources::{Sources, Variables},
    typos, units,
    yaml::{Entry, Node, Value},
};

#[derive(Debug)]
pub struct Context<'a> {
    pub(super) source: &'a Sources,
    pub(super) diagnostics: &'a mut Diagnostics,
}

/// A mapping whose keys were checked against a [`Section`].
#[derive(Debug)]
pub struct Fields<'n> {
    entries: Vec<&'n Entry>,
}

impl<'n> Fields<'n> {
    /// Wraps a mapping whose keys have already been checked.
    pub(super) fn of(entries: &'n [Entry]) -> Self {
        Self { entries: entries.iter().collect() }
    }

    pub fn entry(&self, key: &str) -> Option<&'n Entry> {
        self.entries.iter().copied().find(|entry| entry.key == key)
    }

    /// A key with a null value counts as absent.
    pub fn get(&self, key: &str) -> Option<&'n Node> {
        self.entry(key).map(|entry| &entry.value).filter(|node| !node.is_null())
    }

    /// Like `get`, but an empty string also counts as absent, as in `restart: ${RESTART:-}`.
    pub(super) fn filled(&self, key: &str) -> Option<&'n Node> {
        self.get(key).filter(|node| !matches!(&node.value, Value::Scalar { text, .. } if text.is_empty()))
    }

    pub(super) fn extensions(&self) -> impl Iterator<Item = &'n Entry> {
        self.entries.iter().copied().filter(|entry| entry.key.starts_with("x-"))
    }
}

impl<'a> Context<'a> {
    pub fn error(&mut self, span: Span, message: impl Into<String>) -> &mut Problem {
        self.diagnostics.error(&self.source.of(span).source, span, message)
    }

    pub fn warning(&mut self, span: Span, message: impl Into<String>) -> &mut Problem {
        self.diagnostics.warning(&self.source.of(span).source, span, message)
    }

    /// The variables of the file that contains this span.
    pub(super) fn variables(&self, span: Span) -> &'a Variables {
        &self.source.of(span).variables
    }

    pub(super) fn not_supported(&mut self, span: Span, what: &str, instead: &str) {
        let instead = if instead.is_empty() { "remove it" } else { instead };
        self.error(span, format!("{what} is not supported yet")).help(instead);
    }

    /// Checks every key of a mapping, so that none is silently ignored.
    pub(super) fn fields<'n>(&mut self, node: &'n Node, section: &Section) -> Option<Fields<'n>> {
        let entries = self.mapping(node, section.name)?;
        let mut known = Vec::new();
        for entry in entries {
            let key = entry.key.as_str();
            if section.known.contains(&key) {
                known.push(entry);
            } else if key.starts_with("x-") {
                self.report_if_meant_for_roster(entry, section);
                known.push(entry);
            } else if let Some(later) = section.later.iter().find(|later| later.key == key) {
                // `docker compose config` prints `placement: {}`.
                if entry.value.is_empty() {
                    continue;
                }
                if later.is_moot {
                    let message = format!("`{key}` has no effect: {}", later.instead);
                    self.warning(entry.key_span, message).help("remove it if the file is used only with Roster");
                    continue;
                }
                self.not_supported(entry.key_span, &format!("the key `{key}` of {}", section.name), later.instead);
            } else {
                let message = format!("unknown key {} in {}", quoted(key), section.name);
                let help = if self.diagnostics.is_full() {
                    String::new()
                } else if looks_like_service(&entry.value) {
                    format!("if {} is a service, put it below `services:`", quoted(key))
                } else {
                    keys::advice(key, section)
                };
                self.error(entry.key_span, message).help(help);
            }
        }
        Some(Fields { entries: known })
    }

    /// Reports an entry of `services` or `volumes` that is one of Roster's keys with the wrong indentation, and returns
    /// whether it is. A real service or volume with such a name has some of the keys of its `section`.
    pub(super) fn report_if_extension(&mut self, entry: &Entry, section: &Section) -> bool {
        let Some(extension) = extensions::by_key(&entry.key) else { return false };
        if entry.value.is_empty() || section.known.iter().any(|key| entry.value.entry(key).is_some()) {
            return false;
        }
        let message = format!("`{}` is indented like the name of {}", entry.key, section.name);
        self.error(entry.key_span, message).help(extension.placement());
        true
    }

    /// Reports an entry of `services` that is a service's key with too little indentation, and returns whether it is. A
    /// real service with such a name, as in `dns:` or `build:`, is a mapping with an image or another key of a service.
    pub(super) fn report_if_service_key(&mut self, entry: &Entry) -> bool {
        let is_service = match &entry.value.value {
            Value::Mapping(entries) => {
                entries.iter().any(|field| field.key == "provider" || keys::SERVICE.known.contains(&field.key.as_str()))
            }
            Value::Scalar { .. } | Value::Sequence(_) => false,
            Value::Null | Value::AlreadyReported => true,
        };
        if is_service || !keys::SERVICE.known.contains(&entry.key.as_str()) {
            return false;
        }
        let message = format!("`{}` is indented like the name of a service", entry.key);
        self.error(entry.key_span, message).help("indent it as far as the other keys of its service");
        true
    }

    /// Reports an `x-` key that looks like one of Roster's, but that the section does not list.
    fn report_if_meant_for_roster(&mut self, entry: &Entry, section: &Section) {
        let Some(intended) = extensions::intended(&entry.key, section) else { return };
        // A mount may have this key only to be exempt, and the reader of mounts checks that.
        if section.name == keys::VOLUME.name && entry.key == "x-snapshots" && entry.value.boolean() == Some(false) {
            return;
        }
        let (key, name) = (&entry.key, section.name);
        // A probe that is ignored would leave the service unchecked.
        let is_probe =
            section.known.contains(&"x-http") && (section.known.contains(&intended.key) || key == "x-readiness");
        let place = if name == keys::ROOT.name { "at the top of the file".to_owned() } else { format!("in {name}") };
        let problem = if !is_probe && (has_anchor(&entry.value) || !intended.fits(&entry.value)) {
            // It may be another tool's key, or only hold an anchor.
            self.warning(entry.key_span, format!("`{key}` is ignored {place}"))
        } else if is_probe || key != intended.key {
            self.error(entry.key_span, format!("unknown key {} {place}", quoted(key)))
        } else {
            self.error(entry.key_span, format!("`{key}` cannot be used {place}"))
        };
        problem.help(intended.advice(section));
    }

    /// Reports one of Roster's keys that has been indented into a mapping of arbitrary names, such as `environment`.
    fn report_if_indented_into(&mut self, entry: &Entry, parent: &str) {
        let Some(extension) = extensions::by_key(&entry.key) else { return };
        let message = format!("`{}` is read as an entry of `{parent}`", entry.key);
        // Other tools have a label `x-env`, and Docker's clients grant `x-docker-api` with a label.
        let problem = match ["x-env", "x-docker-api"].contains(&extension.key) || !extension.fits(&entry.value) {
            true => self.warning(entry.key_span, message),
            false => self.error(entry.key_span, message),
        };
        problem.help(extension.placement());
    }

    pub fn mapping<'n>(&mut self, node: &'n Node, what: &str) -> Option<&'n [Entry]> {
        match &node.value {
            Value::Mapping(entries) => Some(entries),
            Value::AlreadyReported => None,
            _ => {
                // An editor displays a no-break space like a space, but YAML parses a single scalar.
                if let Value::Scalar { text, .. } = &node.value
                    && let Some((key, _)) = text.split_once(":\u{a0}")
                {
                    let message = format!("a no-break space (U+00A0) follows {}", quoted(&format!("{key}:")));
                    self.error(node.span, message).help("write an ordinary space in its place");
                    return None;
                }
                let message = format!("{what} must be a mapping, this is {}", node.kind());
                self.error(node.span, message).help("write `key: value` lines");
                None
            }
        }
    }

    pub fn list<'n>(&mut self, node: &'n Node, key: &str) -> Option<&'n [Node]> {
        match &node.value {
            Value::Sequence(items) => Some(items),
            Value::AlreadyReported => None,
            _ => {
                let message = format!("`{key}` must be a list, this is {}", node.kind());
                self.error(node.span, message).help("write each item on a line of its own that begins with `- `");
                None
            }
        }
    }

    pub fn text<'n>(&mut self, node: &'n Node, key: &str) -> Option<&'n str> {
        self.text_of(node, format_args!("`{key}` must be a string"))
    }

    /// Reads a list item that must be a string.
    pub fn item<'n>(&mut self, node: &'n Node, key: &str) -> Option<&'n str> {
        self.text_of(node, format_args!("an item of `{key}` must be a string"))
    }

    /// Reads a string for a key that also accepts a list.
    pub fn text_or_list<'n>(&mut self, node: &'n Node, key: &str) -> Option<&'n str> {
        self.text_of(node, format_args!("`{key}` must be a string or a list"))
    }

    fn text_of<'n>(&mut self, node: &'n Node, rule: fmt::Arguments<'_>) -> Option<&'n str> {
        let help = match &node.value {
            Value::Scalar { text, .. } => return Some(text),
            Value::AlreadyReported => return None,
            Value::Null => "write a value, or \"\" for an empty one",
            _ => "write a single string, in quotes if it has special characters",
        };
        self.error(node.span, format!("{rule}, this is {}", node.kind())).help(help);
        None
    }

    /// Reads a non-empty string.
    pub fn word<'n>(&mut self, node: &'n Node, key: &str) -> Option<&'n str> {
        let text = self.text(node, key)?;
        if text.is_empty() {
            self.error(node.span, format!("`{key}` is empty")).help(format!("write a value, or remove `{key}`"));
            return None;
        }
        Some(text)
    }

    pub fn texts(&mut self, node: &Node, key: &str) -> Option<Vec<String>> {
        let items = self.list(node, key)?;
        Some(items.iter().filter_map(|item| self.item(item, key)).map(str::to_owned).collect())
    }

    pub(super) fn boolean(&mut self, node: &Node, key: &str) -> Option<bool> {
        let text = self.text(node, key)?;
        let Some(value) = node.boolean() else {
            let message = format!("`{key}` must be true or false, not {}", quoted(text));
            self.error(node.span, message).help("write `true` or `false`");
            return None;
        };
        // YAML 1.1 booleans: accepted with a warning.
        if !text.eq_ignore_ascii_case(&value.to_string()) {
            self.warning(node.span, format!("`{key}: {text}` is read as {value}")).help(format!("write `{value}`"));
        }
        Some(value)
    }

    pub fn integer(&mut self, node: &Node, key: &str, range: RangeInclusive<u64>) -> Option<u64> {
        let text = self.text(node, key)?;
        let value = units::integer(text);
        let fitting = value.and_then(|value| u64::try_from(value).ok()).filter(|value| range.contains(value));
        if fitting.is_none() {
            let why = if value.is_some() { "is out of range" } else { "is not a whole number" };
            self.error(node.span, format!("`{key}`: {} {why}", quoted(text))).help(format!(
                "write a number from {} to {}",
                range.start(),
                range.end()
            ));
        }
        fitting
    }

    pub fn duration(&mut self, node: &Node, key: &str) -> Option<Duration> {
        let text = self.text(node, key)?;
        self.parsed(node.span, text, key, "duration", units::duration(text))
    }

    pub(super) fn bytes(&mut self, node: &Node, key: &str) -> Option<u64> {
        let text = self.text(node, key)?;
        self.parsed(node.span, text, key, "size", roster_model::units::bytes(text))
    }

    /// Reads permission bits. An unquoted number may be an octal mode that a program printed in decimal.
    pub(super) fn mode(&mut self, node: &Node) -> Option<u32> {
        let text = self.text(node, "mode")?;
        match (&node.value, units::decimal_mode(text)) {
            (Value::Scalar { plain: true, .. }, Some(decimal)) => Some(decimal),
            _ => self.parsed(node.span, text, "mode", "mode", units::mode(text)),
        }
    }

    pub fn parsed<T>(
        &mut self,
        span: Span,
        text: &str,
        key: &str,
        kind: &str,
        value: Result<T, units::Advice>,
    ) -> Option<T> {
        value
            .map_err(|advice| {
                self.error(span, format!("`{key}`: {} is not a valid {kind}", quoted(text))).help(advice);
            })
            .ok()
    }

    /// Reports a failed spec validation at `span`, or returns the valid value.
    pub(super) fn fit<T>(&mut self, span: Span, checked: Result<T, RuleError>) -> Option<T> {
        checked
            .map_err(|unfit| {
                self.error(span, unfit.what).help(unfit.help);
            })
            .ok()
    }

    /// Reads one of a fixed set of values.
    pub fn choice<T: Clone>(&mut self, node: &Node, key: &str, choices: &[(&str, T)]) -> Option<T> {
        let text = self.text(node, key)?;
        if let Some((_, value)) = choices.iter().find(|(name, _)| *name == text) {
            return Some(value.clone());
        }
        let help = match typos::nearest(text, choices.iter().map(|(name, _)| *name)) {
            Some(near) => format!("did you mean `{near}`?"),
            None => one_of(choices.iter().map(|(name, _)| *name)),
        };
        self.error(node.span, format!("`{key}` cannot be {}", quoted(text))).help(help);
        None
    }

    /// Reads a path on the machine where `rctl` runs and makes it absolute, resolving `~` and `..` lexically. A
    /// relative path is relative to the directory of the file that contains it.
    pub fn host_path(&mut self, span: Span, text: &str) -> Option<PathBuf> {
        if units::is_windows_path(text) {
            let message = format!("{} is a Windows path, but containers run on Linux", quoted(text));
            self.error(span, message).help("write the path on the node, like /srv/data");
            return None;
        }
        let path = match text.strip_prefix('~') {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => {
                let Some(home) = self.variables(span).get("HOME").filter(|home| home.starts_with('/')) else {
                    self.error(span, "`~` cannot be resolved: HOME is not set").help("write an absolute path");
                    return None;
                };
                Path::new(home).join(rest.trim_start_matches('/'))
            }
            Some(_) => {
                self.not_supported(span, "another user's home directory in a path", "write an absolute path");
                return None;
            }
            None => self.source.of(span).directory.join(text),
        };
        Some(clean(path))
    }

    /// `KEY=VALUE` lists and `KEY: VALUE` mappings. A value is `None` when only the key is written.
    pub fn pairs<'n>(&mut self, node: &'n Node, key: &str) -> Vec<(String, Option<&'n str>, Span)> {
        match &node.value {
            Value::Mapping(entries) => entries
                .iter()
                .filter_map(|entry| {
                    self.report_if_indented_into(entry, key);
                    let value = match &entry.value.value {
                        Value::Null => None,
                        _ => Some(self.text(&entry.value, &entry.key)?),
                    };
                    Some((entry.key.clone(), value, entry.key_span))
                })
                .collect(),
            Value::Sequence(items) => {
                let mut pairs: Vec<(String, Option<&str>, Span)> = Vec::new();
                let mut seen = HashSet::new();
                for item in items {
                    let Some(text) = self.item(item, key) else { continue };
                    let (name, value) = match text.split_once('=') {
                        Some((name, value)) => (name, Some(value)),
                        None => (text, None),
                    };
                    if !seen.insert(name) {
                        self.warning(item.span, format!("{} is set twice in `{key}`", quoted(name)))
                            .help("the last one wins: remove the other");
                    }
                    pairs.push((name.to_owned(), value, item.span));
                }
                pairs
            }
            Value::AlreadyReported => Vec::new(),
            _ => {
                let message = format!("`{key}` must be a mapping or a list, this is {}", node.kind());
                self.error(node.span, message).help("write `NAME: value` lines or `- NAME=value` lines below it");
                Vec::new()
            }
        }
    }
}

pub(super) fn looks_like_service(node: &Node) -> bool {
    matches!(&node.value, Value::Mapping(entries) if entries.iter().any(|entry| entry.key == "image"))
}

/// Whether the node, or one below it, is written with `&name`.
fn has_anchor(node: &Node) -> bool {
    node.has_anchor
        || match &node.value {
            Value::Mapping(entries) => entries.iter().any(|entry| has_anchor(&entry.value)),
            Value::Sequence(items) => items.iter().any(has_anchor),
            Value::Null | Value::Scalar { .. } | Value::AlreadyReported => false,
        }
}

pub(super) fn one_of<'c>(choices: impl Iterator<Item = &'c str>) -> String {
    let mut help = String::from("write one of:");
    for (index, choice) in choices.enumerate() {
        // Writing to a String cannot fail.
        let _ = write!(help, "{} {choice}", if index == 0 { "" } else { "," });
    }
    help
}
