//! Lists the TCP sockets that containers listen on.

use roster_agent_containers::linux::LinuxRuntime;
use roster_model::id::TaskId;
use roster_proto::wire::{self, container_answer::Answer};
use tokio::sync::mpsc;

use crate::session::Failure;

pub(super) async fn list(
    runtime: &LinuxRuntime,
    tasks: Vec<String>,
    answers: mpsc::Sender<wire::ContainerAnswer>,
) -> Result<(), Failure> {
    for task in tasks {
        let id = TaskId::new(task.as_str()).map_err(|error| Failure::Invalid(error.to_string()))?;
        let answer = match runtime.tcp_listeners(id).await {
            Ok(listeners) => {
                Answer::Listeners(wire::StringList { values: listeners.iter().map(ToString::to_string).collect() })
            }
            Err(error) => Answer::Refused(error.to_string()),
        };
        if answers.send(wire::ContainerAnswer { task, answer: Some(answer) }).await.is_err() {
            break;
        }
    }
    Ok(())
}
