//! Prints the output of one-shot services, such as a key generator, at the end of `up SERVICE`.

use std::collections::BTreeSet;

use roster_client::Client;
use roster_ctl_common::{
    error::{Error, Outcome},
    service_list,
};
use roster_model::id::{ServiceName, StackName};

use crate::{cli::Logs, commands::containers::logs};

/// Prints the last run of each of these services whose replicas have all finished.
pub(super) async fn print_output(
    client: &mut Client,
    stack: &StackName,
    services: &BTreeSet<ServiceName>,
) -> Result<Outcome, Error> {
    let deployed = service_list::listed(client, false).await?;
    let named = deployed.iter().filter(|view| view.id.stack == *stack && services.contains(&view.id.name));
    let finished = named.filter(|view| view.finished > 0 && view.finished == view.wanted);
    let targets: Vec<String> = finished.map(|view| view.id.to_string()).collect();
    logs::run(Logs { targets, previous: true, ..Logs::default() }, client).await
}
