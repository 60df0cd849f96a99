//! The handle to the log, used by the rest of the controller.

use std::{
    sync::{Arc, OnceLock},
    time::SystemTime,
};

use bytes::Bytes;
use roster_model::{
    id::{PeerId, Version},
    machine::Machine,
};
use roster_util::task::blocking;
use tokio::{
    sync::{Semaphore, mpsc, oneshot, watch},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use super::{
    MAX_COMMAND_BYTES, Message, codec,
    disk::Disk,
    driver::Driver,
    error::{End, Fault, MembersError, OpenError, ProposeError, ReadError, StepError},
    members::MemberChange,
    open::{StoreConfig, open_driver},
    serve::{Arrival, NoLeaderSince, QUEUED_MESSAGES, QUEUED_REQUESTS, Queues, Request, run},
    status::RaftStatus,
    transport::Transport,
};
use crate::{driver::snapshots::Received, status::Leadership};

/// How many bytes of commands may be queued or in flight before proposers wait.
const QUEUED_BYTES: usize = 4 * MAX_COMMAND_BYTES;
/// The minimum size that a command is charged, which also limits the number of small ones.
const MIN_COMMAND_COST: usize = 4 << 10;
/// How many reads may be pending before further readers wait.
const QUEUED_READS: usize = 4096;

/// A handle to the replicated machine. Clones are cheap and share everything.
pub struct Store<M: Machine> {
    requests: mpsc::Sender<Request<M>>,
    arrivals: mpsc::Sender<Arrival<M>>,
    budget: Arc<Semaphore>,
    readers: Arc<Semaphore>,
    published: watch::Receiver<Arc<M>>,
    leadership: watch::Receiver<Leadership>,
    status: watch::Receiver<RaftStatus>,
    vacant_since: watch::Receiver<Option<SystemTime>>,
    pub(super) ended: Arc<OnceLock<End>>,
}

impl<M: Machine> Clone for Store<M> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            arrivals: self.arrivals.clone(),
            budget: self.budget.clone(),
            readers: self.readers.clone(),
            published: self.published.clone(),
            leadership: self.leadership.clone(),
            status: self.status.clone(),
            vacant_since: self.vacant_since.clone(),
            ended: self.ended.clone(),
        }
    }
}

impl<M: Machine> std::fmt::Debug for Store<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("status", &*self.status.borrow()).finish_non_exhaustive()
    }
}

/// The driver's task.
#[derive(Debug)]
pub struct StoreTask(JoinHandle<Result<(), Arc<Fault>>>);

impl StoreTask {
    /// Waits until the driver has stopped. Returns `Ok` after `shutdown` or once every [`Store`] is dropped, and
    /// otherwise the fault that stopped it. The directory is then unlocked.
    pub async fn ended(self) -> Result<(), Arc<Fault>> {
        // Joining fails only if the task panicked.
        self.0.await.unwrap_or_else(|_| Err(Arc::new(Fault::Ended)))
    }
}

impl<M: Machine> Store<M> {
    /// Opens the store, or creates an empty one. On return, a sole voter is the leader and has applied everything that
    /// was ever acknowledged; any other peer has applied what it knows to be committed. Runs until `shutdown`.
    pub async fn open(
        config: StoreConfig,
        transport: impl Transport,
        shutdown: CancellationToken,
    ) -> Result<(Self, StoreTask), OpenError> {
        let driver = blocking(move || open_driver(&config, Box::new(transport))).await?;
        let (store, queues) = connect(&driver);
        let task = tokio::spawn(run(driver, queues, shutdown, store.ended.clone()));
        Ok((store, StoreTask(task)))
    }

    /// Logs the command and applies it. Returns once it is committed (flushed to disk by a quorum of voters) and
    /// applied here, with its version and the result of applying it; [`Self::read`] shows it from then on.
    ///
    /// Works only on the leader. Waits while too many commands are in flight. If the returned future is dropped, the
    /// command may still be applied.
    pub async fn propose(&self, command: M::Command) -> Result<(Version, M::Output), ProposeError> {
        let command = M::encode_command(&command);
        if command.len() > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge { bytes: command.len(), limit: MAX_COMMAND_BYTES });
        }
        let size = u32::try_from(command.len().max(MIN_COMMAND_COST)).expect("a command is far smaller than 4 GiB");
        // The permit is released when the response arrives.
        let Ok(_budget) = self.budget.acquire_many(size).await else { return Err(self.why_ended().into()) };
        self.ask(|answer| Request::Propose { command, answer }).await
    }

    /// The machine as of the last applied batch of commands. On the leader, that includes everything it has
    /// acknowledged.
    pub fn read(&self) -> Arc<M> {
        self.published.borrow().clone()
    }

    /// A linearizable read: the machine includes everything that any peer acknowledged before this call. Concurrent
    /// callers share one ReadIndex round. Works on any peer.
    pub async fn read_index(&self) -> Result<Arc<M>, ReadError> {
        let Ok(_place) = self.readers.acquire().await else { return Err(self.why_ended().into()) };
        self.ask(|answer| Request::Read { answer }).await
    }

    /// Changes the cluster's members; returns once the change is in effect. Several changes take effect together,
    /// through a joint configuration. Works only on the leader.
    pub async fn change_members(&self, changes: Vec<MemberChange>) -> Result<(), MembersError> {
        self.ask(|answer| Request::ChangeMembers { changes, answer }).await
    }

    /// Transfers the leadership to another voter; returns once that voter is the leader.
    pub async fn transfer_leadership(&self, to: PeerId) -> Result<(), MembersError> {
        self.ask(|answer| Request::TransferLeadership { to, answer }).await
    }

    /// Changes once for every applied batch of commands.
    pub fn watch(&self) -> watch::Receiver<Arc<M>> {
        self.published.clone()
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.status.clone()
    }

    /// Since when this peer has known no leader (at the earliest, since it was opened); `None` while there is one. Its
    /// state is no newer than that.
    pub fn leaderless_since(&self) -> Option<SystemTime> {
        *self.vacant_since.borrow()
    }

    /// Delivers a message that another peer passed to [`Transport::send`]. Waits while the queue is full, which applies
    /// backpressure to the sender's stream.
    pub async fn step(&self, message: &[u8]) -> Result<(), StepError> {
        let message = self.decode(message)?;
        self.arrive(Arrival::Message(message)).await
    }

    /// Delivers a snapshot that another peer passed to [`Transport::send_snapshot`]; `data` is the encoded machine.
    /// Returns once it is on disk and installed, or raft has ignored it.
    pub async fn receive_snapshot(&self, message: &[u8], data: Bytes) -> Result<(), StepError> {
        let message = self.decode(message)?;
        // Decoding takes time proportional to the machine's size.
        let received = blocking(move || Received::decode(data).map(Box::new)).await?;
        let (done, installed) = oneshot::channel();
        self.arrive(Arrival::Snapshot { message, received, done }).await?;
        installed.await.map_err(|_| StepError::Ended)
    }

    /// Reports that the transport could not reach the peer. Dropped if the queue is full: the next failure reports it
    /// again.
    pub fn report_unreachable(&self, peer: PeerId) {
        drop(self.arrivals.try_send(Arrival::Unreachable { peer: peer.0 }));
    }

    /// Reports the result of a snapshot passed to [`Transport::send_snapshot`].
    pub async fn report_snapshot(&self, peer: PeerId, ok: bool) {
        // A stopped driver does not need the report.
        drop(self.arrive(Arrival::SnapshotSent { peer: peer.0, ok }).await);
    }

    fn decode(&self, message: &[u8]) -> Result<Message, StepError> {
        let message = codec::decode::<Message>(message)?;
        let (to, id) = (PeerId(message.to), self.status.borrow().id);
        if to == id { Ok(message) } else { Err(StepError::NotForUs { to }) }
    }

    async fn arrive(&self, arrival: Arrival<M>) -> Result<(), StepError> {
        self.arrivals.send(arrival).await.map_err(|_| StepError::Ended)
    }

    async fn ask<T, E: From<End>>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, E>>) -> Request<M>,
    ) -> Result<T, E> {
        let (answer, outcome) = oneshot::channel();
        if self.requests.send(request(answer)).await.is_err() {
            return Err(self.why_ended().into());
        }
        outcome.await.unwrap_or_else(|_| Err(self.why_ended().into()))
    }

    fn why_ended(&self) -> End {
        self.ended.get().cloned().unwrap_or_else(|| End::Failed(Arc::new(Fault::Ended)))
    }
}

pub(super) fn connect<M: Machine, D: Disk>(driver: &Driver<M, D>) -> (Store<M>, Queues<M>) {
    let (request, requests) = mpsc::channel(QUEUED_REQUESTS);
    let (arrival, arrivals) = mpsc::channel(QUEUED_MESSAGES);
    let vacancy = NoLeaderSince::default();
    let store = Store {
        requests: request,
        arrivals: arrival,
        budget: Arc::new(Semaphore::new(QUEUED_BYTES)),
        readers: Arc::new(Semaphore::new(QUEUED_READS)),
        published: driver.published(),
        leadership: driver.leadership(),
        status: driver.status(),
        vacant_since: vacancy.0.subscribe(),
        ended: Arc::new(OnceLock::new()),
    };
    (store, Queues { requests, arrivals, vacancy })
}
