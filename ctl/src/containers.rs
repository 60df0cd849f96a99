//! What the commands for single containers share: their options and interactive sessions.

pub(crate) mod environment;
pub(crate) mod live;
pub(crate) mod plain;
