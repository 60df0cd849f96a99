//! Tracks the faults, links and drains of a run, so that none outlasts it, even if it is cancelled.

use std::{cell::RefCell, time::Duration};

use futures::future::{FutureExt, LocalBoxFuture, Shared, join_all};
use roster_client::ConnectOptions;
use roster_ctl_common::{error::Error, fault_requests, output::warn_of, text::escaped_lines};
use roster_model::fault::Fault;
use roster_proto::wire::{self, begin_fault_request::Fault as FaultKind};

const SECOND: Duration = Duration::from_secs(1);
/// How long after a fault's expiry the leader may still list it.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);

/// A request to begin a fault. If its caller is cancelled, a clone still gets the fault's ID.
type Request = Shared<LocalBoxFuture<'static, Result<Fault, String>>>;

#[derive(Debug, Default)]
pub struct Undo {
    faults: RefCell<Vec<Request>>,
}

impl Undo {
    pub(crate) async fn begin(
        &self,
        options: &ConnectOptions,
        wanted: FaultKind,
        lasts: Duration,
    ) -> Result<Fault, Error> {
        let mut faults = roster_client::faults(options).await?;
        let request = async move {
            fault_requests::begin(&mut faults, wanted, lasts, true).await.map_err(|error| error.to_string())
        };
        let request = request.boxed_local().shared();
        self.faults.borrow_mut().push(request.clone());
        request.await.map_err(Error::Refused)
    }

    /// Drains the node, calls `begun`, and activates the node after `lasts`.
    pub(crate) async fn drain(
        &self,
        options: &ConnectOptions,
        node: &str,
        lasts: Duration,
        begun: impl FnOnce(),
    ) -> Result<(), Error> {
        let fault = self.begin(options, FaultKind::Drain(node.to_owned()), lasts.max(SECOND)).await?;
        begun();
        tokio::time::sleep(lasts).await;
        end(options, &fault).await
    }

    /// Ends whatever is still active, also after an error. Returns all faults that were begun, or the first error.
    pub async fn end_all(&self, options: &ConnectOptions) -> Result<Vec<Fault>, Error> {
        let requests = self.faults.borrow().clone();
        let faults: Vec<Fault> = join_all(requests).await.into_iter().flatten().collect();
        let ended = join_all(faults.iter().map(|fault| end(options, fault))).await;
        // Otherwise the next call ends them.
        if !ended.iter().any(|result| result.as_ref().is_err_and(Error::is_connection_loss)) {
            self.faults.borrow_mut().clear();
        }
        ended.into_iter().collect::<Result<(), Error>>()?;
        Ok(faults)
    }
}

/// Ends the fault. If its node is unreachable, waits for the expiry, because the fault would disturb the next run.
async fn end(options: &ConnectOptions, fault: &Fault) -> Result<(), Error> {
    let (mut faults, mut failures) = (roster_client::faults(options).await?, Vec::new());
    for attempt in 0..(fault.until.since(fault.since) + EXPIRY_MARGIN).as_secs() {
        failures = match faults.end(wire::EndFaultsRequest { ids: vec![fault.id.to_string()] }).await {
            Err(status) if status.code() == tonic::Code::NotFound => Vec::new(),
            response => response?.into_inner().failures,
        };
        if failures.is_empty() {
            return Ok(());
        } else if attempt == 0 {
            warn_of(&[format!("waiting, because {}", escaped_lines(&failures))]);
        }
        tokio::time::sleep(SECOND).await;
    }
    Err(Error::Refused(escaped_lines(&failures)))
}
