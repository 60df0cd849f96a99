//! The keys `volumes`, `tmpfs`, `secrets` and `configs` of a service.

use std::{
    collections::BTreeMap,
    fmt::Write,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

use super::mapping::{Entry, Mapping, object};
use crate::spec::{FileKind, FileMount, Mount, TmpfsOptions, sent_files};

/// `x-pin` of bind mounts, and of anonymous volumes.
#[derive(Clone, Copy)]
pub(super) struct Pins<'a> {
    pub(super) by_source: &'a BTreeMap<PathBuf, bool>,
    pub(super) by_target: &'a BTreeMap<PathBuf, bool>,
}

pub(super) fn put_mounts(out: &mut Mapping, mounts: &[Mount], pins: Pins<'_>) {
    let (mut volumes, mut short_tmpfs) = (Vec::new(), Vec::new());
    for mount in mounts {
        let (target, Entry { json, text }) = mount_entry(mount, pins);
        out.put_field(format!("volumes.{}", target.display()), text);
        if json.is_string() { short_tmpfs.push(json) } else { volumes.push(json) }
    }
    out.put_document("volumes", volumes);
    out.put_document("tmpfs", short_tmpfs);
    pins.by_source
        .iter()
        .chain(pins.by_target)
        .for_each(|(source, pin)| out.put_field(format!("x-pin of {}", source.display()), pin));
}

fn access(read_only: bool) -> &'static str {
    if read_only { "ro" } else { "rw" }
}

/// The mount's target, and its entry.
fn mount_entry<'a>(mount: &'a Mount, pins: Pins<'_>) -> (&'a Path, Entry) {
    match mount {
        Mount::Bind { source, target, read_only, create_source, propagation } => {
            let propagation = propagation.as_str();
            let bind = json!({"create_host_path": create_source, "propagation": propagation});
            let mut json =
                json!({"type": "bind", "source": source, "target": target, "read_only": read_only, "bind": bind});
            pins.by_source.get(source).iter().for_each(|pin| json["x-pin"] = json!(pin));
            let missing = if *create_source { "created when missing" } else { "must exist" };
            let text = format!("bind {} ({}, {missing}, {propagation})", source.display(), access(*read_only));
            (target, Entry::new(json, text))
        }
        Mount::Tmpfs { target, size, mode, read_only, options } => {
            (target, tmpfs_entry(target, *size, *mode, *read_only, options))
        }
        Mount::Sent { image, target, read_only } => {
            let json = json!({
                "type": "image", "source": image, "target": target, "read_only": read_only, sent_files::KEY: true,
            });
            let text = format!("sent files {} ({})", sent_files::short_id(image), access(*read_only));
            (target, Entry::new(json, text))
        }
        Mount::Volume { name, target, read_only, no_copy, subpath, labels } => {
            let json = object([
                ("type", "volume".into()),
                ("source", json!(name.as_ref().map(volume_key))),
                ("x-pin", json!(pins.by_target.get(target))),
                ("target", json!(target)),
                ("read_only", json!(read_only)),
                (
                    "volume",
                    object([
                        ("nocopy", json!(no_copy)),
                        ("subpath", json!(subpath)),
                        ("labels", json!((!labels.is_empty()).then_some(labels))),
                    ]),
                ),
            ]);
            let name = name.as_ref().map_or("(anonymous)", |name| name.as_str());
            let subpath = subpath.as_ref().map(|path| format!(", subpath {}", path.display())).unwrap_or_default();
            let empty = if *no_copy { ", without the image's files" } else { "" };
            let labels: String = labels.iter().map(|(key, value)| format!(", label {key}={value}")).collect();
            (target, Entry::new(json, format_args!("volume {name} ({}{subpath}{empty}{labels})", access(*read_only))))
        }
    }
}

/// The volume's key in the file, which cannot be a template.
pub(super) fn volume_key(name: &crate::id::VolumeName) -> String {
    name.as_str().replace(crate::id::SLOT_PLACEHOLDER, "SLOT")
}

/// The JSON is a string, for the `tmpfs` key, if the mount has options that only that short form can express.
fn tmpfs_entry(target: &Path, size: Option<u64>, mode: Option<u32>, read_only: bool, options: &TmpfsOptions) -> Entry {
    let TmpfsOptions { uid, gid, inodes, exec, suid } = *options;
    let mode = mode.map(|mode| format!("{mode:04o}"));
    let size_text = size.map_or_else(|| "no size limit".to_owned(), |size| Entry::size(size).text);
    let mut text = format!("tmpfs ({}, {size_text}", access(read_only));
    let mut short: Vec<String> = size.iter().map(|size| format!("size={size}")).collect();
    let others = [
        mode.as_ref().map(|mode| (format!("mode={mode}"), format!("mode {mode}"))),
        uid.map(|uid| (format!("uid={uid}"), format!("uid {uid}"))),
        gid.map(|gid| (format!("gid={gid}"), format!("gid {gid}"))),
        inodes.map(|count| (format!("nr_inodes={count}"), format!("{count} inodes"))),
        exec.then(|| ("exec".to_owned(), "exec".to_owned())),
        suid.then(|| ("suid".to_owned(), "suid".to_owned())),
    ];
    for (option, description) in others.into_iter().flatten() {
        short.push(option);
        let _ = write!(text, ", {description}");
    }
    short.extend(read_only.then(|| "ro".to_owned()));
    let json = match *options == TmpfsOptions::default() {
        true => object([
            ("type", "tmpfs".into()),
            ("target", json!(target)),
            ("read_only", read_only.into()),
            ("tmpfs", object([("size", size.into()), ("mode", mode.into())])),
        ]),
        false => format!("{}:{}", target.display(), short.join(",")).into(),
    };
    Entry::new(json, text + ")")
}

pub(super) fn key(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Config => "configs",
        FileKind::Secret => "secrets",
    }
}

/// A plan shows the start of each file's revision, never its content.
pub(super) fn put_files(out: &mut Mapping, mounts: &[FileMount]) {
    let mut lists: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for FileMount { file, revision, target, uid, gid, mode, variable } in mounts {
        let (key, mode) = (key(file.kind), format!("{mode:04o}"));
        let owner = if (*uid, *gid) == (0, 0) { String::new() } else { format!(", owner {uid}:{gid}") };
        let content = revision.get(..8).unwrap_or(revision);
        let exported = variable.as_ref().map(|name| format!(", variable {name}")).unwrap_or_default();
        let text = format!("{} ({mode}{owner}{exported}), content {content}", file.name);
        out.put_field(format!("{key}.{}", target.display()), text);
        let (uid, gid) = (uid.to_string(), gid.to_string());
        let mut json = json!({"source": file.name, "target": target, "uid": uid, "gid": gid, "mode": mode});
        if let Some(name) = variable {
            json["x-env"] = json!(name);
        }
        lists.entry(key).or_default().push(json);
    }
    lists.into_iter().for_each(|(key, list)| out.put_document(key, list));
}
