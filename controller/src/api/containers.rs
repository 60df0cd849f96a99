//! Operations on running containers. Persistent changes are proposed through Raft; transient ones go directly to the
//! agents.

mod commit;
mod failed_requests;
mod files;
mod kill;
mod pause;
mod restart;
mod run;
mod stats;
pub(super) mod targets;
mod top;
mod usage_history;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::state::command::{Command, ContainerChange};
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, TaskId},
    task::Task,
};
use roster_proto::wire::{self, containers_server::Containers};
use tonic::{Request, Response, Status};

use super::{Api, kept, plain};
use crate::{
    cluster::Requester,
    images::share::Shared,
    requests::{filter::Selection, redaction::Redaction, refusals},
    rpc::{
        forward::requester,
        reply::{self, Reply, ReplyStream, read},
    },
};

#[tonic::async_trait]
impl Containers for Api {
    type DiffStream = ReplyStream<wire::Changes>;
    type ExportStream = ReplyStream<wire::ExportResponse>;
    type FailedRequestsStream = ReplyStream<wire::FailedRequestsResponse>;
    type MetricsStream = ReplyStream<wire::ServiceMetrics>;
    type TopStream = ReplyStream<wire::TopResponse>;
    type UsageHistoryStream = ReplyStream<wire::UsageHistoryResponse>;

    async fn kill(&self, request: Request<wire::KillRequest>) -> Reply<wire::KillResponse> {
        let requester = requester(&request)?;
        let wire::KillRequest { targets, signal } = request.into_inner();
        let tasks = targets::running(&self.cluster.read(), &targets)?;
        // As in Docker, a plain container that a user kills is not restarted.
        for task in tasks.iter().filter(|task| task.container.is_some() && kill::is_sigkill(&signal)) {
            let (service, change) = (task.service.clone(), ContainerChange::KeepStopped);
            self.cluster.change(Command::ChangeContainer { service, change }).await?;
        }
        kill::mark_signaled(&self.cluster, &tasks, &signal).await?;
        let response = kill::kill(&self.broker, &tasks, signal.clone()).await?;
        kill::record(&self.cluster, requester, &response.tasks, signal).await;
        Ok(Response::new(response))
    }

    async fn set_paused(&self, request: Request<wire::SetPausedRequest>) -> Reply<wire::SetPausedResponse> {
        let requester = requester(&request)?;
        let wire::SetPausedRequest { targets, paused } = request.into_inner();
        let state = self.cluster.read();
        let tasks = targets::running(&state, &targets)?;
        let tasks: BTreeSet<TaskId> = tasks.iter().map(|task| task.id.clone()).collect_set();
        let changed = self.cluster.change_for(requester, Command::SetPaused { tasks: tasks.clone(), paused }).await?;
        let response = pause::until(&self.cluster, &tasks, paused, changed.version).await?;
        Ok(Response::new(response))
    }

    async fn diff(&self, request: Request<wire::DiffRequest>) -> Reply<Self::DiffStream> {
        let wire::DiffRequest { target, failed } = request.into_inner();
        let task = self.with_files(&target, failed).await?;
        let broker = self.broker.clone();
        Ok(reply::stream(&self.shutdown, |replies| files::diff(broker, task, replies)))
    }

    async fn export(&self, request: Request<wire::ExportRequest>) -> Reply<Self::ExportStream> {
        let wire::ExportRequest { target, failed } = request.into_inner();
        let task = self.with_files(&target, failed).await?;
        let broker = self.broker.clone();
        Ok(reply::stream(&self.shutdown, |replies| files::export(broker, task, replies)))
    }

    async fn commit(&self, request: Request<wire::CommitRequest>) -> Reply<wire::CommitResponse> {
        let requester = requester(&request)?;
        let Shared { images, problems } = commit::commit(self, &requester, request.into_inner()).await?;
        Ok(Response::new(wire::CommitResponse { images, problems }))
    }

    async fn top(&self, request: Request<wire::TopRequest>) -> Reply<Self::TopStream> {
        let tasks = targets::running(&self.cluster.read(), &request.get_ref().targets)?;
        let (broker, redaction) = (self.broker.clone(), Redaction::for_caller(request.extensions()));
        Ok(reply::stream(&self.shutdown, |replies| top::send(broker, tasks, redaction, replies)))
    }

    async fn stats(&self, request: Request<wire::StatsRequest>) -> Reply<wire::StatsResponse> {
        let (state, wire::StatsRequest { targets, nodes }) = (self.cluster.read(), request.into_inner());
        Ok(Response::new(match nodes {
            true => stats::measure_nodes(&state, &self.broker, &targets).await?,
            false => stats::measure(&self.broker, &stats::tasks(&state, &targets)?).await,
        }))
    }

    async fn usage_history(&self, request: Request<wire::UsageHistoryRequest>) -> Reply<Self::UsageHistoryStream> {
        usage_history::stream(self, request.into_inner())
    }

    async fn metrics(&self, request: Request<wire::MetricsRequest>) -> Reply<Self::MetricsStream> {
        let wire::MetricsRequest { filter, since, until } = request.into_inner();
        let (state, history) = (self.cluster.read(), self.metric_history.clone());
        let selection = Selection::resolve(&state, &filter.unwrap_or_default())?;
        let services = Vec::from_iter(state.services.keys().filter(|id| selection.has_service(id)).cloned());
        let range = since.map(|since| since..=until.unwrap_or(u64::MAX));
        Ok(reply::stream(&self.shutdown, async move |replies| {
            for service in services {
                let Some(metrics) = history.read(&service, range.as_ref()) else { continue };
                if replies.send(Ok(metrics)).await.is_err() {
                    break;
                }
            }
            Ok(())
        }))
    }

    async fn failed_requests(
        &self,
        request: Request<wire::FailedRequestsRequest>,
    ) -> Reply<Self::FailedRequestsStream> {
        failed_requests::stream(self, request.into_inner())
    }

    async fn run(&self, request: Request<wire::RunRequest>) -> Reply<wire::RunResponse> {
        let requester = requester(&request)?;
        let state = read(&self.cluster, &request).await?;
        let image = run::current_image(&state, &self.broker, &request.get_ref().service).await?;
        let (service, command) = run::command(&state, request.into_inner(), image, requester.request_id.as_deref())?;
        let changed = self.cluster.change_for(requester, command).await?;
        Ok(Response::new(wire::RunResponse { version: changed.version.0, service: service.into() }))
    }

    async fn kept(&self, request: Request<wire::KeptRequest>) -> Reply<wire::KeptResponse> {
        let task = kept::find(&self.cluster.read(), &request.into_inner().target)?;
        Ok(Response::new(kept::tell(&self.broker, &task).await?))
    }

    async fn create(&self, request: Request<wire::CreateContainerRequest>) -> Reply<wire::CreateContainerResponse> {
        let requester = requester(&request)?;
        let (container, command, warnings) =
            plain::creation(self, request.into_inner(), requester.request_id.as_deref()).await?;
        let changed = refusals::propose(&self.cluster, requester, command).await?;
        // For a repeated request, the scheduler may have chosen another node this time.
        let stored = self.cluster.read().services.get(&container.id.service()).and_then(|it| it.container.clone());
        let container = Some(stored.unwrap_or(container).into());
        Ok(Response::new(wire::CreateContainerResponse { version: changed.version.0, container, warnings }))
    }

    async fn start(&self, request: Request<wire::StartRequest>) -> Reply<wire::RestartResponse> {
        let requester = requester(&request)?;
        let wire::StartRequest { targets, attended, restart, grace } = request.into_inner();
        let grace = grace.map(Duration::from_micros);
        self.switch(requester, &targets, |services| Command::Start { services, attended, restart, grace }).await
    }

    async fn stop(&self, request: Request<wire::StopRequest>) -> Reply<wire::RestartResponse> {
        let requester = requester(&request)?;
        let wire::StopRequest { targets, grace } = request.into_inner();
        self.switch(requester, &targets, |services| Command::Stop { services, grace: grace.map(Duration::from_micros) })
            .await
    }

    async fn update(&self, request: Request<wire::UpdateContainerRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let command = plain::update(&self.cluster.read(), request.into_inner())?;
        self.change(requester, command).await
    }

    async fn remove(&self, request: Request<wire::RemoveContainerRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let wire::RemoveContainerRequest { container, force, volumes } = request.into_inner();
        let service = plain::find(&self.cluster.read(), &container)?.id.clone();
        self.change(requester, Command::ChangeContainer { service, change: ContainerChange::Remove { force, volumes } })
            .await
    }

    async fn restart(&self, request: Request<wire::RestartRequest>) -> Reply<wire::RestartResponse> {
        let requester = requester(&request)?;
        let state = self.cluster.read();
        let (command, services) = restart::command(&state, &self.broker, &request.into_inner().targets).await?;
        let changed = self.cluster.change_for(requester, command).await?;
        Ok(Response::new(wire::RestartResponse { version: changed.version.0, services }))
    }
}

impl Api {
    /// The task whose files the name refers to: a running one, a stopped plain container, or a kept failed one.
    async fn with_files(&self, target: &str, failed: bool) -> Result<Arc<Task>, Status> {
        let state = self.cluster.read();
        plain::stopped(self, &state, target).await?.map_or_else(|| targets::one_or_kept(&state, target, failed), Ok)
    }

    /// Starts or stops the targets.
    async fn switch(
        &self,
        requester: Requester,
        targets: &[String],
        command: impl FnOnce(BTreeSet<ServiceId>) -> Command,
    ) -> Reply<wire::RestartResponse> {
        let state = self.cluster.read();
        let ids = plain::switched(&state, targets)?;
        let services = ids.iter().map(ToString::to_string).collect();
        let changed = self.cluster.change_for(requester, command(ids)).await?;
        Ok(Response::new(wire::RestartResponse { version: changed.version.0, services }))
    }
}
