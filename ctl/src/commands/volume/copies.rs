//! Names other copies of the data that replicas wait for. A task's cause cannot, because only the nodes know of some.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use roster_client::ConnectOptions;
use roster_model::{
    cause::Cause,
    id::{NodeId, ServiceId},
    report::VolumeView,
    task::Task,
};
use roster_views::time::ago;

use super::listed;
use crate::{commands::now, render::style::BUSY};

/// A node that has just failed must not delay `ps` for long.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(in crate::commands) struct Waiting {
    /// Services that wait for a volume, each with the node on which it is expected.
    services: BTreeSet<(ServiceId, NodeId)>,
    /// Those of the nodes that are Down.
    down: BTreeSet<NodeId>,
}

pub(in crate::commands) fn waiting(tasks: &[Task]) -> Waiting {
    let mut waiting = Waiting::default();
    for task in tasks {
        let mut nodes = Vec::new();
        match &task.status.cause {
            Some(Cause::VolumeMissing { .. }) => nodes.extend(&task.node),
            Some(Cause::NodeDown { node, volume: Some(_), .. }) => {
                nodes.push(node);
                waiting.down.insert(node.clone());
            }
            _ => {}
        }
        waiting.services.extend(nodes.into_iter().map(|node| (task.service.clone(), node.clone())));
    }
    waiting
}

pub(in crate::commands) async fn print(waiting: &Waiting, options: &ConnectOptions) {
    if waiting.services.is_empty() {
        return;
    }
    let volumes = async { listed(&mut roster_client::volumes(options).await?, Vec::new(), false).await };
    match tokio::time::timeout(LIST_TIMEOUT, volumes).await {
        Ok(Ok(volumes)) => anstream::eprint!("{}", advice(waiting, &volumes)),
        Ok(Err(error)) => anstream::eprintln!("{BUSY}warning:{BUSY:#} cannot look for copies of the data: {error}"),
        Err(_) => anstream::eprintln!("{BUSY}warning:{BUSY:#} the search for copies timed out; try `rctl volume ls`"),
    }
}

fn advice(waiting: &Waiting, volumes: &[VolumeView]) -> String {
    // A cause names one volume, but the replica needs all of its volumes on one node.
    let is_awaited = |it: &&VolumeView| {
        waiting.services.iter().any(|(service, node)| it.services.contains(service) && it.nodes.contains(node))
    };
    let mut unknown: BTreeMap<&NodeId, Vec<&str>> = BTreeMap::new();
    for found in volumes.iter().filter(is_awaited).flat_map(VolumeView::unknown) {
        unknown.entry(&found.node).or_default().push(found.name.as_str());
    }
    let adoptions = unknown.into_iter().map(|(node, names)| {
        let command = format!("rctl volume revert --node {node} {}", names.join(" "));
        format!("{node} has data of {} that the cluster has no record of: `{command}` uses it\n", names.join(", "))
    });
    let reverts = volumes.iter().filter(is_awaited).filter_map(|volume| revert_advice(volume, volumes, waiting));
    adoptions.chain(reverts).collect()
}

fn revert_advice(
    VolumeView { name, nodes, .. }: &VolumeView,
    volumes: &[VolumeView],
    waiting: &Waiting,
) -> Option<String> {
    let reachable = volumes.iter().filter_map(|view| Some((&view.here.first()?.node, view.copy.as_ref()?)));
    let complete = reachable.filter(|(_, copy)| copy.of == *name && copy.role.is_restorable());
    let (node, copy) = complete.max_by_key(|(_, copy)| copy.since)?;
    let (kind, age) = (if copy.is_snapshot { "snapshot" } else { "copy" }, ago(now(), copy.since));
    let remedy = match nodes.iter().find(|owner| waiting.down.contains(owner)) {
        Some(owner) => format!("if {owner} is lost, run `rctl node fence {owner}` and `rctl volume revert {name}`"),
        None => format!("if the newer data is lost, `rctl volume revert {name}` uses it"),
    };
    Some(format!("{node} has a {kind} of {name} that is {age} old: {remedy}\n"))
}
