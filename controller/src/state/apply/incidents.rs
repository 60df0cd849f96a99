//! Failures that are over are kept, to be looked at later.

use std::{collections::BTreeSet, sync::Arc};

use roster_model::incident::Incident;

use super::Edit;
use crate::state::INCIDENTS_KEPT;

impl Edit<'_> {
    /// Those that are known already are passed over: two leaders may tell of the same.
    pub(super) fn keep_incidents(&mut self, incidents: &[Incident]) {
        let known: BTreeSet<_> = self.state.incidents.iter().map(|incident| (&incident.task, incident.at)).collect();
        let is_new = |incident: &&Incident| !known.contains(&(&incident.task, incident.at));
        let new: Vec<Arc<Incident>> = incidents.iter().filter(is_new).cloned().map(Arc::new).collect();
        self.changed |= !new.is_empty();
        self.state.incidents.extend(new);
        while self.state.incidents.len() > INCIDENTS_KEPT {
            self.state.incidents.pop_front();
        }
    }
}
