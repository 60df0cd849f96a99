//! Notices that a node's data directory is on another machine than before, as in a cloned virtual machine.
//!
//! While the original is off, the controller cannot tell a clone from a disk that was moved on purpose, and accepts both.
//! Only the user knows whether newer data exists, so the node has a warning until the user ends it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use roster_agent_network::host::firmware_uuid;
use roster_model::id::NodeId;
use roster_util::atomic::{self, Durability};

#[derive(Debug)]
pub struct Machine {
    /// `None` if the firmware has no DMI, as on many Arm boards.
    uuid: Option<String>,
    data_dir: PathBuf,
}

impl Machine {
    pub fn new(data_dir: &Path) -> Self {
        Self { uuid: firmware_uuid(), data_dir: data_dir.to_owned() }
    }

    /// Records this machine, unless the node's volumes come from another one. In that case, returns a warning.
    pub(super) fn check(&self, node: &NodeId) -> Option<String> {
        let (uuid, record) = (self.uuid.as_ref()?, self.data_dir.join("ledger/machine"));
        let path = record.display();
        match self.has_changed(&record, node, uuid) {
            Ok(false) => None,
            Ok(true) => Some(format!(
                "its volumes come from another machine. If this host is a clone, the original may have newer data: turn \
                 the clone off and start the original. If the disk was moved, delete {path} there"
            )),
            Err(error) => Some(format!("cannot tell whether this host is a clone: {path}: {error}")),
        }
    }

    fn has_changed(&self, record: &Path, node: &NodeId, uuid: &str) -> io::Result<bool> {
        let recorded = match fs::read_to_string(record) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            result => result?,
        };
        let has_volumes = || fs::read_dir(self.data_dir.join("volumes")).is_ok_and(|mut all| all.next().is_some());
        match recorded.strip_prefix(&format!("{node} ")) {
            // Kernels differ in the case of the digits.
            Some(earlier) if earlier.eq_ignore_ascii_case(uuid) => Ok(false),
            Some(_) if has_volumes() => Ok(true),
            _ => {
                atomic::write(record, format!("{node} {uuid}").as_bytes(), 0o600, Durability::PowerCut).map(|()| false)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_warns_while_its_volumes_come_from_another_machine() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path();
        fs::create_dir(data_dir.join("ledger")).unwrap();
        let check = |node: &str, uuid: &str| {
            Machine { uuid: Some(uuid.to_owned()), data_dir: data_dir.to_owned() }.check(&node.parse().unwrap())
        };
        assert_eq!(check("vm1", "template"), None);
        assert_eq!(check("vm1", "original"), None, "without volumes, nothing can be out of date");
        fs::create_dir_all(data_dir.join("volumes/shop_data")).unwrap();
        assert_eq!(check("vm1", "ORIGINAL"), None);
        for _restart in 0..2 {
            assert!(check("vm1", "clone").unwrap().starts_with("its volumes come from another machine"));
        }
        fs::remove_file(data_dir.join("ledger/machine")).unwrap();
        assert_eq!(check("vm1", "clone"), None);
        assert_eq!(check("vm2", "another clone"), None, "it has joined as a node of its own");
    }
}
