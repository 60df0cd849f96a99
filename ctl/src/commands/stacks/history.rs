//! `history`, and `diff` of revisions.

use std::collections::BTreeSet;

use roster_client::{Client, all, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    project,
};
use roster_model::{
    collect::CollectBTree,
    report::{Revision, ServiceView, StackPlan},
    target_name::TargetName,
};
use roster_proto::wire;
use roster_views::history::{DifferenceInfo, RevisionInfo};
use tonic::{Code, Status};

use crate::{
    cli::{Diff, History, Revisions},
    console::listing::print,
    render::history,
};

pub(crate) async fn list(args: History, client: &mut Client) -> Result<Outcome, Error> {
    let request = wire::RevisionsRequest { stack: args.stack.unwrap_or_default() };
    let stack = request.stack.clone();
    let answer = client.revisions(request).await.map_err(|status| match status.code() {
        // `docker history` takes an image.
        Code::NotFound | Code::InvalidArgument => {
            Status::new(status.code(), format!("{}; for an image, use `rctl image history {stack}`", status.message()))
        }
        _ => status,
    });
    let mut revisions: Vec<Revision> = all(answer?.into_inner().revisions)?;
    revisions.iter_mut().for_each(|revision| args.reveal.redact(&mut revision.changes));
    if let Some(number) = args.revision {
        revisions.retain(|revision| revision.number == number);
        let Some(revision) = revisions.first() else {
            return Err(Error::Refused(format!(
                "stack {stack} has no revision {number}: `rctl history {stack}` lists them"
            )));
        };
        let document = args.output.output.document(&RevisionInfo::from(revision));
        write_out(&document.unwrap_or_else(|| history::one(revision, now())))?;
        return Ok(Outcome::Done);
    }
    let views = || revisions.iter().map(RevisionInfo::from).collect::<Vec<_>>();
    print(args.output.output, views, |wide| history::table(&revisions, wide, now()))?;
    Ok(Outcome::Done)
}

pub(crate) async fn diff(args: Diff, client: &mut Client) -> Result<Outcome, Error> {
    let (stack, revisions) = match args.revisions {
        Some(revisions) => (TargetName::stack(&args.target).to_owned(), revisions),
        None => (default_stack(client, &args.target).await?, args.target.parse().map_err(Error::Usage)?),
    };
    let Revisions { before, after } = revisions;
    let request = wire::CompareRevisionsRequest { stack, before, after: after.unwrap_or_default() };
    let answer = client.compare_revisions(request).await?.into_inner();
    let changes = answer.changes.ok_or_else(|| Error::Refused("the controller's response is empty".to_owned()))?;
    let mut changes = StackPlan::try_from(changes)?;
    args.reveal.redact(&mut changes.services);
    let document = args.output.output.document(&DifferenceInfo::new(answer.before, answer.after, &changes));
    write_out(&document.unwrap_or_else(|| history::difference(answer.before, answer.after, &changes)))?;
    Ok(Outcome::Done)
}

/// The project's stack if it is deployed, or else the only stack.
async fn default_stack(client: &mut Client, typed: &str) -> Result<String, Error> {
    let services: Vec<ServiceView> = all(roster_client::services(client, Default::default()).await?.services)?;
    let mut stacks: BTreeSet<String> = services.iter().map(|view| view.id.stack.to_string()).collect_set();
    if let Some(project) = project::current_if_readable()
        && stacks.contains(project.name.as_str())
    {
        return Ok(project.name.to_string());
    }
    match (stacks.pop_first(), stacks.is_empty()) {
        (Some(stack), true) => Ok(stack),
        _ => Err(Error::Usage(format!("which stack? Write `rctl diff STACK {typed}`"))),
    }
}
