//! Commits a container to an image: the layers of its base image, plus one with the container's changes.
//!
//! The layer is first spooled to the store's disk, because its digest is part of the configuration, which is sent
//! before it. The output is a `docker save` archive without the base image's layers: a node that lacks them rejects it.
//! Guarantees: nothing is left in the store, whatever the outcome. This module does not add the image to the local
//! store, which loads the archive like any other node's store.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use roster_archive::image::ImageArchive;
use roster_dockerfile::apply_change;
use roster_proto::wire::{self, image_change::Change};
use serde_json::{Map, Value, json};

use super::{
    Image, ImageStore,
    config::ParsedConfig,
    digest::{Digest, Hashing},
    error::ImageError,
    limits::Limits,
    reference::Name,
    save::LEFT_OUT,
    store::Staging,
};

const LAYER: &str = "layer.tar";

/// The name, metadata and configuration changes requested for a new image.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    pub name: String,
    pub message: String,
    pub author: String,
    /// Creation time in RFC 3339 format.
    pub created: String,
    pub changes: Vec<wire::ImageChange>,
}

/// A committed image that is ready to be sent.
#[derive(Debug)]
pub struct Staged {
    name: Option<Name>,
    config: Vec<u8>,
    id: Digest,
    /// Diff ids of the base image's layers.
    below: Vec<Digest>,
    layer: PathBuf,
    _staging: Staging,
}

impl ImageStore {
    /// Finds the image of a container with these layers (topmost first). Prefers the image named `reference` if it
    /// still has them.
    pub async fn under(&self, reference: &str, layers: &[PathBuf]) -> Result<Image, ImageError> {
        let is_it = |image: &Image| layers.iter().rev().eq(image.layers.iter());
        if let Some(image) = self.resolve(reference).await?.filter(is_it) {
            return Ok(image);
        }
        let found = self.list().await?.into_iter().find(is_it);
        found.ok_or_else(|| ImageError::NotFound {
            reference: reference.to_owned(),
            place: "the image that the container was created from is no longer on its node".to_owned(),
        })
    }

    /// Validates the name of a new image, so that a bad name fails early.
    pub fn validate_name(&self, name: &str) -> Result<(), ImageError> {
        optional_tag(name).map(drop)
    }

    /// Spools the layer that `write` writes. Blocks.
    pub fn stage(
        &self,
        base: &Image,
        wanted: &Wanted,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<Staged, ImageError> {
        let (store, limits) = (&self.store, &self.store.limits);
        let name = optional_tag(&wanted.name)?;
        let base_id: Digest = base
            .id
            .parse()
            .map_err(|error: super::digest::InvalidDigest| ImageError::bad("the base", error.to_string()))?;
        let path = store.blob_path(base_id);
        let bytes = fs::read(&path).map_err(|error| ImageError::io("read", &path, error))?;
        let below = ParsedConfig::parse(&bytes, &base.id, limits)?.diff_ids;
        if below.len() >= limits.layers {
            return Err(ImageError::TooLarge { what: "the number of its layers".into(), limit: limits.layers as u64 });
        }
        let staging = store.staging()?;
        let layer = staging.path.join(LAYER);
        let diff = spool(&layer, limits, write)?;
        let config = configuration(&bytes, diff, wanted, "rctl commit")
            .map_err(|what| ImageError::bad("the image's configuration", what))?;
        if config.len() as u64 > limits.document_bytes {
            return Err(ImageError::TooLarge {
                what: "the image's configuration".into(),
                limit: limits.document_bytes,
            });
        }
        Ok(Staged { name, id: Digest::of(&config), config, below, layer, _staging: staging })
    }
}

impl Staged {
    /// Writes the archive. Blocks.
    pub fn send(&self, out: impl Write) -> io::Result<()> {
        let config = format!("{}.json", self.id.hex());
        let below: Vec<String> = self.below.iter().map(|diff| format!("{LEFT_OUT}/{}", diff.hex())).collect();
        let layers: Vec<&str> = below.iter().map(String::as_str).chain([LAYER]).collect();
        let tags: Vec<String> = self.name.iter().map(Name::to_string).collect();
        let mut archive = ImageArchive::begin(out, &tags, (&config, &self.config), &layers)?;
        let mut layer = File::open(&self.layer)?;
        archive.add(LAYER, layer.metadata()?.len(), |out| io::copy(&mut layer, out).map(drop))?;
        archive.finish()
    }
}

/// Parses the name of a new image, which must not contain a digest. Empty: the image is untagged.
pub(super) fn optional_tag(name: &str) -> Result<Option<Name>, ImageError> {
    if name.is_empty() {
        return Ok(None);
    }
    let parsed = Name::parse(name)?;
    if parsed.is_tag() {
        return Ok(Some(parsed));
    }
    let reason = "a new image must be named NAME or NAME:TAG; its digest is only known once it is created".to_owned();
    Err(ImageError::BadReference { reference: name.to_owned(), reason })
}

fn spool(
    path: &Path,
    limits: &Limits,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<Digest, ImageError> {
    let failed = |error| ImageError::io("write", path, error);
    let file = File::create_new(path).map_err(failed)?;
    let mut hashing = Hashing::with_limit(BufWriter::new(file), limits.commit_bytes);
    let written = write(&mut hashing).and_then(|()| hashing.flush());
    let (diff, size) = hashing.finish();
    if size > limits.commit_bytes {
        let what = "the size of the container's changes".to_owned();
        return Err(ImageError::TooLarge { what, limit: limits.commit_bytes });
    }
    written.map(|()| diff).map_err(failed)
}

/// Returns the base configuration with one more layer, recorded as created by the command `by`, and with the requested
/// changes applied. Unknown fields are preserved.
pub(super) fn configuration(base: &[u8], diff: Digest, wanted: &Wanted, by: &str) -> Result<Vec<u8>, String> {
    let mut config: Map<String, Value> = serde_json::from_slice(base).map_err(|error| error.to_string())?;
    let diffs = config.get_mut("rootfs").and_then(|rootfs| rootfs.get_mut("diff_ids")).and_then(Value::as_array_mut);
    diffs.ok_or("it lists no layers")?.push(json!(diff.to_string()));
    let mut step = BTreeMap::from([("created", wanted.created.as_str()), ("created_by", by)]);
    config.insert("created".to_owned(), json!(wanted.created));
    if !wanted.author.is_empty() {
        config.insert("author".to_owned(), json!(wanted.author));
        step.insert("author", &wanted.author);
    }
    if !wanted.message.is_empty() {
        step.insert("comment", &wanted.message);
    }
    let history = config.entry("history").or_insert_with(|| json!([]));
    if history.is_null() {
        *history = json!([]);
    }
    history.as_array_mut().ok_or("its history is not a list")?.push(json!(step));
    let settings = config.entry("config").or_insert_with(|| json!({}));
    if settings.is_null() {
        *settings = json!({});
    }
    let settings = settings.as_object_mut().ok_or("its config is not an object")?;
    let mut has_command = false;
    for change in wanted.changes.iter().filter_map(|change| change.change.as_ref()) {
        has_command |= matches!(change, Change::Cmd(_));
        apply(settings, change, has_command)?;
    }
    serde_json::to_vec(&config).map_err(|error| error.to_string())
}

fn apply(settings: &mut Map<String, Value>, change: &Change, has_command: bool) -> Result<(), String> {
    match change {
        Change::Cmd(words) => _ = settings.insert("Cmd".to_owned(), json!(words.values)),
        Change::Entrypoint(words) => {
            settings.insert("Entrypoint".to_owned(), json!(words.values));
            // The base image's command was meant for its old entrypoint.
            if !has_command {
                settings.remove("Cmd");
            }
        }
        Change::Env(variable) => {
            let all = list(settings, "Env")?;
            let prefix = format!("{}=", variable.name);
            all.retain(|known| !known.as_str().is_some_and(|known| known.starts_with(&prefix)));
            all.push(json!(format!("{prefix}{}", variable.value)));
        }
        Change::Workdir(dir) => {
            let before = settings.get("WorkingDir").and_then(Value::as_str).filter(|dir| !dir.is_empty());
            let dir = Path::new(before.unwrap_or("/")).join(dir);
            settings.insert("WorkingDir".to_owned(), json!(dir.to_string_lossy()));
        }
        Change::User(user) => _ = settings.insert("User".to_owned(), json!(user)),
        Change::Expose(port) => _ = object(settings, "ExposedPorts")?.insert(port.clone(), json!({})),
        Change::Label(label) => _ = object(settings, "Labels")?.insert(label.name.clone(), json!(label.value)),
        Change::Volume(path) => _ = object(settings, "Volumes")?.insert(path.clone(), json!({})),
        Change::StopSignal(signal) => _ = settings.insert("StopSignal".to_owned(), json!(signal)),
        Change::Instruction(instruction) => {
            let before = serde_json::from_value(Value::Object(settings.clone())).map_err(|error| error.to_string())?;
            let after = apply_change(before, instruction).map_err(|problem| format!("{instruction:?}: {problem}"))?;
            *settings = serde_json::from_value(json!(after)).map_err(|error| error.to_string())?;
        }
        Change::Healthcheck(fields) => {
            let fields: Map<String, Value> =
                serde_json::from_str(fields).map_err(|error| format!("the new healthcheck is invalid: {error}"))?;
            object(settings, "Healthcheck")?.extend(fields);
        }
    }
    Ok(())
}

fn list<'a>(settings: &'a mut Map<String, Value>, key: &str) -> Result<&'a mut Vec<Value>, String> {
    let value = settings.entry(key).or_insert_with(|| json!([]));
    if value.is_null() {
        *value = json!([]);
    }
    value.as_array_mut().ok_or_else(|| format!("its {key} is not a list"))
}

fn object<'a>(settings: &'a mut Map<String, Value>, key: &str) -> Result<&'a mut Map<String, Value>, String> {
    let value = settings.entry(key).or_insert_with(|| json!({}));
    if value.is_null() {
        *value = json!({});
    }
    value.as_object_mut().ok_or_else(|| format!("its {key} is not an object"))
}
