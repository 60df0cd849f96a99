//! Refuses a secret that cannot serve as the certificate of the routes that name it.

use std::collections::BTreeMap;

use roster_controller_core::state::ClusterState;
use roster_model::spec::{Content, FileId, FileSource, StackSpec};
use tonic::Status;

use crate::security::{certificate_bundle, vault::Vault};

/// Checks the secrets of the stack's routes, as they will be after an apply.
pub(super) async fn check_stack(vault: &Vault, state: &ClusterState, stack: &StackSpec) -> Result<(), Status> {
    let mut secrets = BTreeMap::new();
    let routes = stack.services.iter().flat_map(|(name, spec)| spec.routes.iter().map(move |route| (name, route)));
    for (name, route) in routes.collect::<Vec<_>>() {
        let Some(secret) = route.certificate_file() else { continue };
        let refusal = |problem| Status::invalid_argument(format!("services.{name}.x-route: {problem}"));
        if let Some(other) = secrets.insert(&route.host, secret.clone()).filter(|other| *other != secret) {
            return Err(refusal(format!("{} has both the {other} and the {secret}: use one certificate", route.host)));
        }
        let stored = state.files.get(&secret).and_then(|file| file.sealed());
        let content = match (stack.files.get(&secret), stored) {
            (Some(FileSource::Open(content)), _) => content.clone(),
            (Some(FileSource::Sealed(sealed)), _) => vault.open(&secret, sealed).await?,
            (_, Some(sealed)) => vault.open(&secret, sealed).await?,
            // The state machine refuses a missing secret.
            (_, None) => continue,
        };
        check(&secret, &content, &route.host).map_err(refusal)?;
    }
    Ok(())
}

/// Checks a new content of the secret against the routes that use it.
pub(super) fn check_replacement(state: &ClusterState, secret: &FileId, content: &Content) -> Result<(), Status> {
    let mut hosts = state.https_hosts().into_iter().filter(|(_, used)| used.as_ref() == Some(secret));
    hosts.try_for_each(|(host, _)| check(secret, content, host).map_err(Status::invalid_argument))
}

/// A rollback keeps the current certificates, which are usually renewals. If those do not cover the revision's host
/// names, it restores the revision's own.
pub(super) async fn restore_if_needed(vault: &Vault, state: &ClusterState, stack: &mut StackSpec, number: u32) {
    let mut revisions = state.history.get(&stack.name).into_iter().flat_map(|history| &history.revisions);
    let Some(revision) = revisions.find(|revision| revision.number == number) else { return };
    if check_stack(vault, state, stack).await.is_err() {
        for secret in stack.services.values().flat_map(|spec| spec.certificate_files()) {
            if let Some(sealed) = revision.configs.get(&secret) {
                stack.files.insert(secret, FileSource::Sealed((**sealed).clone()));
            }
        }
    }
}

fn check(secret: &FileId, content: &Content, host: &str) -> Result<(), String> {
    match certificate_bundle::check(&content.0, host) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("the {secret} is unusable for {host}: {error}")),
    }
}
