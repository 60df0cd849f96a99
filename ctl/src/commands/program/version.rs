//! `version`.

use roster_client::ConnectOptions;
use roster_ctl_common::error::{Error, Outcome};
use roster_proto::wire;
use roster_views::version::{Controller, Leader, Versions};

use crate::cli::Version;

/// The release of Docker Compose that the tests compare rctl with.
const COMPOSE_VERSION: &str = "5.5.1";

pub(crate) async fn run(args: Version, options: &ConnectOptions) -> Result<Outcome, Error> {
    if args.short {
        return roster_ctl_common::output::write_out(&format!("{COMPOSE_VERSION}\n")).map(|()| Outcome::Done);
    }
    let mut versions = Versions { rctl: env!("CARGO_PKG_VERSION"), controller: None, leader: None };
    if !args.client {
        let answer = roster_client::control(options).await?.version(wire::VersionRequest {}).await?.into_inner();
        let wire::VersionResponse { version, state_version, leader, term, .. } = answer;
        versions.leader = find_leader(options, leader).await?;
        versions.controller = Some(Controller { version, state_version, leader, term });
    }
    if args.shape.format.is_some() {
        crate::console::listing::print_shaped(
            &args.shape,
            &[serde_json::to_value(&versions).expect("views are plain data")],
        )?;
        return Ok(Outcome::Done);
    }
    let text = args.output.output.document(&versions).unwrap_or_else(|| table(&versions));
    roster_ctl_common::output::write_out(&text)?;
    Ok(Outcome::Done)
}

/// Uses a stale read, so that the command also works in a cluster without a leader.
async fn find_leader(options: &ConnectOptions, leader: u64) -> Result<Option<Leader>, Error> {
    let options = ConnectOptions { stale: true, ..options.clone() };
    let status = roster_client::cluster(&options).await?.status(wire::ClusterStatusRequest {}).await?.into_inner();
    let known = status.controllers.into_iter().find(|controller| controller.id == leader);
    Ok(known.map(|controller| Leader { name: controller.name, version: controller.release }))
}

fn table(versions: &Versions) -> String {
    let mut text = format!("rctl        {}\n", versions.rctl);
    if let Some(Controller { version, state_version, leader, term }) = &versions.controller {
        text += &format!("controller  {version} (state version {state_version}, term {term})\n");
        text += &match &versions.leader {
            Some(leader) => format!("leader      {} ({})\n", leader.version, leader.name),
            // A controller has no name until it is part of an initialized cluster.
            None if *leader != 0 => format!("leader      {version} (this controller)\n"),
            None => "leader      none known\n".to_owned(),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_shown() {
        let reported = |leader: u64, named: Option<&str>| {
            let named = named.map(|name| Leader { name: name.to_owned(), version: "2.0.0".to_owned() });
            let controller = Controller { version: "1.0.0".to_owned(), state_version: 7, leader, term: 2 };
            let text = table(&Versions { rctl: "1.0.0", controller: Some(controller), leader: named });
            text.lines().last().unwrap_or_default().to_owned()
        };
        assert_eq!(reported(5, Some("vm2")), "leader      2.0.0 (vm2)");
        assert_eq!(reported(5, None), "leader      1.0.0 (this controller)");
        assert_eq!(reported(0, None), "leader      none known");
    }
}
