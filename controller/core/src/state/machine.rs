//! [`ClusterState`] as the state machine of the replicated log.

use roster_model::{
    id::Version,
    machine::{Machine, Undecodable},
};

use super::{Applied, ClusterState, command::Entry};

impl Machine for ClusterState {
    type Command = Entry;
    type Output = Applied;

    fn encode_command(command: &Entry) -> Vec<u8> {
        command.encode()
    }

    fn apply(&mut self, version: Version, command: &[u8]) -> Result<Applied, Undecodable> {
        let entry = Entry::decode(command).map_err(Undecodable::new)?;
        Ok(self.apply(version, &entry))
    }

    fn encode(&self) -> Vec<u8> {
        self.encode()
    }

    fn decode(snapshot: &[u8]) -> Result<Self, Undecodable> {
        Self::decode(snapshot).map_err(Undecodable::new)
    }
}
