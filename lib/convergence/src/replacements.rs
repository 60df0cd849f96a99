//! Decides what it means for an apply that another command changes, stops or removes one of its services.
//!
//! If the apply's version of that service has come up, the service no longer concerns the apply. Otherwise the apply
//! has failed, however the other version fares. Scaling and restarts keep a service's version.
//!
//! For example, an apply updates `web` and `db`, and still waits for `db` when a second apply updates `web` again. If
//! the first version of `web` had been up for long enough, the first apply goes on waiting for `db` alone. If it was
//! still starting, the first apply fails with `web` as replaced.

use std::{collections::BTreeMap, time::Instant};

use roster_model::{
    id::{ServiceId, Version},
    report::ServiceView,
};

use super::{Goal, ObservedState, awaits_confirmation, is_paused};

#[derive(Debug)]
pub struct Replacements {
    /// When the apply's version of each service has been, or will have been, up for long enough.
    stable_at: BTreeMap<ServiceId, Instant>,
    is_first_observation: bool,
}

impl Default for Replacements {
    fn default() -> Self {
        Self { stable_at: BTreeMap::new(), is_first_observation: true }
    }
}

impl Replacements {
    /// Returns the services that were replaced before they came up. Those that were replaced afterwards are taken out
    /// of `goal` and `observed`. `version` is that of the observed state.
    pub fn observe(
        &mut self,
        goal: &mut Goal,
        version: Version,
        observed: &mut ObservedState,
        now: Instant,
    ) -> Vec<ServiceId> {
        let Some(applied) = goal.applied.as_ref().filter(|_| version >= goal.version) else { return Vec::new() };
        let is_first_observation = std::mem::take(&mut self.is_first_observation);
        let (mut failed, mut released) = (Vec::new(), Vec::new());
        for id in &goal.services {
            // A service that the apply has left alone counts as up until it is seen otherwise.
            let is_presumed_up = is_first_observation && !applied.contains(id);
            let has_come_up = self.stable_at.get(id).is_some_and(|stable_at| *stable_at <= now);
            match observed.service(id).filter(|view| !is_replaced(goal, view)) {
                None if has_come_up || is_presumed_up => released.push(id.clone()),
                None => failed.push(id.clone()),
                Some(_) if has_come_up => {}
                Some(view) if is_up(goal, view, observed) => {
                    let remaining = if is_presumed_up { Default::default() } else { view.assessment.stable_in };
                    self.stable_at.insert(id.clone(), now + remaining);
                }
                Some(_) => _ = self.stable_at.remove(id),
            }
        }
        // A service that this apply has removed may have been created again.
        let is_back = |id: &&ServiceId| observed.service(id).is_some_and(|view| !view.removing);
        failed.extend(goal.gone.iter().filter(is_back).cloned());
        for id in &released {
            goal.services.remove(id);
        }
        observed.services.retain(|view| !released.contains(&view.id));
        observed.tasks.retain(|task| !released.contains(&task.service));
        failed
    }
}

/// Whether a later command has updated, stopped or removed the service. A rollback or an undo does not count as an
/// update here, because [`Goal::judge`] reports those.
fn is_replaced(goal: &Goal, view: &ServiceView) -> bool {
    let is_updated = view.last_update.is_some_and(|update| update.version > goal.version);
    let is_stopped = (view.stopped || view.removing) && view.version > goal.version;
    is_stopped || is_updated && !has_gone_back(goal, view)
}

fn has_gone_back(goal: &Goal, view: &ServiceView) -> bool {
    let versions = [view.rolled_back.as_ref().map(|it| it.version), view.undone.as_ref().map(|it| it.version)];
    versions.into_iter().flatten().any(|version| version > goal.version)
}

fn is_up(goal: &Goal, view: &ServiceView, observed: &ObservedState) -> bool {
    goal.has_service_settled(view, observed)
        && !is_paused(view)
        && !awaits_confirmation(view)
        && !has_gone_back(goal, view)
}
