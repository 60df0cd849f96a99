//! The mounts of containers and services.

use std::{collections::BTreeMap, path::PathBuf};

use roster_model::{
    id::VolumeName,
    spec::{FileSystem, Mount, Propagation, TmpfsOptions, VolumeSpec},
    units,
};

use super::fields::Fields;
use crate::error::{Error, Result};

/// The definitions for volumes that do not exist yet.
pub(crate) type Volumes = BTreeMap<VolumeName, VolumeSpec>;

/// An item of `Binds`: `SOURCE:TARGET[:OPTIONS]`, or only the target of an anonymous volume.
pub(super) fn bind(text: &str) -> Result<Mount> {
    let invalid = |problem: &str| Error::invalid(format!("invalid volume specification: '{text}': {problem}"));
    let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
        [target] => ("", target, ""),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err(invalid("write SOURCE:TARGET[:OPTIONS]")),
    };
    let (mut read_only, mut no_copy, mut propagation) = (false, false, Propagation::default());
    for option in options.split(',') {
        match option {
            "ro" => read_only = true,
            "nocopy" => no_copy = true,
            // SELinux labels and the consistency modes of Docker Desktop.
            "" | "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
            other => propagation = other.parse().map_err(|_| invalid(&format!("invalid mode: {other}")))?,
        }
    }
    let target = clean(target);
    Ok(match source {
        _ if source.starts_with('/') => {
            Mount::Bind { source: clean(source), target, read_only, create_source: true, propagation }
        }
        _ => Mount::Volume {
            name: volume_name(source)?,
            target,
            read_only,
            no_copy,
            subpath: None,
            labels: Default::default(),
        },
    })
}

/// An item of `Mounts`.
pub(super) fn mount(fields: &mut Fields, volumes: &mut Volumes) -> Result<Mount> {
    let (source, target) = (fields.get::<String>("Source")?, clean(&fields.get::<String>("Target")?));
    let read_only = fields.get("ReadOnly")?;
    fields.ignore(&["Consistency"]);
    match fields.get::<String>("Type")?.as_str() {
        "bind" => fields.object("BindOptions", |options| {
            let propagation =
                options.set::<String>("Propagation")?.map(|text| text.parse().map_err(Error::invalid)).transpose()?;
            let (source, create_source) = (clean(&source), options.get("CreateMountpoint")?);
            Ok(Mount::Bind { source, target, read_only, create_source, propagation: propagation.unwrap_or_default() })
        }),
        "volume" | "" => fields.object("VolumeOptions", |options| {
            let (name, labels) = (volume_name(&source)?, options.get("Labels")?);
            let spec = options.object("DriverConfig", |driver| volume_spec(driver, "Name", "Options", labels))?;
            let labels = match &name {
                Some(name) => {
                    volumes.insert(name.clone(), spec);
                    BTreeMap::new()
                }
                None if spec.file_system.is_some() => {
                    return Err(
                        options.wrong("DriverConfig", "an anonymous volume cannot have driver options: give it a name")
                    );
                }
                None => spec.labels,
            };
            let (no_copy, subpath) = (options.get("NoCopy")?, options.set("Subpath")?);
            Ok(Mount::Volume { name, target, read_only, no_copy, subpath, labels })
        }),
        "tmpfs" => fields.object("TmpfsOptions", |options| {
            let (size, mode) = (options.positive("SizeBytes")?, options.set::<u32>("Mode")?.map(|mode| mode & 0o7777));
            Ok(Mount::Tmpfs { target, size, mode, read_only, options: TmpfsOptions::default() })
        }),
        other => Err(fields.wrong("Type", format!("Roster does not support {other:?}: use bind, volume or tmpfs"))),
    }
}

/// A volume's driver and its options, which are in the fields of these names.
pub(crate) fn volume_spec(
    fields: &mut Fields,
    driver: &str,
    options: &str,
    labels: BTreeMap<String, String>,
) -> Result<VolumeSpec> {
    fields.allow(driver, &["local"])?;
    let file_system = fields.object(options, |options| {
        Ok(FileSystem { kind: options.get("type")?, options: options.get("o")?, device: options.get("device")? })
    })?;
    Ok(VolumeSpec {
        file_system: Some(file_system).filter(|it| *it != FileSystem::default()),
        labels,
        ..VolumeSpec::default()
    })
}

/// An entry of `Tmpfs`, with options as for mount(8).
pub(super) fn tmpfs(target: &str, words: &str) -> Result<Mount> {
    let (mut size, mut mode, mut read_only, mut options) = (None, None, false, TmpfsOptions::default());
    for word in words.split(',') {
        let invalid = || Error::invalid(format!("invalid tmpfs option {word:?}"));
        match word.split_once('=').unwrap_or((word, "")) {
            // Half of the memory is the kernel's default.
            ("size", "50%") => size = None,
            ("size", value) => size = Some(units::bytes(value).map_err(|_| invalid())?),
            ("mode", value) => mode = Some(u32::from_str_radix(value, 8).map_err(|_| invalid())?),
            ("uid", value) => options.uid = Some(value.parse().map_err(|_| invalid())?),
            ("gid", value) => options.gid = Some(value.parse().map_err(|_| invalid())?),
            ("nr_inodes", value) => options.inodes = Some(value.parse().map_err(|_| invalid())?),
            ("ro", "") => read_only = true,
            ("exec", "") => options.exec = true,
            ("suid", "") => options.suid = true,
            ("" | "rw" | "noexec" | "nosuid" | "nodev" | "noatime" | "nodiratime" | "relatime", "") => {}
            _ => return Err(invalid()),
        }
    }
    Ok(Mount::Tmpfs { target: clean(target), size, mode, read_only, options })
}

fn volume_name(source: &str) -> Result<Option<VolumeName>> {
    Ok((!source.is_empty()).then(|| VolumeName::new(source)).transpose()?)
}

/// Removes repeated and trailing slashes, so that equal paths compare as equal text.
pub(super) fn clean(path: &str) -> PathBuf {
    std::path::Path::new(path).components().collect()
}
