//! `volume revert`: restores earlier data.

use roster_client::{ConnectOptions, Volumes};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_proto::wire;

use crate::{
    cli::RevertVolume,
    console::confirmation::confirm,
    volumes::volume_revert::{effect, execute, note_completed_jobs, plan},
};

pub(super) async fn run(
    RevertVolume { names, node, sure }: RevertVolume,
    client: &mut Volumes,
    options: &ConnectOptions,
) -> Result<Outcome, Error> {
    if let Some(node) = node {
        let effect = format!(
            "This makes {} use the data on {node}. What other nodes have is kept as a snapshot.",
            names.join(", ")
        );
        confirm(&sure, &effect)?;
        return adopt(client, &names, &node).await.map(|()| Outcome::Done);
    }
    let [name] = &names[..] else {
        return Err(Error::Usage("name one volume, or one snapshot: `rctl volume ls -o wide` lists them".to_owned()));
    };
    let planned = plan(client, name.clone()).await?;
    confirm(&sure, &effect(&planned))?;
    let outcome = execute(client, &planned).await?;
    note_completed_jobs(client, options, planned.volumes).await?;
    Ok(outcome)
}

pub(super) async fn adopt(client: &mut Volumes, names: &[String], node: &str) -> Result<(), Error> {
    for name in names {
        let request = wire::AdoptVolumeRequest { name: name.clone(), node: node.to_owned() };
        client.adopt(request).await?;
        write_out(&format!("{name} now uses the data on {node}\n"))?;
    }
    Ok(())
}
