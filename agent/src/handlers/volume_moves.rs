//! Both ends of a volume move: connects the copier, which blocks, to the other node and to the leader's requests.
//!
//! A failure is [`Failure::Unavailable`] only if the same request may succeed later.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use roster_agent_containers::linux::{VolumeError, VolumeMoves};
use roster_agent_image::{Archive, PeerChannel};
use roster_model::id::{NodeId, Version, VolumeName};
use roster_proto::wire::{self, volume_answer::Answer};
use roster_sync::{Pass, Progress, Sender, SyncError};
use roster_util::task::blocking;
use tokio::sync::mpsc;

use super::{
    HostHandlers,
    volume_messages::{Answers, output, volume_name, volume_names, wanted_volume},
};
use crate::session::Failure;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// How often, and at what interval, a volume is checked for mounts. A container's mounts outlast its exit briefly.
const WRITER_CHECKS: u32 = 250;
const WRITER_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn receive(host: &HostHandlers, order: wire::ReceiveVolumes, answers: Answers) -> Result<(), Failure> {
    let node = NodeId::new(order.node).map_err(|error| Failure::Invalid(error.to_string()))?;
    let (moves, copies) = (host.runtime.volume_moves(), volume_names(order.copies)?);
    let reserve = {
        let (moves, copies) = (moves.clone(), copies.clone());
        blocking(move || moves.check_space(&copies, order.bytes)).await?
    };
    for image in &order.images {
        let missing = |why| Failure::Precondition(format!("cannot get image {image}: {why}"));
        host.images.ensure(image).await.map_err(|error| missing(error.describe()))?;
    }
    let expected = host.images.expect_peer(node, order.ticket).ok_or_else(|| {
        Failure::Unavailable("it does not listen for other nodes; see its agent's log, and --image-port".to_owned())
    })?;
    // If the leader has gone, this future is dropped.
    _ = answers.send(output(Answer::Port(expected.port.into()))).await;
    let channel = expected.accept().await.ok_or_else(|| Failure::Unavailable("the connection broke".to_owned()))?;
    let (outgoing, incoming) = (Outgoing { queue: channel.outgoing, limit: None }, Incoming(channel.incoming));
    let epoch = Version(order.epoch);
    let receiver = blocking(move || moves.receive(&copies, epoch, reserve, Box::new(outgoing), Box::new(incoming)));
    let (received, ()) = tokio::join!(receiver, channel.driver);
    Ok(received?)
}

pub(super) async fn send(
    host: &HostHandlers,
    order: wire::SendVolumes,
    mut pass_requests: Archive,
    answers: Answers,
) -> Result<(), Failure> {
    let moves = host.runtime.volume_moves();
    let (mut names, mut roots) = (Vec::new(), Vec::new());
    for place in order.volumes {
        let (volume, moves) = (wanted_volume(place)?, moves.clone());
        let identity = volume.identity.ok_or_else(|| Failure::Invalid("a volume has no identity".to_owned()))?;
        names.push(volume.name.clone());
        roots.push(blocking(move || moves.source(&volume.name, identity)).await?);
    }
    let channel = PeerChannel::open(&*host.membership, &order.node, &order.addresses, order.ticket).await;
    let channel = channel.map_err(|error| {
        let (node, addresses) = (&order.node, order.addresses.join(", "));
        Failure::Unavailable(format!("cannot connect to node {node} ({error}); allow TCP connections to {addresses}"))
    })?;
    let (progress, is_final) = (Arc::new(Progress::default()), Arc::new(AtomicBool::new(false)));
    let limit =
        order.bits_per_second.map(|rate| RateLimit { rate, due: Instant::now(), lifted: Arc::clone(&is_final) });
    let (outgoing, incoming) = (Outgoing { queue: channel.outgoing, limit }, Incoming(channel.incoming));
    let sender =
        Arc::new(Mutex::new(Sender::new(roots, Box::new(outgoing), Box::new(incoming), Arc::clone(&progress))));
    let cancel = Cancel(Arc::clone(&progress));
    let report = async |passes| {
        let sent = progress.sent.load(Ordering::Relaxed);
        // If the leader has gone, this future is dropped.
        _ = answers.send(output(Answer::Progress(wire::SendProgress { sent, passes }))).await;
    };
    let passes = async move {
        let _cancel = cancel;
        for done in 0.. {
            report(done).await;
            let pass = match pass_requests.next().await.transpose() {
                Ok(Some(_)) => Pass::Live,
                Ok(None) => Pass::Final { verify: order.verify },
                Err(error) => return Err(Failure::Unavailable(format!("the leader's request ended: {error}"))),
            };
            if pass != Pass::Live {
                await_no_writer(&moves, &names).await?;
                is_final.store(true, Ordering::Relaxed);
            }
            let sender = Arc::clone(&sender);
            let mut running = std::pin::pin!(blocking(move || sender.lock().pass(pass)));
            loop {
                match tokio::time::timeout(PROGRESS_INTERVAL, &mut running).await {
                    Ok(result) => break result.map(drop)?,
                    Err(_) => report(done).await,
                }
            }
            if pass != Pass::Live {
                report(done + 1).await;
                break;
            }
        }
        Ok(())
    };
    let driver = async {
        channel.driver.await;
        // The current or the next pass reports why the connection ended.
        std::future::pending().await
    };
    tokio::select! {
        result = passes => result,
        result = driver => result,
    }
}

async fn await_no_writer(moves: &VolumeMoves, names: &[VolumeName]) -> Result<(), Failure> {
    let mut writer = String::new();
    for _ in 0..WRITER_CHECKS {
        let (moves, names) = (moves.clone(), names.to_vec());
        let first = move || names.iter().find_map(|name| moves.writer(name).transpose()).transpose();
        match blocking::<Result<_, VolumeError>>(first).await? {
            Some(found) => writer = found,
            None => return Ok(()),
        }
        tokio::time::sleep(WRITER_INTERVAL).await;
    }
    Err(Failure::Precondition(format!("{writer}; end that first")))
}

pub(super) async fn rename(host: &HostHandlers, order: wire::RenameVolume) -> Result<(), Failure> {
    let (moves, from, to) = (host.runtime.volume_moves(), volume_name(order.from)?, volume_name(order.to)?);
    let missing = Failure::NotFound(format!("the data of {from} is missing"));
    let found = blocking(move || moves.rename(&from, &to, Version(order.epoch), Version(order.new_epoch))).await?;
    if found { Ok(()) } else { Err(missing) }
}

/// Ends the sender's thread when its request is dropped.
struct Cancel(Arc<Progress>);

impl Drop for Cancel {
    fn drop(&mut self) {
        self.0.cancelled.store(true, Ordering::Relaxed);
    }
}

struct Outgoing {
    queue: mpsc::Sender<Bytes>,
    limit: Option<RateLimit>,
}

struct RateLimit {
    /// Bits per second.
    rate: u64,
    /// When the next message may be sent.
    due: Instant,
    /// Set for the last pass, which the service is stopped for.
    lifted: Arc<AtomicBool>,
}

impl roster_sync::Outgoing for Outgoing {
    fn send(&mut self, message: Bytes) -> io::Result<()> {
        if let Some(limit) = self.limit.as_mut().filter(|limit| !limit.lifted.load(Ordering::Relaxed)) {
            let now = Instant::now();
            thread::sleep(limit.due.saturating_duration_since(now));
            limit.due =
                limit.due.max(now) + Duration::from_micros(message.len() as u64 * 8_000_000 / limit.rate.max(1));
        }
        self.queue.blocking_send(message).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

struct Incoming(mpsc::Receiver<io::Result<Bytes>>);

impl roster_sync::Incoming for Incoming {
    fn receive(&mut self) -> io::Result<Bytes> {
        self.0.blocking_recv().unwrap_or_else(|| Err(io::ErrorKind::BrokenPipe.into()))
    }
}

impl From<SyncError> for Failure {
    fn from(error: SyncError) -> Self {
        if error.is_transient() { Self::Unavailable(error.to_string()) } else { Self::Precondition(error.to_string()) }
    }
}
