//! What the order of a stack's services means for a change of their specs.

use std::collections::{BTreeMap, BTreeSet};

use roster_model::{
    id::{ServiceId, ServiceName, StackName},
    spec::{ServiceSpec, order},
};

use super::Edit;
use crate::state::command::Refusal;

impl Edit<'_> {
    /// Begins those services anew that are to be restarted with one of these, and those that are to be with them. Jobs on
    /// a schedule wait for their time.
    pub(super) fn restart_followers(&mut self, updated: BTreeSet<ServiceId>) {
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
                self.begin_anew(&follower);
                next.push(follower);
            }
        }
    }

    /// A file is checked before it comes here, but services that are not in it may wait for some that are.
    pub(super) fn refuse_circles(&self, stack: &StackName) -> Result<(), Refusal> {
        let services = self.services_of(stack).into_iter().filter_map(|id| self.state.services.get(&id));
        let specs: BTreeMap<&ServiceName, &ServiceSpec> =
            services.filter(|service| !service.removing).map(|service| (&service.id.name, &service.spec)).collect();
        match order::circles(&specs).first() {
            None => Ok(()),
            Some(circle) => Err(Refusal::Limit(format!(
                "services of stack {stack} would wait for each other in a circle: {}; remove one of these dependencies, \
                 or one of the services",
                order::told(circle)
            ))),
        }
    }
}
