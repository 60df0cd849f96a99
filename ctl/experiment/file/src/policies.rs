//! The values of `SERVICE.x-autoscale` and `SERVICE.x-balance` in `vary`.
//!
//! Each becomes one line of YAML, which names it in the results, and which the Compose reader checks.

use roster_compose::reader::{Context, Entry, Node, Value, nearest, quoted};
use roster_experiment::{AUTOSCALE_KEY, BALANCE_KEY};

pub(crate) fn read(context: &mut Context<'_>, entry: &Entry) -> Option<Vec<String>> {
    Some(context.list(&entry.value, &entry.key)?.iter().map(flow_style).collect())
}

/// Reports a name such as `web.x-autoscal`, and returns whether it is one. No variable can have a dot.
pub(crate) fn report_if_misspelled(context: &mut Context<'_>, entry: &Entry) -> bool {
    let Some((service, key)) = entry.key.rsplit_once('.') else { return false };
    let Some(intended) = nearest(key, [AUTOSCALE_KEY, BALANCE_KEY]) else { return false };
    let message = format!("{} cannot be varied", quoted(&entry.key));
    context.error(entry.key_span, message).help(format!("did you mean `{service}.{intended}`?"));
    true
}

fn flow_style(node: &Node) -> String {
    match &node.value {
        Value::Null | Value::AlreadyReported => "null".to_owned(),
        Value::Scalar { text, .. } => scalar(text),
        Value::Sequence(items) => format!("[{}]", Vec::from_iter(items.iter().map(flow_style)).join(", ")),
        Value::Mapping(entries) => {
            let pairs = entries.iter().map(|entry| format!("{}: {}", scalar(&entry.key), flow_style(&entry.value)));
            format!("{{{}}}", Vec::from_iter(pairs).join(", "))
        }
    }
}

fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./%".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', "''").replace('\n', " ")) }
}
