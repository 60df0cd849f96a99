//! Reads volumes without a temporary copy, if no disk has space for one.
//!
//! Nothing keeps a user from starting the stack meanwhile. That fails the backup, as does any other change of the data.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, TaskId, Version, VolumeName},
};
use roster_proto::wire;
use tokio::time::sleep;

use super::volume_name;
use crate::{
    cluster::Cluster,
    volumes::{
        snapshots::{Snapshots, attempt::content},
        volume_transfer::{self, Failure},
    },
};

/// A volume has no fingerprint until its files have been unchanged for two seconds.
const FINGERPRINT_DELAY: Duration = Duration::from_millis(2_100);

/// A volume that no container uses.
pub(super) struct InPlace {
    pub item: wire::DataItem,
    pub node: NodeId,
    pub place: wire::VolumePlace,
    name: VolumeName,
    content: wire::VolumeContent,
    /// The tasks of its services that had ended. Any other may have written to it.
    ended_tasks: BTreeSet<TaskId>,
}

impl InPlace {
    pub(super) async fn inspect(
        snapshots: &Snapshots,
        item: wire::DataItem,
        name: VolumeName,
        node: NodeId,
    ) -> Result<Self, Failure> {
        let state = snapshots.cluster.read();
        let mut ended_tasks = BTreeSet::new();
        for service in users(&state, &name) {
            let ended = state.tasks_of(&service.id).filter(|task| task.status.state.is_terminal());
            ended_tasks.extend(ended.map(|task| task.id.clone()));
        }
        let epoch = state.owner_of(&name).map_or(Version(0), |(_, epoch)| epoch);
        let place = volume_transfer::source(&state, &name, &node, epoch);
        let mut inspected = content(snapshots, &node, &place).await?;
        if inspected.fingerprint.is_none() {
            sleep(FINGERPRINT_DELAY).await;
            inspected = content(snapshots, &node, &place).await?;
        }
        let item = wire::DataItem { bytes: inspected.bytes, ..item };
        Ok(Self { item, node, place, name, content: inspected, ended_tasks })
    }

    /// Notices what no task has done, such as an import. On a file system without fingerprints, only the size tells.
    pub(super) async fn check_unchanged(&self, snapshots: &Snapshots) -> Result<(), Failure> {
        let current = content(snapshots, &self.node, &self.place).await?;
        let is_unchanged = match &self.content.fingerprint {
            Some(fingerprint) => current.fingerprint.as_ref() == Some(fingerprint),
            None => current.bytes == self.content.bytes,
        };
        if is_unchanged { self.check_unused(&snapshots.cluster.read()) } else { Err(self.failure("it was changed")) }
    }

    fn check_unused(&self, state: &ClusterState) -> Result<(), Failure> {
        for service in users(state, &self.name) {
            let mut tasks = state.tasks_of(&service.id);
            if tasks.any(|task| !task.status.state.is_terminal() || !self.ended_tasks.contains(&task.id)) {
                return Err(self.failure(&format!("{} was started", user_name(service))));
            }
        }
        Ok(())
    }

    fn failure(&self, event: &str) -> Failure {
        Failure::Permanent(format!(
            "no disk has space for a temporary copy of volume {}, and {event} while the backup read it: leave the stack \
             stopped, and try again",
            self.name
        ))
    }
}

/// Fails if a service with one of these volumes runs. `no_copy_reason` begins the message.
pub(super) fn require_unused(
    state: &ClusterState,
    items: &[wire::DataItem],
    no_copy_reason: &str,
) -> Result<(), Failure> {
    let users = items.iter().filter_map(volume_name).flat_map(|name| users(state, &name));
    let running = users.filter(|service| state.has_live_task(&service.id)).map(user_name).collect_set();
    if running.is_empty() {
        return Ok(());
    }
    Err(Failure::Permanent(format!(
        "{no_copy_reason}\nVolumes that are not in use need no temporary copy: run `rctl stop {}`, and try again",
        Vec::from_iter(running).join(" ")
    )))
}

/// Ends `work` as soon as a service with one of the volumes is started.
pub(super) async fn while_unused(
    cluster: &Cluster,
    volumes: &[InPlace],
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let mut states = cluster.watch();
    let mut work = std::pin::pin!(work);
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        for volume in volumes {
            volume.check_unused(&state)?;
        }
        tokio::select! {
            result = &mut work => return result,
            Ok(()) = states.changed() => {}
        }
    }
}

fn users<'a>(state: &'a ClusterState, name: &VolumeName) -> Vec<&'a Service> {
    state.volume_users().get(name).into_iter().map(|(service, _)| service).collect()
}

/// The name that `rctl stop` accepts.
fn user_name(service: &Service) -> String {
    service.container.as_ref().map_or_else(|| service.id.to_string(), |container| container.name.to_string())
}
