//! Tells the leader how the shutdown proceeds, so that connections wait and replicas restart elsewhere at once, unless
//! they have written data here.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{FutureExt, future::select_ok};
use roster_agent_containers::linux::LinuxRuntime;
use roster_model::{
    assignment::AssignmentSet,
    collect::CollectBTree,
    id::{NodeId, TaskId, VolumeName},
};
use roster_proto::wire::{self, dispatch_client::DispatchClient};
use roster_util::{error::Chain, task::blocking};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::warn;

use crate::{membership::Member, session};

/// Long enough for an election, and short enough not to delay a shutdown without a leader much.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(250);

type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug)]
pub struct Reporter<'a> {
    pub node: NodeId,
    /// `None` on a standalone host.
    pub member: Option<Arc<Member>>,
    /// The address of this machine's controller.
    pub controller: &'a str,
    pub runtime: &'a LinuxRuntime,
    pub set: &'a AssignmentSet,
}

impl Reporter<'_> {
    /// Reports each change of the tasks that have yet to stop, until its sender is dropped.
    pub async fn run(&self, mut stopping: watch::Receiver<BTreeSet<TaskId>>) {
        if self.set.tasks.is_empty() {
            return;
        }
        loop {
            let tasks = stopping.borrow_and_update().clone();
            let result = self.report(&tasks).await;
            let interval = *result.as_ref().unwrap_or(&RETRY_DELAY);
            if let Ok(Err(_finished)) = timeout(interval, stopping.changed()).await {
                if result.is_err() {
                    self.repeat_last_report(&tasks).await;
                }
                return;
            }
        }
    }

    /// The last report has what the containers wrote while they stopped, so it waits for an election.
    async fn repeat_last_report(&self, stopping: &BTreeSet<TaskId>) {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        while let Err(error) = self.report(stopping).await {
            if Instant::now() >= deadline {
                return warn!("cannot tell the leader of the shutdown: {}; it notices within seconds", Chain(&*error));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the time until the next report is due.
    async fn report(&self, stopping: &BTreeSet<TaskId>) -> Result<Duration, Error> {
        let request = wire::ShutdownRequest {
            node: self.node.to_string(),
            stopping: stopping.iter().map(ToString::to_string).collect(),
            // Scanned after `stopping` was read, so that it includes what the stopped containers wrote last.
            written: self.written_volumes().await?,
        };
        let addresses = match &self.member {
            Some(member) if member.identity.controllers.is_empty() => return Err("no controller is known".into()),
            Some(member) => member.identity.controllers.clone(),
            None => vec![self.controller.to_owned()],
        };
        // Only the leader accepts it.
        let calls = addresses.into_iter().map(|address| self.call(address, request.clone()).boxed());
        let (response, _) = timeout(REPORT_TIMEOUT, select_ok(calls)).await??;
        Ok(Duration::from_micros(response.heartbeat_period))
    }

    async fn call(&self, address: String, request: wire::ShutdownRequest) -> Result<wire::ShutdownResponse, Error> {
        let channel = match &self.member {
            Some(member) => roster_tls::connect(&[address], member.tls.clone()).await?,
            None => session::endpoint(&address)?.connect().await?,
        };
        Ok(DispatchClient::new(channel).shutdown(request).await?.into_inner())
    }

    async fn written_volumes(&self) -> Result<Vec<String>, Error> {
        let mut prefixes =
            self.set.tasks.values().map(|task| VolumeName::prefix_of_service(&task.service)).collect_set();
        // There is no time to read a project directory's files, so any change of a size or time counts as a write.
        prefixes.extend(self.set.tasks.values().flat_map(|task| task.spec.project_volumes()).map(ToString::to_string));
        let mut scanner = self.runtime.write_scanner(prefixes.into_iter().collect());
        let volumes = blocking(move || scanner.scan()).await?;
        Ok(volumes.into_iter().filter_map(|(name, is_written)| is_written.then_some(name)).collect())
    }
}
