//! A copy of the cluster's services, tasks, nodes and networks, which a stream of changes keeps up to date.
//!
//! A proxy inspects every container after every event. With the copy, each of those requests costs the controller only
//! the question for its current version.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use imbl::OrdMap;
use parking_lot::Mutex;
use roster_client::Transport;
use roster_model::{
    assignment::PublishedPort,
    collect::CollectBTree,
    id::{NetworkName, NodeId, ServiceId, TaskId, Version},
    node::Node,
    report::{NetworkInfo, ServiceView},
    spec::{TaskSpec, docker_api::Access},
    task::Task,
};
use roster_proto::wire::{self, inventory_change::Change, inventory_client::InventoryClient};
use sha2::{Digest, Sha256};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::error::{Error, Result};

/// How long a request waits for the copy to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// One version of the cluster. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    /// 0 while the stream is broken and the copy may be outdated.
    pub(crate) version: u64,
    pub(crate) services: OrdMap<ServiceId, Service>,
    pub(crate) nodes: OrdMap<NodeId, Arc<Node>>,
    pub(crate) networks: OrdMap<NetworkName, Arc<NetworkInfo>>,
    /// The nodes whose host also runs a controller.
    pub(crate) managers: Arc<BTreeSet<String>>,
    owners: OrdMap<TaskId, ServiceId>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Service {
    pub(crate) view: Arc<ServiceView>,
    pub(crate) tasks: OrdMap<TaskId, Arc<Run>>,
    /// By spec version.
    pub(crate) earlier_specs: OrdMap<Version, Arc<EarlierSpec>>,
}

/// What the tasks from before an update run.
#[derive(Debug, PartialEq)]
pub(crate) struct EarlierSpec {
    pub(crate) task: TaskSpec,
    pub(crate) ports: Vec<PublishedPort>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Run {
    pub(crate) task: Task,
    /// 64 hexadecimal digits, derived from the task's ID.
    pub(crate) digest: String,
}

/// What the controller says about the caller.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) access: Access,
    pub(crate) cluster: String,
    /// The node on whose host the leader runs. Empty: there is none.
    pub(crate) leader: String,
}

pub(crate) struct Inventory {
    client: InventoryClient<Transport>,
    latest: watch::Sender<Snapshot>,
    /// The task that reads the stream, which begins with the first request, and the access that it was opened with.
    follower: Mutex<Option<(Access, AbortOnDropHandle<()>)>>,
}

impl Inventory {
    pub(crate) fn new(transport: Transport) -> Self {
        Self { client: InventoryClient::new(transport), latest: watch::Sender::default(), follower: Mutex::default() }
    }

    /// A snapshot with every change that was acknowledged before this call.
    pub(crate) async fn current(&self) -> Result<(Snapshot, Caller)> {
        let current = self.client.clone().version(wire::InventoryVersionRequest {}).await?.into_inner();
        let access = Access::parse(&current.access).unwrap_or_default();
        self.follow(access);
        Ok((self.at(current.version).await?, Caller { access, cluster: current.cluster, leader: current.leader }))
    }

    /// A snapshot of at least this version.
    pub(crate) async fn at(&self, version: u64) -> Result<Snapshot> {
        let caught_up = self.until(|snapshot| (snapshot.version >= version.max(1)).then(|| snapshot.clone()));
        timeout(CATCH_UP_TIMEOUT, caught_up)
            .await
            .map_err(|_| Error::unavailable("no controller sends the cluster's state"))
    }

    /// Waits until `found` returns a value for the latest snapshot.
    pub(crate) async fn until<T>(&self, mut found: impl FnMut(&Snapshot) -> Option<T>) -> T {
        let mut snapshots = self.latest.subscribe();
        loop {
            if let Some(value) = found(&snapshots.borrow_and_update()) {
                return value;
            }
            // Cannot fail: `self` has the sender.
            _ = snapshots.changed().await;
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Snapshot> {
        self.latest.subscribe()
    }

    /// Starts over if the caller's access has changed, because that decides what the stream contains.
    fn follow(&self, access: Access) {
        let mut follower = self.follower.lock();
        if follower.as_ref().is_some_and(|(known, _)| *known == access) {
            return;
        }
        *follower = None;
        self.latest.send_modify(|snapshot| snapshot.version = 0);
        let (client, latest) = (self.client.clone(), self.latest.clone());
        let task = tokio::spawn(async move {
            loop {
                // Requests report the error when they ask for the version.
                _ = read(client.clone(), &latest).await;
                latest.send_modify(|snapshot| snapshot.version = 0);
                sleep(RECONNECT_DELAY).await;
            }
        });
        *follower = Some((access, AbortOnDropHandle::new(task)));
    }
}

async fn read(mut client: InventoryClient<Transport>, latest: &watch::Sender<Snapshot>) -> Result<()> {
    let mut stream = client.follow(wire::FollowInventoryRequest {}).await?.into_inner();
    let mut next = Snapshot::default();
    while let Some(wire::InventoryChanges { version, changes, more }) = stream.message().await? {
        changes.into_iter().filter_map(|change| change.change).try_for_each(|change| next.apply(change))?;
        if !more {
            next.version = version;
            latest.send_replace(next.clone());
        }
    }
    Ok(())
}

impl Snapshot {
    fn apply(&mut self, change: Change) -> Result<()> {
        match change {
            Change::Service(view) => {
                let view = Arc::new(ServiceView::try_from(*view)?);
                let known = self.services.get(&view.id).map(|known| (known.tasks.clone(), known.earlier_specs.clone()));
                let (tasks, earlier_specs) = known.unwrap_or_default();
                self.services.insert(view.id.clone(), Service { view, tasks, earlier_specs });
            }
            Change::EarlierSpec(earlier) => {
                let wire::EarlierSpec { service, spec_version, spec, ports } = *earlier;
                if let Some(Service { earlier_specs, .. }) = self.services.get_mut(&service.parse::<ServiceId>()?) {
                    let ports = ports.into_iter().map(|port| Ok(port.try_into()?)).collect::<Result<_>>()?;
                    match spec.map(TaskSpec::try_from).transpose()? {
                        Some(task) => {
                            earlier_specs.insert(Version(spec_version), Arc::new(EarlierSpec { task, ports }))
                        }
                        None => earlier_specs.remove(&Version(spec_version)),
                    };
                }
            }
            Change::Task(task) => {
                let task = Task::try_from(*task)?;
                if let Some(service) = self.services.get_mut(&task.service) {
                    self.owners.insert(task.id.clone(), task.service.clone());
                    service.tasks.insert(task.id.clone(), Arc::new(Run { digest: digest(task.id.as_str()), task }));
                }
            }
            Change::Node(node) => {
                let node = Node::try_from(*node)?;
                self.nodes.insert(node.id.clone(), Arc::new(node));
            }
            Change::Network(network) => {
                let network = NetworkInfo::try_from(*network)?;
                self.networks.insert(network.name.clone(), Arc::new(network));
            }
            Change::RemovedTask(id) => {
                let id: TaskId = id.parse()?;
                if let Some(service) = self.owners.remove(&id).and_then(|owner| self.services.get_mut(&owner)) {
                    service.tasks.remove(&id);
                }
            }
            Change::RemovedService(id) => _ = self.services.remove(&id.parse::<ServiceId>()?),
            Change::RemovedNode(id) => _ = self.nodes.remove(&id.parse::<NodeId>()?),
            Change::RemovedNetwork(name) => _ = self.networks.remove(&name.parse::<NetworkName>()?),
            Change::Managers(nodes) => self.managers = Arc::new(nodes.values.into_iter().collect_set()),
        }
        Ok(())
    }

    pub(crate) fn task(&self, id: &TaskId) -> Option<(&Service, &Arc<Run>)> {
        let service = self.services.get(self.owners.get(id)?)?;
        Some((service, service.tasks.get(id)?))
    }
}

pub(crate) fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}
