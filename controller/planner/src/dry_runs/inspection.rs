//! What a plan needs to know for its warnings, and the state does not have.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use roster_model::id::VolumeName;

/// The responses of nodes and registries. They do not affect what an apply does.
#[derive(Debug, Default)]
pub struct Inspection {
    /// The paths of the images' `VOLUME`s, by reference. An image without an entry may have any.
    pub image_volumes: BTreeMap<String, Vec<PathBuf>>,
    /// The anonymous volumes that have a found snapshot, and also exist on a node.
    pub anonymous_volumes: BTreeSet<VolumeName>,
}
