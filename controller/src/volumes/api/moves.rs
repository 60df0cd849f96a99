//! Checks, begins and describes volume moves. The leader's [`VolumeMoves`](crate::volumes::volume_moves) completes them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::state::{
    ClusterState, CopyReason, MoveOptions, MovePhase, MoveStep, VolumeCopy, VolumeMove,
    command::{Command, CommandError, Entry, Outcome},
};
use roster_controller_planner::{Clock, Revert, VolumeGroup, must_be_watched, task_condition};
use roster_model::{
    assignment::VolumeIdentity,
    cause::StopReason,
    collect::CollectBTree,
    id::{NodeId, ServiceId, Slot, Version, VolumeName},
    report::NodeVolume,
    task::{Desired, Task, TaskCondition},
};
use roster_proto::wire::{self, volume_move::Phase, volume_request::Request};
use tonic::Status;

use crate::{
    cluster::Requester,
    requests::filter::resolve_node,
    rpc::status::{invalid_id, refused},
    volumes::{api::VolumesApi, survey},
};

const DEFAULT_MAX_STOP: Duration = Duration::from_secs(60);
const DEFAULT_KEEP_OLD: Duration = Duration::from_secs(3600);
/// At a lower rate, one message would take so long that the move counts as stalled.
const MIN_BITS_PER_SECOND: u64 = 1_000_000;

/// What a revert is prepared for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    DryRun,
    Revert,
    /// It becomes a part of the restore with this id, which stops the stack's services first.
    Rollback(Version),
}

pub(super) async fn begin(
    api: &VolumesApi,
    requester: Requester,
    request: wire::MoveVolumeRequest,
) -> Result<wire::VolumeMove, Status> {
    let state = api.cluster.read();
    let name = VolumeName::new(request.name.as_str()).map_err(invalid_id)?;
    let target = request.to.as_deref().map(|node| resolve_node(&state, node)).transpose()?;
    let is_requested_move =
        |moved: &&Arc<VolumeMove>| !request.revert && target.as_ref().is_none_or(|to| *to == moved.to);
    if let Some(moved) = state.move_of(&name).filter(is_requested_move) {
        if request.force && !request.dry_run {
            api.volume_moves.force(moved.id).await?;
        }
        return Ok(view(api, &state, moved));
    }
    let options = parse_options(&request)?;
    let (description, command) = if request.revert {
        let purpose = if request.dry_run { Purpose::DryRun } else { Purpose::Revert };
        revert(api, &state, &name, options, purpose).await?
    } else {
        prepare_move(api, &state, &name, target.as_ref(), options, request.force).await?
    };
    if request.dry_run {
        return Ok(description);
    }
    let id = api.cluster.change_for(requester, command).await?.version;
    if request.force {
        api.volume_moves.force(id).await?;
    }
    Ok(wire::VolumeMove { id: id.0, phase: Phase::Copying.into(), ..description })
}

/// Describes the move of the volume's group, and returns the command that begins it.
async fn prepare_move(
    api: &VolumesApi,
    state: &ClusterState,
    name: &VolumeName,
    target: Option<&NodeId>,
    mut options: MoveOptions,
    is_forced: bool,
) -> Result<(wire::VolumeMove, Command), Status> {
    let group = find_movable_group(state, name).map_err(refused)?;
    let to = group.target(target).map_err(refused)?;
    let sizes = survey::send_query(&api.broker, group.node, survey::listing(&group.volumes, true)).await?;
    options.bytes = survey::listed(group.node, sizes).iter().filter_map(|volume| volume.bytes).sum();
    let mut description = wire::VolumeMove {
        bytes: options.bytes,
        has_anonymous_data: may_have_anonymous_data(state, &group.volumes),
        ..describe_move(&group, &to)
    };
    if !is_forced && let Some(what) = group.waits_for(&api.cluster.clock(state)) {
        description.warnings.push(format!("the move waits for {what}; --force overrides that"));
    }
    Ok((description, Command::BeginMove { volumes: group.volumes, to, options }))
}

fn parse_options(request: &wire::MoveVolumeRequest) -> Result<MoveOptions, Status> {
    if request.bits_per_second.is_some_and(|rate| rate < MIN_BITS_PER_SECOND) {
        return Err(Status::invalid_argument("the rate is too low: use at least 1mbit"));
    }
    if request.max_stop_ms == Some(0) {
        return Err(Status::invalid_argument(
            "--max-stop must be above 0, because the last pass needs the replicas stopped",
        ));
    }
    Ok(MoveOptions {
        max_stop: request.max_stop_ms.map_or(DEFAULT_MAX_STOP, Duration::from_millis),
        keep_old: request.keep_old_ms.map_or(DEFAULT_KEEP_OLD, Duration::from_millis),
        bits_per_second: request.bits_per_second,
        verify: request.verify,
        bytes: 0,
    })
}

fn cannot_move(volume: &VolumeName, why: impl Into<String>) -> CommandError {
    CommandError::CannotMove { volume: volume.clone(), why: why.into() }
}

/// The volume's group, if its node can send it now.
fn find_movable_group<'a>(state: &'a ClusterState, name: &VolumeName) -> Result<VolumeGroup<'a>, CommandError> {
    if let Some(copy) = state.volume_copies.get(name) {
        return Err(CommandError::IsCopy { copy: name.clone(), of: copy.of.clone() });
    }
    let group = VolumeGroup::containing(state, name).map_err(|refusal| with_adoption_advice(state, refusal))?;
    match group.volumes.iter().find(|name| state.move_of(name).is_some()) {
        Some(moving) => Err(CommandError::VolumeMoving(moving.clone())),
        None if !state.node_is_ready(group.node) => {
            Err(cannot_move(name, format!("its node {} is unreachable", group.node)))
        }
        None => Ok(group),
    }
}

/// Explains how to move a volume that has one owner, if a global service has mounted it on other nodes too.
fn with_adoption_advice(state: &ClusterState, refusal: CommandError) -> CommandError {
    let CommandError::CannotMove { volume: name, .. } = &refusal else { return refusal };
    let volume = state.volumes.get(name).filter(|it| !it.per_node.is_empty() && it.spec.file_system.is_none());
    let Some(owner) = volume.and_then(|volume| volume.nodes.keys().next()) else { return refusal };
    let why = format!(
        "several nodes may have separate data under its name, as for a global service; once no such service uses it, \
         `rctl volume revert --node {owner} {name}` renames the data on the others and allows a move"
    );
    cannot_move(name, why)
}

/// Describes the return to the named copy or to the named volume's newest, and prepares it unless it is a dry run.
pub(super) async fn revert(
    api: &VolumesApi,
    state: &ClusterState,
    name: &VolumeName,
    mut options: MoveOptions,
    purpose: Purpose,
) -> Result<(wire::VolumeMove, Command), Status> {
    let is_dry_run = purpose == Purpose::DryRun;
    let copy = select_copy(state, name)?;
    let revert = checked_revert(state, copy, purpose).map_err(not_reverted)?;
    if revert.creates_volumes {
        refuse_unknown_data(api, state, &revert).await?;
    }
    let may_lack_mark = matches!(copy.reason, CopyReason::Import | CopyReason::Abandoned | CopyReason::FailedStart);
    if !is_dry_run && may_lack_mark {
        let copies = revert.copies.values().filter_map(|name| state.volume_copies.get(*name));
        mark_copies(api, &copy.node, &Vec::from_iter(copies)).await?;
    }
    let copies_data = copy.reason.is_snapshot() || copy.node != revert.to;
    if !is_dry_run && copies_data {
        let query = survey::listing(revert.copies.values().copied(), true);
        // Without the size, only the progress and the early check of the free space are missing.
        let sizes = survey::query_briefly(&api.broker, &copy.node, query).await.unwrap_or_default();
        options.bytes = survey::listed(&copy.node, sizes).iter().filter_map(|volume| volume.bytes).sum();
    }
    let description = wire::VolumeMove { bytes: options.bytes, ..describe_revert(state, &revert, copy) };
    let restore = if let Purpose::Rollback(id) = purpose { Some(id) } else { None };
    Ok((description, revert.command(options, restore)))
}

fn select_copy<'a>(state: &'a ClusterState, name: &VolumeName) -> Result<&'a VolumeCopy, Status> {
    let Some(copy) = Revert::select(state, name) else {
        return Err(Status::not_found(format!(
            "there is no complete snapshot of {name}: `rctl volume ls -o wide` lists them, and --node uses the data \
             that a node has under that name"
        )));
    };
    if let Some(snapshot) = state.unused_snapshot(name).filter(|snapshot| snapshot.name != copy.name) {
        return Err(Status::failed_precondition(format!(
            "volume {name} has started empty in this cluster, so name the copy: `rctl volume revert {}` returns to the \
             snapshot from the earlier cluster, and `rctl volume revert {}` to the newest copy",
            snapshot.name, copy.name
        )));
    }
    Ok(copy)
}

fn describe_revert(state: &ClusterState, revert: &Revert<'_>, copy: &VolumeCopy) -> wire::VolumeMove {
    let mut description = wire::VolumeMove {
        volumes: revert.copies.keys().map(ToString::to_string).collect(),
        restored_copy: copy.name.to_string(),
        restored_since: copy.since.into(),
        restored_reason: copy.reason.to_string(),
        creates_volumes: revert.creates_volumes,
        ..describe_move(&revert.group, &revert.to)
    };
    let stays_on_node = revert.to == *revert.group.node;
    if stays_on_node || revert.creates_volumes {
        description.warnings.clear();
    }
    description.warnings.extend(describe_unrestored_data(state, revert));
    description
}

/// Data that a node has set aside itself may have no mark yet, and only marked data is renamed.
pub(super) async fn mark_copies(api: &VolumesApi, node: &NodeId, copies: &[&Arc<VolumeCopy>]) -> Result<(), Status> {
    let identity = |epoch| VolumeIdentity { epoch, filled: true, abandoned_before: None }.into();
    let volumes = copies.iter().map(|copy| (copy.name.to_string(), identity(copy.epoch))).collect_map();
    survey::send_query(&api.broker, node, Request::Identify(wire::VolumeIdentities { volumes })).await?;
    Ok(())
}

/// A volume that has outlived its cluster is newer than its snapshots, and an apply adopts it.
async fn refuse_unknown_data(api: &VolumesApi, state: &ClusterState, revert: &Revert<'_>) -> Result<(), Status> {
    let names: Vec<VolumeName> = revert.copies.keys().copied().cloned().collect();
    let mut found = super::on_nodes(&api.broker, state, &names, false).await;
    found.retain(|volume| {
        let is_abandoned = state.abandoned.contains_key(&(volume.node.clone(), volume.name.clone()));
        let is_known_copy = state.copies_of(&volume.name).any(|copy| copy.node == volume.node && !copy.is_renamed);
        !is_abandoned && !is_known_copy
    });
    let Some(NodeVolume { name, node, .. }) = found.first() else { return Ok(()) };
    Err(Status::failed_precondition(format!(
        "{node} has data of volume {name}, which may be newer than the copy: apply its stack to use that data. You can \
         still revert afterwards"
    )))
}

/// Names the data that the replicas use together with the reverted volumes, and that does not return with them.
fn describe_unrestored_data(state: &ClusterState, revert: &Revert<'_>) -> Vec<String> {
    let (from, to) = (revert.group.node, &revert.to);
    if state.node_is_ready(from) {
        return revert
            .other_volumes()
            .map(|name| format!("{name} is used together with it, and is not reverted"))
            .collect();
    }
    let mut warnings = Vec::new();
    for name in revert.other_volumes().filter(|name| revert.lost.volumes.contains(*name)) {
        let volume = state.volumes.get(name);
        if volume.is_some_and(|volume| volume.is_as_sent || !volume.has_data()) {
            continue;
        }
        warnings.push(match volume.and_then(|volume| volume.spec.project_source()) {
            Some(source) => format!(
                "{source} (volume {name}) has no copy from that time, and starts with only the sent files; its data \
                 stays on {from}"
            ),
            None => format!("volume {name} has no copy from that time, and starts empty; its data stays on {from}"),
        });
    }
    for (service, source) in &revert.lost.directories {
        let is_in_project = state.services.get(service).is_some_and(|it| it.spec.project_sources.contains_key(source));
        let alternative = if is_in_project { ", or add `x-send: true` to the mount and apply afterwards" } else { "" };
        warnings.push(format!(
            "{} stays on {from}: {service} gets what {to} has at that path, or else an empty directory. If it needs \
             the files, copy them there first{alternative}",
            source.display()
        ));
    }
    warnings
}

pub(super) fn not_reverted(refusal: CommandError) -> Status {
    match refusal {
        CommandError::CannotMove { volume, why } => {
            Status::failed_precondition(format!("volume {volume} cannot be reverted: {why}"))
        }
        CommandError::NoSuchVolume(volume) => Status::not_found(format!(
            "there is no volume {volume} to revert: apply its stack first, or export the copy and import it as {volume}"
        )),
        other => refused(other),
    }
}

fn checked_revert<'a>(
    state: &'a ClusterState,
    copy: &'a VolumeCopy,
    purpose: Purpose,
) -> Result<Revert<'a>, CommandError> {
    let revert = Revert::new(state, copy)?;
    // A rollback checks its revert before it stops the stack's services.
    let may_stop_first = |task: &Arc<Task>| {
        purpose != Purpose::Revert && state.services.get(&task.service).is_some_and(|service| service.is_applied())
    };
    if let Some(task) = revert.group.awaited_task()
        && !may_stop_first(task)
        && state.node_is_ready(revert.group.node)
    {
        let why = format!("{} must exit first; `rctl stop {}` stops it", task.name(), task.service);
        return Err(cannot_move(&copy.of, why));
    }
    // The user learns of the state machine's refusals before being asked to confirm.
    if purpose == Purpose::DryRun {
        let entry = Entry::new(copy.since, revert.command(MoveOptions::default(), None));
        if let Outcome::Refused(refusal) = state.clone().apply(Version(state.version.0 + 1), &entry).outcome {
            return Err(refusal);
        }
    }
    Ok(revert)
}

fn describe_move(group: &VolumeGroup<'_>, to: &NodeId) -> wire::VolumeMove {
    let describe_left_behind =
        |(service, data): (_, Vec<String>)| format!("{service} leaves behind {}", data.join(", "));
    let awaited = group.awaited_task().map(|task| format!("the move waits until {} has exited", task.name()));
    let peers = group
        .peers_on(to)
        .into_iter()
        .map(|peer| format!("{to} also has {peer}; if they replicate each other, one failure stops both"));
    let replicas: BTreeSet<String> = group.tasks().map(|task| format_replica(&task.service, &task.slot)).collect_set();
    wire::VolumeMove {
        volumes: group.volumes.iter().map(ToString::to_string).collect(),
        from: group.node.to_string(),
        to: to.to_string(),
        replicas: replicas.into_iter().collect(),
        warnings: group.left_behind().into_iter().map(describe_left_behind).chain(awaited).chain(peers).collect(),
        ..Default::default()
    }
}

fn may_have_anonymous_data<'a>(state: &ClusterState, names: impl IntoIterator<Item = &'a VolumeName>) -> bool {
    names.into_iter().filter_map(|name| state.anonymous_volume(name)).any(|volume| state.may_have_data(&volume))
}

fn format_replica(service: &ServiceId, slot: &Slot) -> String {
    format!("{service}.{slot}")
}

pub(super) fn view(api: &VolumesApi, state: &ClusterState, moved: &VolumeMove) -> wire::VolumeMove {
    let progress = api.volume_moves.progress(moved.id);
    let (phase, reason) = match &moved.phase {
        MovePhase::Copying => (Phase::Copying, progress.waits_for),
        MovePhase::Stopping => (Phase::Stopping, String::new()),
        MovePhase::Switching => (Phase::Switching, progress.waits_for),
        MovePhase::Done => (Phase::Done, String::new()),
        MovePhase::Aborted { reason } => (Phase::Aborted, reason.clone()),
    };
    let clock = api.cluster.clock(state);
    let is_settling = |(service, slot): &(ServiceId, Slot)| {
        state.current_task(service, slot).is_some_and(|task| must_be_watched(state, task, &clock))
    };
    let explain_not_up = |(service, slot): &(ServiceId, Slot)| {
        let reason = why_not_up(state, service, slot, &clock)?;
        Some((format_replica(service, slot), reason))
    };
    let is_done = phase == Phase::Done;
    let old_copies = state.volume_copies.values().filter(|copy| copy.moved_by == moved.id && copy.is_restorable());
    wire::VolumeMove {
        id: moved.id.0,
        has_anonymous_data: may_have_anonymous_data(state, moved.volumes.keys()),
        volumes: moved.volumes.keys().map(ToString::to_string).collect(),
        from: moved.from.to_string(),
        to: moved.to.to_string(),
        phase: phase.into(),
        bytes: moved.options.bytes,
        sent: progress.sent,
        passes: progress.passes,
        reason,
        replicas: moved.stopped.iter().map(|(service, slot)| format_replica(service, slot)).collect(),
        not_up: moved.stopped.iter().filter(|_| is_done).filter_map(explain_not_up).collect_map(),
        blocked: phase == Phase::Copying && progress.is_blocked,
        settling: is_done && moved.stopped.iter().any(is_settling),
        creates_volumes: moved.creates_volumes,
        old_copies: old_copies.map(|copy| copy.name.to_string()).collect(),
        ..Default::default()
    }
}

/// `None` if the replica is up, has completed, or is no longer wanted.
fn why_not_up(state: &ClusterState, id: &ServiceId, slot: &Slot, clock: &Clock) -> Option<String> {
    let service = state.services.get(id)?;
    let is_wanted = service.is_applied() && !service.removing && !service.stopped && service.replicas() != Some(0);
    if !is_wanted {
        return None;
    }
    let task = state.current_task(id, slot)?;
    let activity = match task_condition(state, task, clock)? {
        _ if task.desired == Desired::Stop(StopReason::ScaledDown) => return None,
        TaskCondition::Monitored | TaskCondition::Stable | TaskCondition::Completed => return None,
        TaskCondition::Stopping if state.is_up(task) => return None,
        TaskCondition::Failing | TaskCondition::Recovering => "it has failed, and is starting again",
        _ => "it is starting",
    };
    Some(task.status.cause.as_ref().map_or_else(|| activity.to_owned(), ToString::to_string))
}

pub(super) fn cancellation(state: &ClusterState, name: &VolumeName) -> Result<Command, Status> {
    match state.move_of(name) {
        None => Err(Status::not_found(format!("volume {name} is not being moved"))),
        Some(moved) if moved.phase == MovePhase::Switching => Err(Status::failed_precondition(format!(
            "volume {name} already belongs to {}: `rctl volume revert {name}` returns to the copy on {}",
            moved.to, moved.from
        ))),
        Some(moved) => {
            Ok(Command::AdvanceMove { id: moved.id, step: MoveStep::Abort { reason: "it was cancelled".to_owned() } })
        }
    }
}
