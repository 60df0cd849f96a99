//! Depth-first traversal of directories without recursion, and without an open file for each level.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// The order of the traversal. The caller opens and lists the directories.
#[derive(Default)]
pub(crate) struct Walk {
    path: PathBuf,
    /// For each directory that was entered and not left, the subdirectories that remain. Each name is preceded by a
    /// slash; one buffer takes much less memory than one allocation per name.
    levels: Vec<Vec<u8>>,
    has_started: bool,
}

impl Walk {
    /// Adds a subdirectory of the directory that was just entered.
    pub(crate) fn add(&mut self, name: &Path) {
        if let Some(names) = self.levels.last_mut() {
            names.push(b'/');
            names.extend_from_slice(name.as_os_str().as_bytes());
        }
    }
}

impl Iterator for Walk {
    type Item = PathBuf;

    fn next(&mut self) -> Option<PathBuf> {
        while self.has_started {
            let names = self.levels.last_mut()?;
            if let Some(slash) = names.iter().rposition(|byte| *byte == b'/') {
                self.path.push(OsStr::from_bytes(&names[slash + 1..]));
                names.truncate(slash);
                break;
            }
            self.levels.pop();
            self.path.pop();
        }
        self.has_started = true;
        self.levels.push(Vec::new());
        Some(self.path.clone())
    }
}
