//! Sends a signal to the init processes of containers.

use roster_agent_containers::linux::LinuxRuntime;
use roster_model::id::TaskId;
use roster_proto::wire::{self, container_answer::Answer};
use roster_runtime::signal;
use tokio::sync::mpsc;

use crate::session::Failure;

pub(super) async fn send(
    runtime: &LinuxRuntime,
    asked: wire::SignalContainers,
    answers: mpsc::Sender<wire::ContainerAnswer>,
) -> Result<(), Failure> {
    let signal = signal::parse(&asked.signal).ok_or_else(|| {
        let name = asked.signal.escape_debug();
        Failure::Invalid(format!(
            "there is no signal \"{name}\": write a name or a number, such as SIGTERM, TERM or 15"
        ))
    })?;
    for task in asked.tasks {
        let id = TaskId::new(task.as_str()).map_err(|error| Failure::Invalid(error.to_string()))?;
        let answer = match runtime.signal(&id, signal).await {
            Ok(true) => Answer::Done(wire::container_answer::Done {}),
            Ok(false) => Answer::Refused("it is no longer running".to_owned()),
            Err(error) => Answer::Refused(error.to_string()),
        };
        if answers.send(wire::ContainerAnswer { task, answer: Some(answer) }).await.is_err() {
            break;
        }
    }
    Ok(())
}
