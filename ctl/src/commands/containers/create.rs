//! `create`: a new plain container, also for `run`.

mod plain_mounts;

use roster_client::{Client, ConnectOptions, Containers, Transport};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    project,
    service_list::listed,
    style::BUSY,
    text::clean,
};
use roster_model::{collect::CollectBTree, container::Container};
use roster_proto::{call, wire};

use self::plain_mounts::LocalSources;
use crate::{
    cli::{Create, Process, Settings},
    containers::plain::{find, spec},
    images::{image_transfer, registry::for_image},
};

pub(crate) async fn create_only(args: Create, options: &ConnectOptions) -> Result<Outcome, Error> {
    // `docker compose create web` means the service, and a registry's image of that name is unrelated to the project.
    let service = project::current_if_readable().and_then(|mut project| project.services.remove(&args.image));
    if args.settings == Settings::default() && service.is_some_and(|service| !service.is_named_after_image) {
        return Err(Error::Usage(format!(
            "{0} is a service of this project: `rctl up {0}` creates and starts it; write {0}:latest for the image",
            args.image
        )));
    }
    let container =
        create(&roster_client::connected(options).await?, &args.image, &args.process, &args.settings).await?;
    write_out(&format!("{}\n", container.id)).map(|()| Outcome::Done)
}

/// Pulls the image if no node has it.
pub(crate) async fn create(
    transport: &Transport,
    image: &str,
    process: &Process,
    settings: &Settings,
) -> Result<Container, Error> {
    let (mut containers, client) = (Containers::new(transport.clone()), roster_client::control_over(transport.clone()));
    let (mut service, volumes) = spec::read(image, process, settings)?;
    for link in &settings.link {
        let (name, alias) = link.split_once(':').unwrap_or((link, link));
        let other = find(&client, name).await?;
        if !other.spec.task.networks.iter().any(|it| service.task.networks.iter().any(|own| own.network == it.network))
        {
            return Err(Error::Usage(format!(
                "--link {link}: {name} is on none of this container's networks; add --network"
            )));
        }
        service.task.names.links.insert(alias.to_ascii_lowercase(), other.id.name);
    }
    let local_sources = LocalSources::provide(&mut service.task, settings, transport).await?;
    let hostname =
        nix::unistd::gethostname().map_err(|error| Error::io("cannot read the host's name", error.into()))?;
    let request = wire::CreateContainerRequest {
        name: process.name.clone(),
        spec: Some(service.into()),
        volumes: volumes.into_iter().map(|(name, spec)| (name.into(), spec.into())).collect_map(),
        node: settings.node.clone(),
        auto_remove: process.rm,
        publish_all: settings.publish_all,
        client_hostname: hostname.to_string_lossy().into_owned(),
        ..Default::default()
    };
    let created = match containers.create(request.clone()).await {
        Err(status) if status.metadata().contains_key(call::NO_IMAGE) => {
            match &settings.node {
                Some(node) => anstream::eprintln!("No node has the image {image} for {node}; pulling it."),
                None => anstream::eprintln!("No node has the image {image}; pulling it."),
            }
            let nodes = settings.node.iter().cloned().collect();
            image_transfer::pull(
                &client,
                wire::PullImageRequest { reference: image.to_owned(), nodes, credentials: for_image(image) },
            )
            .await?;
            containers.create(request).await
        }
        created => created,
    };
    let created = created?.into_inner();
    for warning in &created.warnings {
        anstream::eprintln!("{BUSY}warning:{BUSY:#} {}", clean(warning));
    }
    let container = Container::try_from(created.container.unwrap_or_default())?;
    local_sources.warn_unless_seen_by(&container.node);
    if process.name.is_some() {
        warn_if_shadowed(&client, &container).await?;
    }
    Ok(container)
}

async fn warn_if_shadowed(client: &Client, Container { id, name, .. }: &Container) -> Result<(), Error> {
    let services = listed(client, false).await?;
    if services.iter().any(|view| [view.id.name.as_str(), view.id.stack.as_str()].contains(&name.as_str())) {
        anstream::eprintln!(
            "{BUSY}warning:{BUSY:#} a service or stack is also named {name}; call this container {}",
            id.short()
        );
    }
    Ok(())
}
