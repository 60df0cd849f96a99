//! Finds the command strings that a shell would split differently than Compose. Releases before 0.8.0 deployed the
//! shell's words, so an apply of the unchanged file changes what runs.

use roster_model::{id::ServiceName, spec::TaskSpec};

use crate::{
    shell_words::{Dialect, split},
    yaml::{Node, Value},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedCommand {
    pub service: ServiceName,
    /// `command` or `entrypoint`.
    pub key: &'static str,
    shell_words: Vec<String>,
}

impl ChangedCommand {
    /// Whether this spec of the service has the shell's words.
    pub fn is_in(&self, deployed: &TaskSpec) -> bool {
        let words = if self.key == "command" { &deployed.command } else { &deployed.entrypoint };
        words.as_ref() == Some(&self.shell_words)
    }
}

pub(super) fn find(root: &Node) -> Vec<ChangedCommand> {
    let Some(Value::Mapping(services)) = root.entry("services").map(|entry| &entry.value.value) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for entry in services {
        for key in ["command", "entrypoint"] {
            if let Some(Value::Scalar { text, .. }) = entry.value.entry(key).map(|field| &field.value.value)
                && let (Ok(shell), Ok(compose)) = (split(text, Dialect::Posix), split(text, Dialect::Compose))
                && shell.words != compose.words
                && let Ok(service) = ServiceName::new(entry.key.as_str())
            {
                found.push(ChangedCommand { service, key, shell_words: shell.words });
            }
        }
    }
    found
}
