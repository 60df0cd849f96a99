//! Reports the times and resource usage of a failed container that is kept for inspection.

use roster_agent_containers::linux::LinuxRuntime;
use roster_model::id::TaskId;
use roster_proto::wire::{self, container_answer::Answer, usage::Traffic};
use tokio::sync::mpsc;

use crate::session::Failure;

pub(super) async fn tell(
    runtime: &LinuxRuntime,
    task: String,
    answers: mpsc::Sender<wire::ContainerAnswer>,
) -> Result<(), Failure> {
    let id = TaskId::new(task.as_str()).map_err(|error| Failure::Invalid(error.to_string()))?;
    let found =
        runtime.kept(&id).map_err(|error| Failure::Unavailable(format!("cannot read the kept container: {error}")))?;
    let kept = found.ok_or_else(|| {
        Failure::NotFound(format!(
            "nothing is kept of task {id} on this node: it was deleted to make room, or its disk was limited (`storage_opt`)"
        ))
    })?;
    let figures = kept.figures;
    let block = figures.read.zip(figures.written).map(|(r#in, out)| Traffic { r#in, out });
    let reported = wire::KeptFigures {
        started: kept.started.0,
        ended: kept.ended.at.0,
        cpu: figures.cpu,
        memory_peak: figures.memory_peak,
        memory_limit: figures.memory_limit,
        oom_kills: figures.oom_kills,
        pids_peak: figures.pids_peak,
        block,
    };
    // A failed send means that the caller has disconnected.
    _ = answers.send(wire::ContainerAnswer { task, answer: Some(Answer::Kept(reported)) }).await;
    Ok(())
}
