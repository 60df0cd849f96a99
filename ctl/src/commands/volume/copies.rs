//! Names other copies of the data that replicas wait for. A task's cause cannot, because only the nodes know of some.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use roster_client::ConnectOptions;
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    id::{NodeId, ServiceId},
    report::{CopyRole, VolumeView},
    task::Task,
};
use roster_views::time::ago;

use super::listed;
use crate::{commands::now, render::style::BUSY};

/// A node that has just failed must not delay `ps` for long.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Services that wait for a volume, each with the node on which it is expected.
type Waiting = BTreeSet<(ServiceId, NodeId)>;

pub(in crate::commands) fn waiting(tasks: &[Task]) -> Waiting {
    let waits = |task: &&Task| {
        matches!(task.status.cause, Some(Cause::VolumeMissing { .. } | Cause::NodeDown { volume: Some(_), .. }))
    };
    tasks.iter().filter(waits).filter_map(|task| Some((task.service.clone(), task.node.clone()?))).collect_set()
}

pub(in crate::commands) async fn print(waiting: &Waiting, options: &ConnectOptions) {
    if waiting.is_empty() {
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
        waiting.iter().any(|(service, node)| it.services.contains(service) && it.nodes.contains(node))
    };
    let mut unknown: BTreeMap<&NodeId, Vec<&str>> = BTreeMap::new();
    for found in volumes.iter().filter(is_awaited).flat_map(VolumeView::unknown) {
        unknown.entry(&found.node).or_default().push(found.name.as_str());
    }
    let adoptions = unknown.into_iter().map(|(node, names)| {
        let command = format!("rctl volume adopt --node {node} {}", names.join(" "));
        format!("{node} has data of {} that the cluster has no record of: `{command}` uses it\n", names.join(", "))
    });
    let reverts = volumes.iter().filter(is_awaited).filter_map(|VolumeView { name, .. }| {
        let copies = volumes.iter().filter_map(|it| Some((it.nodes.first()?, it.copy.as_ref()?)));
        let complete = copies.filter(|(_, it)| it.of == *name && matches!(it.role, CopyRole::Old | CopyRole::Kept));
        let (node, copy) = complete.max_by_key(|(_, it)| it.since)?;
        Some(format!(
            "{node} has a copy of {name} that is {} old: if the newer data is lost, `rctl volume revert {name}` uses it\n",
            ago(now(), copy.since)
        ))
    });
    adoptions.chain(reverts).collect()
}
