//! What the page can do, and the `rctl` command for each.

use roster_compose::quoted_word;
use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Action {
    Apply { text: String, stack: Option<String>, prune: bool },
    Rollback { stack: String, revision: u32 },
    Scale { service: String, replicas: u32 },
    Restart { service: String },
    Stop { target: Target },
    Start { target: Target },
    Remove { target: Target },
    Resume { service: String },
    Undo { service: String },
    Drain { node: String },
    Activate { node: String },
    Kill { replica: String },
    Freeze { replica: String, seconds: u64 },
    Cut { node: String, seconds: u64 },
    Loss { node: String, percent: u32, seconds: u64 },
    EndFault { id: String },
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Target {
    Stack(String),
    /// `STACK/SERVICE`
    Service(String),
    /// A plain container, whose `id` has the form of a service's.
    Container {
        id: String,
        name: String,
    },
}

impl Target {
    /// A stack's name ends with a slash, because a service may have the same name.
    fn argument(&self) -> String {
        match self {
            Self::Stack(name) => quoted_word(&format!("{name}/")),
            Self::Service(name) | Self::Container { name, .. } => quoted_word(name),
        }
    }
}

impl Action {
    pub(super) fn replica(&self) -> Option<&String> {
        match self {
            Self::Kill { replica } | Self::Freeze { replica, .. } => Some(replica),
            _ => None,
        }
    }

    pub(super) fn command(&self, context: Option<&str>) -> String {
        let option = |name: &str, value: Option<&str>| value.map(|value| format!(" {name} {}", quoted_word(value)));
        let arguments = match self {
            Self::Apply { stack, prune, .. } => {
                let stack = option("-p", stack.as_deref()).unwrap_or_default();
                format!("apply{stack}{} compose.yaml", if *prune { " --prune" } else { "" })
            }
            Self::Rollback { stack, revision } => format!("rollback {} {revision}", quoted_word(stack)),
            Self::Scale { service, replicas } => format!("scale {}={replicas}", quoted_word(service)),
            Self::Restart { service } => format!("restart {}", quoted_word(service)),
            Self::Stop { target } => format!("stop {}", target.argument()),
            Self::Start { target } => format!("start {}", target.argument()),
            Self::Remove { target: Target::Container { name, .. } } => format!("rm --force {}", quoted_word(name)),
            Self::Remove { target } => format!("rm {}", target.argument()),
            Self::Resume { service } => format!("rollout resume {}", quoted_word(service)),
            Self::Undo { service } => format!("rollout undo {}", quoted_word(service)),
            Self::Drain { node } => format!("node drain {}", quoted_word(node)),
            Self::Activate { node } => format!("node activate {}", quoted_word(node)),
            Self::Kill { replica } => format!("fault kill {}", quoted_word(replica)),
            Self::Freeze { replica, seconds } => {
                format!("fault squeeze {} --freeze --for {seconds}s", quoted_word(replica))
            }
            Self::Cut { node, seconds } => format!("fault cut {} --for {seconds}s", quoted_word(node)),
            Self::Loss { node, percent, seconds } => {
                format!("fault slow {} --loss {percent}% --for {seconds}s", quoted_word(node))
            }
            Self::EndFault { id } => format!("fault end {}", quoted_word(id)),
        };
        format!("rctl{} {arguments}", option("--context", context).unwrap_or_default())
    }
}
