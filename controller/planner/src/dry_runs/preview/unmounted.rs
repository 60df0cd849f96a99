//! Names every volume or directory with data that is mounted before a change, and not after it. An image's `VOLUME`
//! counts as a mount. Also decides whether an empty volume takes the place of that data.
//!
//! | term | meaning |
//! |---|---|
//! | *source* | a volume, or the host directory of a bind mount |
//! | *target* | the path in the container at which a source is mounted |
//! | `stays` | the replica still exists after the change: its service is not removed, and it is not scaled away |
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
            Mount::Volume { name: None, target, .. } => {
                Some(Self::Volume(VolumeName::of_replica(&service.id, slot, target)))
            }
            Mount::Bind { source, .. } => Some(Self::Directory(source.clone())),
            Mount::Tmpfs { .. } | Mount::Sent { .. } => None,
        }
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
struct Written<'a> {
    source: Source,
    /// `None`: a `VOLUME` of an image that was not inspected.
    target: Option<&'a Path>,
    /// The source exists only if the image has a `VOLUME` at `target`.
    is_uncertain: bool,
}

/// Data that a replica no longer has after the change.
struct LeftData {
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
        let mut warnings = Vec::from_iter(self.left_data(slots).into_iter().map(|left| left.warning));
        warnings.extend(self.moved_image_volume());
        warnings
    }

    /// Whether a replica would find an empty volume where it has its data now.
    pub(super) fn replaces_data(&self, slots: &[SlotPlan]) -> bool {
        self.left_data(slots).iter().any(|left| left.is_replaced)
            || self.has_edited_tag() && self.moved_image_volume().is_some() && data::has_data(self.before, self.old)
    }

    /// One entry for each source with data that the change unmounts or replaces, and for each place that has such data.
    fn left_data(&self, slots: &[SlotPlan]) -> Vec<LeftData> {
        // A scheduled job, or a service that is scaled to 0, has no slots in the plan.
        let first = [SlotPlan { slot: Slot::Replica(1), action: SlotAction::Keep, node: None, cause: None }];
        let (mut reported, mut left) = (BTreeSet::new(), Vec::new());
        for plan in if slots.is_empty() { &first } else { slots } {
            // A stopped service still has its volumes.
            let stays = self.new.is_some_and(|new| new.stopped || plan.action != SlotAction::Stop);
            if stays && self.new.is_some_and(|new| self.has_same_mounts(new)) {
                continue;
            }
            for written in self.written(&plan.slot) {
                let is_replaced = self.gets_empty_volume(&written, &plan.slot, stays);
                if (is_replaced || !self.is_still_mounted(&written, &plan.slot, stays))
                    && let Some(location) = self.location(&written.source, &plan.slot)
                    && reported.insert((written.source.clone(), location))
                {
                    left.push(LeftData { warning: self.warning(&written, location, plan, stays), is_replaced });
                }
            }
        }
        left
    }

    /// Whether the replica would use an empty volume instead of the source.
    fn gets_empty_volume(&self, written: &Written<'_>, slot: &Slot, stays: bool) -> bool {
        let Some(target) = written.target.filter(|_| !written.is_uncertain) else { return false };
        let is_disposable = match &written.source {
            Source::Volume(_) => self.old.spec.volume_pins.get(target) == Some(&false),
            Source::Directory(path) => self.old.spec.pins.get(path) == Some(&false),
        };
        // The source that the replica gets instead: that of a mount at the same target, or else the anonymous volume
        // for a `VOLUME` of the new image. `None` if there is none, or if `x-pin: false` marks the data as disposable.
        let next = match (self.replacement(target, stays), self.new.filter(|_| stays)) {
            _ if is_disposable => None,
            // An unrelated new service may use the same path as a removed one.
            (Some((service, _)), _)
                if self.new.is_none() && !service.spec.task.has_same_repository(&self.old.spec.task) =>
            {
                None
            }
            (Some((service, mount)), _) => Source::new(service, mount, slot),
            (None, Some(new)) => self
                .image_volume_instead_of(target, new)
                .map(|path| Source::Volume(VolumeName::of_replica(&new.id, slot, path))),
            (None, None) => None,
        };
        // Only another volume that has no data counts as empty. A bind mount never does.
        match next.filter(|next| *next != written.source) {
            Some(Source::Volume(name)) if name.is_of_replica() => {
                let volume = self.before.anonymous_volume(&name);
                !volume.is_some_and(|volume| volume.node.is_some_and(|node| volume.has_data_on(node)))
            }
            Some(Source::Volume(name)) if self.is_sent_copy(&name, &written.source) => false,
            Some(next @ Source::Volume(_)) => self.location(&next, slot).is_none(),
            Some(Source::Directory(_)) | None => false,
        }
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
        let after = self.image_volumes(new)?;
        after.iter().find(|path| *path == target).or_else(|| {
            let before = self.image_volumes(self.old).filter(|before| before.iter().any(|path| path == target))?;
            after.iter().find(|path| self.has_edited_tag() && !before.contains(path) && mount_at(new, path).is_none())
        })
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
    fn moved_image_volume(&self) -> Option<String> {
        let new = self.new?;
        let (before, after) = (self.image_volumes(self.old)?, self.image_volumes(new)?);
        let is_mounted = |path: &Path| mount_at(new, path).is_some_and(|mount| is_writable(new, mount));
        let from = before.iter().find(|path| !after.contains(path) && is_mounted(path))?;
        let to = after.iter().find(|path| !before.contains(path) && mount_at(new, path).is_none())?;
        Some(format!(
            "the new image has a VOLUME at {} instead of {}, so it may not use the data that is mounted there; read its \
             upgrade notes",
            to.display(),
            from.display()
        ))
    }

    /// The sources that the replica can write to before the change: its writable mounts, and the anonymous volumes for
    /// its image's `VOLUME`s.
    fn written(&self, slot: &Slot) -> Vec<Written<'a>> {
        let (old, mut written) = (self.old, Vec::new());
        for mount in old.spec.task.mounts.iter().filter(|mount| is_writable(old, mount)) {
            if let Some(source) = Source::new(old, mount, slot) {
                written.push(Written { source, target: Some(mount.target()), is_uncertain: false });
            }
        }
        if !old.has_image_volumes {
            return written;
        }
        if let Some(paths) = self.image_volumes(old) {
            for path in paths.iter().filter(|path| mount_at(old, path).is_none()) {
                let source = Source::Volume(VolumeName::of_replica(&old.id, slot, path));
                written.push(Written { source, target: Some(path), is_uncertain: false });
            }
            return written;
        }
        // The old image was not inspected, so the paths of its `VOLUME`s are unknown. The state knows anonymous volumes
        // only by names that are derived from those paths. Deriving such a name from the target of each new mount shows
        // which volumes the new mounts would hide.
        let mut covered = BTreeMap::new();
        for target in self.new.iter().flat_map(|new| &new.spec.task.mounts).map(Mount::target) {
            if mount_at(old, target).is_none() {
                covered.insert(VolumeName::of_replica(&old.id, slot, target), target);
            }
        }
        let mut recorded = self.before.anonymous_volumes(old, slot);
        recorded.retain(|volume| volume.service.id == old.id);
        for volume in &recorded {
            let source = Source::Volume(volume.name.clone());
            if written.iter().all(|other| other.source != source) {
                written.push(Written { source, target: covered.get(volume.name).copied(), is_uncertain: false });
            }
        }
        // The state has no records for the anonymous volumes of global replicas, or of agents before 0.4.0. Any new
        // mount may then hide one.
        for (name, target) in covered.into_iter().filter(|_| recorded.is_empty()) {
            written.push(Written { source: Source::Volume(name), target: Some(target), is_uncertain: true });
        }
        written
    }

    /// Whether the service keeps the source, or another one of the stack can write to it.
    fn is_still_mounted(&self, written: &Written<'_>, slot: &Slot, stays: bool) -> bool {
        if let Some(new) = self.new {
            // A replica that is scaled away leaves its own volumes unmounted, but not those that all replicas share.
            // Slot 0, which no replica has, matches only the shared ones.
            let slot = if stays { slot } else { &Slot::Replica(0) };
            if new.spec.task.mounts.iter().any(|mount| Source::new(new, mount, slot).as_ref() == Some(&written.source))
            {
                return true;
            }
            let is_anonymous = matches!(&written.source, Source::Volume(name) if name.is_of_replica());
            let is_covered = written.target.is_some_and(|target| mount_at(new, target).is_some());
            let is_source =
                |path: &PathBuf| Source::Volume(VolumeName::of_replica(&new.id, slot, path)) == written.source;
            let is_declared =
                self.image_volumes(new).map_or(new.has_image_volumes, |paths| paths.iter().any(is_source));
            // An anonymous volume also stays mounted if the new image has its `VOLUME`, and no mount hides that.
            if stays && is_anonymous && is_declared && !is_covered {
                return true;
            }
        }
        self.other_services().any(|other| can_write_to(other, slot, &written.source))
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
    fn replacement(&self, target: &Path, stays: bool) -> Option<(&'a Service, &'a Mount)> {
        if let Some(new) = self.new {
            return mount_at(new, target).filter(|_| stays).map(|mount| (new, mount));
        }
        let mut created = self.other_services().filter(|other| !self.before.services.contains_key(&other.id));
        created.find_map(|other| Some((other, mount_at(other, target)?)))
    }

    fn warning(&self, written: &Written<'_>, location: Location<'_>, plan: &SlotPlan, stays: bool) -> String {
        let (source, slot) = (&written.source, &plan.slot);
        let condition = if written.is_uncertain { "if the image has a VOLUME there, " } else { "" };
        let data = format!("{condition}its data stays in {source}{location}");
        let Some(target) = written.target else { return format!("an anonymous volume is no longer mounted; {data}") };
        let path = target.display();
        let Some((service, mount)) = self.replacement(target, stays) else {
            return format!("{path} is no longer mounted; {data}");
        };
        let next = match (Source::new(service, mount, slot), mount) {
            (Some(Source::Volume(next)), _) => next,
            (Some(directory), _) => return format!("{path} gets {directory}; {data}"),
            (None, Mount::Tmpfs { .. }) => return format!("{path} gets a tmpfs; {data}"),
            (None, _) => return format!("{path} gets sent files; {data}"),
        };
        match self.location(&Source::Volume(next.clone()), slot).filter(|_| !next.is_of_replica()) {
            Some(Location::FileServer) => return format!("{path} gets the volume {next}; {data}"),
            Some(_) => return format!("{path} gets the existing volume {next}; {data}"),
            None => {}
        }
        let mut warning = format!("{path} gets the new volume {next}; {data}");
        if let Location::Node(from) = location
            && !next.is_of_replica()
            && mount_at(self.old, target).is_none_or(is_whole)
            && is_whole(mount)
        {
            let commands = self.copy_commands(source, &next, [from, plan.node.as_ref().unwrap_or(from)]);
            warning += &format!(". To copy it: `rctl stop {}`, {commands}, then apply", self.old.id);
        }
        warning
    }

    fn copy_commands(&self, source: &Source, next: &VolumeName, [from, to]: [&NodeId; 2]) -> String {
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
fn is_whole(mount: &Mount) -> bool {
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
