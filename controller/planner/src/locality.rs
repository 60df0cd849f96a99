//! Which nodes a replica may use, given its placement rules and its data.

pub(crate) mod directories;
pub(crate) mod members;
pub(crate) mod placement;
pub(crate) mod volumes;
