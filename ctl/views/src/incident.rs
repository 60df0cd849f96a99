//! Failures, and how long each step of the recovery took.

use std::collections::BTreeMap;

use roster_model::{collect::CollectBTree, incident::Incident};
use serde::Serialize;

use crate::task::Why;

pub const PERCENTILES: [u8; 3] = [50, 90, 99];

#[derive(Debug, Serialize)]
pub struct IncidentsView {
    pub incidents: Vec<IncidentView>,
    /// `p50`, `p90` and `p99` of each step, over the known values.
    pub percentiles: BTreeMap<String, Milliseconds>,
}

/// Milliseconds by step name, and `sum`; unknown values are null.
type Milliseconds = BTreeMap<&'static str, Option<f64>>;

#[derive(Debug, Serialize)]
pub struct IncidentView {
    pub at: String,
    pub name: String,
    pub id: String,
    pub service: String,
    pub slot: String,
    pub node: Option<String>,
    pub cause: Why,
    /// The replacement task that is up, and its node; absent while there is none.
    pub successor: Option<SuccessorView>,
    /// The replica was removed before it was up again.
    pub removed: bool,
    pub milliseconds: Milliseconds,
}

#[derive(Debug, Serialize)]
pub struct SuccessorView {
    pub id: String,
    pub node: Option<String>,
}

/// The steps' durations, in display order.
pub fn columns(incident: &Incident) -> impl Iterator<Item = (&'static str, Option<u64>)> {
    incident.steps.named().into_iter().chain([("sum", incident.sum)])
}

pub fn milliseconds(micros: u64) -> f64 {
    micros as f64 / 1_000.0
}

/// Uses the nearest-rank method, so the result is always one of the values.
pub fn percentile(sorted: &[u64], percent: u8) -> Option<u64> {
    let rank = (sorted.len() * usize::from(percent)).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied()
}

/// The known values of each column, sorted.
pub fn known(incidents: &[Incident]) -> Vec<(&'static str, Vec<u64>)> {
    let mut all: Vec<(&'static str, Vec<u64>)> = Vec::new();
    for incident in incidents {
        for (place, (name, took)) in columns(incident).enumerate() {
            if all.len() <= place {
                all.push((name, Vec::new()));
            }
            all[place].1.extend(took);
        }
    }
    all.iter_mut().for_each(|(_, values)| values.sort_unstable());
    all
}

impl From<&[Incident]> for IncidentsView {
    fn from(incidents: &[Incident]) -> Self {
        let known = known(incidents);
        let of = |percent: u8| {
            let value = |values: &[u64]| percentile(values, percent).map(milliseconds);
            (format!("p{percent}"), known.iter().map(|(name, values)| (*name, value(values))).collect_map())
        };
        Self {
            incidents: incidents.iter().map(IncidentView::from).collect(),
            percentiles: PERCENTILES.map(of).into_iter().collect_map(),
        }
    }
}

impl From<&Incident> for IncidentView {
    fn from(incident: &Incident) -> Self {
        Self {
            at: incident.at.to_string(),
            name: format!("{}.{}", incident.service.name, incident.slot),
            id: incident.task.to_string(),
            service: incident.service.to_string(),
            slot: incident.slot.to_string(),
            node: incident.node.as_ref().map(ToString::to_string),
            cause: Why::from(&incident.cause),
            successor: incident.successor.as_ref().map(|successor| SuccessorView {
                id: successor.task.to_string(),
                node: successor.node.as_ref().map(ToString::to_string),
            }),
            removed: incident.is_removed,
            milliseconds: columns(incident).map(|(name, took)| (name, took.map(milliseconds))).collect_map(),
        }
    }
}
