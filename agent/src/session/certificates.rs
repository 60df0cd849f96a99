//! Fetches the certificates of the routes' host names, and passes them to the HTTP proxy.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use roster_agent_network::NetworkError;
use roster_model::{collect::CollectBTree, id::NodeId, remote::Remote};
use roster_proto::wire::{self, dispatch_client::DispatchClient};
use roster_proxy::Certificates;
use roster_util::error::Chain;
use tokio::sync::watch;
use tonic::{Status, transport::Channel};
use tracing::warn;

use super::Handlers;

/// Delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The revision of each host name's certificate.
type Revisions = BTreeMap<String, String>;

#[derive(Debug, thiserror::Error)]
enum UpdateError {
    #[error("cannot get the certificates of routes: {}", .0.message())]
    Fetch(Status),
    #[error("cannot pass the certificates of routes to the proxy")]
    Install(#[from] NetworkError),
}

/// Runs for the duration of the session. `remote` must not have changed since the session began.
pub(super) async fn keep(
    node: NodeId,
    client: DispatchClient<Channel>,
    mut remote: watch::Receiver<Arc<Remote>>,
    handlers: &impl Handlers,
) -> Infallible {
    let mut updater = Updater { node, client, contents: BTreeMap::new() };
    let (mut installed, mut reported) = (None, false);
    // Until the leader's first update, the state is the ledger's, which may lack certificates that the proxy has.
    while remote.changed().await.is_ok() {
        let wanted = remote.borrow_and_update().http.certificates.clone();
        if installed.as_ref() == Some(&wanted) {
            continue;
        }
        installed = None;
        match updater.update(&wanted, handlers).await {
            Ok(true) => {
                (installed, reported) = (Some(wanted), false);
                continue;
            }
            // The leader already has a newer revision.
            Ok(false) => {}
            Err(error) if !reported => {
                reported = true;
                warn!("{}; trying again", Chain(&error));
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        remote.mark_changed();
    }
    std::future::pending().await
}

struct Updater {
    node: NodeId,
    client: DispatchClient<Channel>,
    /// PEM texts by revision.
    contents: BTreeMap<String, String>,
}

impl Updater {
    /// Returns whether all certificates are current. A host name keeps its previous one until the new one has arrived.
    async fn update(&mut self, wanted: &Revisions, handlers: &impl Handlers) -> Result<bool, UpdateError> {
        let fetched = self.fetch(wanted).await;
        let previous = handlers.certificates().await;
        let mut next = Certificates::default();
        for (host, revision) in wanted {
            if let Some(pem) = self.contents.get(revision).or(previous.0.get(host)) {
                next.0.insert(host.clone(), pem.clone());
            }
        }
        handlers.set_certificates(next).await?;
        fetched.map_err(UpdateError::Fetch)?;
        Ok(wanted.values().all(|revision| self.contents.contains_key(revision)))
    }

    async fn fetch(&mut self, wanted: &Revisions) -> Result<(), Status> {
        let mut missing = wanted.values().collect_set();
        self.contents.retain(|revision, _| missing.remove(revision));
        if missing.is_empty() {
            return Ok(());
        }
        let request =
            wire::FilesRequest { node: self.node.to_string(), revisions: missing.into_iter().cloned().collect() };
        let mut contents = self.client.files(request).await?.into_inner();
        while let Some(wire::FileContent { revision, content }) = contents.message().await? {
            self.contents.insert(revision, String::from_utf8_lossy(&content).into_owned());
        }
        Ok(())
    }
}
