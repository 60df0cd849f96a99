//! `node`: lists nodes and changes their availability and labels.

mod controllers;
mod drain;
mod drain_volumes;

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal},
    pin::pin,
    time::Duration,
};

use roster_client::{Client, ConnectOptions, Transport, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    node_list::{Listed, listed, no_such},
    notice,
    output::write_out,
    style::BUSY,
    text::clean,
    volume_list,
};
use roster_model::{node::Node, time::Timestamp, units::HumanDuration};
use roster_proto::wire::{self, node::Availability};
use roster_views::{cluster::brake_warning, node::NodeView};
use tokio::time::timeout;

use crate::{
    cli::{self, Label, LabelChange, Listing, Maintain, RemoveNodes},
    console::listing::{self, OutputOptions, print_listing},
    nodes::fault_warnings,
    render::{Format, cluster, list as lists},
};

/// Most removals take less time, and need no explanation.
const REMOVAL_NOTE_DELAY: Duration = Duration::from_secs(2);

pub(crate) async fn run(args: cli::Node, options: &ConnectOptions) -> Result<Outcome, Error> {
    let connect = async || roster_client::control(options).await;
    match args {
        cli::Node::Ls(listing) => ls(&listing, &roster_client::connected(options).await?).await,
        cli::Node::Add(args) => super::up::add(args, options).await,
        cli::Node::Inspect { node, output, shape } => {
            let output = OutputOptions { format: output.output, shape: &shape };
            crate::commands::containers::inspect::one_node(&mut connect().await?, &node, output).await
        }
        cli::Node::Drain(args) => drain::drain(args, options).await,
        cli::Node::Activate(args) => {
            let (client, words) = (&mut connect().await?, "accepts tasks again");
            set_each(client, &args.nodes, Availability::Active, |node| format!("{node} {words}\n")).await?;
            print_settling(&listed(client).await?.settling, Some(&args.nodes));
            Ok(Outcome::Done)
        }
        cli::Node::Pause(args) => {
            let (client, words) = (&mut connect().await?, "accepts no new tasks; running tasks stay");
            set_each(client, &args.nodes, Availability::Pause, |node| format!("{node} {words}\n")).await
        }
        cli::Node::Maintenance(args) => maintain(args, &mut connect().await?).await,
        cli::Node::Label(args) => label(args, &mut connect().await?).await,
        cli::Node::Fence(args) => {
            let client = &mut connect().await?;
            check_names(client, &args.nodes).await?;
            for node in args.nodes {
                client.fence_node(wire::FenceNodeRequest { node: node.clone() }).await?;
                write_out(&format!(
                    "{node} is fenced: its containers can start elsewhere; `rctl ps` shows those that wait for data\n"
                ))?;
            }
            Ok(Outcome::Done)
        }
        cli::Node::Rm(args) => remove(args, &roster_client::connected(options).await?).await,
    }
}

async fn ls(listing: &Listing, transport: &Transport) -> Result<Outcome, Error> {
    let client = &mut roster_client::control_over(transport.clone());
    let Listed { nodes, load, brake, faults, settling, connections } = listed(client).await?;
    listing::note_if_empty(listing, &nodes, "no node has joined yet: start roster-agent on a host");
    let of = |node: &Node| load.get(&node.id).copied().unwrap_or_default();
    let warnings = cluster::node_warnings(&nodes) + cluster::node_problems(&nodes, &connections).as_str();
    print_listing(
        listing,
        nodes,
        |node| NodeView::with_connection(node, of(node), connections.get(node.id.as_str())),
        |nodes, wide| lists::nodes(nodes, of, wide, now()),
    )?;
    if listing.is_for_people() {
        anstream::eprint!("{warnings}");
        controllers::warn_about_unreachable_voters(transport).await;
    }
    fault_warnings::warn(listing, faults)?;
    if listing.is_for_people() {
        print_settling(&settling, None);
    }
    if let (Some(brake), Format::Table | Format::Wide) = (brake, listing.output.output) {
        // On stderr, so that stdout contains only the table.
        anstream::eprintln!("\n{BUSY}warning:{BUSY:#} {}", clean(&brake_warning(&brake, now())));
    }
    Ok(Outcome::Done)
}

/// Prints when replicas will be rebalanced onto nodes that have just joined, returned or been activated.
fn print_settling(settling: &BTreeMap<String, u64>, of: Option<&[String]>) {
    for (node, at) in settling.iter().filter(|(node, _)| of.is_none_or(|names| names.contains(node))) {
        let left = HumanDuration(Timestamp(*at).since(now()));
        // On stderr, like the warning about the brake (rescheduling pause).
        anstream::eprintln!("{} takes over replicas of other nodes in {left}, if it stays available", clean(node));
    }
}

/// Validates all names before anything is changed.
async fn check_names(client: &mut Client, names: &[String]) -> Result<(), Error> {
    let known = listed(client).await?.nodes;
    match names.iter().find(|name| known.iter().all(|node| node.id.as_str() != **name)) {
        None => Ok(()),
        Some(unknown) => Err(no_such(unknown)),
    }
}

async fn set(client: &mut Client, node: &str, availability: Availability) -> Result<u64, Error> {
    let request = wire::SetAvailabilityRequest { node: node.to_owned(), availability: availability.into() };
    Ok(client.set_availability(request).await?.into_inner().version)
}

async fn set_each(
    client: &mut Client,
    names: &[String],
    availability: Availability,
    words: impl Fn(&str) -> String,
) -> Result<Outcome, Error> {
    check_names(client, names).await?;
    for node in names {
        set(client, node, availability).await?;
        write_out(&words(node))?;
    }
    Ok(Outcome::Done)
}

async fn maintain(args: Maintain, client: &mut Client) -> Result<Outcome, Error> {
    let names = args.nodes.nodes;
    check_names(client, &names).await?;
    let duration = u64::try_from(args.duration.as_micros()).unwrap_or(u64::MAX);
    for node in names {
        client.begin_maintenance(wire::BeginMaintenanceRequest { node: node.clone(), duration }).await?;
        let time = HumanDuration(args.duration);
        write_out(&format!(
            "{node} keeps its tasks for {time}, even if it does not respond, and accepts no new ones\n"
        ))?;
    }
    Ok(Outcome::Done)
}

async fn label(args: Label, client: &mut Client) -> Result<Outcome, Error> {
    let Label { node, changes } = args;
    let (mut put, mut remove) = (BTreeMap::new(), Vec::new());
    for change in changes {
        match change {
            LabelChange::Set(key, value) => {
                if put.insert(key.clone(), value.clone()).is_some_and(|earlier| earlier != value) {
                    return Err(Error::Usage(format!("label {key} is given two different values")));
                }
            }
            LabelChange::Remove(key) => remove.push(key),
        }
    }
    if let Some(both) = remove.iter().find(|key| put.contains_key(*key)) {
        return Err(Error::Usage(format!("label {both} is both set and removed")));
    }
    let request = wire::SetNodeLabelsRequest { node: node.clone(), put, remove };
    client.set_node_labels(request).await?;
    let known = listed(client).await?.nodes;
    let now = known.iter().find(|known| known.id.as_str() == node).ok_or_else(|| no_such(&node))?;
    let labels = lists::labels(now);
    write_out(&format!("{node}: {}\n", if labels.is_empty() { "no labels" } else { &labels }))?;
    Ok(Outcome::Done)
}

async fn remove(args: RemoveNodes, transport: &Transport) -> Result<Outcome, Error> {
    let client = &mut roster_client::control_over(transport.clone());
    let RemoveNodes { nodes, force } = args;
    check_names(client, &nodes.nodes).await?;
    let known = listed(client).await?.nodes;
    let volumes = volume_list::listed(&mut roster_client::volumes_over(transport.clone()), Vec::new(), false).await?;
    for node in nodes.nodes {
        let notes = request_removal(client, &node, force).await?.notes;
        write_out(&format!("removed {node}\n"))?;
        notes.iter().for_each(|note| notice::note(note));
        if let Some(removed) = known.iter().find(|known| known.id.as_str() == node) {
            controllers::warn_if_one_remains(transport, removed).await;
        }
        let stored = volumes.iter().filter(|volume| volume.nodes.iter().any(|holder| holder.as_str() == node));
        let names: Vec<&str> =
            stored.filter(|volume| !volume.services.is_empty()).map(|volume| volume.name.as_str()).collect();
        if !names.is_empty() {
            anstream::eprintln!(
                "{BUSY}warning:{BUSY:#} its data of these volumes stays on its disk: {}",
                names.join(", ")
            );
        }
    }
    Ok(Outcome::Done)
}

async fn request_removal(client: &mut Client, node: &str, force: bool) -> Result<wire::ChangeResponse, Error> {
    let mut removal = pin!(client.remove_node(wire::RemoveNodeRequest { node: node.to_owned(), force }));
    if let Ok(response) = timeout(REMOVAL_NOTE_DELAY, &mut removal).await {
        return Ok(response?.into_inner());
    }
    // A script's output must not depend on how busy the cluster is.
    if io::stderr().is_terminal() {
        let awaited =
            if force { "its singletons have stopped" } else { "its data is checked, and any snapshots are copied" };
        anstream::eprintln!("Waiting to remove {node} until {awaited}.");
    }
    Ok(removal.await?.into_inner())
}
