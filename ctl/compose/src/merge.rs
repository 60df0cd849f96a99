//! Merges one YAML tree over another by the Compose Specification's rules ("Merge"): mappings are merged key by key,
//! lists are concatenated, and everything else is replaced, except for the keys that [`rule`] lists.
//!
//! Every node keeps its span, so errors point to where the value was written. Duplicates within one file are left for
//! the readers to check.

use std::collections::HashMap;

use super::{
    extension_values, http,
    problem::{Diagnostics, Span, quoted},
    sources::Sources,
    yaml::{Entry, Mark, Node, Value},
};

/// Extracts the identity of a list item. A later item replaces an earlier one with the same identity.
type Key = fn(&Node) -> Option<String>;

#[derive(Clone, Copy)]
enum Rule {
    /// The default, which depends on the types of the two values.
    Kind,
    /// The later value replaces the earlier one.
    Replace,
    /// `NAME: value` or `- NAME=value`.
    Pairs,
    /// A list of names, or a mapping with details for each. The payload gives the details that a bare name implies.
    Names(&'static [(&'static str, &'static str)]),
    /// A list whose items are unique by key.
    List(Key),
    /// Like `List`, but a single value counts as a list.
    OneOrMore(Key),
    /// A list of mappings, in which those with the same key are merged.
    Parts(Key),
    /// `NAME: address` or `- NAME=address`, where a name may have several addresses.
    Hosts,
    /// A mapping, or a scalar that is shorthand for this key of the mapping.
    Short(&'static str),
    /// A mapping that is merged only if both have the same driver, and replaced otherwise.
    Driver,
    /// A value with several forms. Another form replaces it, and a list is like `List`.
    Forms(Key),
}

fn rule(path: &[&str]) -> Rule {
    match path {
        ["networks" | "volumes", _, "labels"] => Rule::Pairs,
        ["networks", _, "ipam", "config"] => Rule::Parts(subnet),
        ["x-snapshots"] | ["volumes", _, "x-snapshots"] => Rule::Forms(text),
        ["services", _, below @ ..] => service_rule(below),
        _ => Rule::Kind,
    }
}

fn service_rule(path: &[&str]) -> Rule {
    match path {
        ["command" | "entrypoint"] | ["ulimits" | "x-metrics", _] => Rule::Replace,
        ["healthcheck" | "x-readiness", "test"] | ["healthcheck" | "x-readiness", "x-http", "status"] => Rule::Replace,
        ["environment" | "labels" | "annotations" | "sysctls"]
        | ["deploy", "labels"]
        | ["build", "args" | "labels" | "additional_contexts"] => Rule::Pairs,
        ["depends_on"] => Rule::Names(&[("condition", "service_started"), ("required", "true")]),
        ["networks" | "models"] => Rule::Names(&[]),
        ["volumes"] => Rule::List(volume),
        ["devices"] => Rule::List(device),
        ["secrets"] => Rule::List(|node| mounted(node, "/run/secrets/")),
        ["configs"] => Rule::List(|node| mounted(node, "/")),
        ["cap_add" | "cap_drop" | "expose" | "links" | "profiles"]
        | ["networks", _, "aliases" | "link_local_ips"]
        | ["build", "tags" | "platforms"] => Rule::List(text),
        ["dns" | "dns_opt" | "dns_search"] | ["build", "no_cache_filter"] => Rule::OneOrMore(text),
        // The same text is another file in another directory, so the reader of these paths removes the repetitions.
        ["env_file" | "label_file"] => Rule::OneOrMore(|_| None),
        ["tmpfs"] => Rule::OneOrMore(|node| Some(text(node)?.split(':').next()?.to_owned())),
        ["extra_hosts"] | ["build", "extra_hosts"] => Rule::Hosts,
        ["build"] => Rule::Short("context"),
        ["logging"] => Rule::Driver,
        [http::BALANCE_KEY | http::ROUTE_KEY] => Rule::Forms(|node| extension_values::url(node).map(str::to_owned)),
        _ => Rule::Kind,
    }
}

fn text(node: &Node) -> Option<String> {
    match &node.value {
        Value::Scalar { text, .. } => Some(text.clone()),
        _ => None,
    }
}

fn text_of(node: &Node, key: &str) -> Option<String> {
    text(&node.entry(key)?.value)
}

fn subnet(node: &Node) -> Option<String> {
    text_of(node, "subnet")
}

/// A volume's identity: its mount point.
fn volume(node: &Node) -> Option<String> {
    let target = match text(node) {
        Some(short) => short.split(':').nth(usize::from(short.contains(':')))?.to_owned(),
        None => text_of(node, "target")?,
    };
    Some(target.trim_end_matches('/').to_owned())
}

fn device(node: &Node) -> Option<String> {
    match text(node) {
        // In `/dev/sda:r`, the second part is the access mode, not a path.
        Some(short) => short.split(':').take(2).filter(|part| part.starts_with('/')).last().map(str::to_owned),
        None => text_of(node, "target").or_else(|| text_of(node, "source")),
    }
}

fn mounted(node: &Node, directory: &str) -> Option<String> {
    let name = text(node).or_else(|| text_of(node, "source"));
    let target = text_of(node, "target").or(name)?;
    Some(if target.starts_with('/') { target } else { format!("{directory}{target}") })
}

/// Removes values tagged `!reset`, once there is nothing left for them to reset.
pub(super) fn settle(node: &mut Node) {
    match &mut node.value {
        Value::Mapping(entries) => {
            entries.retain(|entry| entry.value.mark != Mark::Remove);
            entries.iter_mut().for_each(|entry| settle(&mut entry.value));
        }
        Value::Sequence(items) => {
            items.retain(|item| item.mark != Mark::Remove);
            items.iter_mut().for_each(settle);
        }
        Value::Null | Value::AlreadyReported | Value::Scalar { .. } => {}
    }
    node.mark = Mark::Merge;
}

/// Merges `over` into `base`; `over` wins. Its tags are kept, because the result may be merged over another tree in
/// turn. `path` is the key path of both nodes.
pub(super) fn merge(base: Node, over: Node, path: &[&str], sources: &Sources, diagnostics: &mut Diagnostics) -> Node {
    let path = path.iter().map(|key| (*key).to_owned()).collect();
    Merger { path, sources, diagnostics }.node(base, over)
}

struct Merger<'a> {
    path: Vec<String>,
    sources: &'a Sources,
    diagnostics: &'a mut Diagnostics,
}

impl Merger<'_> {
    fn node(&mut self, mut base: Node, over: Node) -> Node {
        let path: Vec<&str> = self.path.iter().map(String::as_str).collect();
        let rule = rule(&path);
        if over.mark != Mark::Merge || base.mark == Mark::Remove || matches!(rule, Rule::Replace) || base.is_null() {
            return over;
        }
        base.mark = Mark::Merge;
        if over.is_null() || matches!(base.value, Value::AlreadyReported) {
            return base;
        }
        let span = base.span;
        let value = match (rule, base.value, over.value) {
            (_, _, Value::AlreadyReported) => Value::AlreadyReported,
            (Rule::Pairs, Value::Mapping(a), Value::Sequence(b)) if all_texts(&b) => replace(a, pairs(b)),
            (Rule::Pairs, Value::Sequence(a), Value::Mapping(b)) if all_texts(&a) => replace(pairs(a), b),
            (Rule::Pairs, Value::Mapping(a), Value::Mapping(b)) => replace(a, b),
            (Rule::Pairs, Value::Sequence(a), Value::Sequence(b)) => {
                list(a, b, |node| Some(text(node)?.split('=').next()?.to_owned()))
            }
            (Rule::Names(_), Value::Sequence(a), Value::Sequence(b)) => list(a, b, text),
            (Rule::Names(details), Value::Mapping(a), Value::Sequence(b)) if all_texts(&b) => {
                self.mapping(a, names(b, details))
            }
            (Rule::Names(details), Value::Sequence(a), Value::Mapping(b)) if all_texts(&a) => {
                self.mapping(names(a, details), b)
            }
            (Rule::List(key) | Rule::Forms(key), Value::Sequence(a), Value::Sequence(b)) => list(a, b, key),
            (Rule::OneOrMore(key), a, b) => list(one_or_more(a, span), one_or_more(b, over.span), key),
            (Rule::Parts(key), Value::Sequence(a), Value::Sequence(b)) => self.parts(a, b, key),
            (
                Rule::Hosts,
                a @ (Value::Mapping(_) | Value::Sequence(_)),
                b @ (Value::Mapping(_) | Value::Sequence(_)),
            ) => list(hosts(a), hosts(b), text),
            (Rule::Short(key), a, b) => self.mapping(long(a, span, key), long(b, over.span, key)),
            (Rule::Driver, Value::Mapping(a), Value::Mapping(b)) if !same_driver(&a, &b) => Value::Mapping(b),
            (_, Value::Mapping(a), Value::Mapping(b)) => self.mapping(a, b),
            (_, Value::Sequence(a), Value::Sequence(b)) => Value::Sequence([a, b].concat()),
            (_, Value::Scalar { .. }, value) | (Rule::Forms(_), _, value) => return Node::new(over.span, value),
            (_, a, b) => {
                let (base, over) = (Node::new(span, a), Node::new(over.span, b));
                self.report_type_mismatch(&base, &over);
                Value::AlreadyReported
            }
        };
        Node::new(span, value)
    }

    fn report_type_mismatch(&mut self, base: &Node, over: &Node) {
        let key = self.path.last().map_or("the file", String::as_str);
        let message = format!("{} is {} here, which cannot be merged with {}", quoted(key), over.kind(), base.kind());
        self.diagnostics
            .error(&self.sources.of(over.span).source, over.span, message)
            .related("it is merged with", self.sources.location(base.span.start))
            .help("write both in the same form, or mark this one with `!override` to replace the other");
    }

    fn mapping(&mut self, mut base: Vec<Entry>, over: Vec<Entry>) -> Value {
        let places = places(&base);
        for mut entry in over {
            let Some(at) = places.get(&entry.key) else {
                base.push(entry);
                continue;
            };
            let span = entry.value.span;
            let earlier = std::mem::replace(&mut base[*at].value, Node::new(span, Value::Null));
            self.path.push(std::mem::take(&mut entry.key));
            base[*at].value = self.node(earlier, entry.value);
            self.path.pop();
            if base[*at].value.span == span {
                base[*at].key_span = entry.key_span;
            }
        }
        Value::Mapping(base)
    }

    fn parts(&mut self, mut base: Vec<Node>, over: Vec<Node>, key: Key) -> Value {
        let places = by_key(&base, key);
        for node in over {
            match key(&node).and_then(|key| places.get(&key)) {
                Some(at) => {
                    let span = base[*at].span;
                    let earlier = std::mem::replace(&mut base[*at], Node::new(span, Value::Null));
                    if let (Value::Mapping(a), Value::Mapping(b)) = (earlier.value, node.value) {
                        base[*at].value = self.mapping(a, b);
                    }
                }
                None => base.push(node),
            }
        }
        Value::Sequence(base)
    }
}

fn by_key(nodes: &[Node], key: impl Fn(&Node) -> Option<String>) -> HashMap<String, usize> {
    nodes.iter().enumerate().filter_map(|(at, node)| Some((key(node)?, at))).collect()
}

fn places(entries: &[Entry]) -> HashMap<String, usize> {
    entries.iter().enumerate().map(|(at, entry)| (entry.key.clone(), at)).collect()
}

/// Replaces entries by key, without merging their values.
fn replace(mut base: Vec<Entry>, over: Vec<Entry>) -> Value {
    let mut places = places(&base);
    for entry in over {
        match places.get(&entry.key) {
            Some(at) => base[*at] = entry,
            None => {
                places.insert(entry.key.clone(), base.len());
                base.push(entry);
            }
        }
    }
    Value::Mapping(base)
}

/// Merges two lists. A replacement keeps the earlier item's position, because order matters for nested mounts.
fn list(mut base: Vec<Node>, over: Vec<Node>, key: impl Fn(&Node) -> Option<String>) -> Value {
    let mut places = by_key(&base, &key);
    for node in over {
        match key(&node).and_then(|key| places.remove(&key)) {
            Some(at) => base[at] = node,
            None => base.push(node),
        }
    }
    Value::Sequence(base)
}

/// Whether all items are scalars. Any other item is an error, which the merge must not drop before it is reported.
fn all_texts(items: &[Node]) -> bool {
    items.iter().all(|item| matches!(item.value, Value::Scalar { .. }))
}

fn pairs(items: Vec<Node>) -> Vec<Entry> {
    let entry = |item: Node| {
        let text = text(&item)?;
        let (key, value) = match text.split_once('=') {
            Some((key, value)) => (key, Value::Scalar { text: value.to_owned(), plain: false }),
            None => (text.as_str(), Value::Null),
        };
        Some(Entry { key: key.to_owned(), key_span: item.span, value: Node::new(item.span, value) })
    };
    items.into_iter().filter_map(entry).collect()
}

fn names(items: Vec<Node>, details: &[(&str, &str)]) -> Vec<Entry> {
    let entry = |item: Node| {
        let span = item.span;
        let detail = |(key, text): &(&str, &str)| Entry {
            key: (*key).to_owned(),
            key_span: span,
            value: Node::new(span, Value::Scalar { text: (*text).to_owned(), plain: true }),
        };
        let value = match details {
            [] => Value::Null,
            details => Value::Mapping(details.iter().map(detail).collect()),
        };
        Some(Entry { key: text(&item)?, key_span: span, value: Node::new(span, value) })
    };
    items.into_iter().filter_map(entry).collect()
}

fn one_or_more(value: Value, span: Span) -> Vec<Node> {
    match value {
        Value::Sequence(items) => items,
        value => vec![Node::new(span, value)],
    }
}

/// Normalizes `extra_hosts` to a list of `NAME=address` items.
fn hosts(value: Value) -> Vec<Node> {
    let entries = match value {
        Value::Sequence(items) => return items,
        Value::Mapping(entries) => entries,
        _ => return Vec::new(),
    };
    let mut hosts = Vec::new();
    for entry in entries {
        for address in one_or_more(entry.value.value, entry.value.span) {
            let text = format!("{}={}", entry.key, text(&address).unwrap_or_default());
            hosts.push(Node::new(address.span, Value::Scalar { text, plain: false }));
        }
    }
    hosts
}

fn long(value: Value, span: Span, key: &str) -> Vec<Entry> {
    match value {
        Value::Mapping(entries) => entries,
        value => vec![Entry { key: key.to_owned(), key_span: span, value: Node::new(span, value) }],
    }
}

fn same_driver(base: &[Entry], over: &[Entry]) -> bool {
    let driver =
        |entries: &[Entry]| entries.iter().find(|entry| entry.key == "driver").and_then(|entry| text(&entry.value));
    match (driver(base), driver(over)) {
        (Some(base), Some(over)) => base == over,
        _ => true,
    }
}
