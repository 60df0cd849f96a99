//! Why a task is still on a node that is being drained.

use roster_model::{
    cause::{Cause, RejectReason},
    report::ServiceView,
    spec::RestartCondition,
    task::{Desired, Task},
};

/// `describe` formats the task's cause, if that is the reason.
pub fn explain_wait(task: &Task, services: &[ServiceView], describe: impl Fn(&Cause) -> String) -> String {
    let view = services.iter().find(|view| view.id == task.service);
    let blocked = view.and_then(|view| view.assessment.blocked_moves.as_ref());
    if let Some(reason) = explain_plain_container(task).or_else(|| explain_local_data(task)) {
        return reason;
    }
    match (blocked, &task.status.cause, &task.desired) {
        (Some(blocked), ..) if blocked.tasks.contains(&task.id) => {
            format!("waits for {}; --force moves it anyway", blocked.waits_for)
        }
        (Some(blocked), ..) if blocked.tasks.is_empty() => format!("waits for {}", blocked.waits_for),
        (_, Some(cause), _) => describe(cause),
        (_, None, Desired::Run) => explain_never_moved(task, services)
            .unwrap_or_else(|| "waiting for its turn: its service limits how many replicas move at a time".to_owned()),
        (_, None, Desired::Stop(reason)) => format!("it is being stopped ({reason})"),
    }
}

/// The reason, if no drain ever moves this kind of task. It is known before the drain begins.
pub fn explain_never_moved(task: &Task, services: &[ServiceView]) -> Option<String> {
    if task.container.is_some() {
        return explain_plain_container(task);
    }
    let view = services.iter().find(|view| view.id == task.service)?;
    if view.runs.is_some() && view.spec_version != task.spec_version {
        Some("it is a run of a job that has changed since, so it runs to completion here".to_owned())
    } else if view.one_off.is_some() {
        Some(format!("`rctl run` started it, so it runs to completion here; `rctl rm {}` stops it", view.id))
    } else {
        runs_once(view)
            .then(|| format!("it has `restart: \"no\"`, so it runs until it exits; `rctl rm {}` stops it", view.id))
    }
}

pub fn runs_once(view: &ServiceView) -> bool {
    view.spec.restart.condition == RestartCondition::Never
}

/// The reason, if every other node rejects the task because it lacks the task's data.
pub fn kept_by(task: &Task) -> Option<&RejectReason> {
    let Some(Cause::NoNode { rejections }) = &task.status.cause else { return None };
    let others = || rejections.iter().filter(|it| Some(&it.node) != task.node.as_ref()).map(|it| &it.reason);
    others().next().filter(|_| others().all(RejectReason::is_data))
}

fn explain_plain_container(task: &Task) -> Option<String> {
    let name = task.container.as_ref().filter(|_| task.desired == Desired::Run)?;
    Some(format!("a plain container is never moved, because its files are there; `rctl stop {name}` stops it"))
}

fn explain_local_data(task: &Task) -> Option<String> {
    match kept_by(task)? {
        RejectReason::VolumeElsewhere { volume, .. } => {
            let node = task.node.as_ref().map(ToString::to_string).unwrap_or_default();
            Some(format!(
                "its volume {volume} keeps it there. To move both: `rctl volume move {volume}`, or `rctl node drain {node} \
                 --volumes` for all volumes"
            ))
        }
        RejectReason::DirectoryElsewhere { source, .. } => Some(format!(
            "its data in {} keeps it there. To move it: stop it, copy that directory to another node, and apply with \
             `x-pin: false` on the mount and a placement constraint for that node",
            source.display()
        )),
        _ => None,
    }
}
