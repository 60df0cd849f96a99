//! Decides whom stacks, plain containers, volumes and image tags belong to, from the stacks' histories and the recorded
//! creators. Clients ask for confirmation before they change another user's objects; nothing is enforced.

use roster_model::id::{ServiceId, StackName, Version, VolumeName};
use serde::{Deserialize, Serialize};

use super::{ClusterState, History, history::user_name};

/// Who has last built, loaded or tagged an image under a name. Only the nodes know whether the tag still exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagRecord {
    pub creator: String,
    /// The image's ID. The record says nothing about another image with that tag.
    pub image: String,
    /// The image was built for a service, which is pinned to it even if the tag moves.
    pub is_for_service: bool,
    pub version: Version,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner<'a> {
    /// Everybody who has applied this stack.
    Stack(&'a History),
    Creator(&'a str),
}

impl<'a> Owner<'a> {
    /// The user to name to a caller, given as `ROLE/NAME`, who is not an owner.
    pub fn other_than(self, caller: &str) -> Option<&'a str> {
        match self {
            Self::Stack(history) if history.was_applied_by(caller) => None,
            Self::Stack(history) => history.revisions.last().map(|latest| latest.record.user()),
            Self::Creator(creator) => (creator != user_name(caller)).then_some(creator),
        }
    }
}

/// The name to record for a caller, given as `ROLE/NAME`. A container that uses the Docker API has none, because it may
/// act for any user. Only its name has a colon.
pub fn creator_name(caller: &str) -> Option<&str> {
    Some(user_name(caller)).filter(|name| !name.is_empty() && !name.contains(':'))
}

impl ClusterState {
    /// The owner of a service or plain container.
    pub fn service_owner(&self, id: &ServiceId) -> Option<Owner<'_>> {
        match &self.services.get(id)?.container {
            Some(container) => container.creator.as_deref().map(Owner::Creator),
            None => self.stack_owner(&id.stack),
        }
    }

    /// The owner of a volume or a copy. A volume belongs to its stack while that is deployed, and otherwise to its
    /// creator. An anonymous volume has no record, so it has an owner only while its service or container exists.
    pub fn volume_owner(&self, name: &VolumeName) -> Option<Owner<'_>> {
        let copy = self.volume_copies.get(name);
        let name = copy.map_or(name, |copy| &copy.of);
        let volume = self.volumes.get(name);
        // The copy's volume is gone, and another user may have created one with its name.
        if let Some(creator) = copy.and_then(|copy| copy.creator.as_deref())
            && volume.is_none_or(|volume| volume.creator.as_deref() != Some(creator))
        {
            return Some(Owner::Creator(creator));
        }
        match volume {
            Some(volume) => {
                let stack = volume.stack.as_ref().and_then(|stack| self.stack_owner(stack));
                stack.or(volume.creator.as_deref().map(Owner::Creator))
            }
            None => name.possible_owners().find_map(|id| self.service_owner(&id)),
        }
    }

    fn stack_owner(&self, stack: &StackName) -> Option<Owner<'_>> {
        self.history.get(stack).map(|history| Owner::Stack(history))
    }

    /// The user who gave the tag, in its familiar form, to the image with this ID.
    pub fn tag_creator(&self, tag: &str, image: &str) -> Option<&str> {
        self.tags.get(tag).filter(|record| record.image == image).map(|record| record.creator.as_str())
    }
}
