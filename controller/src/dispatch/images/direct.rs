//! Redirects a node that needs an image to another node that has it or is fetching it.

use std::collections::BTreeSet;

use roster_model::{collect::CollectBTree, id::NodeId};
use roster_proto::wire::{self, image_answer, request::Request};
use tokio::sync::OwnedMutexGuard;

use super::{RESPONSE_TIMEOUT, Replies, Search, SharedSearch, answer};
use crate::nodes::{
    addresses::peer_addresses,
    broker::{Answer, Part},
};

/// Where to search for the next source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchScope {
    /// Nodes known to be fetching the image.
    Known,
    /// Nodes that run the image.
    Likely,
    /// All nodes that report having the image.
    All,
}

impl Search {
    /// Returns `None` once the node was redirected to a source and has finished. Otherwise returns the search lock, so
    /// that the caller can try another way.
    pub(super) async fn direct(&self, place: &SharedSearch, replies: &Replies) -> Option<OwnedMutexGuard<Vec<NodeId>>> {
        let mut refused: BTreeSet<NodeId> =
            self.request.failed.iter().filter_map(|node| node.parse().ok()).collect_set();
        let mut changes = place.sources.watch();
        let (mut turn, mut look) = (None, SearchScope::Known);
        loop {
            while let Some(claim) = place.sources.claim(&self.node, &refused) {
                if let Some((source, offer)) = self.offered(&claim.from).await {
                    // Other nodes can fetch it concurrently.
                    drop(turn);
                    if replies.send(Ok(answer(image_answer::Answer::Source(source)))).await.is_ok() {
                        tracing::debug!(node = %self.node, from = %claim.from, image = self.request.reference, "redirected to another node for an image");
                        // Wait until the node finishes or disconnects.
                        replies.closed().await;
                    }
                    drop(offer);
                    return None;
                }
                place.sources.forget(&claim.from);
                refused.insert(claim.from.clone());
            }
            let Some(known) = &mut turn else {
                tokio::select! {
                    next = place.turn.clone().lock_owned() => turn = Some(next),
                    // Cannot fail: `place` holds the sender.
                    Ok(()) = changes.changed() => {}
                }
                continue;
            };
            let found = match look {
                SearchScope::Known => self.likely(known),
                SearchScope::Likely => {
                    **known = self.holders().await;
                    known.to_vec()
                }
                SearchScope::All => return turn,
            };
            look = if look == SearchScope::Known { SearchScope::Likely } else { SearchScope::All };
            found.into_iter().filter(|node| !refused.contains(node)).for_each(|node| place.sources.add(node));
        }
    }

    /// Asks `from` to offer the image. The returned source is valid while the response is held.
    async fn offered(&self, from: &NodeId) -> Option<(image_answer::Source, Answer)> {
        let ticket = format!("{:032x}", rand::random::<u128>());
        let offer = wire::ImageOffer {
            reference: self.request.reference.clone(),
            node: self.node.to_string(),
            ticket: ticket.clone(),
        };
        let asked = async {
            let mut offer = self.dispatcher.broker.request(from, Request::ImageOffer(offer)).await?;
            let offered = offer.next().await;
            Ok::<_, crate::nodes::broker::NodeRequestError>((offered.transpose()?, offer))
        };
        match tokio::time::timeout(RESPONSE_TIMEOUT, asked).await {
            Ok(Ok((Some(Part::ImageOffered(offered)), offer))) => {
                let port = u16::try_from(offered.port).ok()?;
                let addresses = peer_addresses(&self.dispatcher.cluster.read(), from, port);
                Some((image_answer::Source { node: from.to_string(), addresses, ticket }, offer))
            }
            Ok(Err(error)) => {
                tracing::debug!(%from, %error, "a node failed to offer an image");
                None
            }
            _ => None,
        }
    }
}
