//! Volumes and other data on the nodes: their API, and their moves, snapshots, backups and restores.

pub(crate) mod api;
pub(crate) mod data;
pub(crate) mod due_snapshots;
pub(crate) mod found_copies;
pub(crate) mod restores;
pub(crate) mod snapshots;
pub(crate) mod stack_data;
pub(crate) mod survey;
pub(crate) mod volume_copies;
pub(crate) mod volume_moves;
pub(crate) mod volume_transfer;
pub(crate) mod written_volumes;
