//! The cluster's members: how controllers, nodes and users join and leave, and the backups of the cluster's state.

pub(crate) mod api;
pub(crate) mod backups;
pub(crate) mod checks;
pub(crate) mod discovery;
pub(crate) mod enroll;
pub(crate) mod local;
pub(crate) mod member_problems;
pub(crate) mod own_address;
pub(crate) mod reconcile;
