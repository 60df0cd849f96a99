//! `services`.

use roster_client::{Client, all, lookup, now, owners};
use roster_ctl_common::error::{Error, Outcome};
use roster_model::report::ServiceView;
use roster_proto::wire;
use roster_views::service::ServiceInfo;

use crate::{
    cli::Services,
    console::listing::{note_if_empty, print_listing, users},
    render::list,
};

pub(crate) async fn services(args: Services, client: &mut Client) -> Result<Outcome, Error> {
    let request = wire::ListServicesRequest { filter: Some(lookup::by_stack(args.stack)), containers: false };
    let services: Vec<ServiceView> = all(roster_client::services(client, request).await?.services)?;
    let users = users(&args.listing, client).await?;
    note_if_empty(&args.listing, &services, "no services; `rctl apply` creates some");
    print_listing(
        &args.listing,
        services,
        |view| ServiceInfo::new(view, false),
        |services, wide| {
            let mut table = list::services(services, wide, now());
            if owners::are_several(users.values()) {
                table.insert_users(services.iter().map(|view| users.get(view.id.stack.as_str())));
            }
            table
        },
    )?;
    Ok(Outcome::Done)
}
