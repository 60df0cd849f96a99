//! `scale`.

use std::collections::{BTreeMap, BTreeSet};

use roster_client::{Client, all, converge::Goal, lookup};
use roster_model::{
    id::{ServiceId, Version},
    report::ServiceView,
};
use roster_proto::wire;

use super::converge;
use crate::{
    cli::Scale,
    error::{Error, Outcome},
};

pub(super) async fn run(args: Scale, client: &mut Client) -> Result<Outcome, Error> {
    let mut replicas = BTreeMap::new();
    let mut services = BTreeSet::new();
    for (name, count) in args.replicas {
        let id = resolve(client, &name).await?;
        if replicas.insert(id.to_string(), count).is_some_and(|earlier| earlier != count) {
            return Err(Error::Usage(format!("service {id} is given two different counts")));
        }
        services.insert(id);
    }
    let version = Version(client.scale(wire::ScaleRequest { replicas }).await?.into_inner().version);
    if args.waiting.detach {
        if !args.quiet {
            converge::print_detached(version);
        }
        return Ok(Outcome::Done);
    }
    let goal = Goal { version, services, gone: BTreeSet::new() };
    converge::wait(client, goal, args.waiting, args.quiet).await
}

/// Resolves a service name, which may lack its stack, to the full name.
pub(super) async fn resolve(client: &mut Client, name: &str) -> Result<ServiceId, Error> {
    let request = wire::ListServicesRequest { filter: Some(lookup::by_service(name)), containers: false };
    let services: Vec<ServiceView> = all(roster_client::services(client, request).await?.services)?;
    match services.into_iter().next() {
        Some(view) => Ok(view.id),
        None => Err(Error::NotFound(format!("there is no service {name}: `rctl services` lists them"))),
    }
}
