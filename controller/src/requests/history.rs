//! Stack revision history, and re-applying an earlier revision.
//!
//! A *revision* here is a stack as it was applied at one time, and has a number. The `revision` fields of file mounts
//! and of [`FileSource::Kept`] are something else: a string that identifies one version of the content of a secret or
//! config. This module's comments call that a *content version*.

use std::{collections::BTreeMap, io, sync::Arc};

use roster_controller_core::{
    protocol::RELEASE_0_8,
    state::{ClusterState, History, Record, Revision, Service},
};
use roster_controller_planner::{Clock, network_differences, never_up};
use roster_model::{
    id::{ServiceId, StackName, Version},
    report::{self, FilePlan, GitCommit, ServiceAction, ServicePlan, StackPlan},
    spec::{FileId, FileSource, ServiceSpec, StackSpec},
    to_compose::service_changes,
};
use roster_proto::wire;
use roster_util::task::blocking;
use tonic::{Response, Status};

use super::redaction::Redaction;
use crate::{
    cluster::Cluster,
    rpc::{reply::Reply, status::invalid_id},
};

/// The history record for an apply. If the apply restores an earlier revision, as a rollback does, `reapplied_revision`
/// is the number of that revision.
pub(crate) fn record(
    state: &ClusterState,
    stack: &StackSpec,
    by: String,
    reapplied_revision: Option<u32>,
) -> Result<Record, Status> {
    let mut record = Record::new(stack, by, reapplied_revision).map_err(unreadable)?;
    if let Some(last) = state.history.get(&stack.name).and_then(|history| history.revisions.last()) {
        record.reuse_encoding_of(&last.record);
    }
    Ok(record)
}

/// The Git commit to record for a new revision. If the apply restores the earlier revision with the number
/// `reapplied_revision`, this is that revision's commit. Otherwise it is the commit `given` by the client.
pub(crate) fn commit_to_record(
    state: &ClusterState,
    stack: &StackName,
    given: Option<wire::GitCommit>,
    reapplied_revision: Option<u32>,
) -> Result<Option<GitCommit>, Status> {
    // A controller of the previous release would drop the field, and its state would differ.
    if state.common_protocol() < RELEASE_0_8 {
        return Ok(None);
    }
    if let Some(number) = reapplied_revision {
        return Ok(numbered(stack, &history(state, stack)?.revisions, number)?.record.commit.clone());
    }
    let is_valid = |id: &str| matches!(id.len(), 40 | 64) && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    match given {
        Some(commit) if !is_valid(&commit.id) => {
            Err(Status::invalid_argument("field commit.id: must have 40 or 64 hexadecimal digits"))
        }
        commit => Ok(commit.map(Into::into)),
    }
}

fn unreadable(error: io::Error) -> Status {
    Status::internal(format!("the stack's history cannot be read or written: {error}"))
}

/// The spec of the requested earlier revision, and its number.
pub(crate) fn earlier(state: &ClusterState, earlier: &wire::EarlierStack) -> Result<(StackSpec, u32), Status> {
    let name = StackName::new(earlier.stack.as_str()).map_err(invalid_id)?;
    let history = history(state, &name)?;
    let found = match earlier.revision {
        0 => history
            .rollback_target()
            .ok_or_else(|| Status::not_found(format!("stack {name} has no earlier revision to go back to")))?,
        number => numbered(&name, &history.revisions, number)?,
    };
    let stack = found.stack().map_err(unreadable)?;
    // `again` prepares the stack to be reapplied: it finds the content for each of its secrets and configs.
    let mut stack = state.again(found, stack).map_err(|file| {
        Status::failed_precondition(format!("{file} of revision {} is gone: apply a file that has it", found.number))
    })?;
    // `x-snapshots` is often added together with the risky change that is now rolled back.
    stack.snapshots = state.stack_snapshot_policy(&name).or(stack.snapshots);
    stack.no_default_copies = state.is_stack_exempt_from_default_copies(&name);
    for (name, spec) in stack.volumes.iter_mut().filter(|(_, spec)| spec.is_own_directory()) {
        let mut present = state.volumes.values().filter(|volume| name.matches(&volume.name)).map(|volume| &volume.spec);
        if let Some(present) = present.find(|present| present.snapshots.is_some() || present.no_snapshots) {
            (spec.snapshots, spec.no_snapshots) = (present.snapshots, present.no_snapshots);
        }
    }
    Ok((stack, found.number))
}

fn numbered<'a>(stack: &StackName, all: &'a [Revision], number: u32) -> Result<&'a Revision, Status> {
    all.iter().find(|revision| revision.number == number).ok_or_else(|| {
        let known = |revision: Option<&Revision>| revision.map_or(0, |revision| revision.number);
        let (first, last) = (known(all.first()), known(all.last()));
        Status::not_found(format!("stack {stack} has no revision {number}, only {first} to {last}"))
    })
}

/// The changes that applying revision `after` would make to revision `before`, whichever of them is older.
pub(crate) fn compare(
    state: &ClusterState,
    request: &wire::CompareRevisionsRequest,
    redaction: Redaction,
) -> Result<wire::CompareRevisionsResponse, Status> {
    let name = StackName::new(request.stack.as_str()).map_err(invalid_id)?;
    let all = &history(state, &name)?.revisions;
    let last = all.last().map_or(0, |last| last.number);
    let chosen = |number| numbered(&name, all, if number == 0 { last } else { number });
    let (before, after) = (chosen(request.before)?, chosen(request.after)?);
    let (was, is) = (read_stack_with_content_versions(before)?, read_stack_with_content_versions(after)?);
    let plan = StackPlan {
        base: Version(0),
        services: redaction.redact_changes(changes(Some(&was), &is)),
        networks: network_differences(&was.networks, &is.networks),
        files: file_differences(was.files, &is.files),
        snapshots: Vec::new(),
        coverage: Default::default(),
        stack: name.clone(),
    };
    Ok(wire::CompareRevisionsResponse { before: before.number, after: after.number, changes: Some(plan.into()) })
}

/// Reads the revision's stack, and fills in the content version of each mount of the stack's own secrets and configs.
/// A comparison of two such stacks then shows a service as changed if only the content of a mounted file has changed.
fn read_stack_with_content_versions(revision: &Revision) -> Result<StackSpec, Status> {
    let mut stack = revision.stack().map_err(unreadable)?;
    for mount in stack.services.values_mut().flat_map(|service| &mut service.task.files) {
        if let Some(FileSource::Kept { revision: content_version }) = stack.files.get(&mount.file) {
            mount.revision.clone_from(content_version);
        }
    }
    Ok(stack)
}

/// Reports whether the contents differ, never the contents themselves.
fn file_differences(mut was: BTreeMap<FileId, FileSource>, is: &BTreeMap<FileId, FileSource>) -> Vec<FilePlan> {
    let mut plans = Vec::new();
    for (file, source) in is {
        let action = match was.remove(file) {
            None => ServiceAction::Create,
            Some(before) if before == *source => continue,
            Some(_) => ServiceAction::Update,
        };
        plans.push(FilePlan::new(file.clone(), action));
    }
    plans.extend(was.into_keys().map(|file| FilePlan::new(file, ServiceAction::Remove)));
    plans
}

/// The images needed to roll stacks back by one revision and services by one update.
pub(crate) fn previous_images(state: &ClusterState) -> Result<Vec<String>, Status> {
    let earlier = state.services.values().filter_map(|service| service.rollout.earlier.as_ref());
    let mut images: Vec<String> = earlier.flat_map(|earlier| earlier.spec.task.images()).map(str::to_owned).collect();
    for history in state.history.values() {
        if let Some(before) = history.rollback_target() {
            let stack = before.stack().map_err(unreadable)?;
            images.extend(stack.services.values().flat_map(|service| service.task.images()).map(str::to_owned));
        }
    }
    Ok(images)
}

/// Returns the spec that a service had before its last change of any kind, including scaling. The Docker API shows it
/// as `PreviousSpec`. The first of these cases that applies decides the result:
///
/// 1. The last update failed and was rolled back automatically: there is no previous spec.
/// 2. The last change began an update of the tasks: the rollout's rollback target.
/// 3. The stack's history has a different spec for the service, for example after scaling: the newest such spec.
/// 4. Otherwise: the rollback target, if the service has one.
///
/// `is_undo_target` in the response tells whether undoing the rollout restores the returned spec. If it does not, the
/// client must submit the spec with `PutService`.
pub(crate) async fn previous_spec(
    state: Arc<ClusterState>,
    id: ServiceId,
    redaction: Redaction,
) -> Reply<wire::PreviousSpecResponse> {
    blocking(move || {
        let service = state.services.get(&id).ok_or_else(|| Status::not_found(format!("there is no service {id}")))?;
        let undo_target = service.rollout.earlier.as_ref().map(|earlier| ServiceSpec::clone(&earlier.spec));
        let spec = match &service.rollout.earlier {
            _ if service.rollout.rolled_back.is_some() => None,
            Some(earlier) if earlier.until == service.updated_at => undo_target.clone(),
            // The rollout's target does not cover changes that replace no task.
            _ => last_other_spec(&state, service)?.or_else(|| undo_target.clone()),
        };
        let mut spec = spec.map(without_revisions);
        let is_undo_target = spec.is_some() && spec == undo_target.map(without_revisions);
        spec.iter_mut().for_each(|spec| redaction.redact_spec(spec));
        Ok(Response::new(wire::PreviousSpecResponse { spec: spec.map(Into::into), is_undo_target }))
    })
    .await
}

/// The service's spec in the newest revision in which it differs from the current one.
fn last_other_spec(state: &ClusterState, service: &Service) -> Result<Option<ServiceSpec>, Status> {
    let current = without_revisions(service.spec.clone());
    let revisions = state.history.get(&service.id.stack).into_iter().flat_map(|history| history.revisions.iter().rev());
    // Older revisions have an earlier service of the same name.
    for revision in revisions.take_while(|revision| revision.at >= service.created) {
        let spec = revision.stack().map_err(unreadable)?.services.remove(&service.id.name).map(without_revisions);
        if spec.as_ref().is_some_and(|spec| *spec != current) {
            return Ok(spec);
        }
    }
    Ok(None)
}

/// Clears the content versions of the secrets and configs that the spec mounts, so that a deployed spec can be compared
/// with one from the history. The history records a stack before the controller fills in those content versions.
pub(crate) fn without_revisions(mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.files.iter_mut().for_each(|mount| mount.revision.clear());
    spec
}

fn history<'a>(state: &'a ClusterState, name: &StackName) -> Result<&'a History, Status> {
    let missing = || Status::not_found(format!("there is no revision history for stack {name}"));
    state.history.get(name).map(AsRef::as_ref).ok_or_else(missing)
}

pub(crate) async fn list(
    cluster: &Cluster,
    state: Arc<ClusterState>,
    stack: String,
    redaction: Redaction,
) -> Reply<wire::RevisionsResponse> {
    let clock = cluster.clock(&state);
    // Runs on a blocking thread: decompressing many revisions of a large stack is slow.
    let revisions = blocking(move || revisions(&state, &stack, &clock, redaction)).await?;
    Ok(Response::new(wire::RevisionsResponse { revisions }))
}

/// Lists the revisions with the changes that each one made.
fn revisions(
    state: &ClusterState,
    stack: &str,
    clock: &Clock,
    redaction: Redaction,
) -> Result<Vec<wire::Revision>, Status> {
    let wanted = match stack {
        "" => state.history.values().map(AsRef::as_ref).collect(),
        name => vec![history(state, &StackName::new(name).map_err(invalid_id)?)?],
    };
    let mut all = Vec::new();
    for history in wanted {
        let mut before: Option<StackSpec> = None;
        let [latest, target] =
            [history.revisions.last(), history.rollback_target()].map(|revision| Some(revision?.number));
        for revision in &history.revisions {
            let never_up = if latest == Some(revision.number) {
                never_up(state, &history.stack, clock)
            } else {
                revision.never_up.clone()
            };
            let stack = read_stack_with_content_versions(revision)?;
            let files = before.as_ref().map(|before| file_differences(before.files.clone(), &stack.files));
            all.push(
                report::Revision {
                    stack: history.stack.clone(),
                    number: revision.number,
                    at: revision.at,
                    by: revision.record.by.clone(),
                    again: revision.record.again,
                    commit: revision.record.commit.clone(),
                    changes: redaction.redact_changes(changes(before.as_ref(), &stack)),
                    files: files.unwrap_or_default(),
                    rolled_back: revision.rolled_back,
                    never_up: never_up.into_iter().collect(),
                    is_rollback_target: target == Some(revision.number),
                }
                .into(),
            );
            before = Some(stack);
        }
    }
    Ok(all)
}

fn changes(before: Option<&StackSpec>, after: &StackSpec) -> Vec<ServicePlan> {
    let none = BTreeMap::new();
    let earlier = before.map_or(&none, |before| &before.services);
    let plan = |name, action, fields| ServicePlan {
        service: ServiceId::new(after.name.clone(), Clone::clone(name)),
        action,
        fields,
        slots: Vec::new(),
        volumes: Vec::new(),
        hold: None,
        scaling: None,
        directories: Vec::new(),
        warnings: Vec::new(),
        docker_api: None,
        has_data: false,
        found_snapshots: Vec::new(),
        is_database: false,
        has_anonymous_data: false,
        replaces_data: false,
        failover: Vec::new(),
    };
    let gone =
        earlier.keys().filter(|name| !after.services.contains_key(*name) && !after.disabled_services.contains(name));
    let gone = gone.map(|name| plan(name, ServiceAction::Remove, Vec::new()));
    let here = after.services.iter().filter_map(|(name, spec)| match earlier.get(name) {
        None => Some(plan(name, ServiceAction::Create, service_changes(None, Some(spec)))),
        Some(earlier) if earlier == spec => None,
        Some(earlier) => Some(plan(name, ServiceAction::Update, service_changes(Some(earlier), Some(spec)))),
    });
    here.chain(gone).collect()
}
