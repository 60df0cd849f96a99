//! Sends a node that needs an image to another one that has it or is getting it.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use roster_model::{feature::Feature, id::NodeId};
use roster_proto::wire::{self, image_answer, request::Request};
use tokio::sync::OwnedMutexGuard;

use super::{ANSWER_WITHIN, Place, Replies, Search, answer};
use crate::{
    dispatch::broker::{Answer, Part},
    state::ClusterState,
};

/// Of a node, which are tried together.
const ADDRESSES: usize = 4;

/// Where the next source is looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Look {
    /// Those that are known to be getting the image.
    Known,
    /// Those that run it.
    Likely,
    /// All that say that they have it.
    All,
}

impl Search {
    /// `None`: the node has been sent to another one, and is done with it. Else it is this one's turn to look for another
    /// way.
    pub(super) async fn direct(&self, place: &Place, replies: &Replies) -> Option<OwnedMutexGuard<Vec<NodeId>>> {
        let mut refused: BTreeSet<NodeId> = self.request.failed.iter().filter_map(|node| node.parse().ok()).collect();
        let mut changes = place.sources.watch();
        let (mut turn, mut look) = (None, Look::Known);
        loop {
            while let Some(claim) = place.sources.claim(&self.node, &refused) {
                if let Some((source, offer)) = self.offered(&claim.from).await {
                    // Others can have it at the same time.
                    drop(turn);
                    if replies.send(Ok(answer(image_answer::Answer::Source(source)))).await.is_ok() {
                        tracing::debug!(node = %self.node, from = %claim.from, image = self.request.reference, "sent on");
                        // Until it is done with it, or gone.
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
                    // The others' senders are held by the place.
                    Ok(()) = changes.changed() => {}
                }
                continue;
            };
            let found = match look {
                Look::Known => self.likely(known),
                Look::Likely => {
                    **known = self.holders().await;
                    known.to_vec()
                }
                Look::All => return turn,
            };
            look = if look == Look::Known { Look::Likely } else { Look::All };
            let state = self.dispatcher.cluster.read();
            let able = found.into_iter().filter(|node| state.node_knows(node, Feature::DirectImages));
            able.filter(|node| !refused.contains(node)).for_each(|node| place.sources.add(node));
        }
    }

    /// Where the image can be had there, as long as the answer is held.
    async fn offered(&self, from: &NodeId) -> Option<(image_answer::Source, Answer)> {
        let ticket = format!("{:032x}", rand::random::<u128>());
        let offer = wire::ImageOffer {
            reference: self.request.reference.clone(),
            node: self.node.to_string(),
            ticket: ticket.clone(),
        };
        let asked = async {
            let mut offer = self.dispatcher.broker.ask(from, Request::ImageOffer(offer)).await?;
            let offered = offer.next().await;
            Ok::<_, crate::dispatch::broker::AskError>((offered.transpose()?, offer))
        };
        match tokio::time::timeout(ANSWER_WITHIN, asked).await {
            Ok(Ok((Some(Part::ImageOffered(offered)), offer))) => {
                let port = u16::try_from(offered.port).ok()?;
                let addresses = addresses(&self.dispatcher.cluster.read(), from, port);
                Some((image_answer::Source { node: from.to_string(), addresses, ticket }, offer))
            }
            Ok(Err(error)) => {
                tracing::debug!(%from, %error, "a node does not give its image");
                None
            }
            _ => None,
        }
    }
}

/// First the one by which its containers are reached.
fn addresses(state: &ClusterState, node: &NodeId, port: u16) -> Vec<String> {
    let Some(node) = state.nodes.get(node) else { return Vec::new() };
    let told = node.description.addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok());
    let all = node.description.tunnel.map(IpAddr::V4).into_iter().chain(told);
    let mut seen = BTreeSet::new();
    let new = all.filter(|address| seen.insert(*address));
    new.take(ADDRESSES).map(|address| SocketAddr::new(address, port).to_string()).collect()
}
