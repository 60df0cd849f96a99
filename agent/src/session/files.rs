//! Fetches the contents of the secrets and configs of this node's tasks.

use std::{convert::Infallible, sync::Arc, time::Duration};

use roster_agent_containers::secrets::Files;
use roster_model::{id::NodeId, spec::Content};
use roster_proto::wire::{self, dispatch_client::DispatchClient};
use tokio::sync::watch;
use tonic::{Status, transport::Channel};
use tracing::warn;

use crate::reconcile::DesiredState;

/// Delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for the duration of the session.
pub(super) async fn keep(
    node: NodeId,
    client: DispatchClient<Channel>,
    mut wanted: watch::Receiver<DesiredState>,
    files: Arc<Files>,
) -> Infallible {
    let mut reported = false;
    loop {
        let set = wanted.borrow_and_update().set.clone();
        let revisions = set.map(|set| files.missing(&set)).unwrap_or_default();
        if revisions.is_empty() {
            reported = false;
            if wanted.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            continue;
        }
        let request = wire::FilesRequest { node: node.to_string(), revisions };
        match fetch(client.clone(), request, &files).await {
            Ok(count) if count > 0 => continue,
            Ok(_) => {}
            Err(status) if !reported => {
                reported = true;
                warn!("cannot get secrets and configs: {}; trying again", status.message());
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Fetches the requested contents and returns how many were received.
async fn fetch(
    mut client: DispatchClient<Channel>,
    request: wire::FilesRequest,
    files: &Files,
) -> Result<usize, Status> {
    let mut contents = client.files(request).await?.into_inner();
    let mut count = 0;
    while let Some(wire::FileContent { revision, content }) = contents.message().await? {
        files.put(revision, Content(content));
        count += 1;
    }
    Ok(count)
}
