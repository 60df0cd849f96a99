//! What the commands for volumes and backups share.

pub(crate) mod backup_items;
pub(crate) mod restore_progress;
pub(crate) mod volume_move;
pub(crate) mod volume_removal;
pub(crate) mod volume_revert;
