//! Validation of namespace sharing between the services of a stack, shared by `rctl` and the controller.

use std::collections::BTreeMap;

use super::{IpcMode, Mode, NetworkMode, PidMode, ServiceSpec, UpdateOrder, rules::RuleError};
use crate::id::ServiceName;

/// Returns all errors, each with the service at which to report it.
///
/// `is_named`: whether a service of this name exists, even if its spec is not in `services`.
pub fn problems(
    services: &BTreeMap<ServiceName, ServiceSpec>,
    is_named: impl Fn(&ServiceName) -> bool,
) -> Vec<(ServiceName, RuleError)> {
    let mut all = Vec::new();
    for (name, service) in services {
        let Some(partner) = service.task.shares_with() else { continue };
        let mut found = of_two_names(service);
        match services.get(partner) {
            _ if partner == name => found.push(RuleError::new(
                format_args!("the service {name} cannot share its own namespaces"),
                "name another service of this file",
            )),
            Some(other) => found.extend(of_pair(name, service, partner, other)),
            None if is_named(partner) => {}
            None => found.push(RuleError::new(
                format_args!("`service:{partner}`: there is no service of this name in the file"),
                "name a service of the same file",
            )),
        }
        all.extend(found.into_iter().map(|unfit| (name.clone(), unfit)));
    }
    all
}

fn of_two_names(service: &ServiceSpec) -> Vec<RuleError> {
    let mut named = Vec::new();
    if let IpcMode::Service(service) = &service.task.rights.ipc {
        named.push(("ipc", service));
    }
    if let PidMode::Service(service) = &service.task.rights.pid {
        named.push(("pid", service));
    }
    if let NetworkMode::Service(service) = &service.task.network {
        named.push(("network_mode", service));
    }
    match named.iter().zip(named.iter().skip(1)).find(|((_, one), (_, another))| one != another) {
        Some(((key, one), (other, another))) => {
            let what = format!("`{key}` names the service {one} and `{other}` the service {another}");
            vec![RuleError::new(
                what,
                "name the same service in both: a container runs on the node of the one whose namespaces it shares",
            )]
        }
        None => Vec::new(),
    }
}

fn of_pair(name: &ServiceName, service: &ServiceSpec, partner: &ServiceName, other: &ServiceSpec) -> Vec<RuleError> {
    let mut found = Vec::new();
    if let Some(third) = other.task.shares_with() {
        let what = format!("the service {partner} itself shares the namespaces of {third}");
        found.push(RuleError::new(what, format_args!("name the service {third}")));
    }
    match (service.mode, other.mode) {
        (Mode::Replicated { replicas }, Mode::Replicated { replicas: most }) if replicas > most => {
            let what = format!("{replicas} replicas cannot share the namespaces of the {most} of {partner}");
            found
                .push(RuleError::new(what, "replicas are paired by number: do not ask for more than that service has"));
        }
        (Mode::Replicated { .. }, Mode::Replicated { .. }) | (Mode::Global, Mode::Global) => {}
        (Mode::Replicated { .. }, Mode::Global) | (Mode::Global, Mode::Replicated { .. }) => {
            let what = format!("only one of {name} and {partner} is in global mode");
            found.push(RuleError::new(what, "give both the same `deploy.mode`: replicas are paired by number"));
        }
    }
    for (whose, spec) in [(name, service), (partner, other)] {
        if spec.update.order == UpdateOrder::StartFirst {
            let what =
                format!("the service {whose} is updated `start-first`, so two of its containers would run at once");
            found.push(RuleError::new(
                what,
                "remove `order: start-first`: containers that share namespaces must stop first",
            ));
        }
        if spec.autoscale.is_some() {
            let what = format!("the service {whose} is autoscaled (`x-autoscale`)");
            found.push(RuleError::new(what, "remove `x-autoscale`: replicas are paired by number"));
        }
        if let Some(runtime) = &spec.task.runtime {
            let what = format!(
                "the runtime {runtime} creates the containers of {whose}, so Roster cannot share their namespaces"
            );
            found.push(RuleError::new(what, "remove `runtime`"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_three_namespaces_must_be_of_one_service() {
        for (names, errors) in [(["a", "a", "a"], 0), (["a", "b", "a"], 1), (["a", "a", "b"], 1)] {
            let [ipc, pid, network] = names.map(|name| name.parse::<ServiceName>().unwrap());
            let mut service = ServiceSpec::of_image("app", 1);
            service.task.rights.ipc = IpcMode::Service(ipc);
            service.task.rights.pid = PidMode::Service(pid);
            service.task.network = NetworkMode::Service(network);
            assert_eq!(of_two_names(&service).len(), errors, "{names:?}");
        }
    }
}
