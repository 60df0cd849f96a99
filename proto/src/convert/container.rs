//! Plain containers.

use roster_model::container::Container;

use super::{ConvertError, name};
use crate::wire;

impl From<Container> for wire::Container {
    fn from(
        Container { id, name, node, image, request, creator, stop_grace: _, remove_volumes: _ }: Container,
    ) -> Self {
        Self { id: id.into(), name: name.into(), node: node.into(), image, request, creator }
    }
}

impl TryFrom<wire::Container> for Container {
    type Error = ConvertError;
    fn try_from(container: wire::Container) -> Result<Self, ConvertError> {
        Ok(Self {
            id: name("id", &container.id)?,
            name: name("name", &container.name)?,
            node: name("node", &container.node)?,
            image: container.image,
            request: container.request,
            stop_grace: None,
            remove_volumes: false,
            creator: container.creator,
        })
    }
}
