//! The HTTP proxy of one host.

mod statistics;
mod table;

pub use self::{
    statistics::{BackendStatistics, LATENCY_BOUNDS, ServiceStatistics, Statistics},
    table::{Backend, Certificates, Destination, PathRoute, Pool, Table},
};
