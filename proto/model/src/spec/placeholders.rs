//! Swarm's placeholders in `environment` and `hostname`, such as `{{.Task.Slot}}`. Any other `{{...}}` is text: it may
//! be a template of the container's own program.

use std::{borrow::Cow, collections::BTreeMap};

use super::TaskSpec;
use crate::id::{ServiceId, Slot};

/// The limit of sethostname(2).
const MAX_HOSTNAME: usize = 64;

/// The values of the placeholders for one task.
#[derive(Clone, Copy, Debug)]
pub struct Values<'a> {
    pub service: &'a ServiceId,
    /// `deploy.labels`
    pub labels: &'a BTreeMap<String, String>,
    pub node: &'a str,
    pub hostname: &'a str,
    pub architecture: &'a str,
    pub task: &'a str,
    pub slot: &'a Slot,
}

#[derive(Clone, Copy, Debug)]
enum Field<'a> {
    ServiceId,
    ServiceName,
    Label(&'a str),
    NodeId,
    Hostname,
    Architecture,
    Os,
    TaskId,
    TaskName,
    Slot,
}

impl<'a> Field<'a> {
    /// Parses the text between the braces.
    fn parse(text: &'a str) -> Option<Self> {
        Some(match text.trim() {
            ".Service.ID" => Self::ServiceId,
            ".Service.Name" => Self::ServiceName,
            ".Node.ID" => Self::NodeId,
            ".Node.Hostname" => Self::Hostname,
            ".Node.Platform.Architecture" => Self::Architecture,
            ".Node.Platform.OS" => Self::Os,
            ".Task.ID" => Self::TaskId,
            ".Task.Name" => Self::TaskName,
            ".Task.Slot" => Self::Slot,
            other => {
                let indexed = || other.strip_prefix("index .Service.Labels \"")?.strip_suffix('"');
                Self::Label(other.strip_prefix(".Service.Labels.").or_else(indexed)?)
            }
        })
    }
}

impl Values<'_> {
    fn get(&self, field: Field<'_>) -> String {
        let service = || format!("{}_{}", self.service.stack, self.service.name);
        match field {
            Field::ServiceId | Field::ServiceName => service(),
            Field::Label(key) => self.labels.get(key).cloned().unwrap_or_default(),
            Field::NodeId => self.node.to_owned(),
            Field::Hostname => self.hostname.to_owned(),
            Field::Architecture => self.architecture.to_owned(),
            Field::Os => "linux".to_owned(),
            Field::TaskId => self.task.to_owned(),
            Field::TaskName => format!("{}.{}.{}", service(), self.slot, self.task),
            Field::Slot => self.slot.to_string(),
        }
    }
}

/// Values are inserted as they are, and not searched for placeholders again.
fn replace<'t>(text: &'t str, value: impl Fn(Field<'_>) -> String) -> Cow<'t, str> {
    let (mut out, mut done, mut from) = (String::new(), 0, 0);
    while let Some(end) = text[from..].find("}}").map(|at| from + at) {
        let start = text[from..end].rfind("{{").map(|at| from + at);
        from = end + 2;
        if let Some((start, field)) = start.and_then(|start| Some((start, Field::parse(&text[start + 2..end])?))) {
            out.push_str(&text[done..start]);
            out.push_str(&value(field));
            done = from;
        }
    }
    if done == 0 { Cow::Borrowed(text) } else { Cow::Owned(out + &text[done..]) }
}

/// Replaces each placeholder with one letter, so that the rest can be validated before the values are known.
pub fn masked(text: &str) -> Cow<'_, str> {
    replace(text, |_| "x".to_owned())
}

pub fn has_any(text: &str) -> bool {
    matches!(masked(text), Cow::Owned(_))
}

/// The spec of one task; `None` if it has no placeholder.
pub fn expand(spec: &TaskSpec, values: &Values<'_>) -> Option<TaskSpec> {
    spec.environment.values().chain(&spec.hostname).find(|text| has_any(text))?;
    let mut spec = spec.clone();
    for text in spec.environment.values_mut() {
        *text = replace(text, |field| values.get(field)).into_owned();
    }
    spec.hostname = hostname(&spec, values);
    Some(spec)
}

/// The host name that the spec sets for one task.
pub fn hostname(spec: &TaskSpec, values: &Values<'_>) -> Option<String> {
    // A label may have any text, and the name is written to /etc/hosts.
    let allowed = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '.' | '_') { c } else { '-' };
    let hostname = |text| replace(text, |field| values.get(field)).chars().map(allowed).take(MAX_HOSTNAME).collect();
    spec.hostname.as_deref().map(hostname).filter(|name: &String| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(value: &str, hostname: &str) -> Option<(String, String)> {
        let labels = [("tier".to_owned(), "a b\n{{.Task.Slot}}".to_owned())].into();
        let service = "shop/db".parse().expect("a service");
        let (node, architecture, task, slot) = ("vm2", "x86_64", "t1", &Slot::Replica(3));
        let values = Values { service: &service, labels: &labels, node, hostname: "vm2.lab", architecture, task, slot };
        let environment = [("A".to_owned(), value.to_owned())].into();
        let spec = TaskSpec { environment, hostname: Some(hostname.to_owned()), ..TaskSpec::of_image("db") };
        expand(&spec, &values).map(|spec| (spec.environment["A"].clone(), spec.hostname.unwrap_or_default()))
    }

    #[test]
    fn swarms_fields_are_expanded() {
        let text = "{{.Service.Name}} {{ .Node.ID }} {{.Node.Hostname}} {{.Task.Name}} {{{.Task.Slot}}}";
        let (value, hostname) = expanded(text, "db-{{.Task.Slot}}").expect("it has placeholders");
        assert_eq!((value.as_str(), hostname.as_str()), ("shop_db vm2 vm2.lab shop_db.3.t1 {3}", "db-3"));
    }

    #[test]
    fn other_templates_stay_text() {
        assert_eq!(expanded("{{.Name}} {{ range .Task }} }}{{ {{.Task.Slot", "db"), None);
        assert_eq!(expanded("{{.Name}}{{.Task.ID}}", "db").expect("it has one").0, "{{.Name}}t1");
    }

    #[test]
    fn a_label_stays_text_and_cannot_break_a_host_name() {
        let (value, hostname) =
            expanded(r#"{{index .Service.Labels "tier"}}"#, "{{.Service.Labels.tier}}").expect("both");
        assert_eq!((value.as_str(), hostname.as_str()), ("a b\n{{.Task.Slot}}", "a-b---.Task.Slot--"));
    }
}
