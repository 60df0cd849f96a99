//! Fills a stored directory once from a source that Git ignores. That may be a large database, so it is streamed as an
//! import instead of being packed into an image.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Write},
    path::Path,
};

use futures::{StreamExt, stream};
use nix::fcntl::OFlag;
use roster_archive::{Node, Root, Xattrs, write};
use roster_ctl_common::{error::Error, notice, text::clean, upload::CHUNK};
use roster_model::{
    report::StackPlan,
    spec::{Mode, StackSpec, sent_files::is_placeholder},
};
use roster_project_files::{
    layer::{Files, is_left_out},
    listing::join,
};
use roster_proto::wire::{self, import_volume_request::Part};
use roster_util::{chunks, task::blocking};
use tar::EntryType;
use tokio::sync::mpsc;
use tonic::Code;

use crate::{
    cluster::Cluster,
    consent::Consent,
    mounts::StoredMount,
    node_files::{NodeFiles, has_code, optional},
    update::Update,
};

/// Whether the ignored source is to be sent. If not, says why.
pub(crate) async fn is_wanted(
    update: &Update,
    stack: &StackSpec,
    cluster: &Cluster,
    nodes: &NodeFiles,
    consent: Consent,
) -> Result<bool, Error> {
    let mount = update.mount();
    let start = format!("{}: Git ignores the files in {}", stack.name, mount.shown(""));
    let services = update.mounts.iter().map(|mount| &stack.services[&mount.project.mount.service]);
    let is_global = services.into_iter().any(|spec| spec.mode == Mode::Global);
    let (service, target) = (&mount.project.mount.service, mount.project.mount.target.display());
    let mut remedy = format!("`rctl cp FILE {service}:{target}` adds one");
    if Files::find(mount.source(), &BTreeSet::new()).is_ok() {
        remedy = format!("With `:ro` on its mounts, every apply sends them; {remedy}");
    }
    if is_global || cluster.nodes.is_none() {
        notice::warn(&format!("{start}, so they are not sent. {remedy}"));
        return Ok(false);
    }
    match optional(nodes.stored(mount, "").is_as_sent()).await {
        Ok(true) if !update.keeps_earlier_files => {}
        Err(error) if has_code(&error, &[Code::NotFound]) => {}
        Ok(_) => {
            let volume = &mount.volume;
            notice::note(&format!(
                "{start}, and volume {volume} already has data there, so they are not sent. `rctl cp FILE \
                 {service}:{target}` adds one; to start again, save that data with `rctl volume export`, and remove \
                 the stack and that volume"
            ));
            return Ok(false);
        }
        Err(error) => {
            notice::warn(&format!("{start}, and its stored directory may have data, so they are not sent: {error}"));
            return Ok(false);
        }
    }
    let is_given = consent.is_given(&format!("{start}. Send them once, as the first content of {target}?"))?;
    if !is_given {
        notice::warn(&format!(
            "{start}, so {target} starts without them. `rctl apply --send-files` sends them once, until a container has \
             written there. {remedy}"
        ));
    }
    Ok(is_given)
}

/// A new directory is created on the node that the plan has chosen for its replicas.
pub(crate) async fn send(update: &Update, plan: &StackPlan, cluster: &Cluster, nodes: &NodeFiles) -> Result<(), Error> {
    let (mount, mut volumes) = (update.mount(), nodes.0.clone());
    let name = mount.volume.to_string();
    match nodes.stored(mount, "").is_as_sent().await {
        Ok(false) => {
            let source = mount.shown("");
            return Err(Error::Refused(format!("a container has just written to {source}, so nothing was applied")));
        }
        Err(error) if !has_code(&error, &[Code::NotFound]) => return Err(error.into()),
        _ => {}
    }
    anstream::eprintln!("{}", clean(&format!("Sending {} to volume {name}.", mount.shown(""))));
    if update.is_new {
        volumes
            .create(wire::CreateVolumeRequest { name: name.clone(), spec: Some(mount.volume_spec().into()) })
            .await?;
    }
    let service = &mount.project.mount.service;
    let mut slots = plan.services.iter().filter(|plan| plan.service.name == *service).flat_map(|plan| &plan.slots);
    let is_placed = cluster.volumes.get(&mount.volume).is_some_and(|nodes| !nodes.is_empty());
    let node = slots.find_map(|slot| slot.node.as_ref()).filter(|_| !is_placed).map(ToString::to_string);
    // Without `force`, the node refuses to overwrite what a container writes during the upload.
    let header = Part::Header(wire::ImportVolumeHeader { name, node, force: false, ..Default::default() });
    let (sender, mut receiver) = mpsc::channel(4);
    let parts = stream::iter([header]).chain(stream::poll_fn(move |context| receiver.poll_recv(context)));
    let import = volumes.import(parts.map(|part| wire::ImportVolumeRequest { part: Some(part) }));
    let stored = mount.clone();
    let written = blocking(move || write_archive(&stored, chunks::writer(sender, CHUNK, Part::Data)));
    match tokio::join!(written, import) {
        (Err(error), _) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Error::io(format!("cannot read {}, so nothing was applied", mount.source().display()), error))
        }
        (_, imported) => {
            imported?;
            if is_placed && !update.is_changed {
                notice::note(&format!(
                    "if {service} reads these files only when it starts, run `rctl restart {service}`"
                ));
            }
            Ok(())
        }
    }
}

/// After an error, the archive has no end marker, so that the node refuses it.
fn write_archive(mount: &StoredMount, mut to: impl Write) -> io::Result<()> {
    let mut top = Root::strict(File::open(mount.source())?).find(Path::new("."), false)?;
    top.path = join(Path::new("."), &mount.inner_path());
    append(&top, &mut to)?;
    write::trailer(&mut to)?;
    to.flush()
}

fn append(node: &Node, to: &mut impl Write) -> io::Result<()> {
    // The image provides the placeholders.
    let is_skipped = is_left_out(node.name()) || node.depth == 1 && is_placeholder(node.name());
    let Some(entry) = node.entry(Xattrs::None)?.filter(|_| !is_skipped) else { return Ok(()) };
    match entry.kind {
        EntryType::Regular => Ok(write::file(to, entry, &node.open(OFlag::empty())?, node.size(), None)?),
        EntryType::Symlink => write::header(to, &entry),
        EntryType::Directory => {
            write::header(to, &entry)?;
            node.children()?.try_for_each(|child| append(&child?, to))
        }
        _ => Ok(()),
    }
}
