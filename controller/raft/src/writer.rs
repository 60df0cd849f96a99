//! The thread that writes the journal, so that the caller's thread can do other work during a flush.
//!
//! Guarantees: batches are written one at a time, in arrival order; after a failure nothing more is written.

use std::{
    path::PathBuf,
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
};

use tokio::sync::oneshot;

use super::{
    checkpoint::Checkpointer,
    disk::Batch,
    error::{DiskError, OpenError},
    journal::Journal,
    reserve::Reserve,
    witness::Witness,
};

#[derive(Debug)]
pub(super) struct Writer {
    /// `None` only during drop.
    jobs: Option<mpsc::SyncSender<Job>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Job {
    batch: Batch,
    witness: Witness,
    done: oneshot::Sender<Result<(), DiskError>>,
}

/// State owned by the journal's writer thread.
#[derive(Debug)]
pub(super) struct WriterState {
    pub(super) journal: Journal,
    pub(super) reserve: Reserve,
    pub(super) checkpointer: Arc<Checkpointer>,
    /// The previous journal segment is checkpointed into sled when this many bytes of the current one are used.
    pub(super) hand_over_at: u64,
}

impl Writer {
    pub(super) fn start(mut desk: WriterState) -> Result<Self, OpenError> {
        let (jobs, inbox) = mpsc::sync_channel::<Job>(1);
        let body = move || {
            while let Ok(Job { batch, witness, done }) = inbox.recv() {
                let written = desk.write(batch, witness);
                let failed = written.is_err();
                // The receiver may have been dropped.
                drop(done.send(written));
                if failed {
                    return;
                }
            }
        };
        let thread = thread::Builder::new().name("raft-journal".to_owned()).spawn(body).map_err(OpenError::Thread)?;
        Ok(Self { jobs: Some(jobs), thread: Some(thread) })
    }

    /// Submits the batch before returning. It is durable once the future completes.
    pub(super) fn write(
        &mut self,
        batch: Batch,
        witness: Witness,
    ) -> impl Future<Output = Result<(), DiskError>> + Send + use<> {
        let (done, written) = oneshot::channel();
        let jobs = self.jobs.as_ref().expect("it is there until it is dropped");
        // If the thread has exited, `done` is dropped, and the future below reports the failure.
        drop(jobs.send(Job { batch, witness, done }));
        async move {
            written.await.unwrap_or_else(|_| {
                let source = "an earlier write failed".into();
                Err(DiskError { action: "continue writing to", path: PathBuf::from("journal"), source })
            })
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.jobs = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the journal writer thread panicked");
        }
    }
}

impl WriterState {
    fn write(&mut self, batch: Batch, witness: Witness) -> Result<(), DiskError> {
        match self.journal.needs_checkpoint(&batch) {
            Some(sequence) => {
                self.checkpointer.wait_for(sequence)?;
                self.checkpointer.seal();
            }
            None => self.checkpointer.check()?,
        }
        self.reserve.retry_if_full(|| self.journal.append(witness.sequence, &batch))?;
        self.checkpointer.push(batch, witness, self.journal.used() >= self.hand_over_at);
        Ok(())
    }
}
