//! Sends the contents of a node's secrets and configs, and of the routes' certificates, to its agent on request. This
//! uses a separate stream, so that it does not delay the session's heartbeats.

use std::{pin::Pin, sync::Arc};

use futures::{Stream, StreamExt, stream};
use roster_model::{
    collect::CollectBTree,
    id::NodeId,
    spec::{FileId, Sealed},
};
use roster_proto::wire;
use tonic::Status;

use super::{Dispatcher, session::check_origin};
use crate::rpc::{forward::Origin, status::invalid_id};

pub(super) type Contents = Pin<Box<dyn Stream<Item = Result<wire::FileContent, Status>> + Send>>;

/// The contents of the requested revisions that the node's tasks or the routes need. Others are silently omitted.
pub(super) fn contents(
    dispatcher: &Dispatcher,
    origin: Option<&Origin>,
    request: wire::FilesRequest,
) -> Result<Contents, Status> {
    let node: NodeId = request.node.parse().map_err(invalid_id)?;
    check_origin(origin, &node)?;
    let state = dispatcher.cluster.read();
    let set = state.assignment_set(&node);
    let needed = set.files();
    let served = |(host, secret): (&str, Option<FileId>)| {
        let sealed = state.served_certificate(host, secret.as_ref())?;
        Some((&sealed.revision, (state.served_certificate_file(host, secret.as_ref()), sealed)))
    };
    let certificates = state.https_hosts().into_iter().filter_map(served).collect_map();
    let sealed = |revision: &String| -> Option<(FileId, Arc<Sealed>)> {
        if let Some((file, sealed)) = certificates.get(revision) {
            return Some((file.clone(), Arc::new(Sealed::clone(sealed))));
        }
        let file = *needed.get(revision.as_str())?;
        Some((file.clone(), state.files.get(file)?.contents.get(revision)?.clone()))
    };
    let wanted: Vec<_> = request.revisions.iter().filter_map(sealed).collect();
    let vault = dispatcher.vault.clone();
    let opened = stream::iter(wanted).then(move |(file, sealed)| {
        let vault = vault.clone();
        async move { Ok(wire::FileContent::new(&sealed.revision, vault.open(&file, &sealed).await?)) }
    });
    Ok(Box::pin(opened))
}
