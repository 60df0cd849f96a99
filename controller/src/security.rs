//! Authentication, the cluster's certificates, and the encryption of secrets and configs.

pub(crate) mod auth;
pub(crate) mod certificate_bundle;
pub(crate) mod identity;
pub(crate) mod renewal;
pub(crate) mod vault;
