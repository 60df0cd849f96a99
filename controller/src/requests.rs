//! The steps that users' requests share: resolving names, validating specs, reading revisions and hiding values.

pub(crate) mod discover;
pub(crate) mod filter;
pub(crate) mod history;
pub(crate) mod redaction;
pub(crate) mod refusals;
pub(crate) mod validate;
