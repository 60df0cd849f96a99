//! The cells of an experiment: one stack for each combination of the varied values.

use std::{collections::BTreeMap, path::Path};

use roster_compose::{Builds, Options, experiment::Definition};
use roster_experiment::{Cell, Varied, cells};
use roster_model::{
    id::{ServiceName, StackName},
    spec::{Attribute, Connection, Constraint, Mode, NetworkMode, RestartCondition, ServiceSpec, StackSpec},
};

use super::isolation::{self, LABEL};
use crate::{commands::sent_files::SentFiles, error::Error};

/// More combinations would take unreasonably long.
const MAX_CELLS: usize = 500;
/// The name of the load generator service.
pub(super) const GENERATORS: &str = "roster-load";

/// The key of `vary` for the number of nodes.
const NODES: &str = "nodes";

#[derive(Debug)]
pub(super) struct Cells {
    pub(super) vary: Vec<Varied>,
    pub(super) stacks: Vec<(Cell, StackSpec, Builds)>,
    pub(super) sent: SentFiles,
}

impl Cells {
    /// Reads the Compose file once for each combination, so that errors are reported before anything runs.
    pub(super) fn read(definition: &Definition, stack: &str) -> Result<Self, Error> {
        let environment = Options::process_environment();
        let read = |variables: BTreeMap<String, String>| {
            let options = Options {
                project_name: Some(stack.to_owned()),
                environment: environment.clone().into_iter().chain(variables).collect(),
                ..Options::default()
            };
            roster_compose::load(&[&definition.spec], &options)
        };
        let firsts: BTreeMap<_, _> =
            definition.vary.iter().map(|(name, values)| (name.clone(), values[0].clone())).collect();
        let first = read(firsts.clone())?;
        crate::commands::warn(&first.warnings);
        let is_service = |name: &str| first.stack.services.keys().any(|service| service.as_str() == name);
        // A service or a variable of that name takes precedence, as in earlier releases.
        let is_nodes = |name: &str, values: &[String]| {
            let is_same = |value: &String| {
                let variables = firsts.clone().into_iter().chain([(NODES.to_owned(), value.clone())]);
                read(variables.collect())
                    .is_ok_and(|other| (&other.stack, &other.builds) == (&first.stack, &first.builds))
            };
            name == NODES && !is_service(name) && values.iter().take(MAX_CELLS).all(is_same) && is_same(&"0".to_owned())
        };
        let vary: Vec<Varied> = definition
            .vary
            .iter()
            .map(|(name, values)| Varied {
                name: name.clone(),
                is_replicas: is_service(name),
                is_nodes: is_nodes(name, values),
                values: values.clone(),
            })
            .collect();
        let count = vary.iter().map(|varied| varied.values.len()).try_fold(1usize, usize::checked_mul);
        if count.is_none_or(|count| count > MAX_CELLS) {
            let text =
                format!("`vary` has more than {MAX_CELLS} combinations of values; split it into several experiments");
            return Err(Error::Usage(text));
        }
        let (mut stacks, mut sent) = (Vec::new(), SentFiles::default());
        for cell in cells(&vary) {
            let values = || vary.iter().zip(&cell);
            let variables = values().filter(|(varied, _)| !varied.is_replicas);
            let mut loaded = read(variables.map(|(varied, value)| (varied.name.clone(), value.clone())).collect())?;
            for (varied, value) in values().filter(|(varied, _)| varied.is_replicas) {
                scale(&mut loaded.stack, &varied.name, value)?;
            }
            sent.pack(&mut loaded)?;
            isolation::use_own_names(&mut loaded.stack).map_err(|invalid| {
                Error::Usage(format!(
                    "{}: a name is too long for the experiment's prefix: {invalid}",
                    definition.spec.display()
                ))
            })?;
            stacks.push((cell, loaded.stack, loaded.builds));
        }
        let this = Self { vary, stacks, sent };
        match this.without_effect(&definition.spec) {
            Some(text) => Err(Error::Usage(text)),
            None => Ok(this),
        }
    }

    /// Finds a variable that has no effect. A mistyped name would vary nothing and waste hours.
    fn without_effect(&self, file: &Path) -> Option<String> {
        let mut variables = self.vary.iter().enumerate().filter(|(_, varied)| !varied.is_replicas && !varied.is_nodes);
        let idle = variables.find(|(at, varied)| {
            let others = |cell: &Cell| {
                let mut others = cell.clone();
                others.remove(*at);
                others
            };
            let (first, stack, builds) = &self.stacks[0];
            let same = |(cell, other, its): &(Cell, StackSpec, Builds)| {
                others(cell) != others(first) || (other, its) == (stack, builds)
            };
            varied.values.len() > 1 && self.stacks.iter().all(same)
        });
        idle.map(|(_, varied)| {
            format!(
                "`vary`: {name} is neither a service of {file} nor a variable that changes anything in it: write a \
                 service's name, or use ${{{name}}} in the file",
                name = varied.name,
                file = file.display(),
            )
        })
    }

    /// Confines each stack to the first of `nodes`, if their number varies. `unusable` nodes may become usable later.
    pub(super) fn confine(&mut self, nodes: &[String], unusable: &[String]) -> Result<(), Error> {
        let Some(at) = self.vary.iter().position(|varied| varied.is_nodes) else { return Ok(()) };
        for (cell, stack, _) in &mut self.stacks {
            let Some(count) = cell[at].parse().ok().filter(|count| (1..=nodes.len()).contains(count)) else {
                return Err(Error::Usage(format!(
                    "`vary`: {:?} is not a possible number of nodes: write 1 to {}; the services can run on {}",
                    cell[at],
                    nodes.len(),
                    nodes.join(", ")
                )));
            };
            let unused = nodes[count..].iter().chain(unusable).map(|node| Constraint {
                attribute: Attribute::Id,
                equal: false,
                value: node.clone(),
            });
            for service in stack.services.values_mut() {
                service.placement.constraints.extend(unused.clone());
            }
        }
        Ok(())
    }

    pub(super) fn stack(&self, cell: &Cell) -> &StackSpec {
        let (_, stack, _) = self.stacks.iter().find(|(its, ..)| its == cell).expect("there is one for each cell");
        stack
    }

    /// `web=4 IMAGE=shop:2`
    pub(super) fn name(&self, cell: &Cell) -> String {
        let values = self.vary.iter().zip(cell).map(|(varied, value)| format!("{}={value}", varied.name));
        values.collect::<Vec<_>>().join(" ")
    }
}

fn scale(stack: &mut StackSpec, service: &str, count: &str) -> Result<(), Error> {
    let replicas = count.parse().ok().filter(|count| (1..=roster_compose::MAX_REPLICAS).contains(count));
    let Some(replicas) = replicas else {
        let text =
            format!("`vary`: {service} is a service, and {count:?} is not a valid number of replicas: write 1 or more");
        return Err(Error::Usage(text));
    };
    let spec = stack.services.iter_mut().find(|(name, _)| name.as_str() == service).map(|(_, spec)| spec);
    match spec {
        Some(ServiceSpec { mode: mode @ Mode::Replicated { .. }, autoscale, .. }) => {
            // Disable autoscaling: the experiment measures the throughput of exactly this many replicas.
            (*mode, *autoscale) = (Mode::Replicated { replicas }, None);
            Ok(())
        }
        _ => Err(Error::Usage(format!(
            "`vary`: {service} has `mode: global`, so the number of nodes decides how many replicas it has"
        ))),
    }
}

/// Idle load generators that wait for commands: one on each node with the label, or a single one without a label.
pub(super) fn generators(image: &str, from: Option<&(String, String)>) -> ServiceSpec {
    let mut generators = ServiceSpec::of_image(image, 1);
    generators.task.command = Some(vec!["--idle".to_owned()]);
    generators.task.stop_grace_period = std::time::Duration::ZERO;
    if from.is_some() {
        generators.mode = Mode::Global;
    }
    generators
}

/// The user's own generator, which runs once.
pub(super) fn own_generator(image: &str, command: Option<&Vec<String>>) -> ServiceSpec {
    let mut generator = ServiceSpec::of_image(image, 1);
    generator.task.command = command.cloned();
    generator.restart.condition = RestartCondition::Never;
    generator
}

/// Adds the load generators to the stack. The nodes with the label are reserved for them.
pub(super) fn add(
    stack: &mut StackSpec,
    mut generators: ServiceSpec,
    from: Option<&(String, String)>,
) -> Result<(), Error> {
    let name = ServiceName::new(GENERATORS).expect("it is one");
    if stack.services.contains_key(&name) {
        return Err(Error::Usage(format!(
            "the Compose file has a service {GENERATORS}, but that name is reserved for the load generators"
        )));
    }
    if let Some((label, value)) = from {
        let constraint = |equal| Constraint { attribute: Attribute::Label(label.clone()), equal, value: value.clone() };
        generators.placement.constraints.push(constraint(true));
        for service in stack.services.values_mut() {
            service.placement.constraints.push(constraint(false));
        }
    }
    let mut networks: Vec<Connection> = Vec::new();
    for connection in stack.services.values().flat_map(|service| &service.task.networks) {
        if !networks.iter().any(|known| known.network == connection.network) {
            let plain = Connection { aliases: Default::default(), address: None, ..connection.clone() };
            networks.push(plain);
        }
    }
    networks.sort_by(|one, other| one.network.cmp(&other.network));
    if networks.is_empty() && stack.services.values().all(|service| service.task.network == NetworkMode::Host) {
        generators.task.network = NetworkMode::Host;
    }
    generators.task.networks = networks;
    stack.services.insert(name, generators);
    for service in stack.services.values_mut() {
        service.labels.insert(LABEL.to_owned(), String::new());
    }
    Ok(())
}

/// The name of the experiment's stacks, chosen so that they cannot be mistaken for the real stack.
pub(super) fn stack_name(experiment: &str) -> StackName {
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = experiment.chars().take(40).map(allowed).collect();
    let name = name.trim_matches('-');
    let name = if name.is_empty() { "experiment".to_owned() } else { format!("{name}-experiment") };
    StackName::new(name).expect("letters, digits and hyphens")
}

#[cfg(test)]
mod tests;
