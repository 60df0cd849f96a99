//! The detailed text view of one service, task or node.

use roster_model::{
    container::Container,
    node::Node,
    report::ServiceView,
    spec::TaskSpec,
    task::{Desired, Task, TaskState},
    time::Timestamp,
    units::{Bytes, Cpus},
};
use roster_views::{node, service, time};

use super::{line, list, why};

fn optional(out: &mut String, key: &str, value: Option<impl std::fmt::Display>) {
    if let Some(value) = value {
        line(out, key, value);
    }
}

pub fn service(view: &ServiceView, tasks: &[Task], now: Timestamp) -> String {
    let mut out = String::new();
    let (state, _) = list::service_state_at(view, now);
    match &view.container {
        Some(Container { id, name, node, image, creator, .. }) => {
            line(&mut out, "Container", format!("{name} ({id})"));
            line(&mut out, "Node", node);
            line(&mut out, "Created from", image);
            optional(&mut out, "Created by", creator.as_ref());
            for (network, address) in tasks.iter().filter(|task| task.is_up()).flat_map(|task| &task.addresses) {
                line(&mut out, "Address", format!("{address} on {network}"));
            }
        }
        None => line(&mut out, "Service", &view.id),
    }
    line(&mut out, "State", state);
    optional(&mut out, "To undo", view.waits.as_ref().map(|_| format!("rctl rollout undo {}", view.id)));
    if let Some(back) = &view.rolled_back {
        let why = list::cause(&back.cause, now);
        line(&mut out, "Rolled back", format!("{} ago, because {} failed: {why}", time::ago(now, back.at), back.name));
    }
    optional(
        &mut out,
        "Rolled back",
        view.undone.as_ref().map(|it| format!("{} ago by {}", time::ago(now, it.at), it.by)),
    );
    let replicas = format!("{} up of {} wanted, {} on the latest spec", view.up, view.wanted, view.updated);
    optional(&mut out, "Replicas", view.container.is_none().then_some(replicas));
    optional(&mut out, "Autoscale", view.spec.autoscale.as_ref());
    for (key, text) in why::scaling(view, now) {
        line(&mut out, key, text);
    }
    for (name, probe) in &view.spec.metrics {
        line(&mut out, "Metric", format!("{name}: {:?}", probe.command));
    }
    line(&mut out, "Ports", if view.ports.is_empty() { "none".to_owned() } else { service::ports(view).join(", ") });
    for route in &view.spec.routes {
        line(&mut out, "Route", route.describe());
    }
    optional(&mut out, "Balance", view.spec.balance.as_ref());
    line(&mut out, "Created", format!("{} ({} ago)", view.created, time::ago(now, view.created)));
    line(&mut out, "Updated", format!("{} ({} ago)", view.updated_at, time::ago(now, view.updated_at)));
    line(&mut out, "Version", format!("{} (tasks run spec {})", view.version, view.spec_version));
    task_spec(&mut out, &view.spec.task);
    out.push('\n');
    out + &list::tasks(tasks, &[], false, now).render()
}

fn task_spec(out: &mut String, spec: &TaskSpec) {
    line(out, "Image", &spec.image);
    optional(out, "Entrypoint", spec.entrypoint.as_ref().map(|words| format!("{words:?}")));
    optional(out, "Command", spec.command.as_ref().map(|words| format!("{words:?}")));
    optional(out, "User", spec.user.as_ref());
    let limits = &spec.resources.limits;
    let mut parts = Vec::new();
    parts.extend(limits.nano_cpus.map(|cpus| format!("{} cpus", Cpus(cpus))));
    parts.extend(limits.memory.map(|memory| format!("{} memory", Bytes(memory))));
    parts.extend(limits.pids.map(|pids| format!("{pids} pids")));
    parts.extend(limits.disk.map(|disk| format!("{} disk", Bytes(disk))));
    line(out, "Limits", if parts.is_empty() { "none".to_owned() } else { parts.join(", ") });
    for (key, value) in &spec.environment {
        line(out, "Environment", format!("{key}={value}"));
    }
    for key in &spec.environment_unset {
        line(out, "Environment", format!("{key} is not set"));
    }
}

/// `history`: the slot's other tasks, newest first.
pub fn task(task: &Task, history: &[Task], now: Timestamp) -> String {
    let mut out = String::new();
    let status = &task.status;
    line(&mut out, "Task", format!("{} ({})", task.name(), task.id));
    line(&mut out, "Service", &task.service);
    line(&mut out, "Node", task.node.as_ref().map_or_else(|| "not placed yet".to_owned(), ToString::to_string));
    line(
        &mut out,
        "Wanted",
        match &task.desired {
            Desired::Run => "to run".to_owned(),
            Desired::Stop(reason) => format!("stopped: {reason}"),
        },
    );
    line(&mut out, "State", format!("{} for {}", list::state(task), time::ago(now, status.since)));
    optional(&mut out, "Reason", status.cause.as_ref().map(|known| list::cause(known, now)));
    optional(&mut out, "Process", status.pid);
    optional(&mut out, "Address", status.address);
    line(&mut out, "Created", task.created);
    optional(&mut out, "Started", status.started);
    optional(&mut out, "Finished", status.finished);
    line(&mut out, "Restarts", format!("{}, of which {} in a row", super::list::restarts(task, now), task.attempt));
    line(&mut out, "Spec", task.spec_version);
    let failed =
        |one: &&Task| one.status.state == TaskState::Failed && one.status.started.is_some() && one.container.is_none();
    // Selects the retained failed container by the same rule as the controller.
    if let Some(kept) = std::iter::once(task).chain(history).find(failed) {
        let how = format!("its files, as {} left them: rctl debug --failed {}", kept.id, kept.name());
        line(&mut out, "Kept", how);
    }
    if !history.is_empty() {
        out.push_str("\nEarlier tasks in this slot:\n");
        out.push_str(&list::tasks(history, &[], false, now).render());
    }
    out
}

pub fn node(node: &Node, load: node::Load, tasks: &[Task], now: Timestamp) -> String {
    let mut out = String::new();
    let description = &node.description;
    line(&mut out, "Node", &node.id);
    line(&mut out, "State", format!("{} for {}", node.state, time::ago(now, node.since)));
    let maintenance = node.maintenance.map(|it| format!("Maintenance until {}, then {}", it.until, node.availability));
    line(&mut out, "Availability", maintenance.unwrap_or_else(|| node.availability.to_string()));
    line(&mut out, "Joined", list::since(now, node.joined));
    line(&mut out, "Tasks", load.tasks);
    line(&mut out, "Hostname", &description.hostname);
    line(&mut out, "Addresses", description.addresses.join(", "));
    let capacity = description.capacity;
    line(&mut out, "Cpus", format!("{} ({} reserved)", Cpus(capacity.nano_cpus), Cpus(load.nano_cpus)));
    line(&mut out, "Memory", format!("{} ({} reserved)", Bytes(capacity.memory), Bytes(load.memory)));
    line(
        &mut out,
        "Kernel",
        format!("{} ({}), cgroups {}", description.kernel, description.architecture, description.cgroups),
    );
    line(&mut out, "Agent", &description.agent_version);
    if !description.runtimes.is_empty() {
        line(&mut out, "Runtimes", description.runtimes.join(", "));
    }
    if !description.devices.is_empty() {
        line(&mut out, "Devices", description.devices.join(", "));
    }
    for warning in &description.warnings {
        line(&mut out, "Warning", warning);
    }
    for (key, value) in node.all_labels() {
        line(&mut out, "Label", format!("{key}={value}"));
    }
    out.push('\n');
    out + &list::tasks(tasks, &[], false, now).render()
}
