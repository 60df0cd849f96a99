//! Names of archive entries.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
    path::PathBuf,
};

use crate::{MAX_DEPTH, TreeError, read::printable};

/// PATH_MAX.
const MAX_PATH: usize = 4096;

/// An entry's path, split into plain components. `x`, `./x` and `/x` are the same; `..` removes the previous component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Name(pub(crate) Vec<OsString>);

impl Name {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, TreeError> {
        let wrong = |what: &str| Err(TreeError::Archive(format!("the path {} {what}", printable(bytes))));
        if bytes.is_empty() || bytes.len() > MAX_PATH || bytes.contains(&0) {
            return wrong("is not a valid path");
        }
        let mut parts = Vec::new();
        for part in bytes.split(|byte| *byte == b'/') {
            match part {
                b"" | b"." => {}
                b".." => {
                    if parts.pop().is_none() {
                        return wrong("escapes its directory through '..'");
                    }
                }
                part => parts.push(OsStr::from_bytes(part).to_owned()),
            }
        }
        if parts.len() > MAX_DEPTH {
            return wrong("is nested too deep");
        }
        Ok(Self(parts))
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.0.iter().collect()
    }
}
