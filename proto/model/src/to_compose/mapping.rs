//! Collects both outputs of the mapping, and formats values for each.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use serde_json::{Map, Value, json};

#[derive(Default)]
pub(super) struct Mapping {
    /// The Compose form.
    pub(super) document: Map<String, Value>,
    /// The text of each field by its path. `rctl plan -o json` prints both, so they are a released interface.
    pub(super) fields: BTreeMap<String, String>,
}

impl Mapping {
    /// Adds a value to both outputs, unless it is unset. `path` is a list of keys joined by dots.
    pub(super) fn put(&mut self, path: &str, value: impl ToEntry) {
        if let Some(Entry { json, text }) = value.to_entry() {
            self.insert(path, json);
            self.put_field(path, text);
        }
    }

    /// Adds a map that is compared key by key.
    pub(super) fn put_map(&mut self, path: &str, map: &BTreeMap<String, String>) {
        self.put_document(path, json!(map));
        map.iter().for_each(|(key, value)| self.put_field(format!("{path}.{key}"), value));
    }

    /// Adds a value to the document only, unless it is empty. Its fields must be added with [`Self::put_field`].
    pub(super) fn put_document(&mut self, path: &str, value: impl Into<Value>) {
        let value = value.into();
        if !is_empty(&value) {
            self.insert(path, value);
        }
    }

    pub(super) fn put_field(&mut self, path: impl Into<String>, text: impl Display) {
        self.fields.insert(path.into(), text.to_string());
    }

    fn insert(&mut self, path: &str, value: Value) {
        let mut keys = path.split('.');
        let top = self.document.entry(keys.next().unwrap_or_default()).or_insert(Value::Null);
        *keys.fold(top, |parent, key| &mut parent[key]) = value;
    }
}

pub(super) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Object(map) => map.is_empty(),
        Value::Array(list) => list.is_empty(),
        _ => false,
    }
}

/// An object of the entries that are not empty.
pub(super) fn object<const N: usize>(entries: [(&str, Value); N]) -> Value {
    let set = entries.into_iter().filter(|(_, value)| !is_empty(value));
    Value::Object(set.map(|(key, value)| (key.to_owned(), value)).collect())
}

/// One value in both forms.
pub(super) struct Entry {
    pub(super) json: Value,
    pub(super) text: String,
}

impl Entry {
    pub(super) fn new(json: impl Into<Value>, text: impl Display) -> Self {
        Self { json: json.into(), text: text.to_string() }
    }

    /// The text is exact, unlike other output, because two sizes that differ must not look alike.
    pub(super) fn size(bytes: u64) -> Self {
        let divides = |(_, bits): &(&str, u32)| bytes > 0 && bytes.trailing_zeros() >= *bits;
        let (unit, bits) = [("GiB", 30), ("MiB", 20), ("KiB", 10)].into_iter().find(divides).unwrap_or(("B", 0));
        Self::new(bytes, format_args!("{} {unit}", bytes >> bits))
    }

    /// The JSON is exact, in Compose syntax: `1m30s`, `250ms`, `0s`.
    pub(super) fn duration(value: Duration) -> Self {
        let micros = value.as_micros();
        let parts = [
            (micros / 60_000_000, "m"),
            (micros / 1_000_000 % 60, "s"),
            (micros / 1_000 % 1_000, "ms"),
            (micros % 1_000, "us"),
        ];
        let parts = parts.iter().filter(|(count, _)| *count > 0);
        let json: String = parts.map(|(count, unit)| format!("{count}{unit}")).collect();
        let text = if value.is_zero() { "0s".to_owned() } else { format!("{value:?}") };
        Self::new(if json.is_empty() { "0s" } else { &json }, text)
    }

    /// `None` if there are no entries.
    pub(super) fn list(entries: impl IntoIterator<Item = Self>) -> Option<Self> {
        let (json, texts): (Vec<_>, Vec<_>) = entries.into_iter().map(|entry| (entry.json, entry.text)).unzip();
        (!json.is_empty()).then(|| Self::new(json, format_args!("[{}]", texts.join(", "))))
    }

    /// `None` if there are no items.
    pub(super) fn strings(items: impl IntoIterator<Item = impl Display>) -> Option<Self> {
        Self::list(items.into_iter().map(|item| Self::new(item.to_string(), item)))
    }

    /// An empty command is kept, because it clears the image's.
    pub(super) fn command(words: &[String]) -> Self {
        Self::new(words, format_args!("{words:?}"))
    }
}

/// A value that [`Mapping::put`] takes. `None` means that it is unset.
pub(super) trait ToEntry {
    fn to_entry(self) -> Option<Entry>;
}

impl ToEntry for Entry {
    fn to_entry(self) -> Option<Entry> {
        Some(self)
    }
}

impl<T: ToEntry> ToEntry for Option<T> {
    fn to_entry(self) -> Option<Entry> {
        self?.to_entry()
    }
}

impl ToEntry for bool {
    fn to_entry(self) -> Option<Entry> {
        self.then(|| Entry::new(true, true))
    }
}

impl ToEntry for Duration {
    fn to_entry(self) -> Option<Entry> {
        Some(Entry::duration(self))
    }
}

macro_rules! plain_entries {
    ($($type:ty),+) => {$(
        impl ToEntry for $type {
            fn to_entry(self) -> Option<Entry> {
                Some(Entry::new(json!(self), self))
            }
        }
    )+};
}

plain_entries!(&str, String, u16, u32, u64, i32, f64);
