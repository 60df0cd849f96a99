//! Normalizes the service names that Roster does not allow: `DB` becomes `db`, `shop.db` becomes `shop-db`, and `_base`
//! becomes `base`, including in references from other services. Programs can still resolve the original name, because
//! DNS ignores case and other names are kept as aliases. Also rewrites `container:db-1` to `service:` if that container
//! name belongs to a service of the same file.

use std::collections::{BTreeMap, HashMap, HashSet};

use roster_model::{
    id::ServiceName,
    spec::{DEFAULT_NETWORK, naming},
};

use super::{
    problem::Span,
    yaml::{Entry, Node, Value},
};

/// Service keys that refer to other services, as a list or a mapping.
const LISTS: [&str; 3] = ["depends_on", "links", "volumes_from"];
/// Keys that refer to another service as `service:NAME`.
const SHARES: [&str; 3] = ["network_mode", "ipc", "pid"];

pub(super) fn normalized(name: &str) -> String {
    name.trim_start_matches(['_', '-', '.']).to_ascii_lowercase().replace('.', "-")
}

/// Returns the new names, by the names in the file.
pub(super) fn normalize(services: &mut [Entry]) -> BTreeMap<String, String> {
    let mut taken: HashSet<String> = services.iter().map(|service| service.key.clone()).collect();
    let containers = containers(services);
    for service in services.iter_mut() {
        let Value::Mapping(fields) = &mut service.value.value else { continue };
        for field in fields.iter_mut().filter(|field| SHARES.contains(&field.key.as_str())) {
            let Value::Scalar { text, .. } = &mut field.value.value else { continue };
            if let Some(service) = text.strip_prefix("container:").and_then(|name| containers.get(name)) {
                *text = format!("service:{service}");
            }
        }
    }
    let mut changed = BTreeMap::new();
    for service in services.iter_mut() {
        let name = normalized(&service.key);
        let has_dot = service.key.contains('.');
        let is_valid = ServiceName::new(name.as_str()).is_ok() && (!has_dot || naming::host_name(&service.key).is_ok());
        if !is_valid || !taken.insert(name.clone()) {
            continue;
        }
        if !name.eq_ignore_ascii_case(&service.key) && naming::host_name(&service.key).is_ok() {
            add_alias(service);
        }
        changed.insert(std::mem::replace(&mut service.key, name.clone()), name);
    }
    for service in services {
        let Value::Mapping(fields) = &mut service.value.value else { continue };
        fields.iter_mut().for_each(|field| rename(field, &changed));
    }
    changed
}

/// The names in the service's references to other services.
pub(super) fn referenced(service: &Node) -> Vec<&str> {
    fn text(node: &Node) -> Option<&str> {
        match &node.value {
            Value::Scalar { text, .. } => Some(text),
            _ => None,
        }
    }
    let shared = SHARES.iter().filter_map(|key| text(&service.entry(key)?.value)?.strip_prefix("service:"));
    let mut names: Vec<&str> = shared.collect();
    for list in LISTS.iter().filter_map(|key| service.entry(key)) {
        match &list.value.value {
            Value::Sequence(items) => names.extend(items.iter().filter_map(|item| text(item)?.split(':').next())),
            Value::Mapping(entries) => names.extend(entries.iter().map(|entry| entry.key.as_str())),
            _ => {}
        }
    }
    names
}

/// Adds the service's name as an alias on each of its networks. Malformed values are left for their reader to report.
fn add_alias(service: &mut Entry) {
    let (span, alias) = (service.key_span, Value::Scalar { text: service.key.clone(), plain: false });
    let mode = service.value.entry("network_mode").map(|entry| &entry.value.value);
    if matches!(mode, Some(Value::Scalar { text, .. }) if !text.is_empty()) {
        return;
    }
    let Some(networks) = child(&mut service.value, "networks", span) else { return };
    if networks.is_empty() {
        networks.value = Value::Mapping(vec![empty_entry(DEFAULT_NETWORK, span)]);
    }
    if let Value::Sequence(items) = &networks.value {
        let entry = |item: &Node| match &item.value {
            Value::Scalar { text, .. } => Some(empty_entry(text, item.span)),
            _ => None,
        };
        let Some(entries) = items.iter().map(entry).collect() else { return };
        networks.value = Value::Mapping(entries);
    }
    let Value::Mapping(networks) = &mut networks.value else { return };
    for aliases in networks.iter_mut().filter_map(|network| child(&mut network.value, "aliases", span)) {
        let alias = Node::new(span, alias.clone());
        match &mut aliases.value {
            Value::Sequence(items) => items.push(alias),
            Value::Null => aliases.value = Value::Sequence(vec![alias]),
            _ => {}
        }
    }
}

/// The value of a mapping's key, which is added if it is missing.
fn child<'n>(node: &'n mut Node, key: &str, span: Span) -> Option<&'n mut Node> {
    if node.is_null() {
        node.value = Value::Mapping(Vec::new());
    }
    let Value::Mapping(entries) = &mut node.value else { return None };
    if !entries.iter().any(|entry| entry.key == key) {
        entries.push(empty_entry(key, span));
    }
    entries.iter_mut().find(|entry| entry.key == key).map(|entry| &mut entry.value)
}

fn empty_entry(key: &str, span: Span) -> Entry {
    Entry { key: key.to_owned(), key_span: span, value: Node::new(span, Value::Null) }
}

/// Maps each `container_name` to its service.
fn containers(services: &[Entry]) -> HashMap<String, String> {
    let name = |service: &Entry| match &service.value.entry("container_name")?.value.value {
        Value::Scalar { text, .. } => Some((text.clone(), service.key.clone())),
        _ => None,
    };
    services.iter().filter_map(name).collect()
}

fn rename(field: &mut Entry, changed: &BTreeMap<String, String>) {
    let renamed = |text: &mut String, prefix: &str| {
        let Some(rest) = text.strip_prefix(prefix) else { return };
        let name = rest.split(':').next().unwrap_or_default();
        if let Some(new) = changed.get(name) {
            *text = format!("{prefix}{new}{}", &rest[name.len()..]);
        }
    };
    match &mut field.value.value {
        Value::Scalar { text, .. } if SHARES.contains(&field.key.as_str()) => renamed(text, "service:"),
        Value::Sequence(items) if LISTS.contains(&field.key.as_str()) => {
            for item in items {
                if let Value::Scalar { text, .. } = &mut item.value {
                    renamed(text, "");
                }
            }
        }
        Value::Mapping(entries) if LISTS.contains(&field.key.as_str()) => {
            entries.iter_mut().for_each(|entry| renamed(&mut entry.key, ""));
        }
        _ => {}
    }
}
