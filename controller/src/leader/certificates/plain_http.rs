//! Ends the plain HTTP of the sites that have moved to `https`, once the hosts have a valid certificate for them.

use std::{collections::BTreeMap, time::Duration};

use roster_controller_core::state::{CertificateStep, ClusterState, Validity, command::Command};
use roster_model::time::Timestamp;
use roster_util::error::chain;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::{Cluster, leadership::Stopped};

/// Agents fetch a certificate after they get its routes. A redirect before that would meet the self-signed one.
const DELIVERY_TIME: Duration = Duration::from_secs(2);
/// How often a certificate that is not valid yet is checked again.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// By host name and the time of its move.
type Deadlines = BTreeMap<(String, Timestamp), Instant>;

pub(super) async fn end_when_due(cluster: &Cluster) -> Result<(), Stopped> {
    let (mut states, mut deadlines) = (cluster.watch(), Deadlines::new());
    loop {
        let state = states.borrow_and_update().clone();
        deadlines = updated_deadlines(&state, cluster.now(), &deadlines);
        let Some(((host, _), deadline)) = deadlines.iter().min_by_key(|(_, deadline)| **deadline) else {
            timeout(CHECK_INTERVAL, states.changed()).await.unwrap_or(Ok(())).map_err(|_| Stopped)?;
            continue;
        };
        tokio::select! {
            changed = states.changed() => changed.map_err(|_| Stopped)?,
            () = sleep_until(*deadline) => {
                let command = Command::AdvanceCertificate { host: host.clone(), step: CertificateStep::EndPlainHttp };
                if let Err(error) = cluster.change(command).await {
                    tracing::warn!(host, error = chain(&error), "cannot end a site's plain HTTP; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// The time at which each site with a valid certificate stops serving HTTP.
fn updated_deadlines(state: &ClusterState, now: Timestamp, earlier: &Deadlines) -> Deadlines {
    let mut deadlines = Deadlines::new();
    for (host, record) in &state.site_certificates.hosts {
        let Some(plain_http) = &record.plain_http else { continue };
        let secret = state.https_hosts().remove(host.as_str()).flatten();
        // The CA's clock may be ahead of this one, so only a supplied certificate can be too new.
        let is_valid = |validity: Validity| now < validity.not_after && (secret.is_none() || validity.contains(now));
        if state.served_validity(host, secret.as_ref()).is_some_and(is_valid) {
            let key = (host.clone(), plain_http.since);
            let deadline = earlier.get(&key).copied().unwrap_or_else(|| Instant::now() + DELIVERY_TIME);
            deadlines.insert(key, deadline);
        }
    }
    deadlines
}
