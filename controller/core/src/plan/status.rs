//! What users are told about services and placements.

pub(super) mod assessment;
pub(super) mod choices;
pub(super) mod view;
