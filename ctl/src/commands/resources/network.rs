//! `network ls|inspect|why|create|rm`.

mod why;

use std::collections::BTreeMap;

use roster_client::{Client, ConnectOptions, Networks, all, lookup, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_model::{
    node::Node,
    report::{NetworkInfo, ServiceView},
    spec::NetworkSpec,
    task::Task,
};
use roster_proto::wire;
use roster_views::network::{NetworkDocument, NetworkView};

use crate::{
    cli::{CreateNetwork, Network},
    console::listing::{OutputOptions, print_listing, show},
    render::networks,
};

pub(crate) async fn run(args: Network, options: &ConnectOptions) -> Result<Outcome, Error> {
    let (mut client, control) = roster_client::networks(options).await?;
    match args {
        Network::Ls(listing) => {
            let networks = listed(&client).await?;
            crate::console::listing::note_if_empty(
                &listing,
                &networks,
                "there are no networks: applying a stack creates one",
            );
            print_listing(
                &listing,
                networks,
                |network| NetworkView::from(network),
                |networks, _| networks::list(networks, now()),
            )?;
        }
        Network::Inspect { network, output, shape } => {
            let network = find(&client, &network).await?;
            let answer = roster_client::tasks(&control, wire::ListTasksRequest::default()).await?;
            let mut tasks: Vec<Task> = all(answer.tasks)?;
            tasks.retain(|task| task.addresses.contains_key(&network.name) && !task.status.state.is_terminal());
            let behind = roster_client::all_networks(&client).await?.behind;
            let document = NetworkDocument::new(&network, &tasks, &behind);
            let how = OutputOptions { format: output.output, shape: &shape };
            return show(how, &document, || networks::one(&network, &tasks, &behind, now()));
        }
        Network::Why { service, name, output } => {
            let request = wire::ListServicesRequest { filter: Some(lookup::by_service(&service)), containers: false };
            let asker: Option<ServiceView> = all(roster_client::services(&control, request).await?.services)?.pop();
            let asker =
                asker.ok_or_else(|| Error::NotFound(format!("there is no service {service}: see `rctl services`")))?;
            let finding = known(&client, &control).await?.explain(&asker, &name);
            write_out(&output.output.document(&finding).unwrap_or_else(|| {
                let finds = if finding.found { "finds" } else { "does not find" };
                format!("{} {finds} {name} in the cluster\n  {}\n", asker.id, finding.reasons.join("\n  "))
            }))?;
        }
        Network::Create(args) => {
            let name = args.name.clone();
            let request = wire::CreateNetworkRequest { name: name.clone(), spec: Some(spec(args)?.into()) };
            client.create(request).await?;
            let network = find(&client, &name).await?;
            write_out(&format!("created {name} with the subnet {}\n", network.subnet))?;
        }
        Network::Rm { networks } => {
            for name in networks {
                client.remove(wire::RemoveNetworkRequest { name: name.clone() }).await?;
                write_out(&format!("removed {name}\n"))?;
            }
        }
    }
    Ok(Outcome::Done)
}

async fn known(client: &Networks, control: &Client) -> Result<why::Known, Error> {
    let services = all(roster_client::services(control, wire::ListServicesRequest::default()).await?.services)?;
    let mut tasks: Vec<Task> = all(roster_client::tasks(control, wire::ListTasksRequest::default()).await?.tasks)?;
    tasks.retain(|task| !task.status.state.is_terminal());
    let behind = roster_client::all_networks(client).await?.behind;
    let nodes: Vec<Node> = all(roster_client::nodes(control).await?.nodes)?;
    let mut warnings = Vec::new();
    for node in &nodes {
        let is_behind = behind.iter().any(|name| name == node.id.as_str());
        let late = is_behind.then(|| "it has not applied the latest changes yet".to_owned());
        let own = node.description.warnings.iter().cloned();
        warnings.extend(own.chain(late).map(|warning| (node.id.clone(), warning)));
    }
    Ok(why::Known { services, tasks, nodes, warnings })
}

async fn listed(client: &Networks) -> Result<Vec<NetworkInfo>, Error> {
    Ok(all(roster_client::all_networks(client).await?.networks)?)
}

async fn find(client: &Networks, name: &str) -> Result<NetworkInfo, Error> {
    let found = listed(client).await?.into_iter().find(|network| network.name.as_str() == name);
    found.ok_or_else(|| Error::NotFound(format!("there is no network {name}: `rctl network ls` lists them")))
}

fn spec(args: CreateNetwork) -> Result<NetworkSpec, Error> {
    let mut labels = BTreeMap::new();
    for label in args.label {
        let (key, value) = label.split_once('=').unwrap_or((&label, ""));
        if key.is_empty() {
            return Err(Error::Usage(format!("{label:?} is not a label: write KEY=VALUE")));
        }
        labels.insert(key.to_owned(), value.to_owned());
    }
    let ipv6 = args.ipv6.map(|subnet| subnet.unwrap_or_else(|| roster_model::subnet6::Subnet6::named(&args.name)));
    Ok(NetworkSpec {
        ipv6,
        subnet: args.subnet,
        gateway: args.gateway,
        ip_range: args.ip_range,
        reserved: BTreeMap::new(),
        internal: args.internal,
        encrypted: false,
        mtu: args.mtu,
        labels,
    })
}
