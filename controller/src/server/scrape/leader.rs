//! The metrics of services, volumes and nodes. Only the leader exports them, so that a sum counts each once.

use std::{fmt, time::Duration};

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use roster_controller_core::state::ClusterState;
use roster_controller_planner::{Clock, ServiceViews, current_tasks};
use roster_model::{
    collect::CollectBTree,
    id::ServiceId,
    incident::Incident,
    node::{Node, NodeState},
    report::{RunState, ServiceView},
};
use roster_proto::wire::metric_series::Kind;

use crate::leader::metric_history::MetricHistory;

type Labels = Vec<(&'static str, String)>;

pub(super) fn encode(
    state: &ClusterState,
    clock: &Clock,
    history: &MetricHistory,
    encoder: &mut DescriptorEncoder,
) -> fmt::Result {
    let mut gauges = |name: &str, help: &str, series: Vec<(Labels, f64)>| {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        series.iter().try_for_each(|(labels, value)| ConstGauge::new(*value).encode(family.encode_family(labels)?))
    };

    let applied = state.services.values().filter(|service| service.is_applied() && !service.removing);
    let mut all = ServiceViews::new(state, clock);
    let views = applied.filter_map(|service| all.get(&service.id));
    let (jobs, services): (Vec<_>, Vec<_>) = views.partition(|view| view.spec.job || view.runs.is_some());
    let each = |views: &[ServiceView], value: fn(&ServiceView) -> u32| {
        views.iter().map(|view| (labels(&view.id, None), value(view).into())).collect()
    };
    gauges("service_desired_replicas", "Replicas that should be running", each(&services, desired))?;
    gauges("service_ready_replicas", "Replicas that are running, healthy and ready", each(&services, |it| it.up))?;
    let in_state = |view: &ServiceView| (labels(&view.id, Some(("state", &view.state().to_string()))), 1.0);
    gauges("service_state", "1 for the service's current state", services.iter().chain(&jobs).map(in_state).collect())?;
    gauges("job_failed", "1 if the job's last run failed", each(&jobs, |job| has_failed(job).into()))?;

    let (mut custom, mut loads, mut targets) = (Vec::new(), Vec::new(), Vec::new());
    for (id, service) in &state.services {
        let measure = service.spec.autoscale.as_ref().map(|autoscale| ("measure", autoscale.measure.as_str()));
        for series in history.read(id, None).unwrap_or_default().series {
            match (series.kind(), series.value) {
                (Kind::Custom, Some(value)) => custom.push((labels(id, Some(("metric", &series.name))), value)),
                (Kind::Load, Some(value)) => loads.push((labels(id, measure), value)),
                (Kind::Target, Some(value)) => targets.push((labels(id, measure), value)),
                _ => {}
            }
        }
    }
    gauges("service_metric", "A metric of x-metrics, summed over the replicas", custom)?;
    gauges("service_autoscale_load", "The total load that the service is autoscaled on", loads)?;
    gauges("service_autoscale_target", "The target per replica times the desired replicas", targets)?;

    let is_known = |incident: &&Incident| state.services.get(&incident.service).is_some_and(|it| it.is_applied());
    let incidents = state.incidents.iter().map(|incident| &**incident).filter(is_known);
    let latest = incidents.filter(|it| it.sum.is_some()).map(|it| (&it.service, it)).collect_map();
    let phases = latest.into_iter().flat_map(|(service, incident)| {
        incident.steps.named().into_iter().chain([("sum", incident.sum)]).filter_map(|(phase, micros)| {
            Some((labels(service, Some(("phase", phase))), Duration::from_micros(micros?).as_secs_f64()))
        })
    });
    gauges("service_last_recovery_seconds", "Duration of the latest recovery from a failure", phases.collect())?;

    let (mut missed, mut ages) = (Vec::new(), Vec::new());
    for name in state.protected_volumes().into_iter().map(|volume| volume.name) {
        let labels = vec![("volume", name.to_string())];
        missed.push((labels.clone(), state.missed_snapshots(name).map_or(0, |missed| missed.count).into()));
        ages.extend(
            state.automatic_snapshots(name).first().map(|copy| (labels, clock.now.since(copy.since).as_secs_f64())),
        );
    }
    gauges("volume_missed_snapshots", "Failed attempts since the volume's last snapshot", missed)?;
    gauges("volume_snapshot_age_seconds", "Age of the volume's last automatic snapshot", ages)?;

    let expiries = state.https_hosts().into_iter().map(|(host, secret)| {
        let expiry = state.served_validity(host, secret.as_ref()).map_or(0, |validity| validity.not_after.0);
        (vec![("host", host.to_owned())], Duration::from_micros(expiry).as_secs_f64())
    });
    let help = "When the certificate of a route's host name expires; 0 if it has none";
    gauges("route_certificate_expiry_timestamp_seconds", help, expiries.collect())?;

    let nodes = |series: fn(&Node) -> (Labels, f64)| state.nodes.values().map(|node| series(node)).collect();
    let ready = |node: &Node| (vec![("node", node.id.to_string())], f64::from(node.state == NodeState::Ready));
    gauges("node_ready", "1 if the node's agent responds", nodes(ready))?;
    let availability = |node: &Node| {
        let availability = node.maintenance.map_or_else(|| node.availability.to_string(), |_| "Maintenance".to_owned());
        (vec![("node", node.id.to_string()), ("availability", availability)], 1.0)
    };
    gauges("node_availability", "1 for the node's current availability", nodes(availability))?;

    let help = "Restarts of a replica since its last update";
    let mut family = encoder.encode_descriptor("service_restarts", help, None, MetricType::Counter)?;
    services.iter().flat_map(|view| current_tasks(state, &view.id)).try_for_each(|task| {
        let labels = labels(&task.service, Some(("replica", &task.slot.to_string())));
        ConstCounter::new(u64::from(task.total_restarts())).encode(family.encode_family(&labels)?)
    })
}

fn labels(service: &ServiceId, extra: Option<(&'static str, &str)>) -> Labels {
    let names = [("stack", service.stack.to_string()), ("service", service.name.to_string())];
    names.into_iter().chain(extra.map(|(name, value)| (name, value.to_owned()))).collect()
}

/// Without the replicas that have completed as intended, such as a migration with `restart: no`.
fn desired(view: &ServiceView) -> u32 {
    if view.converged { view.wanted.saturating_sub(view.finished) } else { view.wanted }
}

fn has_failed(job: &ServiceView) -> bool {
    match job.runs {
        Some(runs) => runs.last.is_some_and(|last| last.state == RunState::Failed),
        None => job.has_failed_permanently(),
    }
}
