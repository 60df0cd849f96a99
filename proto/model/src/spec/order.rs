//! Validation of the `depends_on` order within a stack, shared by `rctl` and the controller.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use super::{HealthTest, ServiceSpec, rules::RuleError};
use crate::{collect::CollectBTree, id::ServiceName};

/// Maximum number of cycles to report, and of services to list per cycle.
const MAX_TOLD: usize = 10;

/// How a service depends on another one of its stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    pub condition: Condition,
    /// Restart the service after the dependency was updated, or restarted by a user.
    pub restart: bool,
    /// If false, the service starts even if the dependency does not exist or fails.
    pub required: bool,
}

/// The state that the dependency must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    #[serde(rename = "service_started")]
    Started,
    #[serde(rename = "service_healthy")]
    Healthy,
    /// The dependency has exited with code 0.
    #[serde(rename = "service_completed_successfully")]
    Completed,
}

impl Condition {
    pub const ALL: [Self; 3] = [Self::Started, Self::Healthy, Self::Completed];

    /// The name in a Compose file.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Started => "service_started",
            Self::Healthy => "service_healthy",
            Self::Completed => "service_completed_successfully",
        }
    }
}

/// The text follows "waits for db to".
impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Started => "start",
            Self::Healthy => "be healthy",
            Self::Completed => "complete",
        })
    }
}

impl ServiceSpec {
    /// The services of the stack that must start first: its dependencies, and the one whose namespaces it shares.
    pub fn comes_after(&self) -> impl Iterator<Item = &ServiceName> {
        self.depends_on.keys().chain(self.task.shares_with())
    }
}

/// An invalid dependency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DependencyError {
    pub service: ServiceName,
    pub dependency: ServiceName,
    pub unfit: RuleError,
}

/// Returns all errors in the services' dependencies.
///
/// `is_named`: whether a service of this name exists, even if its spec is not in `services`.
pub fn problems(
    services: &BTreeMap<ServiceName, ServiceSpec>,
    is_named: impl Fn(&ServiceName) -> bool,
) -> Vec<DependencyError> {
    let mut found = Vec::new();
    for (name, service) in services {
        for (other, dependency) in &service.depends_on {
            if let Some(unfit) = find_dependency_error(name, other, *dependency, services.get(other), is_named(other)) {
                found.push(DependencyError { service: name.clone(), dependency: other.clone(), unfit });
            }
        }
    }
    let specs = services.iter().collect_map();
    found.extend(cycles(&specs).iter().filter_map(|cycle| cycle_error(services, cycle)));
    found
}

fn find_dependency_error(
    name: &ServiceName,
    other: &ServiceName,
    dependency: Dependency,
    spec: Option<&ServiceSpec>,
    is_named: bool,
) -> Option<RuleError> {
    if name == other {
        return Some(RuleError::new(
            format_args!("the service {name} cannot wait for itself"),
            "remove this dependency",
        ));
    }
    let Some(spec) = spec else {
        let is_missing = dependency.required && !is_named;
        return is_missing.then(|| {
            let problem = format!("`depends_on`: there is no service {other} in the file");
            RuleError::new(problem, "name a service of the same file, or write `required: false`")
        });
    };
    let healthcheck = spec.task.healthcheck.as_ref();
    let is_check_disabled = healthcheck.is_some_and(|check| check.test == HealthTest::Disabled);
    let has_no_health_status = is_check_disabled && !spec.task.has_own_probe();
    (has_no_health_status && dependency.condition == Condition::Healthy).then(|| {
        let problem = format!("{name} waits for {other} to be healthy, whose healthcheck is disabled");
        RuleError::new(problem, format_args!("give {other} a healthcheck, or wait for `service_started`"))
    })
}

/// Reports a cycle at one of its `depends_on` entries. Namespace sharing alone cannot form a cycle.
fn cycle_error(services: &BTreeMap<ServiceName, ServiceSpec>, cycle: &[&ServiceName]) -> Option<DependencyError> {
    let is_depends_on_entry = |(one, next): &(&ServiceName, &ServiceName)| {
        services.get(*one).is_some_and(|service| service.depends_on.contains_key(*next))
    };
    let (service, dependency) = cycle_edges(cycle).find(is_depends_on_entry)?;
    let problem = format!("these services wait for each other in a cycle: {}", reported(cycle));
    let unfit = RuleError::new(problem, "remove one of these dependencies");
    Some(DependencyError { service: service.clone(), dependency: dependency.clone(), unfit })
}

/// The edges of a cycle: each service with the one that it waits for.
fn cycle_edges<'a>(cycle: &[&'a ServiceName]) -> impl Iterator<Item = (&'a ServiceName, &'a ServiceName)> {
    cycle.iter().copied().zip(cycle.iter().copied().cycle().skip(1))
}

/// Formats a cycle for a message.
pub fn reported(cycle: &[&ServiceName]) -> String {
    let mut parts: Vec<String> =
        cycle_edges(cycle).take(MAX_TOLD).map(|(one, next)| format!("{one} waits for {next}")).collect();
    if cycle.len() > MAX_TOLD {
        parts.push("and so on".to_owned());
    }
    parts.join(", ")
}

/// The state of a service that the depth-first search in [`cycles`] has reached.
enum Visit {
    /// It is on the current search path, at this index.
    OnPath(usize),
    /// All its dependencies have been visited.
    Finished,
}

/// Finds dependency cycles of two or more services, up to a maximum number.
pub fn cycles<'a>(services: &BTreeMap<&'a ServiceName, &'a ServiceSpec>) -> Vec<Vec<&'a ServiceName>> {
    let mut visits: BTreeMap<&ServiceName, Visit> = BTreeMap::new();
    let mut found = Vec::new();
    for (&root, &spec) in services {
        if visits.contains_key(root) {
            continue;
        }
        visits.insert(root, Visit::OnPath(0));
        let mut path = vec![(root, spec.comes_after())];
        while let Some((name, remaining)) = path.last_mut() {
            let name = *name;
            let Some(next) = remaining.next() else {
                visits.insert(name, Visit::Finished);
                path.pop();
                continue;
            };
            let Some((&next, &spec)) = services.get_key_value(next) else { continue };
            match visits.get(next) {
                None => {
                    visits.insert(next, Visit::OnPath(path.len()));
                    path.push((next, spec.comes_after()));
                }
                Some(Visit::OnPath(cycle_start)) if next != name && found.len() < MAX_TOLD => {
                    found.push(path.iter().skip(*cycle_start).map(|(name, _)| *name).collect());
                }
                Some(_) => {}
            }
        }
    }
    found
}

#[cfg(test)]
mod tests;
