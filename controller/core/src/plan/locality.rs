//! Which nodes a replica may use, given its placement rules and its data.

pub(super) mod directories;
pub(super) mod members;
pub(super) mod placement;
pub(super) mod volumes;
