//! `system df` and `system prune`.

use roster_client::{ConnectOptions, Transport, all, owners};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    service_list,
    text::bytes,
    volume_list,
};
use roster_model::report::{ImageInfo, NetworkInfo, ServiceView, VolumeView};
use roster_proto::wire;
use roster_views::usage::DiskUsage;

use crate::{
    cli::{Confirm, System},
    commands::resources::image::library,
    console::{confirmation::confirm_prune, listing::print},
    containers::plain,
    project::ownership,
    render::table::Table,
    volumes::volume_removal,
};

pub(crate) async fn run(args: System, options: &ConnectOptions) -> Result<Outcome, Error> {
    let transport = roster_client::connected(options).await?;
    let (all_images, with_volumes, sure) = match args {
        System::Df(output) => {
            let rows = disk_usage(&transport).await?;
            return print(output.output, || &rows, |_| table(&rows)).map(|()| Outcome::Done);
        }
        System::Prune { all, volumes, sure } => (all, volumes, Confirm { yes: sure.force || options.assume_yes }),
    };
    let control = roster_client::control_over(transport.clone());
    let stopped = plain::stopped(&control).await?;
    let question = format!(
        "This removes unused networks{}, {}, and {}.",
        if with_volumes { " and anonymous volumes" } else { "" },
        if all_images { "all unused images" } else { "unused images without a name" },
        if stopped.is_empty() {
            "no container".to_owned()
        } else {
            format!("the stopped containers {}", plain::names(&stopped))
        },
    );
    let mut selected = owners::by_targets(plain::ids(&stopped));
    if all_images {
        selected.images = library::warn_of_local_images(&[], options).await?;
    }
    ownership::check_prune(&control, selected, sure.yes, options).await?;
    confirm_prune(&sure, &question)?;
    plain::prune(&transport, &stopped).await?;
    prune_networks(&transport).await?;
    if with_volumes {
        let mut client = roster_client::volumes_over(transport);
        let volumes = volume_list::listed(&mut client, Vec::new(), false).await?.into_iter();
        let unused = volumes.filter(|volume| volume.is_prunable(false));
        let names: Vec<String> = unused.map(|volume| volume.name.into()).collect();
        if !names.is_empty() {
            volume_removal::remove(&mut client, names, false).await?;
        }
    }
    library::prune(all_images, Vec::new(), options).await.map(|()| Outcome::Done)
}

/// The networks of a stack are removed with it.
async fn prune_networks(transport: &Transport) -> Result<(), Error> {
    let mut client = roster_client::networks_over(transport.clone());
    let networks: Vec<NetworkInfo> = all(roster_client::all_networks(&client).await?.networks)?;
    for NetworkInfo { name, .. } in networks.into_iter().filter(|network| network.stack.is_none()) {
        match client.remove(wire::RemoveNetworkRequest { name: name.to_string() }).await {
            Ok(_) => write_out(&format!("removed network {name}\n"))?,
            // It is in use.
            Err(status) if status.code() == tonic::Code::FailedPrecondition => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(())
}

async fn disk_usage(transport: &Transport) -> Result<[DiskUsage; 3], Error> {
    let mut client = roster_client::control_over(transport.clone());
    let services: Vec<ServiceView> = service_list::listed(&client, true).await?;
    let images: Vec<ImageInfo> =
        all(client.list_images(wire::ListImagesRequest::default()).await?.into_inner().images)?;
    let volumes: Vec<VolumeView> =
        volume_list::listed(&mut roster_client::volumes_over(transport.clone()), Vec::new(), true).await?;
    Ok(DiskUsage::of(&images, &services, &volumes))
}

fn table(rows: &[DiskUsage]) -> Table {
    let mut table = Table::new(["TYPE", "TOTAL", "ACTIVE", "SIZE", "UNUSED"]);
    for row in rows {
        let [size, unused] = [row.bytes, row.unused_bytes].map(|count| count.map_or_else(|| "-".to_owned(), bytes));
        table.row([row.kind.to_owned(), row.total.to_string(), row.active.to_string(), size, unused].map(Into::into));
    }
    table
}
