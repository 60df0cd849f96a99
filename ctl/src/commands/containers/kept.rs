//! `debug --info`: details of a replica's last failed container, which the node retains ("kept").

use roster_proto::wire;

use crate::{
    cli::Debug,
    client::{self, ConnectOptions},
    commands::{now, write_out},
    error::{Error, Outcome},
    render::kept::{self, KeptView},
};

pub(in crate::commands) async fn tell(args: Debug, wishes: &ConnectOptions) -> Result<Outcome, Error> {
    let (mut containers, _) = client::containers(wishes).await?;
    let answer = containers.kept(wire::KeptRequest { target: args.target }).await?.into_inner();
    let view = KeptView::new(answer);
    write_out(&args.output.output.document(&view).unwrap_or_else(|| kept::words(&view, now())))?;
    Ok(Outcome::Done)
}

/// The task id of the target's last failed container.
pub(in crate::commands) async fn task(target: String, wishes: &ConnectOptions) -> Result<String, Error> {
    let (mut containers, _) = client::containers(wishes).await?;
    let answer = containers.kept(wire::KeptRequest { target }).await?.into_inner();
    Ok(answer.task.unwrap_or_default().task)
}
