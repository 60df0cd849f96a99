//! `top`.

use roster_client::ConnectOptions;
use roster_ctl_common::{
    error::{Error, Outcome},
    text,
};
use roster_proto::wire;
use roster_views::container::ProcessView;

use crate::{cli::Top, console::listing::print, render::usage};

pub(crate) async fn run(args: Top, options: &ConnectOptions) -> Result<Outcome, Error> {
    let (mut containers, _) = roster_client::containers(options).await?;
    let mut stream = containers.top(wire::TopRequest { targets: args.targets }).await?.into_inner();
    let (mut processes, mut failures, mut tasks) = (Vec::new(), Vec::new(), 0);
    while let Some(answer) = stream.message().await? {
        let task = answer.task.unwrap_or_default();
        tasks += 1;
        if let Some(failure) = answer.failure {
            failures.push(format!("{} ({}): {failure}", task.name, task.task));
        }
        let found = answer.processes.unwrap_or_default();
        if found.more > 0 {
            failures.push(format!("{} ({}): {} more processes are not shown", task.name, task.task, found.more));
        }
        processes.extend(found.processes.into_iter().map(|process| ProcessView::new(&task, process)));
    }
    processes.sort_by(|a, b| (&a.name, &a.task, a.pid).cmp(&(&b.name, &b.task, b.pid)));
    print(args.output.output, || &processes, |_| usage::processes(&processes, tasks > 1))?;
    match failures[..] {
        [] => Ok(Outcome::Done),
        _ => Err(Error::Refused(text::escaped_lines(&failures))),
    }
}
