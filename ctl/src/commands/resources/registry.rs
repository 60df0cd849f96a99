//! `push` and `search`.

use roster_client::ConnectOptions;
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_proto::wire;
use roster_views::image::FoundView;

use crate::{
    cli::{Push, Search},
    console::listing::print_listing,
    images::{image_transfer::send, registry::for_image},
    render::list,
};

pub(crate) async fn push(args: Push, options: &ConnectOptions) -> Result<Outcome, Error> {
    write_out(&send(args.reference, args.node, options).await?)?;
    Ok(Outcome::Done)
}

pub(crate) async fn search(args: Search, options: &ConnectOptions) -> Result<Outcome, Error> {
    let Search { term, limit, listing } = args;
    let request = wire::SearchImagesRequest { credentials: for_image(&term), term, limit };
    let found = roster_client::library(options).await?.search(request).await?.into_inner().images;
    print_listing(&listing, found, |image| FoundView::from(image), list::found)?;
    Ok(Outcome::Done)
}
