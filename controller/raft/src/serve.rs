//! The driver's task: feeds it requests, messages and ticks, and fails all pending requests when it stops.

use std::{
    sync::{Arc, OnceLock},
    thread,
    time::{Duration, SystemTime},
};

use roster_model::{id::PeerId, machine::Machine};
use roster_util::task::blocking;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, Interval, MissedTickBehavior},
};
use tokio_util::sync::CancellationToken;

use super::{
    Message,
    disk::Disk,
    driver::{Answer, Driver},
    error::{End, Fault},
    members::MemberChange,
};
use crate::driver::{
    reads::ReadAnswer,
    reconfigure::MembersAnswer,
    snapshots::{Received, SnapshotWork},
};

/// Capacity of the request queue, beyond which callers wait. Also the maximum number of requests per flush.
pub(super) const QUEUED_REQUESTS: usize = 1024;
/// Capacity of the queue for messages from other peers, beyond which their streams wait.
pub(super) const QUEUED_MESSAGES: usize = 256;
/// Raft's unit of time. A single peer does not tick.
pub(super) const TICK: Duration = Duration::from_millis(50);
/// A write that takes this long, half an election timeout, postpones elections.
const SLOW_WRITE: Duration = Duration::from_millis(250);
/// The longest that one slow write postpones elections.
const MAX_ELECTION_DELAY: Duration = Duration::from_secs(5);

/// A request from a local user of the store.
pub(super) enum Request<M: Machine> {
    Propose { command: Vec<u8>, answer: Answer<M> },
    Read { answer: ReadAnswer<M> },
    ChangeMembers { changes: Vec<MemberChange>, answer: MembersAnswer },
    TransferLeadership { to: PeerId, answer: MembersAnswer },
}

/// A message from another peer, or the transport's report about one.
pub(super) enum Arrival<M: Machine> {
    Message(Message),
    Snapshot { message: Message, received: Box<Received<M>>, done: oneshot::Sender<()> },
    Unreachable { peer: u64 },
    SnapshotSent { peer: u64, ok: bool },
}

/// The receiving ends of the driver's queues.
pub(super) struct Queues<M: Machine> {
    pub(super) requests: mpsc::Receiver<Request<M>>,
    pub(super) arrivals: mpsc::Receiver<Arrival<M>>,
    pub(super) vacancy: NoLeaderSince,
}

/// Since when there has been no leader. Tracked here because the driver has no clock.
#[derive(Default)]
pub(super) struct NoLeaderSince(pub(super) watch::Sender<Option<SystemTime>>);

impl NoLeaderSince {
    fn note(&self, is_led: bool) {
        self.0.send_if_modified(|since| {
            let changed = is_led == since.is_some();
            if changed {
                *since = (!is_led).then(SystemTime::now);
            }
            changed
        });
    }
}

/// The task body: runs the driver until it stops, then fails all pending requests. The directory is unlocked on return.
pub(super) async fn run<M: Machine, D: Disk>(
    mut driver: Driver<M, D>,
    mut queues: Queues<M>,
    shutdown: CancellationToken,
    ended: Arc<OnceLock<End>>,
) -> Result<(), Arc<Fault>> {
    let result = serve(&mut driver, &mut queues, &shutdown).await.map_err(Arc::new);
    let end = match &result {
        Ok(()) => End::ShuttingDown,
        Err(fault) => End::Failed(fault.clone()),
    };
    assert!(ended.set(end.clone()).is_ok(), "only this task sets it, once");
    queues.requests.close();
    driver.end(&end);
    while let Ok(request) = queues.requests.try_recv() {
        refuse(request, &end);
    }
    // Dropping the driver checkpoints the journal into sled, which blocks.
    blocking(move || drop(driver)).await;
    result
}

fn refuse<M: Machine>(request: Request<M>, end: &End) {
    // The receiver may have been dropped.
    match request {
        Request::Propose { answer, .. } => drop(answer.send(Err(end.clone().into()))),
        Request::Read { answer } => drop(answer.send(Err(end.clone().into()))),
        Request::ChangeMembers { answer, .. } | Request::TransferLeadership { answer, .. } => {
            drop(answer.send(Err(end.clone().into())));
        }
    }
}

async fn serve<M: Machine, D: Disk>(
    driver: &mut Driver<M, D>,
    queues: &mut Queues<M>,
    shutdown: &CancellationToken,
) -> Result<(), Fault> {
    let (mut requests, mut arrivals) = (Vec::new(), Vec::new());
    let mut encoding = None;
    let mut clock = Clock(None);
    let mut no_election_before = Instant::now();
    let leadership = driver.leadership();
    loop {
        queues.vacancy.note(leadership.borrow().leader.is_some());
        if let Some(work) = driver.snapshot_due() {
            encoding = Some(encode(work)?);
        }
        clock.run(driver.needs_ticks());
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return Ok(()),
            () = clock.tick() => {
                if Instant::now() < no_election_before {
                    driver.postpone_election();
                }
                driver.tick();
            }
            snapshot = encoded(&mut encoding) => {
                let (index, machine) = snapshot?;
                driver.store_snapshot(index, machine);
            }
            // The store's handles hold both senders.
            received = queues.arrivals.recv_many(&mut arrivals, QUEUED_MESSAGES) => if received == 0 { return Ok(()) },
            received = queues.requests.recv_many(&mut requests, QUEUED_REQUESTS) => if received == 0 { return Ok(()) },
            () = std::future::ready(()), if driver.has_work() => {}
        }
        // Everything else that is queued by now shares the same flush.
        take_waiting(&mut queues.arrivals, &mut arrivals, QUEUED_MESSAGES);
        take_waiting(&mut queues.requests, &mut requests, QUEUED_REQUESTS);
        for arrival in arrivals.drain(..) {
            take(driver, arrival).await?;
        }
        for request in requests.drain(..) {
            ask(driver, request)?;
        }
        let begun = Instant::now();
        driver.settle().await?;
        // A peer is silent while it writes, and the others may be on the same slow storage. With the usual timeout,
        // every candidate would give up before the votes for it are on disk.
        let took = begun.elapsed();
        if took >= SLOW_WRITE {
            no_election_before = no_election_before.max(Instant::now() + (2 * took).min(MAX_ELECTION_DELAY));
        }
    }
}

fn take_waiting<T>(queue: &mut mpsc::Receiver<T>, into: &mut Vec<T>, limit: usize) {
    while into.len() < limit {
        match queue.try_recv() {
            Ok(item) => into.push(item),
            Err(_) => return,
        }
    }
}

fn ask<M: Machine, D: Disk>(driver: &mut Driver<M, D>, request: Request<M>) -> Result<(), Fault> {
    match request {
        Request::Propose { command, answer } => driver.propose(command, answer),
        Request::Read { answer } => driver.read_index(answer),
        Request::ChangeMembers { changes, answer } => driver.change_members(&changes, answer)?,
        Request::TransferLeadership { to, answer } => driver.transfer_leadership(to, answer),
    }
    Ok(())
}

async fn take<M: Machine, D: Disk>(driver: &mut Driver<M, D>, arrival: Arrival<M>) -> Result<(), Fault> {
    match arrival {
        Arrival::Message(message) => driver.step(message).await?,
        Arrival::Snapshot { message, received, done } => {
            driver.receive_snapshot(message, *received).await?;
            // The receiver may have been dropped.
            let _ = done.send(());
        }
        Arrival::Unreachable { peer } => driver.report_unreachable(peer),
        Arrival::SnapshotSent { peer, ok } => driver.report_snapshot(peer, ok),
    }
    Ok(())
}

/// A tick source that runs only while the driver needs ticks.
struct Clock(Option<Interval>);

impl Clock {
    fn run(&mut self, running: bool) {
        if running != self.0.is_some() {
            self.0 = running.then(|| {
                let mut interval = tokio::time::interval_at(Instant::now() + TICK, TICK);
                // No burst of ticks after a slow flush: peers must not time out for a period in which this one was not
                // receiving.
                interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
                interval
            });
        }
    }

    /// Never completes while the clock is stopped.
    async fn tick(&mut self) {
        match &mut self.0 {
            Some(interval) => drop(interval.tick().await),
            None => std::future::pending().await,
        }
    }
}

type Encoding = oneshot::Receiver<(u64, Vec<u8>)>;

/// Encodes the machine on a separate thread, because a large one would delay proposals.
fn encode<M: Machine>(SnapshotWork { index, machine }: SnapshotWork<M>) -> Result<Encoding, Fault> {
    let (done, encoding) = oneshot::channel();
    // The driver may have stopped meanwhile.
    let body = move || drop(done.send((index, machine.encode())));
    thread::Builder::new().name("raft-snapshot".to_owned()).spawn(body).map_err(Fault::Thread)?;
    Ok(encoding)
}

/// Waits for the encoded snapshot. Never completes while nothing is being encoded.
async fn encoded(encoding: &mut Option<Encoding>) -> Result<(u64, Vec<u8>), Fault> {
    let Some(receiver) = encoding else { return std::future::pending().await };
    let result = receiver.await.map_err(|_| Fault::Ended);
    *encoding = None;
    result
}
