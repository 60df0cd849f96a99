//! Which services of a stack wait for which others: the same rules for `rctl` and the controller.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use super::{HealthTest, ServiceSpec, rules::Unfit};
use crate::id::ServiceName;

/// Services of a circle that are told, and circles: the rest is like them.
const MAX_TOLD: usize = 10;

/// How a service depends on another one of its stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    pub condition: Condition,
    /// It is restarted after the other one was updated, or restarted by people.
    pub restart: bool,
    /// Otherwise it also starts when there is no such service, or when that one fails.
    pub required: bool,
}

/// What the other service must have come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    #[serde(rename = "service_started")]
    Started,
    #[serde(rename = "service_healthy")]
    Healthy,
    /// It has run to its end, with exit code 0.
    #[serde(rename = "service_completed_successfully")]
    Completed,
}

impl Condition {
    pub const ALL: [Self; 3] = [Self::Started, Self::Healthy, Self::Completed];

    /// As Compose writes it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Started => "service_started",
            Self::Healthy => "service_healthy",
            Self::Completed => "service_completed_successfully",
        }
    }
}

/// Behind "waits for db to".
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
    /// The services of the stack that come before it: those it depends on, and the one whose namespaces it shares.
    pub fn comes_after(&self) -> impl Iterator<Item = &ServiceName> {
        self.depends_on.keys().chain(self.task.shares_with())
    }
}

/// What stands against one dependency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misfit {
    pub service: ServiceName,
    pub dependency: ServiceName,
    pub unfit: Unfit,
}

/// All that stands against the order that the services ask for.
///
/// `is_named`: there is a service of this name, though it may not be among those whose spec is known.
pub fn problems(services: &BTreeMap<ServiceName, ServiceSpec>, is_named: impl Fn(&ServiceName) -> bool) -> Vec<Misfit> {
    let mut found = Vec::new();
    for (name, service) in services {
        for (other, dependency) in &service.depends_on {
            if let Some(unfit) = of_one(name, other, *dependency, services.get(other), is_named(other)) {
                found.push(Misfit { service: name.clone(), dependency: other.clone(), unfit });
            }
        }
    }
    let specs = services.iter().collect();
    found.extend(circles(&specs).iter().filter_map(|circle| of_circle(services, circle)));
    found
}

fn of_one(
    name: &ServiceName,
    other: &ServiceName,
    dependency: Dependency,
    spec: Option<&ServiceSpec>,
    is_named: bool,
) -> Option<Unfit> {
    if name == other {
        return Some(Unfit::new(format_args!("the service {name} cannot wait for itself"), "remove this dependency"));
    }
    let Some(spec) = spec else {
        let missing = dependency.required && !is_named;
        return missing.then(|| {
            let what = format!("`depends_on`: there is no service {other} in the file");
            Unfit::new(what, "name a service of the same file, or write `required: false`")
        });
    };
    let check = spec.task.healthcheck.as_ref();
    let unchecked = check.is_some_and(|check| check.test == HealthTest::Disabled);
    (unchecked && dependency.condition == Condition::Healthy).then(|| {
        let what = format!("{name} waits for {other} to be healthy, whose healthcheck is disabled");
        Unfit::new(what, format_args!("give {other} a healthcheck, or wait for `service_started`"))
    })
}

/// Told where one of its services says that it waits: sharing alone makes no circles.
fn of_circle(services: &BTreeMap<ServiceName, ServiceSpec>, circle: &[&ServiceName]) -> Option<Misfit> {
    let depends = |(one, next): &(&ServiceName, &ServiceName)| {
        services.get(*one).is_some_and(|service| service.depends_on.contains_key(*next))
    };
    let (service, dependency) = pairs(circle).find(depends)?;
    let what = format!("these services wait for each other in a circle: {}", told(circle));
    let unfit = Unfit::new(what, "remove one of these dependencies");
    Some(Misfit { service: service.clone(), dependency: dependency.clone(), unfit })
}

/// Who waits for whom.
fn pairs<'a>(circle: &[&'a ServiceName]) -> impl Iterator<Item = (&'a ServiceName, &'a ServiceName)> {
    circle.iter().copied().zip(circle.iter().copied().cycle().skip(1))
}

/// A circle in words.
pub fn told(circle: &[&ServiceName]) -> String {
    let mut told: Vec<String> =
        pairs(circle).take(MAX_TOLD).map(|(one, next)| format!("{one} waits for {next}")).collect();
    told.extend((circle.len() > MAX_TOLD).then(|| "and so on".to_owned()));
    told.join(", ")
}

/// Circles of two services and more, as long as there are few.
pub fn circles<'a>(services: &BTreeMap<&'a ServiceName, &'a ServiceSpec>) -> Vec<Vec<&'a ServiceName>> {
    // Each one's place on the path that is being followed; `None`: all that it waits for was looked at.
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
