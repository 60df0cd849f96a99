//! Autoscaling: records the replica counts that the leader derives from the measured load.

use roster_model::{event::Action, id::ServiceId, report::Scaled};

use super::Edit;
use crate::state::Service;

impl Edit<'_> {
    /// Ignores a decision that was measured with another replica count, or that the current spec does not allow.
    pub(super) fn autoscale(&mut self, id: &ServiceId, from: u32, to: u32, why: &str) {
        let Some(service) = self.state.services.get(id) else { return };
        let allowed = service.spec.autoscale.as_ref().is_some_and(|it| (it.min..=it.max).contains(&to));
        if service.removing || !allowed || service.replicas() != Some(from) || from == to {
            return;
        }
        let scaled = Scaled { replicas: to, at: self.at, why: why.to_owned() };
        self.put_service(Service { scaled: Some(scaled), ..Service::clone(service) });
        self.emit_service(Action::Scale, id, || format!("{id}: {from} → {to} replicas: {why}"));
    }

    pub(super) fn set_unmeasured(&mut self, id: &ServiceId, why: Option<&str>) {
        let Some(service) = self.state.services.get(id).filter(|service| service.spec.autoscale.is_some()) else {
            return;
        };
        if service.unmeasured.as_deref() == why {
            return;
        }
        self.put_service(Service { unmeasured: why.map(str::to_owned), ..Service::clone(service) });
        self.emit_service(if why.is_some() { Action::Warn } else { Action::Resume }, id, || match why {
            Some(why) => format!("{id}'s load cannot be told, and not followed: {why}"),
            None => format!("{id}'s load can be told again"),
        });
    }
}
