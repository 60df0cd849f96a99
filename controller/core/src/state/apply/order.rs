//! The effects of `depends_on` when specs change.

use std::collections::{BTreeMap, BTreeSet};

use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, ServiceName, StackName},
    spec::{ServiceSpec, order},
};

use super::Edit;
use crate::state::command::Refusal;

impl Edit<'_> {
    /// Restarts, transitively, the services that depend on the `updated` ones with `restart: true`. Scheduled jobs wait
    /// for their next run instead.
    pub(super) fn restart_dependents(&mut self, updated: BTreeSet<ServiceId>) {
        let mut next: Vec<ServiceId> = updated.into_iter().collect();
        while let Some(id) = next.pop() {
            let follows = |other: &ServiceId| {
                let service = self.state.services.get(other).filter(|it| !it.removing && it.runs.is_none());
                let dependency = service.and_then(|service| service.spec.depends_on.get(&id.name));
                dependency.is_some_and(|dependency| dependency.restart)
                    && service.is_some_and(|service| service.spec_version != self.version)
            };
            let followers: Vec<ServiceId> = self.services_of(&id.stack).into_iter().filter(follows).collect();
            for follower in followers {
                self.bump_spec_version(&follower);
                next.push(follower);
            }
        }
    }

    /// Refuses dependency cycles. The Compose file was checked already, but services that are not in it may complete a
    /// cycle.
    pub(super) fn refuse_cycles(&self, stack: &StackName) -> Result<(), Refusal> {
        let services = self.services_of(stack).into_iter().filter_map(|id| self.state.services.get(&id));
        let specs: BTreeMap<&ServiceName, &ServiceSpec> =
            services.filter(|service| !service.removing).map(|service| (&service.id.name, &service.spec)).collect_map();
        match order::cycles(&specs).first() {
            None => Ok(()),
            Some(circle) => Err(Refusal::Limit(format!(
                "services of stack {stack} would wait for each other in a circle: {}; remove one of these dependencies, \
                 or one of the services",
                order::reported(circle)
            ))),
        }
    }
}
