//! Handles requests to list, compare and read project files.

use std::{io, sync::Arc};

use roster_model::spec::sent_files::ENTRY;
use roster_project_files::{serve, tree::Tree};
use roster_proto::wire::{self, project_files_request::Location, volume_answer::Answer};
use roster_util::{chunks, task::blocking};

use super::{
    HostHandlers,
    volume_messages::{Answers, output, volume_name},
};
use crate::session::Failure;

pub(super) async fn respond(
    host: &HostHandlers,
    request: wire::ProjectFilesRequest,
    answers: Answers,
) -> Result<(), Failure> {
    let mut send = move |response| chunks::send(&answers, output(Answer::ProjectFiles(response)));
    let result = match request.location.clone() {
        Some(Location::Volume(name)) => {
            let (name, runtime) = (volume_name(name)?, Arc::clone(&host.runtime));
            blocking(move || runtime.serve_project_files(&name, request, &mut send)).await
        }
        Some(Location::Image(id)) => {
            let layer = host.images.resolve(&id).await?.and_then(|image| image.layers.first().cloned());
            let layer = layer.ok_or_else(|| Failure::NotFound(format!("there is no image {id}")))?;
            blocking(move || serve::plain_directory(&Tree::open(&layer, ENTRY.as_ref())?, &request, &mut send)).await
        }
        Some(Location::HostPath(path)) => {
            blocking(move || serve::plain_directory(&Tree::at(path.as_ref())?, &request, &mut send)).await
        }
        None => return Err(Failure::Invalid("the request names no files".to_owned())),
    };
    result.map_err(|error| {
        let message = format!("cannot access the project's files: {error}");
        match error.kind() {
            io::ErrorKind::NotFound => Failure::NotFound(message),
            io::ErrorKind::InvalidInput => Failure::Invalid(message),
            _ => Failure::Unavailable(message),
        }
    })
}
