//! Names every volume or directory with data that is mounted before a change, and not after it. An image's `VOLUME`
//! counts as a mount. Also decides whether an empty volume takes the place of that data.
//!
//! | term | meaning |
//! |---|---|
//! | *source* | a volume, or the host directory of a bind mount |
//! | *target* | the path in the container at which a source is mounted |
//! | `keeps_replica` | the replica still exists after the change: it is not scaled away or removed with its service |
//!
//! For example, `db` has its data in the volume `pgdata`, and an edit changes that name to `pg-data`. No service mounts
//! `pgdata` any more, so the plan warns that its data stays there, and says how to copy it. The target gets a volume
//! without data, so `replaces_data` is true as well, and `rctl apply` reports the edit as a risk. If the edit only
//! removes a mount whose target is no `VOLUME` of the image, the plan has just a warning.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    id::{NodeId, Slot, VolumeName},
    image::ImageName,
    report::{SlotAction, SlotPlan},
    spec::{
        Mount,
        sent_files::{SOURCE_LABEL, STORED_ENTRY},
    },
};

use super::data;
use crate::dry_runs::inspection::Inspection;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Volume(VolumeName),
    Directory(PathBuf),
}

impl Source {
    fn new(service: &Service, mount: &Mount, slot: &Slot) -> Option<Self> {
        match mount {
            Mount::Volume { name: Some(name), .. } => Some(Self::Volume(name.for_slot(slot))),
            Mount::Volume { name: None, target, .. } => Some(Self::anonymous(service, slot, target)),
            Mount::Bind { source, .. } => Some(Self::Directory(source.clone())),
            Mount::Tmpfs { .. } | Mount::Sent { .. } => None,
        }
    }

    fn anonymous(service: &Service, slot: &Slot, target: &Path) -> Self {
        Self::Volume(VolumeName::of_replica(&service.id, slot, target))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(name) => name.fmt(f),
            Self::Directory(path) => path.display().fmt(f),
        }
    }
}

/// A source that a replica can write to before the change.
struct WritableSource<'a> {
    source: Source,
    /// `None`: a `VOLUME` of an image that was not inspected.
    target: Option<&'a Path>,
    /// The source exists only if the image has a `VOLUME` at `target`.
    is_uncertain: bool,
}

/// Data that a replica no longer has after the change.
struct UnmountedData {
    warning: String,
    /// The replica gets an empty volume instead.
    is_replaced: bool,
}

/// What a change does to one service.
pub(super) struct ServiceChange<'a> {
    before: &'a ClusterState,
    /// The state after the command, before any planning.
    applied: &'a ClusterState,
    inspection: &'a Inspection,
    old: &'a Service,
    /// `None`: the service is removed.
    new: Option<&'a Service>,
}

impl<'a> ServiceChange<'a> {
    pub(super) fn new(
        before: &'a ClusterState,
        applied: &'a ClusterState,
        inspection: &'a Inspection,
        old: &'a Service,
    ) -> Self {
        let new = applied.services.get(&old.id).filter(|service| !service.removing).map(Arc::as_ref);
        Self { before, applied, inspection, old, new }
    }

    /// The paths of the `VOLUME`s of the service's image. `None` if the image was not inspected.
    fn image_volumes(&self, service: &Service) -> Option<&'a Vec<PathBuf>> {
        self.inspection.image_volumes.get(&service.spec.task.image)
    }

    pub(super) fn warnings(&self, slots: &[SlotPlan]) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.find_unmounted_data(slots).into_iter().map(|data| data.warning));
        warnings.extend(self.moved_volume_warning());
        warnings
    }

    /// Whether a replica would find an empty volume where it has its data now.
    pub(super) fn replaces_data(&self, slots: &[SlotPlan]) -> bool {
        self.find_unmounted_data(slots).iter().any(|data| data.is_replaced)
            || (self.has_edited_tag() && self.moved_volume_warning().is_some() && data::has_data(self.before, self.old))
    }

    /// One entry for each source with data that the change unmounts or replaces, and for each place that has such data.
    fn find_unmounted_data(&self, slots: &[SlotPlan]) -> Vec<UnmountedData> {
        // A scheduled job, or a service that is scaled to 0, has no slots in the plan.
        let first_slot = [SlotPlan { slot: Slot::Replica(1), action: SlotAction::Keep, node: None, cause: None }];
        let plans: &[SlotPlan] = if slots.is_empty() { &first_slot } else { slots };
        let mut reported = BTreeSet::new();
        let mut unmounted = Vec::new();
        for plan in plans {
            // A stopped service still has its volumes.
            let keeps_replica = self.new.is_some_and(|new| new.stopped || plan.action != SlotAction::Stop);
            if keeps_replica && self.new.is_some_and(|new| self.has_same_mounts(new)) {
                continue;
            }
            for writable in self.writable_sources(&plan.slot) {
                let is_replaced = self.gets_empty_volume(&writable, &plan.slot, keeps_replica);
                let is_unmounted = is_replaced || !self.is_still_mounted(&writable, &plan.slot, keeps_replica);
                if is_unmounted
                    && let Some(location) = self.location(&writable.source, &plan.slot)
                    && reported.insert((writable.source.clone(), location))
                {
                    let warning = self.warning(&writable, location, plan, keeps_replica);
                    unmounted.push(UnmountedData { warning, is_replaced });
                }
            }
        }
        unmounted
    }

    /// Whether the replica would use an empty volume instead of the source.
    fn gets_empty_volume(&self, writable: &WritableSource<'_>, slot: &Slot, keeps_replica: bool) -> bool {
        let Some(target) = writable.target.filter(|_| !writable.is_uncertain) else { return false };
        // `x-pin: false` marks the data as disposable.
        let is_disposable = match &writable.source {
            Source::Volume(_) => self.old.spec.volume_pins.get(target) == Some(&false),
            Source::Directory(path) => self.old.spec.pins.get(path) == Some(&false),
        };
        if is_disposable {
            return false;
        }
        // Only another volume that has no data counts as empty. A bind mount never does.
        match self.next_source(target, slot, keeps_replica).filter(|next| *next != writable.source) {
            Some(Source::Volume(name)) if name.is_of_replica() => {
                let volume = self.before.anonymous_volume(&name);
                !volume.is_some_and(|volume| volume.node.is_some_and(|node| volume.has_data_on(node)))
            }
            Some(Source::Volume(name)) if self.is_sent_copy(&name, &writable.source) => false,
            Some(next @ Source::Volume(_)) => self.location(&next, slot).is_none(),
            Some(Source::Directory(_)) | None => false,
        }
    }

    /// The source that the replica gets at `target`: that of a mount there, or else the anonymous volume for a `VOLUME`
    /// of the new image.
    fn next_source(&self, target: &Path, slot: &Slot, keeps_replica: bool) -> Option<Source> {
        if let Some((service, mount)) = self.replacement(target, keeps_replica) {
            // An unrelated new service may use the same path as a removed one.
            let is_unrelated = self.new.is_none() && !service.spec.task.has_same_repository(&self.old.spec.task);
            return if is_unrelated { None } else { Source::new(service, mount, slot) };
        }
        let new = self.new.filter(|_| keeps_replica)?;
        let path = self.image_volume_instead_of(target, new)?;
        Some(Source::anonymous(new, slot, path))
    }

    /// Whether the volume stores the project directory that was a bind mount so far, as after `--send-files`.
    fn is_sent_copy(&self, volume: &VolumeName, source: &Source) -> bool {
        let stored = self.applied.volumes.get(volume).and_then(|volume| volume.spec.project_source());
        let (Some(stored), Source::Directory(directory)) = (stored, source) else { return false };
        let names = Path::new(stored).components().filter(|part| matches!(part, Component::Normal(_)));
        directory.ends_with(PathBuf::from_iter(names))
    }

    /// The new image's `VOLUME` at `target`, or else the one that another version of the image has in its place.
    fn image_volume_instead_of(&self, target: &Path, new: &Service) -> Option<&'a PathBuf> {
        let new_paths = self.image_volumes(new)?;
        if let Some(same_path) = new_paths.iter().find(|path| *path == target) {
            return Some(same_path);
        }
        let old_paths = self.image_volumes(self.old).filter(|paths| paths.iter().any(|path| path == target))?;
        new_paths
            .iter()
            .find(|path| self.has_edited_tag() && !old_paths.contains(path) && mount_at(new, path).is_none())
    }

    /// Whether the file names another tag of the same image. A tag that has moved in its registry is no such edit.
    fn has_edited_tag(&self) -> bool {
        let tag = |service: &'a Service| ImageName::split(&service.spec.task.image).tag.unwrap_or("latest");
        self.new.is_some_and(|new| self.old.spec.task.has_same_repository(&new.spec.task) && tag(new) != tag(self.old))
    }

    fn has_same_mounts(&self, new: &Service) -> bool {
        new.spec.task.mounts == self.old.spec.task.mounts && self.image_volumes(new) == self.image_volumes(self.old)
    }

    /// Warns if the data stays mounted where only the old image has a `VOLUME`, and the new one has another.
    fn moved_volume_warning(&self) -> Option<String> {
        let new = self.new?;
        let (old_paths, new_paths) = (self.image_volumes(self.old)?, self.image_volumes(new)?);
        let is_mounted = |path: &Path| mount_at(new, path).is_some_and(|mount| is_writable(new, mount));
        let from = old_paths.iter().find(|path| !new_paths.contains(path) && is_mounted(path))?;
        let to = new_paths.iter().find(|path| !old_paths.contains(path) && mount_at(new, path).is_none())?;
        Some(format!(
            "the new image has a VOLUME at {} instead of {}, so it may not use the data that is mounted there; read its \
             upgrade notes",
            to.display(),
            from.display()
        ))
    }

    /// The sources that the replica can write to before the change: its writable mounts, and the anonymous volumes for
    /// its image's `VOLUME`s.
    fn writable_sources(&self, slot: &Slot) -> Vec<WritableSource<'a>> {
        let old = self.old;
        let mut sources = Vec::new();
        for mount in old.spec.task.mounts.iter().filter(|mount| is_writable(old, mount)) {
            if let Some(source) = Source::new(old, mount, slot) {
                sources.push(WritableSource { source, target: Some(mount.target()), is_uncertain: false });
            }
        }
        if !old.has_image_volumes {
            return sources;
        }
        if let Some(paths) = self.image_volumes(old) {
            for path in paths.iter().filter(|path| mount_at(old, path).is_none()) {
                let source = Source::anonymous(old, slot, path);
                sources.push(WritableSource { source, target: Some(path), is_uncertain: false });
            }
        } else {
            self.add_volumes_of_uninspected_image(slot, &mut sources);
        }
        sources
    }

    fn add_volumes_of_uninspected_image(&self, slot: &Slot, sources: &mut Vec<WritableSource<'a>>) {
        let old = self.old;
        // The old image was not inspected, so the paths of its `VOLUME`s are unknown. The state knows anonymous volumes
        // only by names that are derived from those paths. Deriving such a name from the target of each new mount shows
        // which volumes the new mounts would hide.
        let mut hidden = BTreeMap::new();
        for target in self.new.iter().flat_map(|new| &new.spec.task.mounts).map(Mount::target) {
            if mount_at(old, target).is_none() {
                hidden.insert(VolumeName::of_replica(&old.id, slot, target), target);
            }
        }
        let mut recorded = self.before.anonymous_volumes(old, slot);
        recorded.retain(|volume| volume.service.id == old.id);
        for volume in &recorded {
            let source = Source::Volume(volume.name.clone());
            if sources.iter().all(|other| other.source != source) {
                sources.push(WritableSource { source, target: hidden.get(volume.name).copied(), is_uncertain: false });
            }
        }
        // The state has no records for the anonymous volumes of global replicas, or of agents before 0.4.0. Any new
        // mount may then hide one.
        if recorded.is_empty() {
            for (name, target) in hidden {
                sources.push(WritableSource { source: Source::Volume(name), target: Some(target), is_uncertain: true });
            }
        }
    }

    /// Whether the service keeps the source, or another one of the stack can write to it.
    fn is_still_mounted(&self, writable: &WritableSource<'_>, slot: &Slot, keeps_replica: bool) -> bool {
        self.is_kept_by_service(writable, slot, keeps_replica)
            || self.other_services().any(|other| can_write_to(other, slot, &writable.source))
    }

    fn is_kept_by_service(&self, writable: &WritableSource<'_>, slot: &Slot, keeps_replica: bool) -> bool {
        let Some(new) = self.new else { return false };
        // A replica that is scaled away leaves its own volumes unmounted, but not those that all replicas share.
        // Slot 0, which no replica has, matches only the shared ones.
        let slot = if keeps_replica { slot } else { &Slot::Replica(0) };
        if new.spec.task.mounts.iter().any(|mount| Source::new(new, mount, slot).as_ref() == Some(&writable.source)) {
            return true;
        }
        // An anonymous volume also stays mounted if the new image has its `VOLUME`, and no mount hides that.
        let is_anonymous = matches!(&writable.source, Source::Volume(name) if name.is_of_replica());
        let is_hidden = writable.target.is_some_and(|target| mount_at(new, target).is_some());
        let is_source = |path: &PathBuf| Source::anonymous(new, slot, path) == writable.source;
        let is_declared = self.image_volumes(new).map_or(new.has_image_volumes, |paths| paths.iter().any(is_source));
        keeps_replica && is_anonymous && is_declared && !is_hidden
    }

    fn other_services(&self) -> impl Iterator<Item = &'a Service> {
        let services = self.applied.stack_services(&self.old.id).map(Arc::as_ref);
        services.filter(|other| other.id != self.old.id && other.is_applied() && !other.removing)
    }

    /// Where the source's data is. `None` if it has none.
    fn location<'s>(&self, source: &Source, slot: &'s Slot) -> Option<Location<'s>>
    where
        'a: 's,
    {
        let Source::Volume(name) = source else {
            return Some(self.before.last_node(self.old, slot).map_or(Location::Unknown, Location::Node));
        };
        if name.is_of_replica() {
            let node = match slot {
                Slot::Node(node) => node,
                Slot::Replica(_) => self.before.last_node(self.old, slot)?,
            };
            let has_data = self.before.anonymous_volume(name).is_none_or(|volume| volume.has_data_on(node));
            return has_data.then_some(Location::Node(node));
        }
        let volume = self.applied.volumes.get(name).or_else(|| self.before.volumes.get(name))?;
        match slot {
            _ if !volume.spec.is_local() => Some(Location::FileServer),
            Slot::Node(node) => volume.per_node.get(node).map(Location::Node),
            Slot::Replica(_) if volume.has_data() && !volume.is_as_sent => {
                volume.nodes.keys().next().map(Location::Node)
            }
            Slot::Replica(_) => None,
        }
    }

    /// The mount that takes the place of the source, in the service or in a new one that replaces it.
    fn replacement(&self, target: &Path, keeps_replica: bool) -> Option<(&'a Service, &'a Mount)> {
        if let Some(new) = self.new {
            return mount_at(new, target).filter(|_| keeps_replica).map(|mount| (new, mount));
        }
        let mut created = self.other_services().filter(|other| !self.before.services.contains_key(&other.id));
        created.find_map(|other| Some((other, mount_at(other, target)?)))
    }

    fn warning(
        &self,
        writable: &WritableSource<'_>,
        location: Location<'_>,
        plan: &SlotPlan,
        keeps_replica: bool,
    ) -> String {
        let (source, slot) = (&writable.source, &plan.slot);
        let condition = if writable.is_uncertain { "if the image has a VOLUME there, " } else { "" };
        let data_note = format!("{condition}its data stays in {source}{location}");
        let Some(target) = writable.target else {
            return format!("an anonymous volume is no longer mounted; {data_note}");
        };
        let path = target.display();
        let Some((service, mount)) = self.replacement(target, keeps_replica) else {
            return format!("{path} is no longer mounted; {data_note}");
        };
        let next = match (Source::new(service, mount, slot), mount) {
            (Some(Source::Volume(next)), _) => next,
            (Some(directory), _) => return format!("{path} gets {directory}; {data_note}"),
            (None, Mount::Tmpfs { .. }) => return format!("{path} gets a tmpfs; {data_note}"),
            (None, _) => return format!("{path} gets sent files; {data_note}"),
        };
        match self.location(&Source::Volume(next.clone()), slot).filter(|_| !next.is_of_replica()) {
            Some(Location::FileServer) => return format!("{path} gets the volume {next}; {data_note}"),
            Some(_) => return format!("{path} gets the existing volume {next}; {data_note}"),
            None => {}
        }
        let mut warning = format!("{path} gets the new volume {next}; {data_note}");
        if let Location::Node(from) = location
            && !next.is_of_replica()
            && mount_at(self.old, target).is_none_or(is_whole_source)
            && is_whole_source(mount)
        {
            let to = plan.node.as_ref().unwrap_or(from);
            let commands = self.copy_commands(source, &next, from, to);
            warning += &format!(". To copy it: `rctl stop {}`, {commands}, then apply", self.old.id);
        }
        warning
    }

    fn copy_commands(&self, source: &Source, next: &VolumeName, from: &NodeId, to: &NodeId) -> String {
        let export = match source {
            Source::Volume(name) => format!("rctl volume export --node {from} {name}"),
            Source::Directory(path) => format!("ssh {from} \"sudo tar -cC '{}' .\"", path.display()),
        };
        let copy = format!("`{export} | rctl volume import --replace --node {to} {next} -`");
        // The label tells the import where containers will look for the files.
        match self.applied.volumes.get(next).and_then(|volume| volume.spec.project_source()) {
            Some(path) => format!("`rctl volume create --label '{SOURCE_LABEL}={path}' {next}`, {copy}"),
            None => copy,
        }
    }
}

/// Whether the container sees all the files that an export or an import of the mount's source has.
fn is_whole_source(mount: &Mount) -> bool {
    !matches!(mount, Mount::Volume { subpath: Some(subpath), .. } if subpath != Path::new(STORED_ENTRY))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Location<'a> {
    Node(&'a NodeId),
    FileServer,
    Unknown,
}

impl fmt::Display for Location<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, " on {node}"),
            Self::FileServer => f.write_str(", on that volume's file server"),
            Self::Unknown => Ok(()),
        }
    }
}

fn is_writable(service: &Service, mount: &Mount) -> bool {
    match mount {
        Mount::Volume { read_only, .. } => !read_only,
        Mount::Bind { source, .. } => service.spec.task.writes_to(source),
        Mount::Tmpfs { .. } | Mount::Sent { .. } => false,
    }
}

fn can_write_to(service: &Service, slot: &Slot, source: &Source) -> bool {
    let mut mounts = service.spec.task.mounts.iter().filter(|mount| is_writable(service, mount));
    mounts.any(|mount| Source::new(service, mount, slot).as_ref() == Some(source))
}

fn mount_at<'a>(service: &'a Service, target: &Path) -> Option<&'a Mount> {
    service.spec.task.mounts.iter().find(|mount| mount.target() == target)
}
