//! `commit`: creates an image from a container.

use std::collections::BTreeMap;

use roster_client::{ConnectOptions, all, image_changes};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_model::report::ImageInfo;
use roster_proto::wire;

use crate::{cli::Commit, images::distribution};

pub(crate) async fn run(args: Commit, options: &ConnectOptions) -> Result<Outcome, Error> {
    let commit = wire::CommitContainer {
        image: args.image.unwrap_or_default(),
        message: args.message.unwrap_or_default(),
        author: args.author.unwrap_or_default(),
        changes: changes(&args.change)?,
        running: args.no_pause,
        ..Default::default()
    };
    let (mut containers, _) = roster_client::containers(options).await?;
    let request = wire::CommitRequest { target: args.target, commit: Some(commit), on_demand: true };
    let answer = containers.commit(request).await?.into_inner();
    let images: Vec<ImageInfo> = all(answer.images)?;
    let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for image in &images {
        nodes.entry(&image.id).or_default().push(image.node.as_str());
    }
    for (id, nodes) in nodes {
        write_out(&format!("{id} on {}\n", nodes.join(", ")))?;
    }
    distribution::report_distribution(&images, &answer.problems, &mut roster_client::control(options).await?).await?;
    Ok(Outcome::Done)
}

/// Parses each `--change` as a Dockerfile instruction.
pub(crate) fn changes(instructions: &[String]) -> Result<Vec<wire::ImageChange>, Error> {
    image_changes::parse(instructions.iter().map(String::as_str))
        .map_err(|error| Error::Usage(format!("--change {error}")))
}
