//! List tables: a few columns by default, more with `-o wide`.

use std::collections::BTreeMap;

use anstyle::Style;
use roster_client::owners;
use roster_ctl_common::{
    screen,
    style::{BAD, BUSY, FAINT, GOOD},
    text::bytes,
};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    event::Severity,
    node::{Availability, Node, NodeState},
    report::{ImageInfo, RolloutHold, RunState, ServiceView, Subject},
    service_state::ServiceState,
    task::{Health, Readiness, Task, TaskState},
    time::Timestamp,
    units::{Bytes, Cpus, HumanDuration},
};
use roster_proto::wire;
use roster_views::{
    event::Placed,
    node::Load,
    service,
    time::{ago, ago_or_ahead},
};

use super::table::{Cell, Table, cut};

/// Maximum number of characters shown of a description.
const DESCRIPTION: usize = 60;

/// Formats a task's cause (the reason for its state), with times relative to `now`.
pub fn cause(cause: &Cause, now: Timestamp) -> String {
    match cause {
        Cause::Backoff { until, failures, last } => {
            let again = if *until > now { format!("in {}", HumanDuration(until.since(now))) } else { "now".to_owned() };
            format!("restarts {again} after failure {failures} in a row: {last}")
        }
        Cause::Stopping { reason, kill_at } => {
            format!("stopping ({reason}), killed in {}", HumanDuration(kill_at.since(now)))
        }
        Cause::NodeDown { node, since, volume, directory } => {
            let when = format!("for {}", ago(now, *since));
            roster_model::cause::node_down(node, &when, volume.as_ref(), directory.as_deref())
        }
        Cause::MayStillRun { node, since } => format!(
            "node {node} has been Down for {}, and its container may still run there; if the host is off, confirm that with \
             `rctl node fence {node}`",
            ago(now, *since)
        ),
        Cause::Braked { node, until: Some(until), cold_start: true, .. } => format!(
            "waits up to {} for node {node} to return after a cold start; `rctl cluster release` ends the wait",
            HumanDuration(until.since(now))
        ),
        Cause::InMaintenance { node, until } => format!(
            "node {node} does not respond, which is expected: it is under maintenance for another {}",
            HumanDuration(until.since(now))
        ),
        Cause::GaveUp { attempts, last } => roster_model::cause::gave_up(*attempts, &self::cause(last, now)),
        other => other.to_string(),
    }
}

pub fn state_style(task: &Task) -> Style {
    match (task.status.state, task.status.health) {
        _ if task.is_unknown() => BAD,
        (TaskState::Running, Health::Unhealthy) => BAD,
        (TaskState::Running, _) if task.status.paused || task.status.readiness == Readiness::NotReady => BUSY,
        (TaskState::Running, Health::Starting) => BUSY,
        (TaskState::Running | TaskState::Complete, _) => GOOD,
        (TaskState::Failed | TaskState::Rejected | TaskState::Orphaned, _) => BAD,
        (TaskState::Shutdown, _) => FAINT,
        _ => BUSY,
    }
}

/// `Running (healthy)`.
pub fn state(task: &Task) -> String {
    let status = &task.status;
    let notes = [
        status.paused.then(|| "paused".to_owned()),
        (status.health != Health::None).then(|| status.health.to_string()),
        (status.readiness != Readiness::None).then(|| status.readiness.to_string()),
        status.flapping.then(|| "flapping".to_owned()),
    ];
    let notes: Vec<String> = notes.into_iter().flatten().collect();
    match status.state {
        _ if task.is_unknown() => "Unknown".to_owned(),
        TaskState::New if task.container.is_some() => "Created".to_owned(),
        TaskState::Running if !notes.is_empty() => format!("Running ({})", notes.join(", ")),
        state => state.to_string(),
    }
}

/// `3 (12s ago)`.
pub fn restarts(task: &Task, now: Timestamp) -> String {
    let last = task.past.last_restart.map(|at| format!(" ({} ago)", ago(now, at)));
    format!("{}{}", task.total_restarts(), last.unwrap_or_default())
}

/// The PORTS column.
fn routes_and_ports(view: &ServiceView) -> Vec<String> {
    [service::routes(view), service::ports(view)].concat()
}

/// `services` supplies the routes and published ports, which only the wide table shows.
pub fn tasks(tasks: &[Task], services: &[ServiceView], wide: bool, now: Timestamp) -> Table {
    let ports = services.iter().map(|view| (&view.id, routes_and_ports(view).join(","))).collect_map();
    let mut table = if wide {
        Table::new([
            "STACK", "TASK", "ID", "NODE", "STATE", "FOR", "RESTARTS", "PID", "ADDRESS", "SPEC", "PORTS", "REASON",
        ])
    } else {
        Table::new(["STACK", "TASK", "ID", "NODE", "STATE", "FOR", "RESTARTS", "REASON"])
    };
    for task in tasks {
        let reasons = task.status.cause.iter().map(|known| cause(known, now)).chain(task.data_warning());
        let reason = reasons.collect::<Vec<_>>().join("; ");
        let or_dash = |text: Option<String>| Cell::from(text.unwrap_or_else(|| "-".to_owned()));
        let mut cells = vec![
            or_dash(task.container.is_none().then(|| task.service.stack.to_string())),
            task.name().into(),
            task.shown_id().into(),
            or_dash(task.node.as_ref().map(ToString::to_string)),
            Cell::styled(state(task), state_style(task)),
            ago(now, task.status.since).into(),
            restarts(task, now).into(),
        ];
        if wide {
            cells.push(or_dash(task.status.pid.map(|pid| pid.to_string())));
            cells.push(or_dash(task.status.address.map(|address| address.to_string())));
            cells.push(task.spec_version.to_string().into());
            cells.push(match ports.get(&task.service) {
                Some(ports) if !ports.is_empty() && task.status.state == TaskState::Running => ports.as_str().into(),
                _ => "-".into(),
            });
        }
        cells.push(reason.into());
        table.row(cells);
    }
    table
}

/// The state of a service, with what it waits for.
pub fn service_state(view: &ServiceView) -> (String, Style) {
    let (state, id) = (view.state(), &view.id);
    let for_node = view.waits_for_node.as_ref().map(|node| format!("waits for node {node}"));
    let for_move = view.assessment.blocked_moves.as_ref().map(|it| format!("moves wait for {}", it.waits_for));
    let note = match (view.waits.clone().or(for_node).or(for_move), &view.hold) {
        (Some(waits), _) => format!(": {waits}"),
        _ if view.converged && view.assessment.closed_ports.is_some() => ", unreachable".to_owned(),
        _ if view.converged && view.assessment.lacks_certificate => ", no valid certificate".to_owned(),
        _ if state != ServiceState::Ok => String::new(),
        _ if view.unmeasured.is_some() => ", load unknown".to_owned(),
        (_, None) => String::new(),
        (_, Some(RolloutHold::Paused(paused))) => {
            format!(", updates paused by {}: `rctl rollout resume {id}` continues", paused.by)
        }
        (_, Some(RolloutHold::Canary { .. } | RolloutHold::Failed)) => {
            format!(", more replicas get the earlier version until `rctl rollout resume {id}`")
        }
    };
    let style = match state {
        ServiceState::Ok | ServiceState::Running if note.is_empty() => GOOD,
        ServiceState::Problem(_) | ServiceState::Failed => BAD,
        ServiceState::Scheduled | ServiceState::Finished | ServiceState::Stopped => FAINT,
        _ => BUSY,
    };
    (format!("{state}{note}"), style)
}

/// Like `service_state`, but for a scheduled job shows its last and next run.
pub fn service_state_at(view: &ServiceView, now: Timestamp) -> (String, Style) {
    let Some(runs) = view.runs.filter(|_| {
        !view.removing && !view.stopped && view.waits.is_none() && !matches!(view.state(), ServiceState::Problem(_))
    }) else {
        return service_state(view);
    };
    let (last, style) = match runs.last {
        None => (None, FAINT),
        Some(last) => {
            let ended = last.ended.unwrap_or(last.began);
            match last.state {
                RunState::Running if view.up == 0 => {
                    (Some(format!("due for {}, not running", ago(now, last.began))), BUSY)
                }
                RunState::Running => (Some(format!("running for {}", ago(now, last.began))), GOOD),
                RunState::Succeeded => (Some(format!("succeeded {} ago", ago(now, ended))), GOOD),
                RunState::Failed => (Some(format!("failed {} ago", ago(now, ended))), BAD),
            }
        }
    };
    let next = runs.next.map(|next| format!("next run {}", ahead(now, next)));
    let parts: Vec<String> = last.into_iter().chain(next).collect();
    (if parts.is_empty() { "no further run".to_owned() } else { parts.join(", ") }, style)
}

/// `in 3h20m`, or `now` for a time that is not in the future.
pub fn ahead(now: Timestamp, then: Timestamp) -> String {
    if then > now { format!("in {}", HumanDuration(then.since(now))) } else { "now".to_owned() }
}

/// A one-line summary of a service's progress, including any dependencies that its tasks are waiting for.
pub fn service_line(view: &ServiceView, tasks: &[Task]) -> String {
    let (state, _) = service_state(view);
    let waits = |task: &Task| {
        let cause = task.status.cause.as_ref().filter(|_| task.service == view.id && task.node.is_none())?;
        matches!(cause, Cause::Dependencies { .. }).then(|| roster_ctl_common::text::clean(&cause.to_string()))
    };
    match tasks.iter().find_map(waits) {
        _ if view.removing => format!("{}: {state}", view.id),
        Some(waits) if view.waits.is_none() => format!("{}: {}/{} up, {waits}", view.id, view.up, view.wanted),
        _ => format!("{}: {}/{} up, {state}", view.id, view.up, view.wanted),
    }
}

pub fn services(services: &[ServiceView], wide: bool, now: Timestamp) -> Table {
    let mut table = if wide {
        Table::new(["STACK", "SERVICE", "MODE", "UP", "STATE", "UPDATED", "IMAGE", "PORTS", "SPEC", "AGE"])
    } else {
        Table::new(["STACK", "SERVICE", "MODE", "UP", "STATE", "UPDATED", "IMAGE", "PORTS"])
    };
    for view in services {
        let (state, style) = service_state_at(view, now);
        // `0/1` would read as a missing replica.
        let is_idle_job = (view.spec.is_job() || view.finished > 0) && view.up == 0 && view.converged;
        let mut cells = vec![
            view.id.stack.to_string().into(),
            view.id.name.to_string().into(),
            service::kind(view).into(),
            if is_idle_job { "-".into() } else { format!("{}/{}", view.up, view.wanted).into() },
            Cell::with_remark(state, style),
            format!("{} ago", ago(now, view.updated_at)).into(),
            (if wide { &view.spec.task.image } else { image_name(&view.spec.task.image) }).into(),
            routes_and_ports(view).join(", ").into(),
        ];
        if wide {
            cells.push(view.spec_version.to_string().into());
            cells.push(ago(now, view.created).into());
        }
        table.row(cells);
    }
    table
}

/// A time with its age, or `-` if it is 0, which means that the object predates the recording of this time.
pub fn since(now: Timestamp, then: Timestamp) -> String {
    if then.0 == 0 { "-".to_owned() } else { format!("{then} ({} ago)", ago(now, then)) }
}

pub fn labels(node: &Node) -> String {
    let labels: Vec<_> = node.all_labels().into_iter().map(|(key, value)| format!("{key}={value}")).collect();
    labels.join(",")
}

/// The node's availability, with the remaining time during maintenance.
pub fn availability(node: &Node, now: Timestamp) -> String {
    match node.maintenance {
        Some(maintenance) => format!("Maintenance ({} left)", HumanDuration(maintenance.until.since(now))),
        None => node.availability.to_string(),
    }
}

pub fn nodes(nodes: &[Node], load: impl Fn(&Node) -> Load, wide: bool, now: Timestamp) -> Table {
    let mut table = match wide {
        true => Table::new([
            "NODE",
            "STATE",
            "FOR",
            "AVAILABILITY",
            "TASKS",
            "AGE",
            "AGENT",
            "ADDRESS",
            "CPUS",
            "RESERVED",
            "MEMORY",
            "RESERVED",
            "CGROUPS",
            "KERNEL",
            "ARCH",
            "LABELS",
        ]),
        false => Table::new(["NODE", "STATE", "FOR", "AVAILABILITY", "TASKS", "AGE", "AGENT", "ADDRESS", "LABELS"]),
    };
    for node in nodes {
        let description = &node.description;
        let load = load(node);
        let state = if node.state == NodeState::Ready { GOOD } else { BAD };
        let is_plain = node.maintenance.is_none() && node.availability == Availability::Active;
        let availability = if is_plain { Style::new() } else { BUSY };
        // The first address may be one that all VMs share, as with VirtualBox's NAT card.
        let in_use = description.tunnel.map(|address| address.to_string()).or(description.addresses.first().cloned());
        let addresses = if wide { description.addresses.clone() } else { Vec::from_iter(in_use) };
        let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
        let mut cells = vec![
            node.id.to_string().into(),
            Cell::styled(node.state.to_string(), state),
            ago(now, node.since).into(),
            Cell::styled(self::availability(node, now), availability),
            load.tasks.to_string().into(),
            if node.joined.0 == 0 { "-".into() } else { ago(now, node.joined).into() },
            or_dash(description.agent_version.clone()).into(),
            or_dash(addresses.join(",")).into(),
        ];
        if wide {
            cells.push(Cpus(description.capacity.nano_cpus).to_string().into());
            cells.push(Cpus(load.nano_cpus).to_string().into());
            cells.push(Bytes(description.capacity.memory).to_string().into());
            cells.push(Bytes(load.memory).to_string().into());
            cells.push(or_dash(description.cgroups.clone()).into());
            cells.push(or_dash(description.kernel.clone()).into());
            cells.push(or_dash(description.architecture.clone()).into());
        }
        cells.push(or_dash(labels(node)).into());
        table.row(cells);
    }
    table
}

/// Shortens the digest in an image name to enough digits to tell it from others.
pub fn image_name(name: &str) -> &str {
    const DIGITS: usize = 12;
    let digits = name.split_once("@sha256:").map_or("", |(_, digits)| digits);
    &name[..name.len() - digits.len().saturating_sub(DIGITS)]
}

/// One row for each name of an image, sorted by name. If nodes have different images under one name, each gets a row.
pub fn images(images: &[ImageInfo], wide: bool, now: Timestamp) -> Table {
    const MAX_NODES: usize = 5;
    let mut rows: BTreeMap<(bool, &str, &str), Vec<&ImageInfo>> = BTreeMap::new();
    for image in images {
        for name in image.names.iter().map(String::as_str).chain(image.names.is_empty().then_some("<none>")) {
            rows.entry((image.names.is_empty(), name, &image.id)).or_default().push(image);
        }
    }
    let mut table = Table::new(["NAME", "ID", "SIZE", "CREATED", "NODES"]);
    let mut creators = Vec::new();
    for ((_, name, id), copies) in rows {
        creators.push(copies[0].creators.get(name));
        let id = id.strip_prefix("sha256:").unwrap_or(id);
        let created = copies[0].created.as_ref().and_then(|text| text.parse::<jiff::Timestamp>().ok());
        // Reproducible builds set it to 1970 or earlier.
        let created = created.and_then(|at| u64::try_from(at.as_microsecond()).ok()).filter(|at| *at > 0);
        let nodes: Vec<&str> = copies.iter().map(|image| image.node.as_str()).collect();
        table.row([
            (if wide { name } else { image_name(name) }).into(),
            (if wide { id } else { id.get(..12).unwrap_or(id) }).into(),
            bytes(copies[0].size).into(),
            created.map_or_else(|| "-".to_owned(), |at| ago_or_ahead(now, Timestamp(at))).into(),
            (if wide || nodes.len() <= MAX_NODES { nodes.join(",") } else { format!("{} nodes", nodes.len()) }).into(),
        ]);
    }
    if owners::are_several(creators.iter().copied().flatten()) {
        table.insert_users(creators);
    }
    table
}

/// The results of a registry search.
pub fn found(images: &[wire::FoundImage], wide: bool) -> Table {
    let mut table = Table::new(["NAME", "STARS", "OFFICIAL", "DESCRIPTION"]);
    for image in images {
        let description = if wide { image.description.clone() } else { cut(&image.description, DESCRIPTION) };
        let official = if image.official { "yes" } else { "-" };
        table.row([image.name.clone().into(), image.stars.to_string().into(), official.into(), description.into()]);
    }
    table
}

/// One line for an event. Column widths are fixed, because more lines may follow at any time.
pub fn event(Placed { event, group, .. }: &Placed, wide: bool) -> String {
    let subject = match &event.subject {
        Subject::Task { task, .. } if wide => format!("{} {task}", event.subject),
        subject => subject.to_string(),
    };
    let severity = event.severity();
    let style = match severity {
        Severity::Info => FAINT,
        Severity::Warning => BUSY,
        Severity::Error => BAD,
    };
    let by = event
        .user
        .as_ref()
        .filter(|user| !event.message.contains(*user))
        .map(|user| format!(" (by {user})"))
        .unwrap_or_default();
    let repeats = group.map(|(count, first)| format!(" ({count} times since {first})")).unwrap_or_default();
    let text = roster_ctl_common::text::clean(&(event.text(Cause::to_string) + &by + &repeats));
    let width = screen::width().filter(|_| !wide);
    let column = if width.is_some() { 12 } else { 24 };
    let line =
        format!("{FAINT}{}{FAINT:#}  {style}{:<7}{style:#}  {subject:<column$}  {text}", event.at, severity.name());
    match width {
        Some(width) => screen::wrap(&screen::local_times(&line), width, "          "),
        None => line,
    }
}

/// The short form of an id, as in Docker.
pub(crate) fn short(id: &str) -> &str {
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
    digits.get(..12).unwrap_or(digits)
}
