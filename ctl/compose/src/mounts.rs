//! `volumes` of a service (short and long form) and `tmpfs`.
//!
//! Host paths are made absolute here, because the node that mounts them does not know the project directory. Only the
//! node can check that they exist; this module just warns about a file that appears to be missing.

use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
};

use path_clean::clean;
use roster_model::spec::{Mount, Propagation, TmpfsOptions, docker_api, is_socket_name, sent_files};

use super::{
    context::{Context, Fields},
    deploy,
    keys::{BIND, TMPFS, VOLUME, VOLUME_OPTIONS},
    problem::{Span, quoted},
    send,
    typos::nearest,
    units, volumes,
    yaml::{Node, Value},
};

/// A smaller tmpfs could not hold even one page.
const MIN_TMPFS: u64 = 4096;

const PROPAGATIONS: [(&str, Propagation); 6] = [
    ("rprivate", Propagation::Rprivate),
    ("private", Propagation::Private),
    ("rshared", Propagation::Rshared),
    ("shared", Propagation::Shared),
    ("rslave", Propagation::Rslave),
    ("slave", Propagation::Slave),
];

const TMPFS_OPTIONS: [&str; 11] =
    ["size", "mode", "uid", "gid", "nr_inodes", "ro", "rw", "exec", "noexec", "suid", "nosuid"];

/// Whether a replica is pinned to the node that has the data of a bind mount or an anonymous volume.
const PIN: &str = "x-pin";

/// `x-pin` of bind mounts, and of volumes.
#[derive(Default)]
pub(super) struct Pins {
    pub(super) by_source: BTreeMap<PathBuf, bool>,
    pub(super) by_target: BTreeMap<PathBuf, bool>,
}

/// Returns the mounts, their `x-pin` values, and the bind mounts whose files could be sent.
pub(super) fn read(context: &mut Context<'_>, fields: &Fields<'_>) -> (Vec<Mount>, Pins, Vec<send::Bind>) {
    let (mut mounts, mut pins, mut binds) = (Vec::new(), Pins::default(), BTreeMap::new());
    if let Some(node) = fields.get("volumes") {
        for (index, item) in context.list(node, "volumes").unwrap_or_default().iter().enumerate() {
            let mount = match &item.value {
                Value::Mapping(_) => long(context, item),
                _ => context.item(item, "volumes").and_then(|text| short(context, text, item.span)),
            };
            let Some(mount) = mount else { continue };
            let pin = read_pin(context, item, &mount, &mut pins);
            // The last mount at a target wins.
            binds.insert(mount.target().to_owned(), send::read(context, item, index, &mount, pin.is_some()));
            mounts.push((mount, item.span));
        }
    }
    if let Some(node) = fields.get("tmpfs") {
        let items = match &node.value {
            Value::Sequence(items) => items.as_slice(),
            _ => std::slice::from_ref(node),
        };
        for item in items {
            let mount = context.text_or_list(item, "tmpfs").and_then(|text| tmpfs(context, text, item.span));
            let Some(mount) = mount else { continue };
            binds.remove(mount.target());
            mounts.push((mount, item.span));
        }
    }
    (unique(context, mounts), pins, binds.into_values().flatten().collect())
}

fn read_pin(context: &mut Context<'_>, item: &Node, mount: &Mount, pins: &mut Pins) -> Option<bool> {
    let entry = item.entry(PIN)?;
    let (pins, path) = match mount {
        Mount::Bind { source, .. } => (&mut pins.by_source, source),
        Mount::Volume { target, .. } => (&mut pins.by_target, target),
        Mount::Tmpfs { .. } | Mount::Sent { .. } => {
            context.error(entry.key_span, format!("`{PIN}` is only for bind mounts and volumes")).help("remove it");
            return None;
        }
    };
    let pin = context.boolean(&entry.value, PIN)?;
    pins.insert(path.clone(), pin);
    Some(pin)
}

/// Deduplicates mounts by target. As in Compose, the last one wins. It takes the first one's position, because order
/// matters for nested mounts.
fn unique(context: &mut Context<'_>, mounts: Vec<(Mount, Span)>) -> Vec<Mount> {
    let mut kept: Vec<(Mount, Span)> = Vec::with_capacity(mounts.len());
    let mut places: HashMap<PathBuf, usize> = HashMap::new();
    for (mount, span) in mounts {
        let target = mount.target().to_owned();
        let Some(at) = places.get(&target).copied() else {
            places.insert(target, kept.len());
            kept.push((mount, span));
            continue;
        };
        let first = context.source.location(kept[at].1.start);
        context
            .warning(span, format!("two mounts at {}: the last one wins", target.display()))
            .related("the first is at", first)
            .help("remove one of the two, or mount it elsewhere");
        kept[at] = (mount, span);
    }
    kept.into_iter().map(|(mount, _)| mount).collect()
}

fn target(context: &mut Context<'_>, text: &str, span: Span) -> Option<PathBuf> {
    if !text.starts_with('/') {
        context
            .error(span, format!("the path in the container must be absolute, {} is not", quoted(text)))
            .help("begin it with `/`");
        return None;
    }
    let path = clean(text);
    if path == Path::new("/") || path.starts_with("/proc") {
        let message = format!("nothing can be mounted at {} in a container", path.display());
        context.error(span, message).help("mount it at a path of its own, like /data");
        return None;
    }
    Some(path)
}

/// `SOURCE:TARGET[:OPTION,...]`.
fn short(context: &mut Context<'_>, text: &str, span: Span) -> Option<Mount> {
    let parts: Vec<&str> = text.split(':').collect();
    // `c:/data` on its own is the volume `c` mounted at /data, not a Windows path.
    let has_drive = text.contains('\\') || parts.get(2).is_some_and(|third| third.starts_with('/'));
    if units::is_windows_path(text) && has_drive {
        context.host_path(span, text)?;
    }
    let (source, to, options) = match parts.as_slice() {
        [source, to] => (*source, *to, ""),
        [source, to, options] => (*source, *to, *options),
        [path] if path.starts_with('/') => {
            let target = target(context, path, span)?;
            return Some(Mount::volume(None, target));
        }
        [name] if !name.is_empty() => {
            let message = format!("the volume {} has no path in the container", quoted(name));
            context.error(span, message).help("write SOURCE:TARGET, like `./data:/data`");
            return None;
        }
        _ => {
            let message = format!("{} is not a volume", quoted(text));
            context.error(span, message).help("write SOURCE:TARGET or SOURCE:TARGET:ro, like `./data:/data:ro`");
            return None;
        }
    };
    let to = target(context, to, span);
    let is_named = source.starts_with(|first: char| !matches!(first, '.' | '/' | '~'));
    let (mut read_only, mut propagation, mut good, mut no_copy) = (false, Propagation::default(), true, false);
    for option in options.split(',').filter(|_| parts.len() == 3) {
        if let Some((_, value)) = PROPAGATIONS.iter().find(|(name, _)| *name == option) {
            propagation = *value;
            continue;
        }
        match option {
            "ro" | "rw" => read_only = option == "ro",
            // Caching hints for Docker Desktop, which have no effect on Linux.
            "cached" | "delegated" | "consistent" => {}
            // SELinux relabeling, which Roster's containers do not need.
            "z" | "Z" => {}
            // Without the comma, Docker Compose ignores both options.
            "roz" | "roZ" | "rwz" | "rwZ" => {
                let message = format!("{} is not an option of a volume: the volume is writable", quoted(option));
                context.warning(span, message).help(format!("write `{},{}`", &option[..2], &option[2..]));
            }
            "nocopy" if is_named => no_copy = true,
            "nocopy" => {
                context.error(span, "`nocopy` has no meaning for a bind mount").help("remove it");
                good = false;
            }
            other => {
                let names = PROPAGATIONS.iter().map(|(name, _)| *name).chain(["ro", "rw"]);
                let help = match nearest(other, names) {
                    Some(near) => format!("did you mean `{near}`?"),
                    None => "write ro, rw, or a propagation like rslave".to_owned(),
                };
                context.error(span, format!("{} is not an option of a volume", quoted(other))).help(help);
                good = false;
            }
        }
    }
    if is_named {
        if propagation != Propagation::default() {
            let message = format!("{} has no meaning for a named volume", quoted(options));
            context.error(span, message).help("propagation applies only to bind mounts: remove it");
            good = false;
        }
        let name = volumes::key(context, span, source)?;
        let mount = Mount::Volume {
            name: Some(name),
            target: to?,
            read_only,
            no_copy,
            subpath: None,
            labels: Default::default(),
        };
        return good.then_some(mount);
    }
    let source = bind_source(context, source, span)?;
    let to = to?;
    if good {
        warn_of_missing_file(context, &source, &to, span);
    }
    good.then_some(Mount::Bind { source, target: to, read_only, create_source: true, propagation })
}

fn warn_of_missing_file(context: &mut Context<'_>, source: &Path, target: &Path, span: Span) {
    if source.file_name().is_some_and(|name| name == "docker.sock") && !docker_api::is_socket(source) {
        let message = format!("Roster does not serve the Docker API at {}", source.display());
        context.warning(span, message).help("mount /var/run/docker.sock, unless another daemon listens there");
    } else if source.starts_with("/var/lib/docker") {
        let message = "the service reads Docker's files, and Roster runs without Docker";
        context
            .warning(span, message)
            .help("it finds nothing there about Roster's containers; `rctl logs` has their output");
    } else if !is_socket_name(source) && is_missing_file(source, target) {
        let message =
            format!("{} is not on this machine: a node without it creates a directory in its place", source.display());
        let help =
            "create the file where the container runs, or write `bind: {create_host_path: false}` in the long form";
        context.warning(span, message).help(help);
    }
}

/// Whether the source is missing and both paths have the same file extension. `.d`, as in `conf.d`, marks a directory.
fn is_missing_file(source: &Path, target: &Path) -> bool {
    let extension = source.extension().filter(|extension| *extension != "d");
    extension.is_some() && extension == target.extension() && source.try_exists().is_ok_and(|exists| !exists)
}

fn bind_source(context: &mut Context<'_>, text: &str, span: Span) -> Option<PathBuf> {
    if text.is_empty() {
        context.error(span, "the volume's source is empty").help("write a host path, like `./data`");
        return None;
    }
    context.host_path(span, text)
}

fn long(context: &mut Context<'_>, node: &Node) -> Option<Mount> {
    let fields = context.fields(node, &VOLUME)?;
    if let Some(node) = fields.get("consistency") {
        context.text(node, "consistency");
    }
    let read_only = fields.get("read_only").and_then(|node| context.boolean(node, "read_only")).unwrap_or(false);
    let to = match fields.get("target") {
        Some(node) => context.text(node, "target").and_then(|text| target(context, text, node.span)),
        None => {
            context.error(node.span, "this volume has no `target`").help("add `target:` with a path in the container");
            None
        }
    };
    let Some(kind) = fields.get("type") else {
        context.error(node.span, "this volume has no `type`").help("add `type: volume`, `type: bind` or `type: tmpfs`");
        return None;
    };
    match context.text(kind, "type")? {
        "bind" => long_bind(context, node.span, &fields, to, read_only),
        "tmpfs" => long_tmpfs(context, &fields, to, read_only),
        "volume" => long_volume(context, &fields, to, read_only),
        "image" if fields.get(sent_files::KEY).is_some() => long_sent(context, node.span, &fields, to, read_only),
        name @ ("image" | "npipe" | "cluster") => {
            context.not_supported(kind.span, &format!("a volume of type {name}"), "use `type: volume` or `type: bind`");
            None
        }
        _ => {
            context.choice(kind, "type", &[("volume", ()), ("bind", ()), ("tmpfs", ())]);
            None
        }
    }
}

fn misplaced(context: &mut Context<'_>, fields: &Fields<'_>, key: &str, kind: &str) {
    if let Some(entry) = fields.entry(key) {
        context
            .error(entry.key_span, format!("`{key}` has no meaning for a volume of type {kind}"))
            .help("remove it, or correct the `type`");
    }
}

/// A volume without a source is anonymous: each replica gets its own.
fn long_volume(context: &mut Context<'_>, fields: &Fields<'_>, to: Option<PathBuf>, read_only: bool) -> Option<Mount> {
    // `docker compose config` writes `data:/data:z` with `bind: {selinux: z}`.
    let has_only_labels = fields.get("bind").is_some_and(|bind| match &bind.value {
        Value::Mapping(options) => options.iter().all(|option| option.key == "selinux"),
        _ => false,
    });
    if !has_only_labels {
        misplaced(context, fields, "bind", "volume");
    }
    misplaced(context, fields, "tmpfs", "volume");
    let name = match fields.get("source") {
        Some(node) => Some(context.word(node, "source").and_then(|text| volumes::key(context, node.span, text))?),
        None => None,
    };
    let (mut no_copy, mut subpath, mut labels) = (false, None, BTreeMap::new());
    if let Some(options) = fields.get("volume").and_then(|node| context.fields(node, &VOLUME_OPTIONS)) {
        no_copy = options.get("nocopy").and_then(|node| context.boolean(node, "nocopy")).unwrap_or(false);
        subpath = options.get("subpath").and_then(|node| directory(context, node));
        labels = options.get("labels").map(|node| deploy::labels(context, node)).unwrap_or_default();
        if let Some(entry) = options.entry("labels").filter(|_| name.is_some()) {
            let help = "move them to the volume's entry below `volumes:` at the top of the file";
            context.error(entry.key_span, "`labels` on a mount is only for anonymous volumes").help(help);
        }
    }
    Some(Mount::Volume { name, target: to?, read_only, no_copy, subpath, labels })
}

/// Reads `subpath`, a directory within the volume.
fn directory(context: &mut Context<'_>, node: &Node) -> Option<PathBuf> {
    let text = context.word(node, "subpath")?;
    let path = clean(text);
    if text.starts_with('/') || text.split('/').any(|part| part == "..") || path == Path::new(".") {
        let message = format!("`subpath` must be a directory inside the volume, {} is not", quoted(text));
        context.error(node.span, message).help("write a path relative to the volume's root, as in `web/uploads`");
        return None;
    }
    Some(path)
}

fn long_bind(
    context: &mut Context<'_>,
    span: Span,
    fields: &Fields<'_>,
    to: Option<PathBuf>,
    read_only: bool,
) -> Option<Mount> {
    misplaced(context, fields, "tmpfs", "bind");
    misplaced(context, fields, "volume", "bind");
    let (mut propagation, mut create_source) = (None, true);
    if let Some(options) = fields.get("bind").and_then(|node| context.fields(node, &BIND)) {
        propagation = options.get("propagation").and_then(|node| context.choice(node, "propagation", &PROPAGATIONS));
        create_source =
            options.get("create_host_path").and_then(|node| context.boolean(node, "create_host_path")).unwrap_or(true);
        if let Some(node) = options.get("selinux") {
            context.choice(node, "selinux", &[("z", ()), ("Z", ())]);
        }
    }
    let Some(source) = fields.get("source") else {
        context.error(span, "this bind mount has no `source`").help("add `source:` with a path on the host");
        return None;
    };
    let text = context.word(source, "source")?;
    // With `type: bind` a bare name is a path, unlike in the short form.
    let (span, source, to) = (source.span, context.host_path(source.span, text)?, to?);
    if create_source {
        warn_of_missing_file(context, &source, &to, span);
    }
    Some(Mount::Bind { source, target: to, read_only, create_source, propagation: propagation.unwrap_or_default() })
}

/// Files that were sent earlier, as `rctl inspect --compose` prints them.
fn long_sent(
    context: &mut Context<'_>,
    span: Span,
    fields: &Fields<'_>,
    to: Option<PathBuf>,
    read_only: bool,
) -> Option<Mount> {
    for key in ["bind", "tmpfs", "volume"] {
        misplaced(context, fields, key, "image");
    }
    let image = fields.get("source").and_then(|node| context.text(node, "source")).unwrap_or_default();
    if let Err(problem) = sent_files::check_id(image) {
        context.error(span, problem).help("to send a path, write `type: bind`");
        return None;
    }
    Some(Mount::Sent { image: image.to_owned(), target: to?, read_only })
}

fn long_tmpfs(context: &mut Context<'_>, fields: &Fields<'_>, to: Option<PathBuf>, read_only: bool) -> Option<Mount> {
    misplaced(context, fields, "source", "tmpfs");
    misplaced(context, fields, "bind", "tmpfs");
    misplaced(context, fields, "volume", "tmpfs");
    let (mut size, mut mode) = (None, None);
    if let Some(options) = fields.get("tmpfs").and_then(|node| context.fields(node, &TMPFS)) {
        if let Some(node) = options.get("size") {
            let bytes = context.bytes(node, "size");
            size = bytes.and_then(|bytes| tmpfs_size(context, bytes, node.span));
        }
        if let Some(node) = options.get("mode") {
            mode = Some(context.mode(node)?);
        }
    }
    Some(Mount::Tmpfs { target: to?, size, mode, read_only, options: TmpfsOptions::default() })
}

/// To the kernel, zero means no limit.
fn tmpfs_size(context: &mut Context<'_>, bytes: u64, span: Span) -> Option<u64> {
    if bytes != 0 && bytes < MIN_TMPFS {
        let help = format!("write at least {MIN_TMPFS}, or a unit: 64m");
        context.error(span, format!("a tmpfs of {bytes} bytes is too small")).help(help);
    }
    Some(bytes).filter(|bytes| *bytes > 0)
}

/// `TARGET[:OPTION,...]`.
fn tmpfs(context: &mut Context<'_>, text: &str, span: Span) -> Option<Mount> {
    let (path, options) = text.split_once(':').unwrap_or((text, ""));
    let (mut size, mut mode, mut read_only) = (None, None, false);
    let mut extra = TmpfsOptions::default();
    for option in options.split(',').filter(|option| !option.is_empty()) {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        match name {
            "ro" => read_only = true,
            "rw" => read_only = false,
            // Half of the memory is the kernel's default.
            "size" if value == "50%" => size = None,
            "size" => {
                let bytes = context.parsed(span, value, "size", "size", roster_model::units::bytes(value));
                size = bytes.and_then(|bytes| tmpfs_size(context, bytes, span));
            }
            "mode" => mode = context.parsed(span, value, "mode", "mode", units::mode(value)),
            "exec" | "noexec" => extra.exec = name == "exec",
            "suid" | "nosuid" => extra.suid = name == "suid",
            // Access times are an optimization for disks.
            "nodev" | "noatime" | "nodiratime" | "relatime" => {}
            "uid" => extra.uid = owner(context, name, value, span),
            "gid" => extra.gid = owner(context, name, value, span),
            "nr_inodes" => extra.inodes = inodes(context, value, span),
            "dev" | "nr_blocks" => {
                let help = match name {
                    "dev" => "remove it, and list what the container needs under `devices`",
                    _ => "write `size` instead",
                };
                context.not_supported(span, &format!("the tmpfs option {name}"), help);
            }
            other => {
                let help = match nearest(other, TMPFS_OPTIONS) {
                    Some(near) => format!("did you mean `{near}`?"),
                    None => format!("write one of {}", TMPFS_OPTIONS.join(", ")),
                };
                context.error(span, format!("{} is not an option of a tmpfs", quoted(other))).help(help);
            }
        }
    }
    Some(Mount::Tmpfs { target: target(context, path, span)?, size, mode, read_only, options: extra })
}

/// Reads a numeric ID. Names are not accepted, because only the container can resolve them.
fn owner(context: &mut Context<'_>, name: &str, value: &str, span: Span) -> Option<u32> {
    let id = value.parse::<u32>().ok().filter(|id| *id != u32::MAX);
    if id.is_none() {
        let message = format!("`{name}`: {} is not a numeric user or group ID", quoted(value));
        context.error(span, message).help("write a number below 4294967295");
    }
    id
}

fn inodes(context: &mut Context<'_>, value: &str, span: Span) -> Option<u64> {
    let count = value.parse::<u64>().ok().filter(|count| *count > 0);
    if count.is_none() {
        let message = format!("`nr_inodes`: {} is not a number of files", quoted(value));
        context.error(span, message).help("write a number above 0");
    }
    count
}
