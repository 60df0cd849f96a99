//! Container Device Interface (CDI) spec files, in which vendors describe GPUs and other devices for containers
//! (<https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>, version 1.1).
//!
//! An unusable file is reported as a node warning and affects only services that request its devices.
//!
//! Deliberately unsupported: `intelRdt`, `netDevices` and the `poststart` and `poststop` hooks. A file that has them is
//! rejected.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use roster_model::spec::rules;
use roster_runtime::error::StartError;
use serde::{Deserialize, de::IgnoredAny};

/// Maximum file size in bytes. NVIDIA's file is in the tens of kilobytes.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// Maximum number of files per directory.
const MAX_FILES: usize = 64;
/// Maximum number of devices per file.
const MAX_DEVICES: usize = 1024;

/// The node's CDI files, reloaded when they change.
#[derive(Debug, Default)]
pub struct Cdi {
    /// Later directories take precedence.
    dirs: Vec<PathBuf>,
    seen: Mutex<(Vec<Candidate>, Arc<DeviceIndex>)>,
}

/// A file and the stamp that detects changes to it: inode, size, and mtime in seconds and nanoseconds.
#[derive(Debug, PartialEq, Eq)]
struct Candidate {
    path: PathBuf,
    /// The index of its directory.
    rank: usize,
    stamp: (u64, u64, i64, i64),
}

/// The devices that the files describe.
#[derive(Debug, Default)]
pub struct DeviceIndex {
    devices: BTreeMap<String, DeviceEntry>,
    /// Per file, the edits that apply to all of its devices.
    shared: Vec<Edits>,
    /// For each unusable file, the reason and the remedy.
    pub problems: Vec<String>,
}

#[derive(Debug)]
struct DeviceEntry {
    rank: usize,
    /// Index into [`DeviceIndex::shared`].
    file: usize,
    edits: Edits,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Content {
    cdi_version: String,
    kind: String,
    #[serde(default, rename = "annotations")]
    _annotations: IgnoredAny,
    devices: Vec<Device>,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Device {
    name: String,
    #[serde(default, rename = "annotations")]
    _annotations: IgnoredAny,
    #[serde(default)]
    container_edits: Edits,
}

/// The changes to a container that a device requires.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Edits {
    pub env: Vec<String>,
    pub device_nodes: Vec<DeviceNode>,
    pub mounts: Vec<Mount>,
    pub hooks: Vec<Hook>,
    pub additional_gids: Vec<u32>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DeviceNode {
    /// The path in the container, and also on the node unless `host_path` is set.
    pub path: PathBuf,
    pub host_path: Option<PathBuf>,
    #[serde(rename = "type")]
    pub kind: Option<NodeKind>,
    pub major: Option<i64>,
    pub minor: Option<i64>,
    pub file_mode: Option<u32>,
    /// A combination of `r`, `w` and `m`.
    pub permissions: Option<String>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum NodeKind {
    #[serde(rename = "b")]
    Block,
    #[serde(rename = "c", alias = "u")]
    Char,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Mount {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
    #[serde(rename = "type")]
    pub kind: Option<String>,
    #[serde(default)]
    pub options: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Hook {
    pub hook_name: Stage,
    pub path: PathBuf,
    #[serde(default)]
    pub args: Vec<String>,
    #[serde(default)]
    pub env: Vec<String>,
    /// Seconds.
    pub timeout: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    Prestart,
    CreateRuntime,
    CreateContainer,
    StartContainer,
}

impl Cdi {
    pub fn new(dirs: Vec<PathBuf>) -> Self {
        Self { dirs, seen: Mutex::default() }
    }

    /// Returns the current devices, reloading the files if they have changed.
    pub fn refresh(&self) -> Arc<DeviceIndex> {
        let candidates: Vec<Candidate> =
            self.dirs.iter().enumerate().flat_map(|(rank, dir)| candidates(dir, rank)).collect();
        let mut seen = self.seen.lock();
        if seen.0 != candidates {
            let found = Arc::new(DeviceIndex::of(&candidates));
            *seen = (candidates, found);
        }
        seen.1.clone()
    }
}

/// Lists the spec files in `dir`, sorted by name. Vendor tools create the directories, so a missing one means no
/// devices.
fn candidates(dir: &Path, rank: usize) -> Vec<Candidate> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_named =
        |path: &PathBuf| path.extension().is_some_and(|extension| extension == "json" || extension == "yaml");
    let mut paths: Vec<PathBuf> = paths.filter(is_named).collect();
    paths.sort_unstable();
    paths.truncate(MAX_FILES);
    let candidate = |path: PathBuf| {
        // A deleted file or a dangling symlink is reported when it is read.
        let stamp = fs::metadata(&path).map_or((0, 0, 0, 0), |it| (it.ino(), it.size(), it.mtime(), it.mtime_nsec()));
        Candidate { path, rank, stamp }
    };
    paths.into_iter().map(candidate).collect()
}

impl DeviceIndex {
    fn of(candidates: &[Candidate]) -> Self {
        let mut found = Self::default();
        for Candidate { path, rank, .. } in candidates {
            if let Err(why) = read(path).and_then(|content| found.add(content, *rank)) {
                let path = path.display();
                found.problems.push(format!("the CDI file {path} cannot be used: {why}; correct it, or remove it"));
            }
        }
        found
    }

    /// Adds all of a file's devices or none.
    fn add(&mut self, content: Content, rank: usize) -> Result<(), String> {
        let mut devices = BTreeMap::new();
        for Device { name, container_edits: edits, .. } in content.devices {
            let name = format!("{}={name}", content.kind);
            rules::cdi_device(&name).map_err(|unfit| unfit.what)?;
            let is_taken = self.devices.get(&name).is_some_and(|other| other.rank == rank);
            let described = DeviceEntry { rank, file: self.shared.len(), edits };
            if is_taken || devices.insert(name.clone(), described).is_some() {
                return Err(format!("{name} is described twice in this directory"));
            }
        }
        self.shared.push(content.container_edits);
        self.devices.extend(devices);
        Ok(())
    }

    /// The names of all devices, such as `nvidia.com/gpu=0`.
    pub fn names(&self) -> Vec<String> {
        self.devices.keys().cloned().collect()
    }

    /// The combined edits for a container with these devices.
    pub fn edits(&self, names: &[String]) -> Result<Edits, StartError> {
        let (mut edits, mut files) = (Edits::default(), BTreeSet::new());
        for name in names {
            let described = self.devices.get(name).ok_or_else(|| {
                let reason = "no CDI file of this node describes it: `rctl node inspect` lists the available devices";
                StartError::impossible(format!("giving the container {name}"), reason)
            })?;
            let shared = self.shared.get(described.file).filter(|_| files.insert(described.file));
            shared.into_iter().chain([&described.edits]).for_each(|more| edits.add(more));
        }
        Ok(edits)
    }
}

impl Edits {
    fn add(&mut self, more: &Self) {
        self.env.extend_from_slice(&more.env);
        self.device_nodes.extend_from_slice(&more.device_nodes);
        self.mounts.extend_from_slice(&more.mounts);
        self.hooks.extend_from_slice(&more.hooks);
        // The CDI spec says that GID 0 is not added.
        self.additional_gids.extend(more.additional_gids.iter().filter(|gid| **gid != 0));
    }
}

fn read(path: &Path) -> Result<Content, String> {
    let text = text(path).map_err(|error| error.to_string())?;
    let content: Content = match path.extension() {
        Some(extension) if extension == "json" => serde_json::from_str(&text).map_err(|error| error.to_string())?,
        _ => {
            // Parse 0666 as octal, as Go's YAML parser does.
            let options = serde_saphyr::options! { with_snippet: false, legacy_octal_numbers: true };
            serde_saphyr::from_str_with_options(&text, options).map_err(|error| error.to_string())?
        }
    };
    if !content.cdi_version.starts_with("0.") && !content.cdi_version.starts_with("1.") {
        return Err(format!("its cdiVersion is {:?}, and this agent supports 1.1 and earlier", content.cdi_version));
    }
    if content.devices.len() > MAX_DEVICES {
        return Err(format!("it has more than {MAX_DEVICES} devices"));
    }
    Ok(content)
}

fn text(path: &Path) -> io::Result<String> {
    // Check the type first: opening a FIFO blocks until it has a writer.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut text = String::new();
    File::open(path)?.take(MAX_FILE_SIZE + 1).read_to_string(&mut text)?;
    match text.len() as u64 > MAX_FILE_SIZE {
        true => Err(io::Error::other(format!("it is larger than {} MiB", MAX_FILE_SIZE >> 20))),
        false => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NVIDIA: &str = r#"---
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- name: "0"
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia0
      fileMode: 0660
- name: all
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia0
containerEdits:
  env:
  - NVIDIA_VISIBLE_DEVICES=void
  hooks:
  - hookName: createContainer
    path: /usr/bin/nvidia-cdi-hook
    args: [nvidia-cdi-hook, update-ldcache, --folder, /usr/lib/x86_64-linux-gnu]
  mounts:
  - hostPath: /usr/bin/nvidia-smi
    containerPath: /usr/bin/nvidia-smi
    options: [ro, nosuid, nodev, rbind, rprivate]
"#;

    #[test]
    fn device_and_file_edits_are_applied_once() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("nvidia.yaml"), NVIDIA).unwrap();
        let found = Cdi::new(vec![dir.path().into()]).refresh();
        assert_eq!(
            (found.names().join(" "), &found.problems[..]),
            ("nvidia.com/gpu=0 nvidia.com/gpu=all".into(), &[][..])
        );
        let edits = found.edits(&found.names()).unwrap();
        assert_eq!((edits.env.len(), edits.hooks.len(), edits.mounts.len(), edits.device_nodes.len()), (1, 1, 1, 2));
        assert_eq!(edits.device_nodes[0].file_mode, Some(0o660));
        let error = found.edits(&["nvidia.com/gpu=1".into()]).unwrap_err().to_string();
        assert!(error.contains("nvidia.com/gpu=1"), "{error}");
    }

    #[test]
    fn a_wrong_file_is_told_and_hurts_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let (low, high) = (dir.path().join("low"), dir.path().join("high"));
        let put = |path: PathBuf, text: &str| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let file = |edits: &str| {
            format!(
                r#"{{"cdiVersion": "1.0.0", "kind": "a.b/c", "devices": [{{"name": "0", "containerEdits": {edits}}}]}}"#
            )
        };
        let cdi = Cdi::new(vec![low.clone(), high.clone()]);
        assert_eq!(cdi.refresh().names(), [""; 0]);
        put(low.join("1.json"), &file(r#"{"env": ["A=low"]}"#));
        put(low.join("2.json"), &file("{}"));
        put(low.join("3.yaml"), "kind: [");
        put(low.join("4.json"), &file(r#"{"netDevices": []}"#));
        put(low.join("5.yaml"), &"#".repeat(2 << 20));
        put(low.join("6.json"), &file("{}").replace("a.b/c", "c"));
        put(low.join("7.txt"), "notes");
        let env = |found: &DeviceIndex| found.edits(&["a.b/c=0".into()]).unwrap().env.concat();
        let found = cdi.refresh();
        assert_eq!(env(&found), "A=low");
        insta::assert_snapshot!(found.problems.join("\n").replace(&low.display().to_string(), "DIR"));
        // A later directory takes precedence, and is rescanned.
        put(high.join("1.json"), &file(r#"{"env": ["A=high"]}"#));
        assert_eq!(env(&cdi.refresh()), "A=high");
    }
}
