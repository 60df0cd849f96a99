//! Secrets and configs that users create manually.

use roster_controller_core::state::command::Command;
use roster_model::spec::{FileId, FileKind, MAX_FILE};
use roster_proto::{
    convert::files,
    wire::{self, files_server::Files},
};
use tonic::{Request, Response, Status};

use super::{Api, certificates};
use crate::rpc::{
    forward::requester,
    reply::{Reply, read},
    status::{invalid_id, malformed},
};

/// The total size of one file's labels.
const MAX_LABEL_BYTES: usize = 4096;

#[tonic::async_trait]
impl Files for Api {
    async fn list(&self, request: Request<wire::ListFilesRequest>) -> Reply<wire::ListFilesResponse> {
        let state = read(&self.cluster, &request).await?;
        let kind = files::kind(request.into_inner().kind).map_err(malformed)?;
        let files = state.files.values().filter(|file| file.id.kind == kind);
        Ok(Response::new(wire::ListFilesResponse { files: files.map(|file| state.file_view(file).into()).collect() }))
    }

    async fn read_config(&self, request: Request<wire::ReadConfigRequest>) -> Reply<wire::FileContent> {
        let state = read(&self.cluster, &request).await?;
        let file = FileId { kind: FileKind::Config, name: request.get_ref().name.parse().map_err(invalid_id)? };
        let sealed = state.files.get(&file).and_then(|stored| stored.sealed());
        let sealed = sealed.ok_or_else(|| Status::not_found(format!("there is no {file}")))?;
        Ok(Response::new(wire::FileContent::new(&sealed.revision, self.vault.open(&file, sealed).await?)))
    }

    async fn create(&self, request: Request<wire::CreateFileRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let mut request = request.into_inner();
        let labels = std::mem::take(&mut request.labels);
        if labels.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_LABEL_BYTES {
            return Err(Status::invalid_argument(format!("the labels are larger than {MAX_LABEL_BYTES} bytes")));
        }
        let (file, content, replace) = files::created(request).map_err(malformed)?;
        if content.0.len() > MAX_FILE {
            return Err(Status::invalid_argument(format!("{file} is larger than {} MiB", MAX_FILE >> 20)));
        }
        if replace {
            certificates::check_replacement(&self.cluster.read(), &file, &content)?;
        }
        let sealed = self.vault.seal_one(&file, &content).await?;
        self.change(requester, Command::CreateFile { file, sealed, replace, labels }).await
    }

    async fn remove(&self, request: Request<wire::RemoveFilesRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let files = files::removed(&request.into_inner()).map_err(malformed)?;
        self.change(requester, Command::RemoveFiles { files }).await
    }
}
