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
            if let Some(unfit) = of_one(name, other, *dependency, services.get(other), is_named(other)) {
                found.push(DependencyError { service: name.clone(), dependency: other.clone(), unfit });
            }
        }
    }
    let specs = services.iter().collect_map();
    found.extend(cycles(&specs).iter().filter_map(|circle| cycle_error(services, circle)));
    found
}

fn of_one(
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
        let missing = dependency.required && !is_named;
        return missing.then(|| {
            let what = format!("`depends_on`: there is no service {other} in the file");
            RuleError::new(what, "name a service of the same file, or write `required: false`")
        });
    };
    let check = spec.task.healthcheck.as_ref();
    let unchecked = check.is_some_and(|check| check.test == HealthTest::Disabled) && !spec.task.has_own_probe();
    (unchecked && dependency.condition == Condition::Healthy).then(|| {
        let what = format!("{name} waits for {other} to be healthy, whose healthcheck is disabled");
        RuleError::new(what, format_args!("give {other} a healthcheck, or wait for `service_started`"))
    })
}

/// Reports a cycle at one of its `depends_on` entries. Namespace sharing alone cannot form a cycle.
fn cycle_error(services: &BTreeMap<ServiceName, ServiceSpec>, circle: &[&ServiceName]) -> Option<DependencyError> {
    let depends = |(one, next): &(&ServiceName, &ServiceName)| {
        services.get(*one).is_some_and(|service| service.depends_on.contains_key(*next))
    };
    let (service, dependency) = pairs(circle).find(depends)?;
    let what = format!("these services wait for each other in a cycle: {}", reported(circle));
    let unfit = RuleError::new(what, "remove one of these dependencies");
    Some(DependencyError { service: service.clone(), dependency: dependency.clone(), unfit })
}

/// The edges of a cycle: each service with the one that it waits for.
fn pairs<'a>(circle: &[&'a ServiceName]) -> impl Iterator<Item = (&'a ServiceName, &'a ServiceName)> {
    circle.iter().copied().zip(circle.iter().copied().cycle().skip(1))
}

/// Formats a cycle for a message.
pub fn reported(circle: &[&ServiceName]) -> String {
    let mut reported: Vec<String> =
        pairs(circle).take(MAX_TOLD).map(|(one, next)| format!("{one} waits for {next}")).collect();
    reported.extend((circle.len() > MAX_TOLD).then(|| "and so on".to_owned()));
    reported.join(", ")
}

/// Finds dependency cycles of two or more services, up to a maximum number.
pub fn cycles<'a>(services: &BTreeMap<&'a ServiceName, &'a ServiceSpec>) -> Vec<Vec<&'a ServiceName>> {
    // Each service's index on the current search path. `None`: all its dependencies have been visited.
    let mut seen: BTreeMap<&ServiceName, Option<usize>> = BTreeMap::new();
    let mut circles = Vec::new();
    for (&first, &spec) in services {
        if seen.contains_key(first) {
            continue;
        }
        seen.insert(first, Some(0));
        let mut path = vec![(first, spec.comes_after())];
        while let Some((name, rest)) = path.last_mut() {
            let name = *name;
            let Some(next) = rest.next() else {
                seen.insert(name, None);
                path.pop();
                continue;
            };
            let Some((&next, &spec)) = services.get_key_value(next) else { continue };
            match seen.get(next) {
                None => {
                    seen.insert(next, Some(path.len()));
                    path.push((next, spec.comes_after()));
                }
                Some(Some(place)) if next != name && circles.len() < MAX_TOLD => {
                    circles.push(path.iter().skip(*place).map(|(name, _)| *name).collect());
                }
                Some(_) => {}
            }
        }
    }
    circles
}

#[cfg(test)]
mod tests;
