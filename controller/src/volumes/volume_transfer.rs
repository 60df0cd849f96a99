//! One connection that copies volumes, between two nodes or within one. Dropping it ends the transfer on both.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use roster_controller_core::state::{ClusterState, command::CommandError};
use roster_model::{
    assignment::VolumeIdentity,
    id::{NodeId, Version, VolumeName},
};
use roster_proto::wire::{self, failure::Kind, volume_answer::Answer as Reply, volume_request::Request};
use roster_util::error::chain;
use tokio::time::Instant;

use crate::{
    cluster::ChangeError,
    nodes::{
        addresses::peer_addresses,
        broker::{Answer, Broker, NodeRequestError, Part, Upload},
    },
    volumes::survey::{place, request},
};

/// After a live pass that is this short, so few changes are left that the final pass can follow.
const SHORT_PASS: Duration = Duration::from_secs(1);
const MAX_LIVE_PASSES: u32 = 5;

/// The error of an operation on volumes. Only a transient one is worth another attempt.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Transient(String),
    #[error("{0}")]
    Permanent(String),
    /// The last pass of a snapshot has taken longer than its writers may be frozen.
    #[error("{0}")]
    PauseTooLong(String),
}

impl From<NodeRequestError> for Failure {
    fn from(error: NodeRequestError) -> Self {
        match error {
            NodeRequestError::Failed { kind: Kind::PauseTooLong, .. } => Self::PauseTooLong(error.to_string()),
            NodeRequestError::Failed { kind, .. } if kind != Kind::Unavailable => Self::Permanent(error.to_string()),
            NodeRequestError::NoSession(node) | NodeRequestError::Lost(node) => {
                Self::Transient(format!("node {node} is unreachable"))
            }
            _ => Self::Transient(error.to_string()),
        }
    }
}

impl From<CommandError> for Failure {
    fn from(refusal: CommandError) -> Self {
        match refusal {
            CommandError::CannotMove { why, .. } => Self::Permanent(why),
            other => Self::Permanent(other.to_string()),
        }
    }
}

impl From<ChangeError> for Failure {
    fn from(error: ChangeError) -> Self {
        Self::Transient(chain(&error))
    }
}

/// Describes a volume or a copy, whose mark has `epoch`, to the node that sends it.
pub(crate) fn source(state: &ClusterState, name: &VolumeName, node: &NodeId, epoch: Version) -> wire::VolumePlace {
    let mut place = place(state, name, node);
    // An anonymous volume may get its mark only now.
    let filled = !name.is_of_replica() || state.requires_anonymous_data(name, node);
    place.identity.get_or_insert(VolumeIdentity { epoch, filled, abandoned_before: None }.into());
    place
}

pub(crate) struct Transfer {
    sender: Answer,
    pass_requests: Upload,
    /// The receiver's errors arrive through the sender.
    _receiver: Option<Answer>,
    passes: u32,
    last_pass: Option<Duration>,
}

impl Transfer {
    /// Fills in how the nodes find each other, and sends them their orders.
    pub(crate) async fn open(
        broker: &Arc<Broker>,
        state: &ClusterState,
        [from, to]: [&NodeId; 2],
        mut send: wire::SendVolumes,
        mut receive: wire::ReceiveVolumes,
    ) -> Result<Self, Failure> {
        let mut receiver = None;
        if from == to {
            send.local = Some(receive);
        } else {
            let ticket = format!("{:032x}", rand::random::<u128>());
            (receive.node, receive.ticket) = (from.to_string(), ticket.clone());
            let receiver = receiver.insert(broker.request(to, request(Request::Receive(receive))).await?);
            let port = match next_reply(receiver).await? {
                Some(Reply::Port(port)) => u16::try_from(port).ok(),
                _ => None,
            };
            send.addresses = peer_addresses(state, to, port.ok_or_else(|| unexpected(to))?);
            (send.node, send.ticket) = (to.to_string(), ticket);
        }
        let (sender, pass_requests) = broker.request_with_upload(from, request(Request::Send(send))).await?;
        Ok(Self { sender, pass_requests, _receiver: receiver, passes: 0, last_pass: None })
    }

    pub(crate) async fn await_connection(&mut self) -> Result<(), NodeRequestError> {
        next_reply(&mut self.sender).await.map(drop)
    }

    /// Returns whether it is time for the final pass, because another live one would not shorten it.
    pub(crate) async fn live_pass(&mut self, on_progress: impl FnMut(wire::SendProgress)) -> Result<bool, Failure> {
        let started_at = Instant::now();
        // If the sender has ended, its response gives the reason.
        _ = self.pass_requests.send(Bytes::from_static(b"pass")).await;
        self.passes += 1;
        await_pass(&mut self.sender, self.passes, on_progress).await?;
        let duration = started_at.elapsed();
        let previous = self.last_pass.replace(duration);
        // Unless a pass is a third shorter than the one before, the data changes almost as fast as it is copied.
        let has_stopped_shrinking = previous.is_some_and(|previous| duration > previous / 3 * 2);
        Ok(duration < SHORT_PASS || has_stopped_shrinking || self.passes >= MAX_LIVE_PASSES)
    }

    /// Returns once the sender has completed this step before a snapshot's final pass.
    pub(crate) async fn pause(&mut self, step: wire::PauseStep) -> Result<(), Failure> {
        _ = self.pass_requests.send(Bytes::from_static(step.as_str_name().as_bytes())).await;
        while let Some(Reply::Progress(progress)) = next_reply(&mut self.sender).await? {
            if progress.pause_step() == step {
                return Ok(());
            }
        }
        Err(unexpected(self.sender.node()))
    }

    /// Returns once the receiver has the final data on disk.
    pub(crate) async fn final_pass(mut self, on_progress: impl FnMut(wire::SendProgress)) -> Result<(), Failure> {
        _ = self.pass_requests.finish().await;
        await_pass(&mut self.sender, self.passes + 1, on_progress).await
    }
}

async fn await_pass(
    sender: &mut Answer,
    number: u32,
    mut on_progress: impl FnMut(wire::SendProgress),
) -> Result<(), Failure> {
    while let Some(Reply::Progress(progress)) = next_reply(sender).await? {
        on_progress(progress);
        if progress.passes >= number {
            return Ok(());
        }
    }
    Err(unexpected(sender.node()))
}

async fn next_reply(response: &mut Answer) -> Result<Option<Reply>, NodeRequestError> {
    Ok(match response.next().await.transpose()? {
        Some(Part::Volume(part)) => part.answer,
        _ => None,
    })
}

pub(crate) fn unexpected(node: &NodeId) -> Failure {
    Failure::Permanent(format!("node {node} sent an unexpected response"))
}
