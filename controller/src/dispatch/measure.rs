//! Tells a node's agent what to measure: its tasks of autoscaled services, their custom metrics, the
//! connections that it refuses, and the requests through its proxy.

use roster_controller_core::state::ClusterState;
use roster_model::{
    id::NodeId,
    spec::{Measure, Protocol},
    task::Desired,
};
use roster_proto::wire;
use tonic::Status;

use super::Dispatcher;
use crate::nodes::sessions::{Session, send};

/// Sends the list immediately, and again whenever it changes.
pub(super) async fn tell(dispatcher: &Dispatcher, session: &Session) -> Result<(), Status> {
    let mut states = dispatcher.cluster.watch();
    let (mut seen, mut reported) = (None, None);
    loop {
        let state = states.borrow_and_update().clone();
        let generation = state.nodes.get(&session.node).map(|node| node.generation);
        let is_same = |(services, of): &(imbl::OrdMap<_, _>, _)| services.ptr_eq(&state.services) && *of == generation;
        if !seen.as_ref().is_some_and(is_same) {
            let measure = measure(&state, &session.node);
            if reported.as_ref() != Some(&measure) {
                send(session, wire::controller_message::Message::Measure(measure.clone())).await?;
                reported = Some(measure);
            }
            seen = Some((state.services.clone(), generation));
        }
        drop(state);
        states.changed().await.map_err(|_| Status::unavailable("the controller's store stopped: connect again"))?;
    }
}

fn measure(state: &ClusterState, node: &NodeId) -> wire::Measure {
    let tasks = state.tasks_on(node).filter_map(|task| {
        let autoscale = state
            .services
            .get(&task.service)?
            .spec
            .autoscale
            .as_ref()
            .filter(|autoscale| autoscale.measure != Measure::Metric)?;
        let measure = wire::autoscale::Measure::from(autoscale.measure).into();
        Some(wire::measure::Task { task: task.id.to_string(), measure })
    });
    let (mut services, mut proxy) = (Vec::new(), false);
    for service in state.services.values().filter(|service| !service.removing && !service.stopped) {
        proxy |= service.spec.uses_proxy();
        if service.spec.autoscale.as_ref().is_some_and(|autoscale| autoscale.measure.counts_requests()) {
            let ports = service.ports.iter().filter(|port| port.protocol == Protocol::Tcp && port.is_shared());
            services.push(wire::measure::Service {
                service: service.id.to_string(),
                addresses: service.addresses.values().map(ToString::to_string).collect(),
                ports: ports.map(|port| port.published.into()).collect(),
            });
        }
    }
    let mut metrics = Vec::new();
    for task in state.tasks_on(node).filter(|task| task.desired == Desired::Run && !task.paused) {
        let Some(service) = state.services.get(&task.service) else { continue };
        for (name, probe) in service.spec.metrics.clone() {
            metrics.push(wire::measure::Metric { task: task.id.to_string(), name, probe: Some(probe.into()) });
        }
    }
    wire::Measure { tasks: tasks.collect(), services, metrics, proxy }
}
