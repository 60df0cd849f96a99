//! `diff` and `export`: the changes to a container's files, and all of its files as a tar stream.

use std::{
    io::{self, Write},
    os::unix::ffi::OsStrExt,
    path::Path,
};

use roster_agent_containers::linux::LinuxRuntime;
use roster_agent_image::layers::{Change, Layers};
use roster_model::id::TaskId;
use roster_proto::wire::{self, container_answer::Answer, file_change::Kind};
use roster_util::chunks;
use roster_util::task::blocking;
use tokio::sync::{Semaphore, mpsc};

use crate::session::Failure;

/// Limits concurrent walks of container file systems, each of which may hold hundreds of megabytes of directory
/// entries.
pub(super) static WALKS: Semaphore = Semaphore::const_new(4);

/// Size in bytes of one part of a response.
pub(super) const PART: usize = 64 << 10;

type Answers = mpsc::Sender<wire::ContainerAnswer>;

pub(super) async fn diff(runtime: &LinuxRuntime, task: String, answers: Answers) -> Result<(), Failure> {
    walk(runtime, task.clone(), |layers| {
        let mut changes = Batch { changes: Vec::new(), bytes: 0, task, answers };
        layers.changes(&mut |change, path| changes.add(change, path))?;
        changes.send()
    })
    .await
}

pub(super) async fn export(runtime: &LinuxRuntime, task: String, answers: Answers) -> Result<(), Failure> {
    walk(runtime, task.clone(), |layers| layers.export(writer(task, answers))).await
}

/// Runs `work` on a blocking thread. It stops early if the receiver is dropped.
async fn walk(
    runtime: &LinuxRuntime,
    task: String,
    work: impl FnOnce(Layers) -> io::Result<()> + Send + 'static,
) -> Result<(), Failure> {
    let id = TaskId::new(task.as_str()).map_err(|error| Failure::Invalid(error.to_string()))?;
    let _permit = WALKS.acquire().await.map_err(|error| Failure::Unavailable(error.to_string()))?;
    let paths = runtime.layers(&id).map_err(|error| Failure::NotFound(error.to_string()))?;
    match blocking(move || work(Layers::open(&paths)?)).await {
        // A broken pipe means that the caller has disconnected.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::Unavailable(format!("cannot read the files of {id}: {error}")))
        }
        _ => Ok(()),
    }
}

/// A blocking writer of the response's data about `task`.
pub(super) fn writer(task: String, answers: Answers) -> io::BufWriter<impl Write> {
    chunks::writer(answers, PART, move |data| part(&task, Answer::Data(data)))
}

fn part(task: &str, answer: Answer) -> wire::ContainerAnswer {
    wire::ContainerAnswer { task: task.to_owned(), answer: Some(answer) }
}

struct Batch {
    changes: Vec<wire::FileChange>,
    bytes: usize,
    task: String,
    answers: Answers,
}

impl Batch {
    fn add(&mut self, change: Change, path: &Path) -> io::Result<()> {
        let kind = match change {
            Change::Added => Kind::Added,
            Change::Changed => Kind::Changed,
            Change::Deleted => Kind::Deleted,
        };
        let path = path.as_os_str().as_bytes().to_vec();
        self.bytes += path.len() + size_of::<wire::FileChange>();
        self.changes.push(wire::FileChange { kind: kind.into(), path: path.into() });
        if self.bytes >= PART { self.send() } else { Ok(()) }
    }

    fn send(&mut self) -> io::Result<()> {
        self.bytes = 0;
        let changes = std::mem::take(&mut self.changes);
        if changes.is_empty() {
            return Ok(());
        }
        chunks::send(&self.answers, part(&self.task, Answer::Changes(wire::Changes { changes })))
    }
}
