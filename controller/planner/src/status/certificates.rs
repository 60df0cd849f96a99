//! Describes the problems with the certificates of a service's routes.

use std::time::Duration;

use roster_controller_core::state::{ClusterState, FailureKind, Service, Validity};
use roster_model::{
    collect::CollectBTree, service_state::Assessment, spec::FileId, time::Timestamp, units::HumanDuration,
};

/// How long before its expiry a supplied certificate gets a warning, at most.
const EXPIRY_NOTICE: Duration = Duration::from_secs(30 * 24 * 3600);

enum Condition {
    Usable,
    /// The leader is about to have a result.
    Pending(String),
    Problem(String),
}

pub(super) fn assess(state: &ClusterState, service: &Service, now: Timestamp, assessment: &mut Assessment) {
    let own = service.spec.routes.iter().filter(|route| route.https).map(|route| route.host.as_str()).collect_set();
    if service.removing {
        return;
    }
    for host in own {
        // A host name belongs to one stack.
        let services = state.stack_services(&service.id).filter(|other| !other.removing);
        let mut routes = services.flat_map(|other| &other.spec.routes).filter(|route| route.host == host);
        let condition = match routes.find_map(|route| route.certificate_file()) {
            Some(secret) => supplied(state, host, &secret, now),
            None => ordered(state, host, now),
        };
        assessment.awaits_certificate |= matches!(condition, Condition::Pending(_));
        if let Condition::Pending(text) | Condition::Problem(text) = condition {
            assessment.certificate_warnings.push(text);
        }
    }
}

fn supplied(state: &ClusterState, host: &str, secret: &FileId, now: Timestamp) -> Condition {
    let Some(file) = state.files.get(secret) else {
        return Condition::Problem(format!("{host} has no certificate, because the {secret} is gone: apply it again"));
    };
    let advice = match file.stack {
        Some(_) => "replace its file and apply again".to_owned(),
        None => format!("run `rctl secret create --replace {} FILE`", secret.name),
    };
    match state.supplied_certificate(host, secret).map(|checked| &checked.validity) {
        None => Condition::Pending(format!("the certificate for {host} in the {secret} is being checked")),
        Some(Err(error)) => Condition::Problem(format!("the {secret} is unusable for {host}: {error}; {advice}")),
        Some(Ok(validity)) if now < validity.not_before => {
            let wait = HumanDuration(validity.not_before.since(now));
            Condition::Problem(format!("the certificate for {host} in the {secret} becomes valid only in {wait}"))
        }
        Some(Ok(validity)) if validity.not_after.since(now) <= EXPIRY_NOTICE.min(validity.lifetime() / 3) => {
            let expiry = expiry(validity, now);
            Condition::Problem(format!("the certificate for {host} in the {secret} {expiry}: {advice}"))
        }
        Some(Ok(_)) => Condition::Usable,
    }
}

fn ordered(state: &ClusterState, host: &str, now: Timestamp) -> Condition {
    let directory = &state.settings.acme_directory;
    let record = state.site_certificates.hosts.get(host);
    let validity = state.served_validity(host, None);
    let Some(failure) = record.and_then(|record| record.failure_with(directory)) else {
        return match validity {
            Some(validity) if now < validity.not_after => Condition::Usable,
            _ => {
                Condition::Pending(format!("{host} has no valid certificate yet: it is being ordered from {directory}"))
            }
        };
    };
    let subject = match validity {
        Some(validity) => format!("the certificate for {host} {} and cannot be renewed", expiry(&validity, now)),
        None => format!("{host} has no certificate"),
    };
    let advice = match failure.kind {
        FailureKind::Unreachable => {
            "Check that the controllers can reach and trust the CA in the setting acme-directory"
        }
        FailureKind::Validation => "Point the name's DNS records at the cluster's hosts, and open their port 80",
        FailureKind::Other => "If the CA does not issue for this name, give the route a `certificate`",
    };
    let next = match failure.next_attempt().since(now) {
        Duration::ZERO => "in progress".to_owned(),
        wait => format!("in {}", HumanDuration(wait)),
    };
    Condition::Problem(format!("{subject}: {}. {advice}. The next attempt is {next}", failure.error))
}

fn expiry(validity: &Validity, now: Timestamp) -> String {
    if now < validity.not_after {
        format!("expires in {}", HumanDuration(validity.not_after.since(now)))
    } else {
        format!("expired {} ago", HumanDuration(now.since(validity.not_after)))
    }
}
