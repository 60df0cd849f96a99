//! Reports which nodes received an image.

use std::collections::BTreeSet;

use roster_client::Client;
use roster_ctl_common::{error::Error, node_list, output::warn_of};
use roster_model::{collect::CollectBTree, id::NodeId, node::NodeState, report::ImageInfo};

/// Prints any problems, and how the nodes without the image will get it.
pub(crate) async fn report_distribution(
    images: &[ImageInfo],
    problems: &[String],
    client: &mut Client,
) -> Result<(), Error> {
    warn_of(problems);
    let has_it: BTreeSet<&NodeId> = images.iter().map(|image| &image.node).collect_set();
    let nodes = node_list::listed(client).await?.nodes;
    if nodes.iter().any(|node| node.state == NodeState::Ready && !has_it.contains(&node.id)) {
        anstream::eprintln!("Other nodes fetch the image from there when they need it.");
    }
    Ok(())
}
