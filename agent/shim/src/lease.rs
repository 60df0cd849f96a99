//! The lease file: the deadline until which singletons may run on this host. The agent writes it and the shims read it.
//!
//! A singleton's shim relies only on this file and its own timer, so the guarantee holds even while the agent is
//! stopped, stuck or dead. An unreadable or invalid file means no lease.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::clock::BootTime;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseFile(pub PathBuf);

impl LeaseFile {
    pub fn within(run_dir: &Path) -> Self {
        Self(run_dir.join("lease"))
    }

    /// `None`: there is no lease.
    pub fn read(&self) -> Option<BootTime> {
        let text = fs::read_to_string(&self.0).ok()?;
        text.trim_end().parse().ok().map(|nanos| BootTime(Duration::from_nanos(nanos)))
    }

    /// Replaces the file atomically.
    pub fn write(&self, until: BootTime) -> io::Result<()> {
        let fresh = self.0.with_extension("new");
        fs::write(&fresh, format!("{}\n", until.0.as_nanos()))?;
        fs::rename(fresh, &self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_nonsense_is_no_lease() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = LeaseFile::within(dir.path());
        assert_eq!(file.read(), None);
        let until = BootTime::now().plus(Duration::from_secs(3));
        file.write(until).expect("written");
        assert_eq!(file.read(), Some(until));
        for nonsense in ["", "soon", "-1", "99999999999999999999999"] {
            fs::write(&file.0, nonsense).expect("written");
            assert_eq!(file.read(), None, "{nonsense:?}");
        }
    }
}
