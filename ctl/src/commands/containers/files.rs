//! `diff`, `export`.

use roster_client::ConnectOptions;
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_proto::wire;
use roster_views::container::ChangeView;

use crate::{
    cli::{Diff, Export},
    console::output_file::{output, save},
};

/// Prints changes as they arrive; JSON and YAML are collected into one document.
pub(crate) async fn diff(args: Diff, options: &ConnectOptions) -> Result<Outcome, Error> {
    let (mut containers, _) = roster_client::containers(options).await?;
    let mut stream =
        containers.diff(wire::DiffRequest { target: args.target, failed: args.failed }).await?.into_inner();
    let is_document = args.output.output.document(&()).is_some();
    let mut all = Vec::new();
    while let Some(part) = stream.message().await? {
        let views = part.changes.iter().map(ChangeView::new);
        if is_document {
            all.extend(views);
        } else {
            write_out(&views.map(|view| view.line()).collect::<String>())?;
        }
    }
    if let Some(document) = args.output.output.document(&all) {
        write_out(&document)?;
    }
    Ok(Outcome::Done)
}

pub(crate) async fn export(args: Export, options: &ConnectOptions) -> Result<Outcome, Error> {
    let output = output(args.output)?;
    let (mut containers, _) = roster_client::containers(options).await?;
    let stream =
        containers.export(wire::ExportRequest { target: args.target, failed: args.failed }).await?.into_inner();
    save(stream, |piece| piece.data, output).await?;
    Ok(Outcome::Done)
}
