//! The gRPC and Prometheus servers, which expose the services of all other modules.

pub(crate) mod errors;
pub(crate) mod scrape;
pub mod serve;
pub(crate) mod trace;
