//! Stores with simulated disks and an in-process network. They wait only for tokio's clock, so a test can pause it.

use std::{sync::Arc, time::Duration};

use roster_model::{id::PeerId, machine::Machine};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    Message,
    codec::encode,
    disk::{Batch, Disk},
    error::DiskError,
    members::MemberChange,
    open::{Begin, StoreConfig, start_driver},
    record::Key,
    serve::run,
    store::{Store, connect},
    transport::{EncodedMachine, Transport},
    witness::Witness,
};

#[derive(Debug)]
pub struct Peer<M: Machine> {
    pub store: Store<M>,
    /// How long each write takes from now on.
    pub flush_time: watch::Sender<Duration>,
    pub shutdown: CancellationToken,
}

/// Starts a cluster of voters, of which the first is the leader.
pub async fn voters<M: Machine>(count: u64) -> Vec<Peer<M>> {
    let (network, packets) = mpsc::unbounded_channel();
    let peers: Vec<Peer<M>> = (1..=count).map(|id| start(id, Network(network.clone()))).collect();
    tokio::spawn(deliver(packets, peers.iter().map(|peer| peer.store.clone()).collect()));
    for change in (2..=count).map(PeerId).flat_map(|id| [MemberChange::AddLearner(id), MemberChange::Promote(id)]) {
        peers[0].store.change_members(vec![change]).await.expect("all peers have caught up");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    peers
}

fn start<M: Machine>(id: u64, network: Network) -> Peer<M> {
    let begin = if id == 1 { Begin::Alone } else { Begin::Joining };
    let config = StoreConfig { peer: Some(PeerId(id)), begin, ..StoreConfig::new("simulated") };
    let (flush_time, shutdown) = (watch::Sender::new(Duration::ZERO), CancellationToken::new());
    let disk = SlowDisk { flush_time: flush_time.subscribe(), witness: Witness::default() };
    let driver = start_driver(&config, disk, Box::new(network), id).expect("the disk is empty");
    let (store, queues) = connect(&driver);
    tokio::spawn(run(driver, queues, shutdown.clone(), store.ended.clone()));
    Peer { store, flush_time, shutdown }
}

/// Discards all writes, because a log is read only when it is opened.
struct SlowDisk {
    flush_time: watch::Receiver<Duration>,
    witness: Witness,
}

impl Disk for SlowDisk {
    fn get(&self, _: Key) -> Result<Option<Vec<u8>>, DiskError> {
        Ok(None)
    }

    fn keys(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        Ok(Vec::new())
    }

    async fn write(&mut self, _: Batch, _: Witness) -> Result<(), DiskError> {
        let flush_time = *self.flush_time.borrow();
        // `start_driver` blocks the runtime, so its writes must not use a timer.
        if !flush_time.is_zero() {
            tokio::time::sleep(flush_time).await;
        }
        Ok(())
    }

    fn witness(&self) -> &Witness {
        &self.witness
    }
}

type Packet = (Message, Option<Arc<EncodedMachine>>);

struct Network(mpsc::UnboundedSender<Packet>);

impl Transport for Network {
    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            self.0.send((message, None)).expect("the receiver outlives its senders");
        }
    }

    fn send_snapshot(&mut self, message: Message, machine: Arc<EncodedMachine>) {
        self.0.send((message, Some(machine))).expect("the receiver outlives its senders");
    }
}

async fn deliver<M: Machine>(mut packets: mpsc::UnboundedReceiver<Packet>, stores: Vec<Store<M>>) {
    while let Some((message, machine)) = packets.recv().await {
        let [from, to] = [message.from, message.to].map(|id| stores[id as usize - 1].clone());
        // One task per message, so that a peer with a full queue does not delay the others.
        tokio::spawn(async move {
            let (peer, bytes) = (PeerId(message.to), encode(&message));
            if let Some(machine) = machine {
                let is_received = to.receive_snapshot(&bytes, machine.bytes()).await.is_ok();
                from.report_snapshot(peer, is_received).await;
            } else if to.step(&bytes).await.is_err() {
                from.report_unreachable(peer);
            }
        });
    }
}
