//! Orders and renews the certificates of `https` routes, and records the validity of supplied ones.
//!
//! Each step of an order is committed, so the next leader continues it, and an election resets no backoff. Not here:
//! the schedule, which is in [`SiteCertificate`].

mod acme;
mod http_client;
mod plain_http;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use roster_controller_core::state::{
    CertificateStep, ClusterState, SiteCertificate, SuppliedCertificate, command::Command,
};
use roster_model::{spec::FileId, time::Timestamp};
use roster_util::error::chain;

use self::acme::Acme;
use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    nodes::route_acks::RouteAcks,
    security::{
        certificate_bundle,
        vault::{Vault, VaultError},
    },
};

/// A class that deploys at once must not exceed the CA's limit on requests.
const MAX_CONCURRENT_ORDERS: usize = 16;
/// The longest sleep while something is scheduled, because the wall clock may be stepped.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after a result could not be stored, for which the state therefore has no backoff.
const RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq)]
enum Job {
    /// Gets or renews a certificate from the ACME server.
    Order,
    /// Records the validity of the certificate that a user has supplied in this secret.
    Check(FileId),
    /// Drops the record of a host name that no route uses any longer.
    Forget,
}

/// Runs whenever this controller is the leader, until the store stops.
pub(crate) async fn run(cluster: Cluster, vault: Vault, route_acks: Arc<RouteAcks>, may_order: bool) {
    let acme = Acme::new(cluster.clone(), vault.clone(), route_acks);
    tokio::join!(
        whenever_leading(&cluster, || lead(&cluster, &vault, &acme, may_order)),
        whenever_leading(&cluster, || plain_http::end_when_due(&cluster)),
    );
}

async fn lead(cluster: &Cluster, vault: &Vault, acme: &Acme, may_order: bool) -> Result<(), Stopped> {
    // The last leader's final steps must be applied first, or its order would be repeated.
    while let Err(error) = cluster.read_linearizable().await {
        tracing::debug!(error = chain(&error), "cannot read the certificates yet");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let mut states = cluster.watch();
    let (mut running, mut in_progress) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let (scheduled, now) = (schedule(&states.borrow_and_update()), cluster.now());
        let mut delay = None;
        for (time, host, job) in scheduled {
            if time > now {
                delay = Some(time.since(now).min(CHECK_INTERVAL));
                break;
            }
            let must_wait = job == Job::Order && (!may_order || running.len() >= MAX_CONCURRENT_ORDERS);
            // A supplied certificate is checked even while the host name's last order is still running.
            let key = (host.clone(), matches!(job, Job::Check(_)));
            if !must_wait && in_progress.insert(key.clone()) {
                running.push(async move {
                    execute_or_back_off(cluster, vault, acme, &host, job).await;
                    key
                });
            }
        }
        tokio::select! {
            changed = states.changed() => changed.map_err(|_| Stopped)?,
            Some(key) = running.next() => {
                in_progress.remove(&key);
            }
            () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => {}
        }
    }
}

/// The next job of each host name, earliest first. So a new name precedes those that are retried.
fn schedule(state: &ClusterState) -> Vec<(Timestamp, String, Job)> {
    let (hosts, records) = (state.https_hosts(), &state.site_certificates.hosts);
    let mut jobs = Vec::new();
    for (host, record) in records.iter().filter(|(host, _)| !hosts.contains_key(host.as_str())) {
        jobs.push((record.kept_until(), host.clone(), Job::Forget));
    }
    for (host, secret) in hosts {
        match secret {
            None => {
                let order_time = |record: &Arc<SiteCertificate>| record.order_time(&state.settings.acme_directory);
                jobs.push((records.get(host).map_or(Timestamp(0), order_time), host.to_owned(), Job::Order));
            }
            Some(secret) => {
                let exists = state.served_certificate(host, Some(&secret)).is_some();
                if exists && state.supplied_certificate(host, &secret).is_none() {
                    jobs.push((Timestamp(0), host.to_owned(), Job::Check(secret)));
                }
            }
        }
    }
    jobs.sort_by_key(|(time, ..)| *time);
    jobs
}

/// After a failure, returns only when the next attempt is due.
async fn execute_or_back_off(cluster: &Cluster, vault: &Vault, acme: &Acme, host: &str, job: Job) {
    if let Err(error) = execute(cluster, vault, acme, host, job).await {
        tracing::warn!(host, error = chain(&error), "cannot update a certificate; retrying in a minute");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn execute(cluster: &Cluster, vault: &Vault, acme: &Acme, host: &str, job: Job) -> Result<(), VaultError> {
    let step = match job {
        Job::Order => {
            let mut states = cluster.watch();
            let directory = states.borrow().settings.acme_directory.clone();
            tokio::select! {
                step = acme.obtain(host, &directory) => step,
                _ = states.wait_for(|state| state.settings.acme_directory != directory) => return Ok(()),
            }
        }
        Job::Check(secret) => {
            let Some(sealed) = cluster.read().served_certificate(host, Some(&secret)).cloned() else { return Ok(()) };
            let content = vault.open(&secret, &sealed).await?;
            let validity = certificate_bundle::check(&content.0, host).map_err(|error| error.to_string());
            CertificateStep::Checked(SuppliedCertificate { revision: sealed.revision, validity })
        }
        Job::Forget => CertificateStep::Forget,
    };
    cluster.change(Command::AdvanceCertificate { host: host.to_owned(), step }).await?;
    Ok(())
}
