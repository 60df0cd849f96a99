//! Sends a signal to several containers.

use std::{collections::BTreeMap, sync::Arc};

use roster_controller_core::state::command::Command;
use roster_model::{collect::CollectBTree, task::Task};
use roster_proto::wire::{self, container_answer::Answer, container_request::Request};
use roster_util::error::chain;
use tonic::Status;

use super::targets::ask_all;
use crate::{
    cluster::{Cluster, Requester},
    nodes::broker::{AskErrors, Broker},
};

const KILL: &str = "SIGKILL";
/// Longer than any signal name.
const MAX_SIGNAL: usize = 32;

pub(super) fn is_sigkill(signal: &str) -> bool {
    ["", KILL, "KILL", "9"].iter().any(|name| name.eq_ignore_ascii_case(signal))
}

/// Stores that exit code 0 is no completion. This precedes the signal, because the request may be cancelled, or the
/// leader may change, while it waits for a slow node.
pub(super) async fn mark_signaled(cluster: &Cluster, tasks: &[Arc<Task>], signal: &str) -> Result<(), Status> {
    let terminates =
        matches!(signal.to_uppercase().trim_start_matches("SIG"), "TERM" | "15" | "INT" | "2" | "QUIT" | "3");
    let tasks = tasks.iter().filter(|task| task.container.is_none()).map(|task| task.id.clone()).collect_set();
    if terminates && !tasks.is_empty() {
        cluster.change(Command::MarkSignaled { tasks }).await?;
    }
    Ok(())
}

/// Signals every reachable container, even if others fail. Returns an error only if no node responded.
pub(super) async fn kill(
    broker: &Arc<Broker>,
    tasks: &[Arc<Task>],
    signal: String,
) -> Result<wire::KillResponse, Status> {
    if signal.len() > MAX_SIGNAL {
        return Err(Status::invalid_argument("field signal: the name is too long for a signal"));
    }
    let signal = if signal.is_empty() { KILL.to_owned() } else { signal };
    let names: BTreeMap<String, String> = tasks.iter().map(|task| (task.id.to_string(), task.name())).collect_map();
    let request = |tasks| Request::Signal(wire::SignalContainers { tasks, signal: signal.clone() });
    let mut response = wire::KillResponse::default();
    let mut errors = Vec::new();
    for (_, answers) in ask_all(broker, tasks, request).await {
        match answers {
            Err(error) => errors.push(error),
            Ok(answers) => answers.into_iter().for_each(|answer| note(&names, answer, &mut response)),
        }
    }
    if response.tasks.is_empty() && response.failures.is_empty() && !errors.is_empty() {
        return Err(AskErrors(errors).into());
    }
    response.failures.extend(errors.iter().map(ToString::to_string));
    Ok(response)
}

/// Records who has sent the signal, because its result looks like a crash. A failure is only logged: the caller might
/// otherwise send the signal again.
pub(super) async fn record(cluster: &Cluster, requester: Requester, tasks: &[wire::TaskName], signal: String) {
    if tasks.is_empty() {
        return;
    }
    let tasks = tasks.iter().filter_map(|name| name.task.parse().ok()).collect();
    let signal = if is_sigkill(&signal) { KILL.to_owned() } else { signal };
    if let Err(error) = cluster.change_for(requester, Command::NoteSignal { tasks, signal }).await {
        tracing::warn!(error = chain(&error), "cannot record a signal");
    }
}

fn note(names: &BTreeMap<String, String>, answer: wire::ContainerAnswer, response: &mut wire::KillResponse) {
    // Ignore tasks that the agent was not asked about.
    let Some(name) = names.get(&answer.task) else { return };
    match answer.answer {
        Some(Answer::Refused(reason)) => response.failures.push(format!("{name} ({}): {reason}", answer.task)),
        Some(_) => response.tasks.push(wire::TaskName { task: answer.task, name: name.clone() }),
        None => {}
    }
}
