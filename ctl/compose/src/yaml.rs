//! Parses a YAML document into a small tree in which every key and value has a source span.
//!
//! Guarantees: size and depth are bounded, even after alias expansion; mappings have no duplicate keys; `<<` merges are
//! applied (<https://yaml.org/type/merge.html>); the source has no NUL or other control character. Scalars stay text,
//! because their meaning depends on the field (the YAML 1.2 core schema decides null and, in `x-` fields, the other
//! types). Tags outside the core schema are rejected, except for Compose's own, which become a [`Mark`].

mod repair;

use std::{borrow::Cow, collections::HashMap};

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput, Tag};

use self::repair::Repair;
use super::problem::{Diagnostics, Place, Source, Span, quoted};

/// Maximum size of a Compose file, in bytes. The largest real ones have tens of kilobytes.
pub(super) const MAX_FILE: usize = 1 << 20;
/// Maximum nesting depth of sequences and mappings. Compose itself needs about eight.
const MAX_DEPTH: usize = 64;
/// Maximum size of all nodes after alias expansion, in bytes, which stops "billion laughs" attacks. It is twice what
/// the largest file without aliases can need.
pub(super) const MAX_EXPANDED: usize = 16 << 20;
/// Maximum total bytes reparsed to work around input that the parser rejects although Compose accepts it.
const MAX_REPARSED: usize = 4 << 20;
/// Memory overhead of a node, in addition to its text.
const NODE_COST: usize = 32;
/// The hint for a Compose file without content.
pub(super) const EMPTY_HELP: &str = "a Compose file begins with `services:`";

#[derive(Clone, Debug)]
pub struct Node {
    pub span: Span,
    pub(super) mark: Mark,
    /// Whether it is written with `&name`. The copies that aliases make are not.
    pub(super) has_anchor: bool,
    pub value: Value,
}

/// How a node is merged with the corresponding value of an earlier file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mark {
    #[default]
    Merge,
    /// `!override`: replaces the earlier value.
    Replace,
    /// `!reset`: removes the value.
    Remove,
}

#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Scalar {
        text: String,
        /// Whether it is unquoted. Only then can `true` be a boolean in a field that accepts any type.
        plain: bool,
    },
    Sequence(Vec<Node>),
    Mapping(Vec<Entry>),
    /// An invalid value whose error has already been reported. Readers skip it silently.
    AlreadyReported,
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub key: String,
    pub key_span: Span,
    pub value: Node,
}

impl Node {
    pub(super) fn new(span: Span, value: Value) -> Self {
        Self { span, mark: Mark::Merge, has_anchor: false, value }
    }

    pub fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// Whether the node is null or an empty collection.
    pub(super) fn is_empty(&self) -> bool {
        match &self.value {
            Value::Null => true,
            Value::Sequence(items) => items.is_empty(),
            Value::Mapping(entries) => entries.is_empty(),
            Value::Scalar { .. } | Value::AlreadyReported => false,
        }
    }

    pub(super) fn entry(&self, key: &str) -> Option<&Entry> {
        match &self.value {
            Value::Mapping(entries) => entries.iter().find(|entry| entry.key == key),
            _ => None,
        }
    }

    /// The value of `true` and `false`, and of YAML 1.1's other words for them.
    pub(super) fn boolean(&self) -> Option<bool> {
        let Value::Scalar { text, .. } = &self.value else { return None };
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Some(true),
            "false" | "no" | "n" | "off" => Some(false),
            _ => None,
        }
    }

    pub(super) fn kind(&self) -> &'static str {
        match self.value {
            Value::Null => "nothing",
            Value::Scalar { .. } => "a single value",
            Value::Sequence(_) => "a list",
            Value::Mapping(_) => "a mapping",
            Value::AlreadyReported => "an invalid value",
        }
    }

    /// Approximate size in memory, in bytes.
    pub(super) fn cost(&self) -> usize {
        let inner = match &self.value {
            Value::Null | Value::AlreadyReported => 0,
            Value::Scalar { text, .. } => text.len(),
            Value::Sequence(items) => items.iter().map(Node::cost).sum(),
            Value::Mapping(entries) => entries.iter().map(|entry| entry.key.len() + entry.value.cost()).sum(),
        };
        NODE_COST + inner
    }

    fn height(&self) -> usize {
        match &self.value {
            Value::Null | Value::AlreadyReported | Value::Scalar { .. } => 0,
            Value::Sequence(items) => 1 + items.iter().map(Node::height).max().unwrap_or(0),
            Value::Mapping(entries) => 1 + entries.iter().map(|entry| entry.value.height()).max().unwrap_or(0),
        }
    }
}

/// Parses a file that must contain exactly one document. `if_empty` is the hint for a file without one.
pub(super) fn parse(source: &Source, if_empty: &str, diagnostics: &mut Diagnostics) -> Option<Node> {
    let mut documents = documents(source, diagnostics)?.into_iter();
    let root = documents.next();
    if let Some(second) = documents.next() {
        diagnostics
            .error(source, second.span, "a second YAML document begins here")
            .help("put it into a file of its own, or remove the `---`");
    }
    if root.is_none() {
        refuse_empty(source.name(), if_empty, diagnostics);
    }
    root
}

/// Reports a file that has no document where one is required.
pub(super) fn refuse_empty(name: &str, help: &str, diagnostics: &mut Diagnostics) {
    diagnostics.general(format!("{name} has no content")).help(help);
}

/// Parses all documents; a file with only comments has none. Returns `None` after a fatal error, which is in
/// `diagnostics`. Errors may also be reported when trees are returned.
pub(super) fn documents(source: &Source, diagnostics: &mut Diagnostics) -> Option<Vec<Node>> {
    if source.text().len() > MAX_FILE {
        diagnostics.general(format!("{} is larger than {} KiB", source.name(), MAX_FILE / 1024));
        return None;
    }
    if let Some((at, c)) = source.text().char_indices().find(|(_, c)| c.is_control() && !matches!(c, '\n' | '\t')) {
        let message = format!("the file has a control character here (U+{:04X})", u32::from(c));
        diagnostics.error(source, source.span(at..at + c.len_utf8()), message).help(
            "a Compose file is plain UTF-8 text; remove the character, or write it as \"\\x..\" in double quotes",
        );
        return None;
    }
    let mut text = Cow::Borrowed(source.text());
    let mut left = MAX_REPARSED;
    loop {
        left = left.saturating_sub(text.len());
        let (documents, repair) = {
            let mut builder = Builder {
                parser: Parser::new_from_str(&text),
                source,
                diagnostics: &mut *diagnostics,
                anchors: HashMap::new(),
                left: MAX_EXPANDED,
                text: &text,
                may_repair: left > 0,
                repair: None,
            };
            (builder.documents(), builder.repair)
        };
        let Some(Repair { place, replacement }) = repair else { return documents.ok() };
        text.to_mut().replace_range(place, &replacement);
    }
}

/// Parsing cannot continue. The reason is in the diagnostics, unless a repair is pending.
struct Stop;

struct Builder<'a> {
    parser: Parser<'a, StrInput<'a>>,
    source: &'a Source,
    diagnostics: &'a mut Diagnostics,
    /// An anchor is `None` while its node is still being parsed.
    anchors: HashMap<usize, Option<Node>>,
    /// What remains of [`MAX_EXPANDED`].
    left: usize,
    text: &'a str,
    may_repair: bool,
    repair: Option<Repair>,
}

impl<'a> Builder<'a> {
    fn documents(&mut self) -> Result<Vec<Node>, Stop> {
        let mut roots = Vec::new();
        loop {
            let (event, span) = self.next()?;
            match event {
                Event::StreamEnd => break,
                // Anchors are scoped to their document.
                Event::DocumentStart(_) => self.anchors.clear(),
                Event::DocumentEnd | Event::StreamStart | Event::Nothing => {}
                event => roots.push(self.node(event, span, 0)?),
            }
        }
        Ok(roots)
    }

    fn next(&mut self) -> Result<(Event<'a>, Span), Stop> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => {
                Ok((event, Span { start: place(self.source, span.start), end: place(self.source, span.end) }))
            }
            Some(Err(error)) => {
                self.repair = Repair::find(self.text, &error).filter(|_| self.may_repair);
                if self.repair.is_some() {
                    return Err(Stop);
                }
                let at = self.source.last_text(place(self.source, *error.marker()));
                if let Some(span) = no_break_space(self.source, at) {
                    return Err(self.refuse_no_break_space(span));
                }
                let message = format!("this is not valid YAML: {}", error.info());
                let help = yaml_help(self.source, at, error.info());
                self.diagnostics.error(self.source, Span { start: at, end: at }, message).help(help);
                Err(Stop)
            }
            None => Ok((Event::StreamEnd, self.source.span(usize::MAX..usize::MAX))),
        }
    }

    fn stop(&mut self, span: Span, message: impl Into<String>, help: &str) -> Stop {
        self.diagnostics.error(self.source, span, message).help(help);
        Stop
    }

    fn spend(&mut self, cost: usize, span: Span) -> Result<(), Stop> {
        match self.left.checked_sub(cost) {
            Some(left) => {
                self.left = left;
                Ok(())
            }
            None => Err(self.stop(
                span,
                format!("with its aliases expanded the file is larger than {} MiB", MAX_EXPANDED >> 20),
                "use fewer aliases of large or nested anchors",
            )),
        }
    }

    fn node(&mut self, event: Event<'a>, span: Span, depth: usize) -> Result<Node, Stop> {
        if depth > MAX_DEPTH {
            return Err(self.too_deep(span));
        }
        let mark = match &event {
            Event::Scalar(.., tag) | Event::SequenceStart(_, tag) | Event::MappingStart(_, tag) => mark(tag.as_deref()),
            _ => Mark::Merge,
        };
        let (value, anchor) = match event {
            Event::Alias(anchor) => return self.alias(anchor, span, depth),
            Event::Scalar(text, style, anchor, tag) => {
                self.spend(NODE_COST + text.len(), span)?;
                (self.scalar(text, style, tag.as_deref(), span), anchor)
            }
            Event::SequenceStart(anchor, tag) => {
                self.spend(NODE_COST, span)?;
                self.check_tag(tag.as_deref(), span);
                self.open(anchor);
                (self.sequence(depth)?, anchor)
            }
            Event::MappingStart(anchor, tag) => {
                self.spend(NODE_COST, span)?;
                self.check_tag(tag.as_deref(), span);
                self.open(anchor);
                (self.mapping(depth)?, anchor)
            }
            _ => return Err(self.stop(span, "a value is missing here", "write the value after the key")),
        };
        let node = Node { span, mark, has_anchor: false, value };
        if anchor != 0 {
            // Charge the copy too: nested anchors would multiply the size of their content by their depth.
            self.spend(node.cost(), span)?;
            self.anchors.insert(anchor, Some(node.clone()));
        }
        Ok(Node { has_anchor: anchor != 0, ..node })
    }

    fn too_deep(&mut self, span: Span) -> Stop {
        let message = format!("the file is nested more than {MAX_DEPTH} levels deep");
        self.stop(span, message, "a Compose file never needs this depth; flatten this value")
    }

    fn refuse_no_break_space(&mut self, span: Span) -> Stop {
        let message = "this is a no-break space (U+00A0), which YAML does not treat as a space";
        self.stop(span, message, "write an ordinary space in its place")
    }

    fn open(&mut self, anchor: usize) {
        if anchor != 0 {
            self.anchors.insert(anchor, None);
        }
    }

    fn alias(&mut self, anchor: usize, span: Span, depth: usize) -> Result<Node, Stop> {
        let Some(Some(node)) = self.anchors.get(&anchor) else {
            let message = "this alias is inside the anchor that it refers to";
            self.diagnostics.error(self.source, span, message).help("remove the alias");
            return Ok(Node::new(span, Value::AlreadyReported));
        };
        let (cost, height) = (node.cost(), node.height());
        self.spend(cost, span)?;
        if depth + height > MAX_DEPTH {
            return Err(self.too_deep(span));
        }
        match self.anchors.get(&anchor) {
            Some(Some(node)) => Ok(node.clone()),
            _ => Err(Stop),
        }
    }

    fn scalar(&mut self, text: Cow<'_, str>, style: ScalarStyle, tag: Option<&Tag>, span: Span) -> Value {
        // Some programs write the implicit tag of `<<` explicitly.
        let tag = tag.filter(|tag| !(text == "<<" && tag.is_yaml_core_schema() && tag.suffix == "merge"));
        let is_string = self.check_tag(tag, span) == Some("str");
        let plain = style == ScalarStyle::Plain && !is_string;
        if plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL") {
            return Value::Null;
        }
        Value::Scalar { text: text.into_owned(), plain }
    }

    /// Rejects unknown tags. Returns the tag's name if it belongs to the core schema.
    fn check_tag<'t>(&mut self, tag: Option<&'t Tag>, span: Span) -> Option<&'t str> {
        let tag = tag?;
        if tag.is_yaml_core_schema() {
            if matches!(tag.suffix.as_str(), "str" | "int" | "float" | "bool" | "null" | "map" | "seq") {
                return Some(&tag.suffix);
            }
        } else if mark(Some(tag)) != Mark::Merge {
            return None;
        }
        self.diagnostics
            .error(self.source, span, format!("unknown YAML tag `{}{}`", tag.handle, tag.suffix))
            .help("remove the tag; to make a value a string put it in quotes");
        None
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, Stop> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(Value::Sequence(items)),
                (event, span) => items.push(self.node(event, span, depth + 1)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, Stop> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut seen: HashMap<String, Place> = HashMap::new();
        let mut merged: Option<Node> = None;
        loop {
            let (event, key_span) = match self.next()? {
                (Event::MappingEnd, _) => break,
                pair => pair,
            };
            // Indentation with no-break spaces is often valid YAML, in which they become part of the key.
            if matches!(&event, Event::Scalar(text, ScalarStyle::Plain, ..) if text.starts_with('\u{a0}')) {
                return Err(self.refuse_no_break_space(Span { start: key_span.start, end: key_span.start }));
            }
            let is_merge = matches!(&event, Event::Scalar(text, ScalarStyle::Plain, ..) if text == "<<");
            let key = self.node(event, key_span, depth + 1)?;
            let (event, span) = self.next()?;
            let value = self.node(event, span, depth + 1)?;
            let Value::Scalar { text: key, .. } = key.value else {
                self.diagnostics
                    .error(self.source, key_span, format!("a key must be a string, this one is {}", key.kind()))
                    .help("write `key: value`; put a key with special characters in quotes");
                continue;
            };
            if let Some(first) = seen.get(&key) {
                let first = self.source.location(*first);
                self.diagnostics
                    .error(self.source, key_span, format!("duplicate key {}", quoted(&key)))
                    .related("it was first written at", first)
                    .help(if is_merge { "merge several with a list: `<<: [*a, *b]`" } else { "remove one of the two" });
                continue;
            }
            seen.insert(key.clone(), key_span.start);
            if is_merge {
                merged = Some(value);
            } else {
                entries.push(Entry { key, key_span, value: with_plain_boolean(value) });
            }
        }
        if let Some(node) = merged {
            self.merge(node, &mut entries, seen);
        }
        Ok(Value::Mapping(entries))
    }

    /// Applies `<<`. The mapping's own keys take precedence, then those of earlier merged mappings.
    fn merge(&mut self, node: Node, entries: &mut Vec<Entry>, mut seen: HashMap<String, Place>) {
        let sources = match node.value {
            Value::Sequence(items) => items,
            _ => vec![node],
        };
        for source in sources {
            let kind = source.kind();
            let Value::Mapping(from) = source.value else {
                self.diagnostics
                    .error(self.source, source.span, format!("`<<` takes a mapping, this is {kind}"))
                    .help("write `<<: *anchor` or `<<: [*one, *two]`, each the anchor of a mapping");
                continue;
            };
            for entry in from {
                if !seen.contains_key(&entry.key) {
                    seen.insert(entry.key.clone(), entry.key_span.start);
                    entries.push(entry);
                }
            }
        }
    }
}

/// Lowercases YAML booleans such as `True`, because a program that reads the value from its environment may accept only
/// `true`.
fn with_plain_boolean(mut node: Node) -> Node {
    if let Value::Scalar { text, plain: true } = &mut node.value
        && matches!(text.as_str(), "True" | "TRUE" | "False" | "FALSE")
    {
        text.make_ascii_lowercase();
    }
    node
}

fn mark(tag: Option<&Tag>) -> Mark {
    match tag.filter(|tag| tag.handle == "!").map(|tag| tag.suffix.as_str()) {
        Some("reset") => Mark::Remove,
        Some("override") => Mark::Replace,
        _ => Mark::Merge,
    }
}

fn place(source: &Source, marker: saphyr_parser::Marker) -> Place {
    Place { file: source.number, line: marker.line(), column: marker.col() + 1 }
}

/// Finds a no-break space in the indentation or after a key, which the parser may notice only a line or two later.
fn no_break_space(source: &Source, error: Place) -> Option<Span> {
    const SPACE: char = '\u{a0}';
    let lines = source.text().split_inclusive('\n').take(error.line).scan(0, |end, line| {
        *end += line.len();
        Some((*end - line.len(), line))
    });
    let lines: Vec<_> = lines.filter(|(_, line)| !line.trim().is_empty() && !line.trim().starts_with('#')).collect();
    lines.into_iter().rev().take(3).find_map(|(start, line)| {
        let at = line.find(SPACE)?;
        let before = line[..at].trim_start_matches([' ', '-']);
        let is_key = before.strip_suffix(':').is_some_and(|key| !key.contains([' ', '"', '\'']));
        (before.is_empty() || is_key).then(|| source.span(start + at..start + at + SPACE.len_utf8()))
    })
}

fn yaml_help(source: &Source, at: Place, info: &str) -> &'static str {
    if info.contains("unknown anchor") {
        return "define the anchor with `&name` above its first `*name`";
    }
    let line_start = source.offset(Place { column: 1, ..at });
    let line = source.text()[line_start..].lines().next().unwrap_or_default();
    if line.chars().take_while(|c| c.is_whitespace()).any(|c| c == '\t') {
        "YAML does not allow tabs for indentation: use spaces"
    } else if line.trim_start().starts_with("```") {
        "this is a Markdown code fence: remove the lines that begin with ```, and any text outside them"
    } else if line.split_once("${").is_some_and(|(before, _)| is_unquoted_in_brackets(before)) {
        "inside brackets or braces, a value with a variable needs quotes: \"${NAME}\""
    } else {
        "check the indentation, and that quotes and brackets are closed; a value with `: ` or ` #` in it needs quotes"
    }
}

/// Whether the text after this start of a line appears to be in a flow collection, and outside quotes.
fn is_unquoted_in_brackets(before: &str) -> bool {
    before.contains(['[', '{']) && before.matches(['"', '\'']).count().is_multiple_of(2)
}
