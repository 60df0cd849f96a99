//! `why`: explains why replicas are not running or were placed on their nodes, with the recent history.

mod failed_requests;
mod file;
mod node;
mod privileges;
mod scaling;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use roster_client::{Client, ConnectOptions, all, diagnosis, lookup, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
    screen,
};
use roster_model::{
    cause::Cause,
    choice::Choice,
    collect::CollectBTree,
    id::ServiceId,
    report::{Event, Revision, RolloutHold, ServiceView, Subject},
    task::Task,
};
use roster_proto::wire;
use roster_views::why::{Known, WhyView};

use crate::{
    cli::{Kind, Why},
    nodes::node_problems::problems_behind,
    render::{self, why},
};

/// The number of recent events shown.
const EVENTS: usize = 8;
const DECISIONS: usize = 4;

pub(crate) async fn run<F>(args: Why, connect: impl FnOnce() -> F, options: &ConnectOptions) -> Result<Outcome, Error>
where
    F: Future<Output = Result<Client, Error>>,
{
    if !args.files.is_empty() {
        return file::run(args, connect, options).await;
    }
    let (name, format) = (args.target.unwrap_or_default(), args.output.output);
    let client = &mut connect().await?;
    let mut readings = match args.kind {
        None => lookup::readings(&name),
        Some(Kind::Service) => vec![lookup::by_service(&name)],
        Some(Kind::Task) => vec![lookup::by_task(&name)],
        Some(Kind::Node) => {
            return node::run(client, &name, format).await?.ok_or_else(|| roster_ctl_common::node_list::no_such(&name));
        }
    };
    // A task id prefix is the last interpretation to try.
    let by_id = if readings.len() > 1 { readings.pop() } else { None };
    let asker = client.clone();
    let ask = |readings| {
        lookup::first_that_exists(readings, |filter| {
            let client = asker.clone();
            async move { roster_client::tasks(&client, wire::ListTasksRequest { filter: Some(filter), all: false }).await }
        })
    };
    let (filter, listed) = match ask(readings).await {
        Err(roster_client::Error::NotFound(unknown)) if args.kind.is_none() => {
            if let Some(ending) = node::run(client, &name, format).await? {
                return Ok(ending);
            }
            let Some(by_id) = by_id else { return Err(Error::NotFound(unknown)) };
            match ask(vec![by_id]).await {
                Err(roster_client::Error::NotFound(_)) => return Err(Error::NotFound(unknown)),
                asked => asked?,
            }
        }
        asked => asked?,
    };
    let mut known = Known { tasks: all(listed.tasks)?, ..Known::default() };
    // For a single replica, leave out its service.
    if filter.task.is_none() {
        let request = wire::ListServicesRequest { filter: Some(filter.clone()), containers: false };
        known.services = all(roster_client::services(client, request).await?.services)?;
    } else if let [task] = known.tasks.as_slice() {
        known.earlier = earlier(client, task).await?;
    }
    known.choices = choices(client, filter.clone()).await?;
    let autoscales = known.services.iter().any(|view| view.spec.autoscale.is_some());
    known.events = events(client, filter.clone(), autoscales).await?;
    let asked_about = known.tasks.iter().map(|task| &task.service);
    let services = asked_about.chain(known.services.iter().map(|view| &view.id)).cloned().collect_set();
    known.revision = revision(client, services).await?;
    if known.services.iter().any(|view| view.spec.uses_proxy()) {
        known.failed_requests = Some(failed_requests::recent(filter.clone(), options).await);
    }
    scaling::add(&mut known, &filter, options).await;
    match format.document(&WhyView::from(&known)) {
        Some(document) => write_out(&document)?,
        None => {
            write_out(&screen::wrapped(&(why::why(&known, now()) + &diagnose(client, filter, &known.tasks).await?)))?
        }
    }
    let node_problems = problems_behind(client, &known.tasks).await;
    anstream::eprint!("{node_problems}");
    Ok(Outcome::Done)
}

/// What only the nodes know: the output of each service that has failed, ports that cannot be reached, and downloads.
async fn diagnose(client: &Client, filter: wire::Filter, tasks: &[Task]) -> Result<String, Error> {
    let request = wire::ListServicesRequest { filter: Some(filter), containers: false };
    let services: Vec<ServiceView> = all(roster_client::services(client, request).await?.services)?;
    let mut text = String::new();
    for view in &services {
        text.extend(last_failure(client, view, tasks).await);
    }
    text.extend(
        diagnosis::port_mismatches(client, &services, tasks)
            .await
            .values()
            .map(|mismatch| notice::warning(mismatch) + "\n"),
    );
    text.extend(
        diagnosis::service_downloads(client, &services, tasks)
            .await
            .iter()
            .map(|download| render::diagnosis::download(download) + "\n"),
    );
    for warning in services.iter().flat_map(|view| view.assessment.warnings()).collect_set() {
        text += &(notice::warning(warning) + "\n");
    }
    Ok(if text.is_empty() { text } else { format!("\n{text}") })
}

/// The service's last failure with its output, also if the replica has recovered from it.
async fn last_failure(client: &Client, view: &ServiceView, tasks: &[Task]) -> Option<String> {
    let failed = tasks.iter().filter(|task| task.service == view.id && diagnosis::failed_task(task).is_some());
    let is_working = view.converged && view.assessment.problem.is_none();
    let failure = match failed.max_by_key(|task| task.created) {
        Some(task) if is_working && task.is_up() => {
            let failure = diagnosis::last_failure(client, task).await?;
            let has_crashed = failure.cause != Cause::Exited { code: 0 };
            return has_crashed.then(|| render::diagnosis::past_failure(&failure, task, now()));
        }
        Some(task) => diagnosis::last_failure(client, task).await?,
        None if view.hold == Some(RolloutHold::Failed) => diagnosis::failure_of_update(client, view).await?,
        None => return None,
    };
    let mut text = render::diagnosis::failure(&failure, view, now());
    text.extend(privileges::hint(&view.spec.task, &failure.lines));
    Some(text)
}

/// The task that this one replaced, if it is still retained.
async fn earlier(client: &mut Client, task: &Task) -> Result<Vec<Task>, Error> {
    let Some(replaced) = &task.replaces else { return Ok(Vec::new()) };
    let filter = lookup::by_task(&format!("{}.{}", task.service, task.slot));
    let kept = roster_client::tasks(client, wire::ListTasksRequest { filter: Some(filter), all: true }).await?.tasks;
    Ok(all(kept.into_iter().filter(|task| task.id == replaced.as_str()).collect())?)
}

/// The scheduler's placement decisions, by task id.
async fn choices(client: &mut Client, filter: wire::Filter) -> Result<BTreeMap<String, Choice>, Error> {
    chosen(client.choices(wire::ChoicesRequest { filter: Some(filter) }).await?.into_inner().choices)
}

fn chosen(choices: BTreeMap<String, wire::Choice>) -> Result<BTreeMap<String, Choice>, Error> {
    choices.into_iter().map(|(task, choice)| Ok((task, Choice::try_from(choice)?))).try_collect_map()
}

/// The last revision that changed one of these services, or else the stack's last revision.
async fn revision(client: &mut Client, services: BTreeSet<ServiceId>) -> Result<Option<Revision>, Error> {
    let Some(stack) = services.first().map(|service| service.stack.to_string()) else { return Ok(None) };
    let mut revisions: Vec<Revision> = match client.revisions(wire::RevisionsRequest { stack }).await {
        Ok(answer) => all(answer.into_inner().revisions)?,
        // A stack has no revisions if it was last applied before they were recorded.
        Err(status) if status.code() == tonic::Code::NotFound => return Ok(None),
        Err(status) => return Err(status.into()),
    };
    let changed = |revision: &Revision| revision.changes.iter().any(|change| services.contains(&change.service));
    let last = revisions.iter().rposition(changed).or(revisions.len().checked_sub(1));
    Ok(last.map(|last| revisions.swap_remove(last)))
}

/// The most recent events. With `decisions`, they are preceded by the last service-level events, which the replicas'
/// events would otherwise crowd out.
async fn events(client: &mut Client, filter: wire::Filter, decisions: bool) -> Result<Vec<Event>, Error> {
    let request = wire::EventsRequest { follow: false, filter: Some(filter), ..Default::default() };
    let mut stream = client.events(request).await?.into_inner();
    let (mut last, mut decided) = (VecDeque::with_capacity(EVENTS + 1), VecDeque::new());
    while let Some(event) = stream.message().await? {
        last.push_back(Event::try_from(event)?);
        if last.len() > EVENTS {
            let earlier = last.pop_front();
            decided.extend(earlier.filter(|it: &Event| decisions && matches!(it.subject, Subject::Service { .. })));
        }
        if decided.len() > DECISIONS {
            decided.pop_front();
        }
    }
    Ok(decided.into_iter().chain(last).collect())
}
