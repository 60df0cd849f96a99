//! What users are told about services and placements.

pub(crate) mod assessment;
pub(crate) mod choices;
pub(crate) mod view;
