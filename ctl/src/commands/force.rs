//! `--force`: overrides a disruption budget by restarting the tasks that wait for it, as a user could by hand.

use std::{collections::BTreeSet, time::Duration};

use roster_client::{ConnectOptions, Containers, all};
use roster_model::{
    id::{ServiceId, TaskId},
    report::ServiceView,
};
use roster_proto::wire;

use crate::{
    cli::ForceUpdate,
    error::{Error, Outcome},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `wait`. With `--force`, keeps the updates of these services going meanwhile.
pub(super) async fn updates(
    ForceUpdate { force }: ForceUpdate,
    services: BTreeSet<ServiceId>,
    options: &ConnectOptions,
    wait: impl Future<Output = Result<Outcome, Error>>,
) -> Result<Outcome, Error> {
    let forcing = async {
        let client = roster_client::control(options).await?;
        loop {
            let views: Vec<ServiceView> =
                all(roster_client::services(&client, wire::ListServicesRequest::default()).await?.services)?;
            let blocked = views
                .iter()
                .filter(|it| services.contains(&it.id))
                .filter_map(|it| it.assessment.blocked_update.as_ref());
            restart(blocked.flat_map(|it| &it.tasks), options).await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        ended = wait => ended,
        failed = forcing, if force => failed,
    }
}

pub(super) async fn restart(tasks: impl Iterator<Item = &TaskId>, options: &ConnectOptions) -> Result<(), Error> {
    let targets: Vec<String> = tasks.map(ToString::to_string).collect();
    if targets.is_empty() {
        return Ok(());
    }
    match Containers::new(roster_client::connected(options).await?).restart(wire::RestartRequest { targets }).await {
        // A task has been replaced since it was listed. The next poll finds the others again.
        Err(status) if matches!(status.code(), tonic::Code::FailedPrecondition | tonic::Code::NotFound) => Ok(()),
        restarted => Ok(restarted.map(drop)?),
    }
}
