//! The interface between the replicated log and the state machine that it drives.

use crate::id::Version;

/// The bytes are not what this version of the controller writes.
#[derive(Debug, thiserror::Error)]
#[error("cannot be decoded")]
pub struct Undecodable(#[source] pub Box<dyn std::error::Error + Send + Sync>);

impl Undecodable {
    pub fn new(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self(source.into())
    }
}

/// The replicated state machine. It must be pure and deterministic, so that all peers that apply the same log agree.
///
/// Clones must be cheap: each applied batch publishes one.
pub trait Machine: Clone + Default + Send + Sync + 'static {
    type Command: Send + 'static;
    type Output: Send + 'static;

    /// Encodes a command. The log refuses a proposal that exceeds its size limit.
    fn encode_command(command: &Self::Command) -> Vec<u8>;

    /// Applies one logged command. `version` is its log index, which increases with every command and may have gaps. A
    /// refusal is a normal output. The only error is a command that cannot be decoded, which stops the driver.
    fn apply(&mut self, version: Version, command: &[u8]) -> Result<Self::Output, Undecodable>;

    /// Encodes the whole machine for a snapshot.
    fn encode(&self) -> Vec<u8>;

    fn decode(snapshot: &[u8]) -> Result<Self, Undecodable>;
}
