//! Operations reserved for root on the controller's own host: initialise, join or leave a cluster, restore one from a
//! backup, and recover after quorum is lost.
//!
//! Guarantees: one such call runs at a time, and it completes even if its caller disconnects; each is answered before
//! the controller restarts in its new role, and each can be retried after a crash. Data without another copy is never
//! discarded unless the caller explicitly asked for that.

mod address;
mod backup;
mod bootstrap;
mod error;
mod join;
mod leave;
mod recover;
mod restart_signal;
mod restore;

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::ClusterState;
use roster_controller_raft::{Alone, Begin, Store, StoreConfig, StoreTask};
use roster_model::id::ControllerName;
use roster_proto::wire::{self, local_server};
use tokio::sync::Mutex;
use tonic::{Request, Response, Status, Streaming};

use self::bootstrap::First;
pub(crate) use self::{
    backup::write as write_backup,
    bootstrap::own_identity,
    error::{BootstrapError, LocalError},
    restart_signal::RestartSignal,
};
use crate::{
    cluster::{Cluster, metrics::Metrics},
    host::{config::Config, data_dir::DataDirectory},
    peers::Peers,
};

/// The controller's role while the service is running.
#[derive(Clone, Debug)]
pub(crate) enum LocalRole {
    /// It waits for `init`, `join` or `restore`.
    Waiting,
    /// It has a store, and was never part of a cluster.
    Alone(Cluster),
    Member(Cluster, Peers),
}

/// The gRPC service.
#[derive(Clone, Debug)]
pub(crate) struct Local {
    pub(crate) config: Arc<Config>,
    pub(crate) home: DataDirectory,
    pub(crate) life: RestartSignal,
    pub(crate) here: LocalRole,
    busy: Arc<Mutex<()>>,
}

impl Local {
    pub(crate) fn new(config: Arc<Config>, life: RestartSignal, here: LocalRole) -> Self {
        let home = config.home();
        Self { config, home, life, here, busy: Arc::default() }
    }

    /// Runs the operation exclusively and to completion, even if the caller disconnects.
    async fn alone<T, F>(&self, work: impl FnOnce(Self) -> F) -> Result<Response<T>, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, LocalError>> + Send + 'static,
    {
        let Ok(one) = self.busy.clone().try_lock_owned() else { return Err(LocalError::Busy.into()) };
        let work = work(self.clone());
        let done = tokio::spawn(async move {
            let _one = one;
            work.await
        });
        let done = done.await.map_err(|error| Status::internal(format!("the operation failed: {error}")))?;
        Ok(Response::new(done?))
    }

    /// The controller's name: the requested one, or else derived from the host name.
    fn name(&self, asked: &str) -> Result<ControllerName, LocalError> {
        if !asked.is_empty() {
            return Ok(asked.parse()?);
        }
        let host = nix::unistd::gethostname().map_err(|errno| LocalError::HostName(errno.to_string()))?;
        let host = host.to_string_lossy().to_lowercase();
        let first = host.split('.').next().unwrap_or_default().to_owned();
        first.parse().map_err(|_| LocalError::HostName(format!("{host:?} is not a valid controller name")))
    }

    /// Fails if wiping this controller would lose data.
    async fn refuse_unless_blank(&self, verb: &'static str) -> Result<(), LocalError> {
        match &self.here {
            LocalRole::Waiting => Ok(()),
            LocalRole::Member(cluster, _) => {
                Err(LocalError::Member { verb, cluster: cluster.read().security.cluster.clone() })
            }
            LocalRole::Alone(cluster) => {
                let state = cluster.read();
                let (services, tasks) = (state.services.len(), state.tasks.len());
                if services + tasks == 0 { Ok(()) } else { Err(LocalError::NotBlank { verb, services, tasks }) }
            }
        }
    }

    /// Closes the store, if one is open.
    async fn close_store(&self) {
        if !matches!(self.here, LocalRole::Waiting) {
            self.life.close_store().await;
        }
    }

    /// Opens the store as a standalone controller, for as long as the returned handle is kept.
    async fn open_alone(&self) -> Result<Opened, LocalError> {
        let life = RestartSignal::default();
        let config = StoreConfig { begin: Begin::Alone, ..StoreConfig::new(self.home.dir()) };
        let (store, task) = Store::<ClusterState>::open(config, Alone, life.store_shutdown()).await?;
        Ok(Opened { cluster: Cluster::new(store, Arc::new(Metrics::default())), life, task })
    }
}

/// A temporarily opened store.
struct Opened {
    cluster: Cluster,
    life: RestartSignal,
    task: StoreTask,
}

impl Opened {
    async fn close(self) -> Result<(), LocalError> {
        self.life.store_shutdown().cancel();
        self.task.ended().await.map_err(LocalError::Store)
    }
}

/// Timeout for a call to another controller, once connected.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);

#[tonic::async_trait]
impl local_server::Local for Local {
    async fn init(&self, request: Request<wire::InitRequest>) -> Result<Response<wire::InitResponse>, Status> {
        self.alone(|local| local.found(request.into_inner())).await
    }

    async fn join(&self, request: Request<wire::JoinRequest>) -> Result<Response<wire::JoinResponse>, Status> {
        self.alone(|local| local.join_cluster(request.into_inner())).await
    }

    async fn add_addresses(
        &self,
        request: Request<wire::AddAddressesRequest>,
    ) -> Result<Response<wire::AddAddressesResponse>, Status> {
        self.try_addresses(request.into_inner().addresses)?;
        Ok(Response::new(wire::AddAddressesResponse {}))
    }

    async fn leave(&self, request: Request<wire::LeaveRequest>) -> Result<Response<wire::LeaveResponse>, Status> {
        self.alone(|local| local.leave_cluster(request.into_inner().force)).await
    }

    async fn restore(
        &self,
        request: Request<Streaming<wire::RestoreRequest>>,
    ) -> Result<Response<wire::RestoreResponse>, Status> {
        self.alone(|local| local.restore_cluster(request.into_inner())).await
    }

    async fn recover(&self, request: Request<wire::RecoverRequest>) -> Result<Response<wire::RecoverResponse>, Status> {
        self.alone(|local| local.recover_cluster(request.into_inner().lost)).await
    }

    async fn plan_recovery(
        &self,
        request: Request<wire::RecoverRequest>,
    ) -> Result<Response<wire::RecoveryPlan>, Status> {
        self.alone(|local| local.plan_recovery(request.into_inner().lost)).await
    }
}

impl Local {
    async fn found(self, request: wire::InitRequest) -> Result<wire::InitResponse, LocalError> {
        let (name, address) = (self.name(&request.name)?, self.address(&request.address, &[]).await?);
        let other_addresses = self.other_addresses(&request.address, &address);
        let first = First { home: self.home.clone(), name, address, protocol: *self.config.protocols.end() };
        let founded = match &self.here {
            LocalRole::Member(cluster, _) => first.reissue_tokens(cluster).await?,
            LocalRole::Alone(cluster) => first.found(cluster).await?,
            LocalRole::Waiting => {
                let opened = self.open_alone().await?;
                let founded = first.found(&opened.cluster).await;
                opened.close().await?;
                founded?
            }
        };
        if !matches!(self.here, LocalRole::Member(..)) {
            tracing::info!(cluster = %founded.cluster, name = %first.name, address = first.address, "initialised a cluster");
            self.life.request_restart();
        }
        Ok(wire::InitResponse {
            cluster: founded.cluster.to_string(),
            controller_token: founded.controller_token.to_string(),
            agent_token: founded.agent_token.to_string(),
            address: first.address,
            other_addresses,
            not_listening: self.config.listen.is_none(),
        })
    }
}
