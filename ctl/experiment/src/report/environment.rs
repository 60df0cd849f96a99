//! Report section on the recorded environment, as lists and tables.

use serde_json::{Map, Value};

use super::page::{Page, Table, words};
use crate::number::{bytes, capitalized, rate};

pub(super) fn write(page: &mut Page, environment: &Value) {
    let Value::Object(all) = environment else {
        if !environment.is_null() {
            page.code(&text(environment));
        }
        return;
    };
    let (simple, nested): (Vec<_>, Vec<_>) = all.iter().partition(|(_, value)| !is_nested(value));
    if !simple.is_empty() {
        page.table(&pairs("Environment", simple.into_iter()));
    }
    for (name, value) in nested {
        page.heading(3, &capitalized(name));
        match value {
            Value::Object(fields) => page.table(&pairs(name, fields.iter())),
            Value::Array(items) => match items.iter().map(Value::as_object).collect::<Option<Vec<_>>>() {
                Some(items) => page.table(&alike(name, &items)),
                None => page.table(&pairs(name, std::iter::once((name, value)))),
            },
            _ => unreachable!("only these are nested"),
        };
    }
}

fn is_nested(value: &Value) -> bool {
    match value {
        Value::Object(_) => true,
        Value::Array(items) => items.iter().any(Value::is_object),
        _ => false,
    }
}

fn pairs<'a>(caption: &str, pairs: impl Iterator<Item = (&'a String, &'a Value)>) -> Table {
    let rows = pairs.map(|(name, value)| vec![name.clone(), text(value)]).collect();
    Table { caption: caption.to_owned(), columns: vec![words("Name"), words("Value")], rows }
}

/// A table with one row per item and one column per field that any item has.
fn alike(caption: &str, items: &[&Map<String, Value>]) -> Table {
    let mut fields: Vec<&String> = Vec::new();
    for field in items.iter().flat_map(|item| item.keys()) {
        if !fields.contains(&field) {
            fields.push(field);
        }
    }
    // The name column comes first.
    fields.sort_by_key(|field| *field != "name");
    let row = |item: &&Map<String, Value>| {
        fields.iter().map(|field| item.get(*field).map(|value| field_text(field, value)).unwrap_or_default()).collect()
    };
    Table {
        caption: caption.to_owned(),
        columns: fields.iter().map(|field| words(label(field))).collect(),
        rows: items.iter().map(row).collect(),
    }
}

fn label(field: &str) -> String {
    match field {
        "makes_load" => "Generates load".to_owned(),
        "cpus" => "CPUs".to_owned(),
        other => capitalized(other),
    }
}

fn field_text(field: &str, value: &Value) -> String {
    match (field, value.as_f64()) {
        ("memory", Some(size)) => bytes(size),
        ("cpus", Some(count)) => rate(count),
        _ => text(value),
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        Value::Array(items) if !is_nested(value) => items.iter().map(text).collect::<Vec<_>>().join(", "),
        _ => value.to_string(),
    }
}
