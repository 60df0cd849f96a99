//! `ps`.

use roster_client::{Client, all, diagnosis, lookup, now, owners};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice, project, screen,
    text::{self, clean},
};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    report::{RolloutHold, ServiceView},
    service_state::Problem,
    task::{Task, TaskState},
    time::Timestamp,
};
use roster_proto::wire;
use roster_views::task::TaskView;

use crate::{
    cli::Ps,
    console::listing::{note_if_empty, print_listing, users},
    nodes::{fault_warnings, node_problems::problems_behind},
    project::targets::ignore_undeployed,
    render::{self, list, rollout},
};

pub(crate) async fn tasks(mut args: Ps, client: &mut Client) -> Result<Outcome, Error> {
    let filters: Result<Vec<_>, _> = args.listing.filter.iter().map(|filter| filter.for_tasks()).collect();
    args.listing.filter = filters.map_err(Error::Usage)?.concat();
    let readings = args.target.as_deref().map_or_else(|| vec![wire::Filter::default()], lookup::readings);
    let found =
        lookup::first_that_exists(readings, |filter| {
            let client = client.clone();
            let filter = wire::Filter { node: args.node.clone(), ..filter };
            async move {
                roster_client::tasks(&client, wire::ListTasksRequest { filter: Some(filter), all: args.all }).await
            }
        })
        .await;
    let (filter, answer) = match &args.target {
        Some(target) if args.listing.quiet || project::is_selected() => match ignore_undeployed(target, found)? {
            Some(found) => found,
            None => return Ok(Outcome::Done),
        },
        _ => found?,
    };
    let mut tasks: Vec<Task> = all(answer.tasks)?;
    if args.listing.quiet && !args.all && !args.listing.filter.iter().any(|filter| filter.selects_by("state")) {
        match project::is_selected() {
            true => tasks.retain(|task| !task.status.state.is_terminal()),
            false => note_difference_from_compose(&args, &tasks),
        }
    }
    let needs_services = args.listing.is_for_people() || tasks.iter().any(|task| task.container.is_some());
    let services = if needs_services { matching_services(client, filter).await? } else { Vec::new() };
    let creators =
        services.iter().filter_map(|view| Some((&view.id, view.container.as_ref()?.creator.as_ref()?))).collect_map();
    let creator = |task: &Task| creators.get(&task.service).copied();
    let preparations =
        if args.listing.is_for_people() { preparations(client, &services, &mut tasks).await } else { Vec::new() };
    note_if_empty(&args.listing, &tasks, "no tasks; `rctl services` shows how many are wanted");
    let node_problems =
        if args.listing.is_for_people() { problems_behind(client, &tasks).await } else { String::new() };
    let users = users(&args.listing, client).await?;
    print_listing(
        &args.listing,
        tasks,
        |task| TaskView { creator: creator(task).cloned(), ..TaskView::from(task) },
        |tasks, wide| {
            let mut table = list::tasks(tasks, &services, wide, now());
            if owners::are_several(users.values().chain(creators.values().copied())) {
                table.insert_users(tasks.iter().map(|task| creator(task).or(users.get(task.service.stack.as_str()))));
            }
            table
        },
    )?;
    if args.listing.is_for_people() {
        anstream::eprint!("{node_problems}");
        preparations.iter().for_each(|line| anstream::eprintln!("{}", screen::wrapped(line)));
        for warning in &answer.warnings {
            anstream::eprintln!("{}", text::problem(&format!("warning: {warning}")));
        }
        for held in answer.held {
            let hold = held.hold.map(RolloutHold::try_from).transpose()?;
            hold.iter().for_each(|hold| {
                anstream::eprintln!("{}: {}", held.service, rollout::hold(&held.service, hold, now()))
            });
        }
    }
    fault_warnings::warn(&args.listing, answer.faults)?;
    if args.listing.is_for_people() {
        // Printed after the table, because a scheduled job may have no task at all.
        for (service, next) in answer.next_runs {
            anstream::eprintln!("{service}: next run {}", list::ahead(now(), Timestamp(next)));
        }
    }
    Ok(Outcome::Done)
}

/// In a project, a script that was written for Compose expects `ps -q` to list only that project's running containers.
fn note_difference_from_compose(args: &Ps, tasks: &[Task]) {
    let Some(project) = project::current_if_readable().filter(|_| args.listing.filter.is_empty()) else { return };
    let is_unexpected = |task: &Task| match task.service.stack == project.name {
        true => task.status.state.is_terminal(),
        false => args.target.is_none(),
    };
    if tasks.iter().any(is_unexpected) {
        notice::note(&format!(
            "this includes other stacks or tasks that have ended; `rctl -p {} ps -q` omits them",
            project.name
        ));
    }
}

async fn matching_services(client: &Client, filter: wire::Filter) -> Result<Vec<ServiceView>, Error> {
    match roster_client::services(client, wire::ListServicesRequest { filter: Some(filter), containers: true }).await {
        // The target was removed after its tasks were listed.
        Err(status) if status.code() == tonic::Code::NotFound => Ok(Vec::new()),
        listed => Ok(all(listed?.services)?),
    }
}

/// Lines about downloads, data, and updates that have failed before they had a task. A task whose image is arriving
/// loses the error of an earlier attempt.
async fn preparations(client: &Client, services: &[ServiceView], tasks: &mut [Task]) -> Vec<String> {
    let downloads = diagnosis::service_downloads(client, services, tasks).await;
    for task in tasks.iter_mut().filter(|task| task.status.state == TaskState::Preparing) {
        if let (Some(Cause::ImageUnavailable { image, .. }), Some(node)) = (&task.status.cause, &task.node)
            && downloads.iter().any(|download| {
                download.node == node.as_str()
                    && download.bytes_per_second > 0
                    && diagnosis::is_download_of(download, image)
            })
        {
            task.status.cause = Some(Cause::Pulling { image: image.clone() });
        }
    }
    let failed =
        services.iter().filter(|view| view.assessment.problem == Some(Problem::UpdateFailed) && view.updated == 0);
    let warnings = services.iter().flat_map(|view| view.assessment.warnings()).collect_set();
    downloads
        .iter()
        .map(render::diagnosis::download)
        .chain(failed.map(|view| clean(&list::service_line(view, &[]))))
        .chain(warnings.into_iter().map(|warning| notice::warning(warning)))
        .collect()
}
