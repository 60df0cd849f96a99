//! Incidents: closed ones come from the state, open ones from the leader.

use roster_controller_core::state::{ClusterState, INCIDENTS_KEPT};
use roster_model::{incident::Incident, time::Timestamp};
use roster_proto::wire;

use crate::requests::filter::Selection;

pub(super) fn listed(
    state: &ClusterState,
    open: Vec<Incident>,
    selection: &Selection,
    since: Timestamp,
) -> wire::IncidentsResponse {
    let ended = |incident: &Incident| Incident { is_removed: incident.successor.is_none(), ..incident.clone() };
    let over = state.incidents.iter().map(|incident| ended(incident));
    let is_asked_for = |incident: &Incident| incident.at >= since && selection.has_incident(incident);
    let mut incidents: Vec<Incident> = over.chain(open).filter(is_asked_for).collect();
    // Long incidents are added to the state late.
    incidents.sort_by_key(|incident| incident.at);
    let oldest = state.incidents.front().filter(|_| state.incidents.len() >= INCIDENTS_KEPT);
    wire::IncidentsResponse {
        incidents: incidents.into_iter().map(Into::into).collect(),
        kept_since: oldest.map_or(0, |oldest| oldest.at.0),
    }
}
