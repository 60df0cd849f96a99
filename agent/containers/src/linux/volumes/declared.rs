//! An image's `VOLUME` paths: data that must outlive its containers, even if their spec does not say so.

use std::{borrow::Cow, path::Path, sync::Arc};

use oci_spec::image::ImageConfiguration;
use roster_model::{assignment::Assignment, spec::Mount};

pub(in crate::linux) fn declared_paths(image: &ImageConfiguration) -> impl Iterator<Item = &Path> {
    image.config().as_ref().and_then(|config| config.volumes().as_ref()).into_iter().flatten().map(Path::new)
}

/// Adds a per-replica volume to the assignment for each `VOLUME` path on which nothing else is mounted.
pub(in crate::linux) fn with_declared<'a>(
    assignment: &'a Assignment,
    image: &ImageConfiguration,
) -> Cow<'a, Assignment> {
    let spec = &assignment.spec;
    let is_free = |place: &&Path| {
        let fits = place.is_absolute() && place.file_name().is_some() && !place.iter().any(|part| part == "..");
        let taken = spec.mounts.iter().any(|mount| mount.target() == *place)
            || spec.files.iter().any(|file| file.target == *place);
        fits && !taken
    };
    let own = |place: &Path| Mount::volume(None, place.to_owned());
    let own: Vec<Mount> = declared_paths(image).filter(is_free).map(own).collect();
    if own.is_empty() {
        return Cow::Borrowed(assignment);
    }
    let mut assignment = assignment.clone();
    Arc::make_mut(&mut assignment.spec).mounts.extend(own);
    Cow::Owned(assignment)
}
