//! Interactive sessions with containers, for `exec`, `run`, `start`, `attach`, `debug` and `cp`.

pub(crate) mod session;
pub(crate) mod start;
pub(crate) mod streams;
