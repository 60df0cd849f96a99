//! Copies a stack's data at one moment, and streams the copies.
//!
//! An *item* is a volume or a bind mount's host path. A backup has three steps:
//!
//! 1. [`Snapshots::connect_node`] opens a transfer from each node to a disk with space for temporary copies.
//! 2. [`moment::copy`] pauses the containers that write to the items, and copies all items.
//! 3. [`Snapshots::stream_items`] sends the copies to the client, and releases them.
//!
//! One transfer has all items of a node, because one container may write to volumes and bind mounts, and can be in only
//! one pause. The copies are not in the state: a node keeps them only while this leader holds a request open.
//!
//! In the first attempt, a volume that nothing writes to is [`archived`] instead of transferred.
//!
//! Every node that shares a host path copies it, which freezes its own writers, but only one copy is streamed.

mod archived;
mod in_place;

use std::{collections::BTreeMap, path::Path, time::Duration};

use bytes::Bytes;
use futures::future::try_join_all;
use roster_archive::read::{Bounds, TarReader, Trailer};
use roster_controller_core::state::ClusterState;
use roster_model::{
    assignment::VolumeIdentity,
    collect::CollectBTree,
    id::{NodeId, StackName, Version, VolumeName},
    spec::SnapshotPolicy,
};
use roster_proto::wire::{
    self, backup_data_response::Part as ResponsePart, volume_answer::Answer, volume_request::Request,
};
use tokio::{sync::mpsc, time::sleep};
use tonic::Status;

use self::{archived::IdleVolume, in_place::InPlace};
use super::{
    ATTEMPTS, RETRY_DELAY, Snapshots,
    attempt::content,
    moment::{self, Thaw},
};
use crate::{
    nodes::broker::{self, Part, Upload},
    volumes::{
        stack_data::{self, shared},
        survey,
        volume_transfer::{self, Failure, Transfer},
    },
};

/// How many other nodes are tried if a node has no space for the copies of its own data.
const MAX_OTHER_NODES: usize = 3;
/// The copies need a mark, so that an export fails if one is missing. Its epoch means nothing.
const COPY_IDENTITY: VolumeIdentity = VolumeIdentity { epoch: Version(1), filled: true, abandoned_before: None };
/// This much of an export has the headers of its first entries, with all their extended attributes.
const HEADERS_SIZE: usize = 256 << 10;

type Replies = mpsc::Sender<Result<wire::BackupDataResponse, Status>>;

#[derive(Debug)]
pub(crate) struct BackupRequest {
    pub scope: BackupScope,
    /// Overrides the `max_pause` of the volumes' policies.
    pub max_pause: Option<Duration>,
}

#[derive(Debug)]
pub(crate) enum BackupScope {
    Stack { name: StackName, excluded: Vec<wire::DataLocation> },
    Volume { name: VolumeName, node: NodeId },
}

/// The copies of one node's items, on the node that stores them. Dropping this removes them.
struct Copies {
    /// Each item with the name of its copy.
    items: Vec<(wire::DataItem, VolumeName)>,
    /// The response to the request `HoldCopies`. The node keeps the copies while that request is open.
    hold: broker::Answer,
    /// The upload of the same request. Finishing it ends the request.
    release: Upload,
}

impl Copies {
    /// Has the node remove the copies. Only success proves that it did not delete one earlier.
    async fn release(mut self) -> Result<(), Failure> {
        _ = self.release.finish().await;
        while self.hold.next().await.transpose()?.is_some() {}
        Ok(())
    }
}

/// An item with its size, and how a transfer names it.
struct Measured {
    item: wire::DataItem,
    /// `None` for a host path.
    place: Option<wire::VolumePlace>,
    fingerprint: Option<String>,
}

/// What a backup reads its items from.
#[derive(Default)]
struct Sources {
    copies: Vec<Copies>,
    in_place: Vec<InPlace>,
}

/// The data of one moment.
struct Captured {
    sources: Sources,
    /// The items to stream, in the order of the sources.
    items: Vec<wire::DataItem>,
    /// The longest pause.
    paused_ms: u64,
}

/// How one node provides its items.
#[derive(Default)]
struct NodeSources {
    archived: Vec<(Copies, IdleVolume)>,
    /// `None` if all the node's items are archived, or read in place.
    copying: Option<(Copies, Transfer)>,
    in_place: Vec<InPlace>,
}

impl Sources {
    fn items(&self) -> Vec<wire::DataItem> {
        let copied = self.copies.iter().flat_map(|copies| &copies.items).map(|(item, _)| item);
        copied.chain(self.in_place.iter().map(|volume| &volume.item)).cloned().collect()
    }

    /// The node that stores the copy of an item, the item, and the copy's name.
    fn copy_of(&self, target: &wire::DataLocation) -> Option<(&NodeId, &wire::DataItem, &VolumeName)> {
        self.copies.iter().find_map(|copies| {
            let (item, copy) = copies.items.iter().find(|(item, _)| location(item) == *target)?;
            Some((copies.hold.node(), item, copy))
        })
    }
}

impl Snapshots {
    /// Sends the list of the items to `replies`, and then their data. Dropping the future cancels the backup.
    pub(crate) async fn back_up(&self, request: &BackupRequest, replies: &Replies) -> Result<(), Failure> {
        let mut attempts_left = ATTEMPTS;
        let Captured { sources, items, paused_ms } = loop {
            let may_archive = attempts_left == ATTEMPTS;
            attempts_left -= 1;
            match self.capture(request, may_archive).await {
                Err(Failure::Transient(_)) if attempts_left > 0 => sleep(RETRY_DELAY).await,
                result => break result?,
            }
        };
        let streamed = Vec::from_iter(items.iter().map(location));
        reply(replies, ResponsePart::Contents(wire::DataItems { items, paused_ms, ..Default::default() })).await?;
        let stream = self.stream_items(sources.copies, &sources.in_place, &streamed, replies);
        in_place::while_unused(&self.cluster, &sources.in_place, stream).await
    }

    /// Sends the data of the copies whose items are in `streamed`, and then of the volumes that are read in place.
    async fn stream_items(
        &self,
        copies: Vec<Copies>,
        in_place: &[InPlace],
        streamed: &[wire::DataLocation],
        replies: &Replies,
    ) -> Result<(), Failure> {
        for copies in copies {
            for (item, copy) in &copies.items {
                if streamed.contains(&location(item)) {
                    self.export(copies.hold.node(), copy_reference(copy), replies).await?;
                }
            }
            copies.release().await?;
        }
        for volume in in_place {
            self.export(&volume.node, volume.place.clone(), replies).await?;
            volume.check_unchanged(self).await?;
        }
        Ok(())
    }

    /// Makes one attempt to copy all items at the same moment.
    async fn capture(&self, request: &BackupRequest, may_archive: bool) -> Result<Captured, Failure> {
        let items = self.items(&request.scope).await?;
        let duplicates = shared::find(&self.broker, &items).await?;
        let mut volumes = items.iter().filter_map(volume_name).collect_set();
        let state = self.cluster.read();
        let strictest_max_pause = volumes.iter().filter_map(|name| Some(state.snapshot_policy(name)?.max_pause)).min();
        let max_pause = request.max_pause.or(strictest_max_pause).unwrap_or(SnapshotPolicy::DEFAULT_MAX_PAUSE);
        if let BackupScope::Stack { name, .. } = &request.scope {
            // Locks are taken by volume name, so this name stands for the stack's bind mounts.
            volumes.insert(VolumeName::of_backup(name.as_str()));
        }
        let _lock = self.await_lock(volumes).await;
        let by_node = group_by_node(&items)?;
        let thaw = if duplicates.is_empty() { Thaw::AfterOwnCopy } else { Thaw::AfterAllCopies };
        let connections = Vec::from_iter(
            by_node.into_iter().map(|(node, items)| self.prepare_node(node, items, max_pause, may_archive)),
        );
        let mut sources = Sources::default();
        let mut transfers = Vec::new();
        let mut idle_volumes = Vec::new();
        for NodeSources { archived, copying, in_place } in try_join_all(connections).await? {
            for (copies, volume) in archived {
                sources.copies.push(copies);
                idle_volumes.push(volume);
            }
            sources.in_place.extend(in_place);
            if let Some((copies, transfer)) = copying {
                sources.copies.push(copies);
                transfers.push(transfer);
            }
        }
        let paused_ms = moment::copy(transfers, thaw).await?.into_iter().max().unwrap_or_default();
        for volume in &idle_volumes {
            volume.check_unchanged(self).await?;
        }
        let items_after_copy = self.items(&request.scope).await?;
        let has_same_items = items_after_copy.iter().map(location).eq(items.iter().map(location));
        if !has_same_items {
            return Err(Failure::Transient("the stack got other volumes or mounts while it was copied".to_owned()));
        }
        let mut items = sources.items();
        shared::merge(&mut items, &self.confirm_duplicates(&sources, duplicates).await?);
        Ok(Captured { sources, items, paused_ms })
    }

    /// Keeps the duplicates whose copies have the same modification time as the original's. The same inode is no proof:
    /// two exports of a file server, or two clones of a running VM, can have it too, and omitting one would lose data.
    async fn confirm_duplicates(
        &self,
        sources: &Sources,
        duplicates: Vec<shared::Duplicate>,
    ) -> Result<Vec<shared::Duplicate>, Failure> {
        let mut confirmed = Vec::new();
        for duplicate in duplicates {
            let modified = self.modification_time(sources, &duplicate.location).await?;
            if modified.is_some() && modified == self.modification_time(sources, &duplicate.original).await? {
                confirmed.push(duplicate);
            }
        }
        Ok(confirmed)
    }

    /// The modification time of a host path when it was copied. `None` if the beginning of its export does not tell.
    async fn modification_time(
        &self,
        sources: &Sources,
        location: &wire::DataLocation,
    ) -> Result<Option<(i64, u32)>, Failure> {
        let Some((node, item, copy)) = sources.copy_of(location) else { return Ok(None) };
        let mut response = self.broker.request(node, survey::request(Request::Export(copy_reference(copy)))).await?;
        let mut beginning = Vec::new();
        while beginning.len() < HEADERS_SIZE
            && let Some(data) = next_data(&mut response).await?
        {
            beginning.extend_from_slice(&data);
        }
        let bounds = Bounds { entries: 2, extension_bytes: HEADERS_SIZE as u64 };
        let mut export = TarReader::new(&beginning[..], Trailer::Required, bounds);
        let root = export.next_entry();
        // The copy of a file is a directory with only that file.
        let entry = if item.is_file { export.next_entry() } else { root };
        Ok(entry.ok().flatten().map(|entry| entry.mtime))
    }

    /// The items to copy, without those that lie inside another. Fails if an item cannot be copied.
    async fn items(&self, scope: &BackupScope) -> Result<Vec<wire::DataItem>, Failure> {
        let state = self.cluster.read();
        let items = match scope {
            BackupScope::Volume { name, node } => vec![stack_data::volume_item(&state, name, node)],
            BackupScope::Stack { name, excluded } => {
                let mut items = stack_data::list_by_node(&self.broker, &state, name).await?;
                items.retain(|item| !item.is_unwritten && !excluded.contains(&location(item)));
                items
            }
        };
        if let Some((item, obstacle)) = items.iter().find_map(|item| Some((item, item.obstacle.as_ref()?))) {
            return Err(Failure::Permanent(format!("cannot copy {}: {obstacle}", title(item))));
        }
        Ok(items.iter().filter(|item| !items.iter().any(|outer| is_inside(item, outer))).cloned().collect())
    }

    /// Measures one node's items, archives its idle volumes if `may_archive` is set, and opens a transfer for the rest.
    async fn prepare_node(
        &self,
        node: NodeId,
        mut items: Vec<wire::DataItem>,
        max_pause: Duration,
        may_archive: bool,
    ) -> Result<NodeSources, Failure> {
        let max_pause_ms = u64::try_from(max_pause.as_millis()).unwrap_or(u64::MAX);
        let mut send_request =
            wire::SendVolumes { snapshot: Some(wire::SnapshotOrder { epoch: 0, max_pause_ms }), ..Default::default() };
        let mut archived = Vec::new();
        let mut transferred = Vec::new();
        // The copies of host paths follow those of the volumes.
        items.sort_by_key(|item| volume_name(item).is_none());
        for item in items {
            let Measured { item, place, fingerprint } = match self.measure(&node, &item).await {
                Err(Failure::Permanent(reason)) => {
                    return Err(Failure::Permanent(format!("cannot copy {}: {reason}", title(&item))));
                }
                measured => measured?,
            };
            if may_archive
                && let Some(place) = place.clone()
                && let Some(fingerprint) = fingerprint
            {
                let volume = IdleVolume { node: node.clone(), place, fingerprint };
                if let Some(copies) = volume.archive(self, &item).await? {
                    archived.push((copies, volume));
                    continue;
                }
            }
            match place {
                Some(place) => send_request.volumes.push(place),
                None => send_request.host_paths.push(location(&item).host_path),
            }
            transferred.push(item);
        }
        if transferred.is_empty() {
            return Ok(NodeSources { archived, ..NodeSources::default() });
        }
        Ok(NodeSources { archived, ..self.connect_node(node, transferred, send_request).await? })
    }

    /// Opens the transfer of one node's items. If no node has space for their copies, the volumes are read in place,
    /// provided that nothing uses them, and only the host paths are copied.
    async fn connect_node(
        &self,
        node: NodeId,
        items: Vec<wire::DataItem>,
        send_request: wire::SendVolumes,
    ) -> Result<NodeSources, Failure> {
        let no_copy_reason = match self.open_transfer_to_any_node(&node, &items, &send_request).await {
            Ok(copying) => return Ok(NodeSources { copying: Some(copying), ..NodeSources::default() }),
            Err(Failure::Permanent(reason)) => reason,
            Err(transient) => return Err(transient),
        };
        in_place::require_unused(&self.cluster.read(), &items, &no_copy_reason)?;
        let mut in_place = Vec::new();
        let mut host_paths = Vec::new();
        for item in items {
            match volume_name(&item) {
                Some(name) => in_place.push(InPlace::inspect(self, item, name, node.clone()).await?),
                None => host_paths.push(item),
            }
        }
        if host_paths.is_empty() {
            return Ok(NodeSources { in_place, ..NodeSources::default() });
        }
        let without_volumes = wire::SendVolumes { volumes: Vec::new(), ..send_request };
        match self.open_transfer_to_any_node(&node, &host_paths, &without_volumes).await {
            Ok(copying) => Ok(NodeSources { copying: Some(copying), in_place, ..NodeSources::default() }),
            Err(Failure::Permanent(reason)) => {
                let flags = Vec::from_iter(host_paths.iter().map(|item| format!("--exclude {}@{node}", title(item))));
                Err(Failure::Permanent(format!(
                    "{reason}\nBind mounts always need a temporary copy. Archive them on {node} with tar while the stack is \
                     stopped. To save the rest, add {}",
                    flags.join(" ")
                )))
            }
            Err(transient) => Err(transient),
        }
    }

    /// Opens the transfer of a node's items: to its own disk, which is fastest, or else to another node.
    async fn open_transfer_to_any_node(
        &self,
        node: &NodeId,
        items: &[wire::DataItem],
        send_request: &wire::SendVolumes,
    ) -> Result<(Copies, Transfer), Failure> {
        let state = self.cluster.read();
        let mut result = self.open_transfer(&state, [node, node], items, send_request).await;
        let others =
            state.snapshot_nodes(node).into_iter().filter(|other| *other != node && state.node_is_ready(other));
        for other in Vec::from_iter(others.take(MAX_OTHER_NODES)) {
            if result.is_err() {
                // If this fails too, the first error is the one to report.
                result = self.open_transfer(&state, [node, other], items, send_request).await.or(result);
            }
        }
        result
    }

    async fn measure(&self, node: &NodeId, item: &wire::DataItem) -> Result<Measured, Failure> {
        let Some(name) = volume_name(item) else {
            let bytes = stack_data::inspect_path(&self.broker, node, location(item).host_path, true).await?.bytes;
            return Ok(Measured { item: wire::DataItem { bytes, ..item.clone() }, place: None, fingerprint: None });
        };
        let state = self.cluster.read();
        let epoch = state.owner_of(&name).map_or(Version(0), |(_, epoch)| epoch);
        let place = volume_transfer::source(&state, &name, node, epoch);
        let wire::VolumeContent { bytes, fingerprint, .. } = content(self, node, &place).await?;
        Ok(Measured { item: wire::DataItem { bytes, ..item.clone() }, place: Some(place), fingerprint })
    }

    /// Has the node accept a temporary copy of each item.
    async fn hold_copies(&self, node: &NodeId, items: &[wire::DataItem]) -> Result<Copies, Failure> {
        let id = rand::random::<u64>();
        let copy_name = |index: usize| VolumeName::of_backup(&format!("{id:016x}-{index}"));
        let items = Vec::from_iter(items.iter().enumerate().map(|(index, item)| (item.clone(), copy_name(index))));
        let names = Vec::from_iter(items.iter().map(|(_, copy)| copy.to_string()));
        let hold_request = survey::request(Request::HoldCopies(wire::VolumeNames { names }));
        let (mut hold, release) = self.broker.request_with_upload(node, hold_request).await?;
        // The first response confirms that the node will accept the copies.
        hold.next().await.transpose()?.ok_or_else(|| volume_transfer::unexpected(node))?;
        Ok(Copies { items, hold, release })
    }

    /// Has the node `to` keep temporary copies of the items, and connects the node `from` to it. No data is sent yet.
    async fn open_transfer(
        &self,
        state: &ClusterState,
        [from, to]: [&NodeId; 2],
        items: &[wire::DataItem],
        send_request: &wire::SendVolumes,
    ) -> Result<(Copies, Transfer), Failure> {
        let copies = self.hold_copies(to, items).await?;
        let receive = wire::ReceiveVolumes {
            copies: copies.items.iter().map(|(_, copy)| copy.to_string()).collect(),
            epoch: COPY_IDENTITY.epoch.0,
            bytes: items.iter().map(|item| item.bytes).sum(),
            is_snapshot: true,
            ..Default::default()
        };
        let mut transfer = Transfer::open(&self.broker, state, [from, to], send_request.clone(), receive).await?;
        transfer.await_connection().await?;
        Ok((copies, transfer))
    }

    async fn export(&self, node: &NodeId, place: wire::VolumePlace, replies: &Replies) -> Result<(), Failure> {
        let mut response = self.broker.request(node, survey::request(Request::Export(place))).await?;
        while let Some(data) = next_data(&mut response).await? {
            reply(replies, ResponsePart::Data(data)).await?;
        }
        reply(replies, ResponsePart::EndOfItem(true)).await
    }
}

fn group_by_node(items: &[wire::DataItem]) -> Result<BTreeMap<NodeId, Vec<wire::DataItem>>, Failure> {
    let mut by_node: BTreeMap<NodeId, Vec<wire::DataItem>> = BTreeMap::new();
    for item in items {
        let node = NodeId::new(location(item).node).map_err(|error| Failure::Permanent(error.to_string()))?;
        by_node.entry(node).or_default().push(item.clone());
    }
    Ok(by_node)
}

/// How requests to a node name a temporary copy.
fn copy_reference(copy: &VolumeName) -> wire::VolumePlace {
    wire::VolumePlace { name: copy.to_string(), spec: None, identity: Some(COPY_IDENTITY.into()) }
}

async fn next_data(export: &mut broker::Answer) -> Result<Option<Bytes>, Failure> {
    match export.next().await.transpose()? {
        Some(Part::Volume(wire::VolumeAnswer { answer: Some(Answer::Data(data)) })) => Ok(Some(data)),
        Some(_) => Err(volume_transfer::unexpected(export.node())),
        None => Ok(None),
    }
}

async fn reply(replies: &Replies, part: ResponsePart) -> Result<(), Failure> {
    let sent = replies.send(Ok(wire::BackupDataResponse { part: Some(part) })).await;
    sent.map_err(|_| Failure::Permanent("the caller has disconnected".to_owned()))
}

fn location(item: &wire::DataItem) -> wire::DataLocation {
    item.location.clone().unwrap_or_default()
}

/// `None` if the item is a host path.
fn volume_name(item: &wire::DataItem) -> Option<VolumeName> {
    VolumeName::new(location(item).volume).ok()
}

fn title(item: &wire::DataItem) -> String {
    let wire::DataLocation { volume, host_path, .. } = location(item);
    if volume.is_empty() { host_path } else { volume }
}

/// Whether the copy of `outer` contains the item. The resolved paths are compared too, because that copy has only the
/// link if the item is a symlink to a path outside it.
fn is_inside(item: &wire::DataItem, outer: &wire::DataItem) -> bool {
    let is_below =
        |inner: &str, outer: &str| !outer.is_empty() && inner != outer && Path::new(inner).starts_with(outer);
    let (Some(inner_location), Some(outer_location)) = (&item.location, &outer.location) else { return false };
    inner_location.node == outer_location.node
        && is_below(&inner_location.host_path, &outer_location.host_path)
        && is_below(&item.resolved_path, &outer.resolved_path)
}
