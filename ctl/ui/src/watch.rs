//! Streams the services, tasks and nodes to the page, and then only what changes.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use axum::{
    extract::{State, WebSocketUpgrade},
    response::Response,
};
use futures::StreamExt;
use roster_model::{collect::CollectBTree, node::Node, report::ServiceView, task::Task};
use roster_proto::wire::{self, inventory_change, inventory_client::InventoryClient};
use roster_views::{
    node::{Load, NodeView},
    rollout::{self, RolloutState},
    service::{ServiceInfo, url_scheme},
    task::TaskView,
    time::moment,
};
use serde::Serialize;
use serde_json::json;

use crate::{
    app::{App, Shared},
    error::Result,
    socket::{self, Outgoing},
};

/// The page marks its data as old after several of these without a message.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// An object by its key. `None`: it was removed.
#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Change {
    Services { key: String, value: Option<Box<Service>> },
    Tasks { key: String, value: Option<Box<Replica>> },
    Nodes { key: String, value: Option<Box<ClusterNode>> },
}

#[derive(Serialize)]
struct Service {
    #[serde(flatten)]
    info: ServiceInfo,
    rollout: RolloutState,
    /// A service of a Compose file, as opposed to a one-off task or a plain container.
    applied: bool,
    job: bool,
    container: bool,
    /// The URL scheme of each published TCP port that a browser can open.
    schemes: BTreeMap<String, &'static str>,
}

#[derive(Serialize)]
struct Replica {
    #[serde(flatten)]
    view: TaskView,
    up: bool,
    /// The time of the next attempt, during a backoff.
    not_before: Option<String>,
}

#[derive(Serialize)]
struct ClusterNode {
    #[serde(flatten)]
    view: NodeView,
    /// The address that other hosts use. The first of `addresses` may be one that all VMs share behind NAT.
    address: Option<String>,
}

/// The socket closes after an error. The page then keeps its data, says how old that is, and reconnects.
pub(crate) async fn open(State(app): Shared, upgrade: WebSocketUpgrade) -> Response {
    socket::stream(upgrade, async move |mut page| {
        if let Err(error) = relay(&app, &mut page).await {
            page.json(json!({"error": error.1})).await;
        }
    })
}

async fn relay(app: &App, page: &mut Outgoing) -> Result<()> {
    let mut client = InventoryClient::new(app.transport.clone());
    let wire::InventoryVersion { access, cluster, caller, leader, .. } =
        client.version(wire::InventoryVersionRequest {}).await?.into_inner();
    page.json(json!({"leader": leader})).await;
    let mut stream = client.follow(wire::FollowInventoryRequest {}).await?.into_inner();
    let mut heartbeats = pin!(futures::stream::unfold(client, |mut client| async move {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        Some((client.version(wire::InventoryVersionRequest {}).await, client))
    }));
    let mut streamed_version = 0;
    loop {
        tokio::select! {
            message = stream.message() => {
                let Some(wire::InventoryChanges { version, changes, more }) = message? else { return Ok(()) };
                let changes = changes.into_iter().filter_map(|change| convert(change.change?).transpose());
                let changes = changes.collect::<Result<_>>()?;
                page.json(Update { changes, more, access: &access, cluster: &cluster, caller: &caller }).await;
                streamed_version = version;
            }
            Some(heartbeat) = heartbeats.next() => {
                let current = heartbeat?.into_inner();
                // Another controller may have answered, while the one that streams the changes hangs.
                if streamed_version >= current.version {
                    page.json(json!({"leader": current.leader})).await;
                }
            }
        }
    }
}

#[derive(Serialize)]
struct Update<'a> {
    changes: Vec<Change>,
    /// More messages of this version follow.
    more: bool,
    access: &'a str,
    /// The cluster's ID. Empty for a standalone controller.
    cluster: &'a str,
    /// The user, as `ROLE/NAME`.
    caller: &'a str,
}

fn convert(change: inventory_change::Change) -> Result<Option<Change>> {
    use inventory_change::Change as Wire;

    Ok(Some(match change {
        Wire::Service(view) => {
            let view = ServiceView::try_from(*view)?;
            let mut info = ServiceInfo::new(&view, false);
            // The spec of a plain container has its image's ID.
            info.image = view.container.as_ref().map_or(info.image, |container| container.image.clone());
            let service = Service {
                info,
                container: view.container.is_some(),
                rollout: rollout::state(&view),
                applied: view.one_off.is_none() && view.container.is_none(),
                job: view.spec.job || view.runs.is_some(),
                schemes: view
                    .ports
                    .iter()
                    .filter_map(|port| Some((port.published.to_string(), url_scheme(port)?)))
                    .collect_map(),
            };
            Change::Services { key: view.id.to_string(), value: Some(service.into()) }
        }
        Wire::Task(task) => {
            let task = Task::try_from(*task)?;
            // The view of a plain container's task has the container's ID, which is the same for all its runs.
            let view = TaskView { id: task.id.to_string(), ..TaskView::from(&task) };
            let replica =
                Replica { view, up: task.is_up() && !task.is_unknown(), not_before: task.not_before.map(moment) };
            Change::Tasks { key: task.id.into(), value: Some(replica.into()) }
        }
        Wire::Node(node) => {
            let node = Node::try_from(*node)?;
            let view = NodeView::new(&node, Load::default());
            let address = match node.description.tunnel {
                Some(address) => Some(address.to_string()),
                None => view.addresses.first().cloned(),
            };
            Change::Nodes { key: node.id.to_string(), value: Some(ClusterNode { view, address }.into()) }
        }
        Wire::RemovedService(key) => Change::Services { key, value: None },
        Wire::RemovedTask(key) => Change::Tasks { key, value: None },
        Wire::RemovedNode(key) => Change::Nodes { key, value: None },
        Wire::Network(_) | Wire::RemovedNetwork(_) | Wire::Managers(_) | Wire::EarlierSpec(_) => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use roster_model::{
        cause::Cause,
        id::Slot,
        task::{TaskState, TaskStatus},
        time::Timestamp,
    };

    use super::*;

    #[test]
    fn a_replica_on_a_node_that_is_down_is_not_up() {
        let is_up = |cause| {
            let task = wire::Task {
                id: "task".to_owned(),
                service: "shop/db".to_owned(),
                slot: Some(Slot::Replica(1).into()),
                desired: Some(wire::Desired::default()),
                status: Some(TaskStatus { cause, ..TaskStatus::new(TaskState::Running, Timestamp(1)) }.into()),
                ..wire::Task::default()
            };
            json!(convert(inventory_change::Change::Task(task.into())).ok())["value"]["up"].as_bool()
        };
        assert_eq!(is_up(None), Some(true));
        let node = "h1".parse().unwrap();
        assert_eq!(
            is_up(Some(Cause::NodeDown { node, since: Timestamp(2), volume: None, directory: None })),
            Some(false)
        );
    }
}
