//! `profiles`: services that are enabled only if one of their profiles is active.

use std::collections::{BTreeMap, BTreeSet};

use roster_model::{id::ServiceName, spec::rules::RuleError};

use crate::{
    context::Context,
    names, pre_start,
    sources::Variables,
    yaml::{Node, Value},
};

/// Activates all profiles.
const EVERY: &str = "*";

/// The top-level key under which `rctl config` names the services that it omits, so that a prune keeps them.
pub(super) const DISABLED_KEY: &str = "x-disabled-services";

/// The disabled services and their `pre_start` steps, each with its profiles.
pub(super) type LeftOut = BTreeMap<String, Vec<String>>;

/// The error for a reference to a service that its profiles disable.
pub(super) fn unfit(left_out: &LeftOut, service: &ServiceName) -> Option<RuleError> {
    let profile = left_out.get(service.as_str())?.first()?;
    Some(RuleError::new(
        format_args!("the service {service} is disabled because its profile {profile} is not active"),
        format_args!("add `--profile {profile}`, or remove this reference to {service}"),
    ))
}

/// The active profiles: those from the command line, or else from `COMPOSE_PROFILES`.
pub(super) fn active(chosen: &[String], variables: &Variables) -> Vec<String> {
    match chosen {
        [] => variables
            .get("COMPOSE_PROFILES")
            .unwrap_or_default()
            .split(',')
            .map(|name| name.trim().to_owned())
            .collect(),
        chosen => chosen.to_owned(),
    }
}

/// Removes the services that have profiles, none of which is active.
pub(super) fn select(context: &mut Context<'_>, root: &mut Node, active: &[String]) -> LeftOut {
    let mut left_out = LeftOut::new();
    let Value::Mapping(entries) = &mut root.value else { return left_out };
    let Some(services) = entries.iter_mut().find(|entry| entry.key == "services") else { return left_out };
    let Value::Mapping(all) = &mut services.value.value else { return left_out };
    let count = all.len();
    all.retain_mut(|service| {
        let Value::Mapping(fields) = &mut service.value.value else { return true };
        let Some(at) = fields.iter().position(|field| field.key == "profiles") else { return true };
        let profiles = fields.remove(at).value;
        if profiles.is_null() {
            return true;
        }
        let names = context.texts(&profiles, "profiles").unwrap_or_default();
        let stays = names.is_empty() || active.iter().any(|profile| profile == EVERY || names.contains(profile));
        if !stays {
            left_out.extend(pre_start::names(&service.key, &service.value).map(|step| (step, names.clone())));
            left_out.insert(service.key.clone(), names);
        }
        stays
    });
    if count > 0 && all.is_empty() {
        services.value.value = Value::AlreadyReported;
        context
            .error(services.key_span, "no service is enabled: each belongs to a profile that is not active")
            .help("choose one with `--profile NAME`, or all with `--profile '*'`");
    }
    left_out
}

/// The services that belong to the project, but are not applied.
pub(super) fn disabled(context: &mut Context<'_>, root: &Node, left_out: &LeftOut) -> BTreeSet<ServiceName> {
    let listed = root.entry(DISABLED_KEY).and_then(|entry| context.texts(&entry.value, DISABLED_KEY));
    let all = left_out.keys().chain(listed.iter().flatten());
    // A service with an invalid name cannot have been deployed.
    all.filter_map(|name| ServiceName::new(names::normalized(name)).ok()).collect()
}
