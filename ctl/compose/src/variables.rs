//! Decides which unset variables stop a deployment. The others are only warnings, as in Compose.
//!
//! A variable is *unset* if it has neither a value nor a default, and it then expands to an empty string. `NAME=` makes
//! it *empty* instead, which is never an error here. An unset variable stops a deployment in two cases:
//!
//! - It had a value in an earlier apply. The cluster stores the names of such variables with the stack.
//! - Its use has a `Harm`: it is part of a port, a mount or an image's name, or leaves an empty argument in a command.
//!
//! For example, a service has `image: web:${TAG}` and `environment: {KEY: "${KEY}"}`. Without `TAG`, even the first
//! apply fails. Without `KEY`, the first apply only warns. Once the stack has been applied with a value for `KEY`, an
//! apply without it fails, so that a missing `.env` file does not erase the value.
//!
//! The YAML tree is already interpolated here. `Recorded` has the variables that each of its values contained.

use std::collections::{BTreeMap, BTreeSet};

use roster_model::spec::{DEFAULT_NETWORK, StackSpec};

use crate::{
    pre_start,
    problem::{
        Location, Problem, Problems, Severity,
        variable_uses::{Recorded, State, VariableUse},
    },
    shell_words::{self, Dialect},
    sources::Sources,
    yaml::{Entry, Node, Value},
};

/// The top-level sections whose entries a service refers to under the same key.
const SHARED_SECTIONS: [&str; 4] = ["configs", "networks", "secrets", "volumes"];

/// The variables that each service of a Compose file uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceVariables {
    /// By the service's name, then by the variable's.
    by_service: BTreeMap<String, BTreeMap<String, Variable>>,
    /// A warning that `.env` does not exist. It is shown before the errors, as their likely cause.
    missing_env_file: Option<Problem>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Variable {
    HasValue,
    Empty,
    Unset { location: Option<Location>, harm: Option<Harm> },
}

/// A kind of use in which an unset variable is probably a mistake, and is refused even in a first deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    Port,
    Mount,
    Image,
    Argument,
}

impl Harm {
    /// The harm of an unset variable anywhere below this key of a service, or of one of its `pre_start` steps.
    fn of_key(key: &str) -> Option<Self> {
        match key {
            "ports" => Some(Self::Port),
            "volumes" | "tmpfs" => Some(Self::Mount),
            "image" => Some(Self::Image),
            _ => None,
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Self::Port => "it is part of a port",
            Self::Mount => "it is part of a mount",
            Self::Image => "it is part of an image's name",
            Self::Argument => "it leaves an empty argument in a command",
        }
    }
}

impl ServiceVariables {
    pub(super) fn collect(root: &Node, sources: &Sources, recorded: &Recorded) -> Self {
        let mut by_service = BTreeMap::new();
        for service in root.entry("services").map(|services| entries(&services.value)).unwrap_or_default() {
            let mut collector = Collector { sources, recorded, found: BTreeMap::new(), followed: BTreeSet::new() };
            collector.add_service(&service.value);
            collector.add_shared_entries(root, &service.value);
            for used in recorded.in_environments.get(&service.key).into_iter().flatten() {
                collector.add_with_definitions(used, None, &service.value);
            }
            if !collector.found.is_empty() {
                by_service.insert(service.key.clone(), collector.found);
            }
        }
        Self { by_service, missing_env_file: recorded.missing_env_file() }
    }

    pub fn is_empty(&self) -> bool {
        self.by_service.is_empty()
    }

    /// Checks the variables of the services that are in `stack`. `had_value` has the names of the variables that had a
    /// value in earlier applies. Returns the names to store with this apply.
    ///
    /// A name is removed only when its variable is empty. It stays when the file no longer uses the variable, because a
    /// rollback may need it again.
    ///
    /// # Errors
    /// A variable is unset although it had a value, or where an empty string does harm.
    pub fn check(&self, stack: &StackSpec, had_value: &BTreeSet<String>) -> Result<BTreeSet<String>, Problems> {
        let (mut names, mut errors) = (had_value.clone(), BTreeMap::new());
        let deployed = stack.services.keys().filter_map(|service| self.by_service.get(service.as_str()));
        for (name, variable) in deployed.flatten() {
            match variable {
                Variable::HasValue => _ = names.insert(name.clone()),
                Variable::Empty => _ = names.remove(name),
                Variable::Unset { location, harm } => {
                    let earlier = had_value.contains(name).then_some("the deployed stack had a value for it");
                    if let Some(reason) = earlier.or(harm.map(Harm::describe)) {
                        errors.entry(name).or_insert_with(|| unset_error(name, reason, location.clone()));
                    }
                }
            }
        }
        if errors.is_empty() {
            return Ok(names);
        }
        Err(Problems { found: self.missing_env_file.iter().cloned().chain(errors.into_values()).collect(), omitted: 0 })
    }
}

fn unset_error(name: &str, reason: &str, location: Option<Location>) -> Problem {
    let mut problem = Problem::new(Severity::Error, format!("the variable `{name}` is not set, and {reason}"));
    problem.location = location;
    problem.help(format!("set it in .env or in the environment; `{name}=` says that it is meant to be empty"));
    problem
}

/// Collects the variables of one service.
struct Collector<'a> {
    sources: &'a Sources,
    recorded: &'a Recorded,
    found: BTreeMap<String, Variable>,
    /// The variables whose definitions in `.env` have been visited, and whether the use had a `Harm`. A definition is
    /// visited at most once with and once without one, so a harmless use does not hide a later harmful one.
    followed: BTreeSet<(&'a str, bool)>,
}

impl<'a> Collector<'a> {
    fn add_service(&mut self, service: &Node) {
        for entry in entries(service) {
            match (entry.key.as_str(), &entry.value.value) {
                (pre_start::KEY, Value::Sequence(steps)) => steps.iter().for_each(|step| self.add_service(step)),
                ("command" | "entrypoint", _) => self.add_command(&entry.value),
                (key, _) => self.add_tree(&entry.value, Harm::of_key(key)),
            }
        }
    }

    /// Adds the variables of `command` or `entrypoint`. An unset one is harmful if it leaves a whole argument empty, or
    /// the quoted value of a long option inside one, as in `sh -c 'serve --password "${PASSWORD}"'`.
    fn add_command(&mut self, command: &Node) {
        match &command.value {
            Value::Sequence(arguments) => {
                for argument in arguments {
                    for used in self.uses_in(argument) {
                        let is_argument = text(argument) == Some("") || is_option_value(used);
                        self.add_with_definitions(used, is_argument.then_some(Harm::Argument), argument);
                    }
                }
            }
            // An unset variable without quotes leaves no argument, as in `serve ${FLAGS}`.
            Value::Scalar { text, .. } => {
                let has_empty_word = shell_words::split(text, Dialect::Compose)
                    .is_ok_and(|split| split.words.iter().any(String::is_empty));
                for used in self.uses_in(command) {
                    let is_quoted_word = matches!(used.state, State::Unset { is_quoted_word: true, .. });
                    let is_argument = has_empty_word && is_quoted_word || is_option_value(used);
                    self.add_with_definitions(used, is_argument.then_some(Harm::Argument), command);
                }
            }
            Value::Null | Value::Mapping(_) | Value::AlreadyReported => {}
        }
    }

    /// Adds the variables in the top-level volumes, networks, secrets and configs that the service refers to.
    fn add_shared_entries(&mut self, root: &Node, service: &Node) {
        for section in SHARED_SECTIONS {
            let Some(declared) = root.entry(section) else { continue };
            let mut keys = service.entry(section).map(|entry| references(&entry.value)).unwrap_or_default();
            if section == "networks" && keys.is_empty() {
                keys.push(DEFAULT_NETWORK);
            }
            let used = keys.into_iter().filter_map(|key| declared.value.entry(key));
            for field in used.flat_map(|entry| entries(&entry.value)) {
                // With another name or other driver options, the service would mount different data.
                let selects_data = section == "volumes" && ["name", "driver_opts"].contains(&field.key.as_str());
                self.add_tree(&field.value, selects_data.then_some(Harm::Mount));
            }
        }
    }

    fn add_tree(&mut self, node: &Node, harm: Option<Harm>) {
        match &node.value {
            Value::Sequence(items) => items.iter().for_each(|item| self.add_tree(item, harm)),
            Value::Mapping(entries) => entries.iter().for_each(|entry| self.add_tree(&entry.value, harm)),
            Value::Null | Value::Scalar { .. } | Value::AlreadyReported => {
                self.uses_in(node).iter().for_each(|used| self.add_with_definitions(used, harm, node));
            }
        }
    }

    fn uses_in(&self, value: &Node) -> &'a [VariableUse] {
        self.recorded.in_values.get(&value.span.start).map_or(&[], Vec::as_slice)
    }

    /// Adds the variable, and those from which `.env` composes it, as in `URL=redis://:${PASSWORD}@db`. They all get
    /// the same `harm`. If the process's environment sets a variable, that overrides `.env`, so its definition there is
    /// skipped. `node` selects the file whose environment applies.
    fn add_with_definitions(&mut self, used: &'a VariableUse, harm: Option<Harm>, node: &Node) {
        let process = &self.sources.of(node.span).variables.process;
        let mut open = vec![used];
        while let Some(used) = open.pop() {
            self.add(used, harm);
            if !process.contains_key(&used.name) && self.followed.insert((&used.name, harm.is_some())) {
                open.extend(self.recorded.in_definitions.get(&used.name).into_iter().flatten());
            }
        }
    }

    /// Records one use of a variable. Of several uses, the first with the highest rank is kept: unset with a harm, then
    /// unset, then with a value, then empty.
    fn add(&mut self, used: &VariableUse, harm: Option<Harm>) {
        let variable = match &used.state {
            State::HasValue => Variable::HasValue,
            State::Empty => Variable::Empty,
            State::Unset { location, .. } => Variable::Unset { location: location.clone(), harm },
        };
        let rank = |variable: &Variable| match variable {
            Variable::Empty => 0,
            Variable::HasValue => 1,
            Variable::Unset { harm, .. } => 2 + u8::from(harm.is_some()),
        };
        if self.found.get(&used.name).is_none_or(|known| rank(known) < rank(&variable)) {
            self.found.insert(used.name.clone(), variable);
        }
    }
}

fn is_option_value(used: &VariableUse) -> bool {
    matches!(used.state, State::Unset { is_option_value: true, .. })
}

/// The keys of the top-level entries that a service's `volumes`, `networks`, `secrets` or `configs` name.
fn references(node: &Node) -> Vec<&str> {
    match &node.value {
        Value::Sequence(items) => {
            let sources = items.iter().filter_map(|item| text(item.entry("source").map_or(item, |entry| &entry.value)));
            sources.filter_map(|source| source.split(':').next()).collect()
        }
        _ => entries(node).iter().map(|entry| entry.key.as_str()).collect(),
    }
}

fn entries(node: &Node) -> &[Entry] {
    if let Value::Mapping(entries) = &node.value { entries } else { &[] }
}

fn text(node: &Node) -> Option<&str> {
    if let Value::Scalar { text, .. } = &node.value { Some(text) } else { None }
}
