//! Holds an experiment's links as short faults that are renewed, so that they expire if rctl is killed.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use futures::future::try_join_all;
use roster_client::{Client, ConnectOptions, Faults};
use roster_ctl_common::{error::Error, fault_requests, node_list, retry::Retry, text::escaped_lines};
use roster_experiment_file::{Definition, Fault as Action, Link, NODE_OF, Shaping};
use roster_model::{
    fault::{Fault, Side, Slowness},
    node::{Availability, Node, NodeState},
};
use roster_proto::wire::{self, begin_fault_request::Fault as FaultKind};
use tokio::time::sleep;

use crate::undo::Undo;

const LEASE: Duration = Duration::from_secs(50);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// A partitioned node gets no renewals, and must have reconnected before the lease ends.
pub(crate) const MAX_CUT: Duration = Duration::from_secs(30);

/// `None` if the shaping has no effect, as for the baseline of a varied delay.
pub(crate) fn slowness(shaping: &Shaping) -> Option<Slowness> {
    let (delay, loss) = (shaping.delay.unwrap_or_default(), shaping.loss.unwrap_or_default());
    Some(Slowness { delay, loss, rate: shaping.rate }).filter(|slowness| *slowness != Slowness::default())
}

/// Runs `work` with the links in effect, and fails if one was not. Afterwards, ends and returns the faults in `undo`.
pub async fn hold(
    options: &ConnectOptions,
    links: &[Link],
    undo: &Undo,
    work: impl Future<Output = Result<(), Error>>,
) -> Result<Vec<Fault>, Error> {
    let result: Result<(), Error> = async {
        let (faults, mut held) = (roster_client::faults(options).await?, Vec::new());
        for link in links {
            let Some(slowness) = slowness(&link.shaping) else { continue };
            let [side, other] = link.between.clone();
            held.push(
                undo.begin(options, fault_requests::network_fault(side, Some(other), Some(slowness))?, LEASE).await?,
            );
        }
        let renewals = try_join_all(held.iter().map(|link| keep_renewing(&faults, link)));
        tokio::select! {
            result = work => result?,
            Err(error) = renewals => return Err(error),
        }
        // Nodes never renew an expired link, so this proves that there was no gap.
        try_join_all(held.iter().map(|link| renew(faults.clone(), link))).await?;
        Ok(())
    }
    .await;
    let ended = undo.end_all(options).await;
    result.and(ended)
}

async fn keep_renewing(faults: &Faults, link: &Fault) -> Result<Infallible, Error> {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        renew(faults.clone(), link).await?;
    }
}

/// Retries until all nodes confirm, because a partition or an election may be part of the experiment.
async fn renew(mut faults: Faults, link: &Fault) -> Result<(), Error> {
    let retry = Retry::new(LEASE, Duration::from_secs(1));
    let reason = loop {
        let request = wire::RenewFaultRequest { id: link.id.to_string(), lasts: LEASE.as_secs() * 1_000_000 };
        let failures = match tokio::time::timeout(2 * RENEWAL_INTERVAL, faults.renew(request)).await {
            Ok(Ok(response)) => response.into_inner().failures,
            Ok(Err(status)) if status.code() == tonic::Code::NotFound => break status.message().to_owned(),
            Ok(Err(status)) => vec![Error::from(status).to_string()],
            Err(_) => vec!["the controller does not respond".to_owned()],
        };
        if failures.is_empty() {
            return Ok(());
        } else if !retry.again().await {
            break escaped_lines(&failures);
        }
    };
    Err(Error::Refused(format!("cannot keep the {}, so the run is invalid: {reason}", link.what)))
}

/// Refuses links and faults that the nodes' kernels do not support.
pub async fn check_support(
    options: &ConnectOptions,
    client: &Client,
    definitions: &[&Definition],
) -> Result<(), Error> {
    let mut slowed = Vec::new();
    for definition in definitions {
        slowed.extend(definition.links.iter().map(|link| (&link.between[0], Some(&link.between[1]), &link.shaping)));
        for planned in &definition.faults {
            match &planned.what {
                Action::Slow { side, other, shaping } => slowed.push((side, other.as_ref(), shaping)),
                // Fails for a label without a second side.
                Action::Cut { side, other } => _ = fault_requests::network_fault(side.clone(), other.clone(), None)?,
                _ => {}
            }
        }
    }
    let (nodes, mut delayed) = (node_list::listed(&mut client.clone()).await?.nodes, BTreeSet::new());
    for (side, other, shaping) in slowed {
        for node in nodes.iter().filter(|node| other.into_iter().chain([side]).any(|side| may_select(side, node))) {
            delayed.extend(shaping.delay.filter(|delay| !delay.is_zero()).map(|_| node.id.to_string()));
        }
    }
    // Only an attempt shows whether a node has netem and no custom qdisc. This one delays by a microsecond.
    let undo = Undo::default();
    for node in delayed {
        let probe = FaultKind::Slow(wire::SlowFault { node, delay: 1, ..Default::default() });
        undo.begin(options, probe, Duration::from_secs(1)).await?;
        undo.end_all(options).await?;
    }
    Ok(())
}

fn may_select(side: &str, node: &Node) -> bool {
    match side.starts_with(NODE_OF) {
        true => node.state == NodeState::Ready && node.current_availability() == Availability::Active,
        false => !Side::select(side, [node]).nodes.is_empty(),
    }
}
