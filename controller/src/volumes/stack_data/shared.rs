//! Finds the sources of bind mounts that are one directory or file for several nodes, as with NFS.

use std::sync::Arc;

use roster_model::id::NodeId;
use roster_proto::wire::{self, volume_answer::Answer, volume_request::Request};

use crate::{
    nodes::broker::{Broker, NodeRequestError},
    volumes::survey,
};

/// An item that has the same data as that of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Duplicate {
    pub location: wire::DataLocation,
    /// The item that stands for both.
    pub original: wire::DataLocation,
}

/// Asks the nodes only about the paths that several of them have.
pub(crate) async fn find(broker: &Arc<Broker>, items: &[wire::DataItem]) -> Result<Vec<Duplicate>, NodeRequestError> {
    let mut identified = Vec::new();
    for item in items.iter().filter(|item| item.is_per_node && item.obstacle.is_none()) {
        if let Some(location) = item.location.as_ref().filter(|location| !location.host_path.is_empty())
            && let Ok(node) = NodeId::new(location.node.as_str())
            && let Some(identity) = identity(broker, &node, &location.host_path).await?
        {
            identified.push((location.clone(), identity));
        }
    }
    Ok(duplicates(identified))
}

/// Leaves one item for each shared path, with the mounts of all its nodes.
pub(crate) fn merge(items: &mut Vec<wire::DataItem>, duplicates: &[Duplicate]) {
    for Duplicate { location, original } in duplicates {
        let Some(index) = position(items, location) else { continue };
        let removed = items.remove(index);
        let same_path = items.iter().filter_map(|item| item.location.as_ref());
        let is_per_node = same_path.filter(|other| other.host_path == original.host_path).count() > 1;
        let Some(index) = position(items, original) else { continue };
        let kept = &mut items[index];
        kept.is_per_node = is_per_node;
        kept.shared_with.push(location.node.clone());
        for mount in removed.mounts {
            if !kept.mounts.contains(&mount) {
                kept.mounts.push(mount);
            }
        }
    }
}

fn position(items: &[wire::DataItem], location: &wire::DataLocation) -> Option<usize> {
    items.iter().position(|item| item.location.as_ref() == Some(location))
}

/// `None` if the path does not exist.
async fn identity(
    broker: &Arc<Broker>,
    node: &NodeId,
    path: &str,
) -> Result<Option<wire::FileIdentity>, NodeRequestError> {
    for answer in
        survey::send_query(broker, node, Request::Missing(wire::PathList { paths: vec![path.to_owned()] })).await?
    {
        if let Answer::Identities(mut identities) = answer {
            return Ok(identities.paths.remove(path));
        }
    }
    Ok(None)
}

fn duplicates(identified: Vec<(wire::DataLocation, wire::FileIdentity)>) -> Vec<Duplicate> {
    let mut originals: Vec<(wire::DataLocation, wire::FileIdentity)> = Vec::new();
    let mut duplicates = Vec::new();
    for (location, identity) in identified {
        let same = originals
            .iter()
            .find(|other| other.0.host_path == location.host_path && survey::is_same_file(&other.1, &identity));
        match same {
            Some((original, _)) => duplicates.push(Duplicate { location, original: original.clone() }),
            None => originals.push((location, identity)),
        }
    }
    duplicates
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node has its own boot ID, and `/team` with this inode, which is on a file server or not.
    fn merged(nodes: &[(&str, u64, bool)]) -> Vec<String> {
        let mut items = Vec::new();
        let mut identified = Vec::new();
        for &(node, inode, is_on_file_server) in nodes {
            let location = wire::DataLocation { host_path: "/team".into(), node: node.into(), ..Default::default() };
            items.push(wire::DataItem { location: Some(location.clone()), is_per_node: true, ..Default::default() });
            identified
                .push((location, wire::FileIdentity { boot_id: node.into(), device: 1, inode, is_on_file_server }));
        }
        merge(&mut items, &duplicates(identified));
        let describe = |item: wire::DataItem| {
            let per_node = if item.is_per_node { "@" } else { "" };
            format!("{per_node}{}{}", item.location.unwrap().node, item.shared_with.concat())
        };
        items.into_iter().map(describe).collect()
    }

    #[test]
    fn a_file_server_and_its_clients_share_a_path_but_cloned_disks_do_not() {
        assert_eq!(merged(&[("a", 7, false), ("b", 7, true), ("c", 7, true)]), ["abc"]);
        assert_eq!(merged(&[("a", 7, false), ("b", 7, false)]), ["@a", "@b"]);
        assert_eq!(merged(&[("a", 7, true), ("b", 8, false), ("c", 7, true)]), ["@ac", "@b"]);
    }
}
