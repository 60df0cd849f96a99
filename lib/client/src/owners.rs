//! Stack ownership: decides when a user is warned before a change, and when lists show users.

use std::collections::BTreeMap;

use roster_model::collect::CollectBTree;
use roster_proto::wire::{StackOwner, StackOwnersRequest};
use tonic::{Code, Status};

use crate::Client;

pub fn by_targets(targets: Vec<String>) -> StackOwnersRequest {
    StackOwnersRequest { targets, ..Default::default() }
}

pub fn by_stack(stack: &str) -> StackOwnersRequest {
    by_targets(vec![format!("{stack}/")])
}

/// Why each of the selected stacks may not be the one that the user means, by stack. An apply passes its `project`.
pub async fn warnings(
    client: &Client,
    request: StackOwnersRequest,
    project: Option<&str>,
) -> Result<BTreeMap<String, String>, Status> {
    let mut warnings = BTreeMap::new();
    for StackOwner { stack, user, is_foreign, project: earlier } in list(client, request).await? {
        let warning = match (earlier, project) {
            _ if is_foreign => format!("stack {stack} was last applied by {user}, and never by you"),
            (Some(earlier), Some(project)) if earlier != project => {
                format!("you last applied stack {stack} from another project, {earlier}")
            }
            _ => continue,
        };
        warnings.insert(stack, warning);
    }
    Ok(warnings)
}

/// The last user of each stack. Empty unless there are several users.
pub async fn users_if_several(client: &Client) -> Result<BTreeMap<String, String>, Status> {
    let owners = list(client, StackOwnersRequest::default()).await?;
    if owners.iter().all(|owner| owner.user == owners[0].user) {
        return Ok(BTreeMap::new());
    }
    Ok(owners.into_iter().map(|owner| (owner.stack, owner.user)).collect_map())
}

async fn list(client: &Client, request: StackOwnersRequest) -> Result<Vec<StackOwner>, Status> {
    match client.clone().stack_owners(request).await {
        Ok(response) => Ok(response.into_inner().stacks),
        // A controller of an earlier release lacks the method, and may deny unknown ones with `PermissionDenied`.
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}
