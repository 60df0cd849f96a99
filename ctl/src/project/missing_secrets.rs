//! Lets a colleague deploy from a clone that lacks the Git-ignored files of a stack's secrets.

use roster_client::{ConnectOptions, all};
use roster_compose::Loaded;
use roster_ctl_common::{error::Error, notice};
use roster_model::{collect::CollectBTree, report::FileView, spec::ServiceSpec};
use roster_proto::wire;

/// Says which secrets keep their deployed value. Fails if one of the stack's services needs a secret that has none.
pub(crate) async fn check(loaded: &Loaded, options: &ConnectOptions) -> Result<(), Error> {
    let used = loaded.stack.services.values().flat_map(ServiceSpec::used_files).collect_set();
    let missing = Vec::from_iter(loaded.missing_secrets.iter().filter(|(secret, _)| used.contains(secret)));
    if missing.is_empty() {
        return Ok(());
    }
    let mut client = roster_client::files_over(roster_client::connected(options).await?);
    let listed = client.list(wire::ListFilesRequest { kind: wire::FileKind::Secret.into() }).await?;
    let mut deployed: Vec<FileView> = all(listed.into_inner().files)?;
    deployed.retain(|secret| secret.stack.as_ref() == Some(&loaded.stack.name));
    for (secret, path) in missing {
        let path = path.strip_prefix(&loaded.directory).unwrap_or(path).display();
        if !deployed.iter().any(|other| other.file == *secret) {
            return Err(Error::Usage(format!(
                "{path} does not exist, and the {secret} is not deployed yet: create that file, which Git ignores"
            )));
        }
        notice::note(&format!("the {secret} keeps its deployed value, because {path} does not exist"));
    }
    Ok(())
}
