//! One layer of the store, and how to recreate its archive.

use std::{
    io::{self, Write},
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

use crate::{
    digest::{Digest, Hashing},
    layers::Layers,
    tar_split,
};

/// A layer, identified together with the layers below it by its chain id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuiltLayer {
    pub chain: Digest,
    /// The diff id: the digest of the layer's tar archive.
    pub diff: Digest,
    /// Total size of its files in bytes.
    pub size: u64,
}

/// What is needed to recreate a layer's archive.
#[derive(Clone, Debug)]
pub(super) struct Content {
    pub(super) dir: PathBuf,
    pub(super) recipe: Option<PathBuf>,
    /// Size of its archive in bytes.
    pub(super) size: u64,
    pub(super) diff: Digest,
}

impl Content {
    /// Leaves `size` at 0: the archive's size is only known once it is written.
    pub(super) fn of(dir: PathBuf, recipe: PathBuf, diff: Digest) -> Self {
        Self { dir, recipe: Some(recipe).filter(|recipe| recipe.is_file()), size: 0, diff }
    }

    /// Writes the layer's archive. Fails at the end if it does not match the layer's digest.
    pub(super) fn write(&self, out: impl Write) -> io::Result<()> {
        let mut out = Hashing::new(out);
        match &self.recipe {
            Some(recipe) => tar_split::follow(recipe, &self.dir, &mut out)?,
            None => _ = Layers::open(std::slice::from_ref(&self.dir))?.upper(&mut out)?,
        }
        let (found, _) = out.finish();
        if found == self.diff {
            return Ok(());
        }
        Err(io::Error::other(format!("the layer {} has changed on the disk", self.dir.display())))
    }
}
